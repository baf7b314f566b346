//! A resource that runs in a guest without an agent. A test controls it with line-based commands.

use std::{io::BufRead as _, time::Duration};

use anyhow::{Context, Result, bail, ensure};

use super::guest::Guest;
use crate::wait;

/// The timeout for any operation in an emulated guest on a loaded host.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The FIFO in the guest from which the resource reads commands.
const COMMAND_FIFO: &str = "/tmp/orders";

/// Runs in the guest, and executes each line of standard input. Each response starts with the
/// number of its command.
pub fn serve(mut execute: impl AsyncFnMut(&str) -> Result<String>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, mut queue) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    runtime.block_on(async {
        println!("0 ready");
        let mut number = 0;
        while let Some(line) = queue.recv().await {
            number += 1;
            let response = execute(&line).await.unwrap_or_else(|error| format!("error: {error:#}"));
            println!("{number} {response}");
        }
        Ok(())
    })
}

/// The host's handle for a guest and its resource.
pub struct RemoteResource {
    pub guest: Guest,
    name: &'static str,
    job: usize,
    commands_sent: usize,
}

impl RemoteResource {
    /// Starts the resource by running `/init VERB ARGUMENT` in the guest.
    pub fn start(mut guest: Guest, name: &'static str, verb: &str, argument: &str) -> Result<Self> {
        guest.shell(&format!("mkfifo {COMMAND_FIFO}"))?;
        let job = guest.start(&["sh", "-c", &format!("exec /init {verb} {argument} <>{COMMAND_FIFO}")])?;
        let mut resource = Self { guest, name, job, commands_sent: 0 };
        resource.await_line("0 ")?;
        Ok(resource)
    }

    /// Sends a command that must succeed, and returns the response.
    pub fn command(&mut self, command: &str) -> Result<String> {
        match self.try_command(command)? {
            Ok(response) => Ok(response),
            Err(reason) => bail!("{} failed to execute `{command}`: {reason}", self.name),
        }
    }

    /// Sends a command that must fail, and returns the error message.
    pub fn expect_error(&mut self, command: &str) -> Result<String> {
        match self.try_command(command)? {
            Ok(response) => bail!("{} unexpectedly executed `{command}`: {response}", self.name),
            Err(reason) => Ok(reason),
        }
    }

    fn try_command(&mut self, command: &str) -> Result<Result<String, String>> {
        self.commands_sent += 1;
        self.guest.shell(&format!("echo '{command}' >{COMMAND_FIFO}"))?;
        let response = self.await_line(&format!("{} ", self.commands_sent))?;
        Ok(response.strip_prefix("error: ").map(str::to_owned).map_or_else(|| Ok(response.clone()), Err))
    }

    /// Repeats a command until its response contains `wanted`, because the kernel reports changes
    /// with a delay.
    pub fn wait_for_response(&mut self, command: &str, wanted: &str) -> Result<()> {
        let mut last = String::new();
        let found = wait::until(TIMEOUT, &format!("`{wanted}` in {}", self.name), || {
            last = self.command(command)?;
            Ok(last.contains(wanted))
        });
        found.with_context(|| format!("the last response was: {last}"))
    }

    /// Waits until the resource has emitted an event that contains `wanted`.
    pub fn wait_for_event(&mut self, wanted: &str) -> Result<()> {
        self.await_output(&format!("`{wanted}`"), |line| line.starts_with("event ") && line.contains(wanted)).map(drop)
    }

    fn await_line(&mut self, prefix: &str) -> Result<String> {
        let line = self.await_output(&format!("`{prefix}`"), |line| line.starts_with(prefix))?;
        Ok(line[prefix.len()..].to_owned())
    }

    fn await_output(&mut self, what: &str, matches: impl Fn(&str) -> bool) -> Result<String> {
        wait::until_some(TIMEOUT, &format!("{what} in {}", self.name), || {
            let status = self.guest.job_status(self.job)?;
            // Ignore a last line that is still incomplete.
            let complete = status.output.rsplit_once('\n').map_or("", |(lines, _)| lines);
            let found = complete.lines().find(|line| matches(line)).map(str::to_owned);
            ensure!(
                found.is_some() || status.running,
                "the resource's process in {} exited: {}",
                self.name,
                status.output
            );
            Ok(found)
        })
    }

    /// Returns the resource's output, and the lines of the kernel log that match `pattern`.
    pub fn log(&mut self, pattern: &str) -> String {
        let output = self.guest.job_status(self.job).map(|job| job.output).unwrap_or_default();
        let kernel = self.guest.shell(&format!("dmesg | grep -i {pattern} | tail -n 40")).unwrap_or_default();
        format!("output of {}:\n{output}\n{kernel}", self.name)
    }
}
