//! Runs commands in the guest for the host, either to completion with a timeout or in the
//! background.

use std::{
    fs::File,
    io::{Read, Write},
    os::unix::process::{CommandExt, ExitStatusExt},
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process_group};

use super::channel::{Job, OUTPUT_MAX, Output};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long to keep reading a stream after the command exits, since a child may hold it open.
const DRAIN: Duration = Duration::from_secs(2);

/// The background jobs, indexed by job number.
#[derive(Debug, Default)]
pub struct Jobs(Vec<(Child, PathBuf, Option<ExitStatus>)>);

impl Jobs {
    /// Starts a job, with its standard output and standard error redirected to one file.
    pub fn start(&mut self, args: &[String]) -> Result<usize> {
        let number = self.0.len();
        let log = std::env::temp_dir().join(format!("job-{number}.log"));
        let out = File::create(&log)?;
        let child = command(args)?.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out).spawn();
        self.0.push((child.with_context(|| format!("cannot start {args:?}"))?, log, None));
        Ok(number)
    }

    pub fn status(&mut self, number: usize) -> Result<Job> {
        let (child, log, ended) = self.0.get_mut(number).with_context(|| format!("there is no job {number}"))?;
        if ended.is_none() {
            *ended = child.try_wait()?;
        }
        let mut output = Vec::new();
        File::open(log)?.take(OUTPUT_MAX as u64).read_to_end(&mut output)?;
        let output = String::from_utf8_lossy(&output).into_owned();
        Ok(Job { running: ended.is_none(), code: ended.and_then(|status| status.code()), output })
    }

    /// Kills a job and its children.
    pub fn kill(&mut self, number: usize) -> Result<Job> {
        if self.status(number)?.running
            && let Some((child, _, ended)) = self.0.get_mut(number)
        {
            kill(child);
            *ended = Some(child.wait()?);
        }
        self.status(number)
    }
}

/// Runs a command until it exits or times out.
pub fn run(args: &[String], input: String, timeout: Duration) -> Result<Output> {
    let mut command = command(args)?;
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("cannot start {args:?}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // The command does not have to read its input.
        thread::spawn(move || stdin.write_all(input.as_bytes()).ok());
    }
    let (stdout, stderr) = (collect(child.stdout.take()), collect(child.stderr.take()));
    let end = Instant::now() + timeout;
    let (status, timed_out) = loop {
        if let Some(status) = child.try_wait()? {
            break (status, false);
        }
        if Instant::now() >= end {
            kill(&child);
            break (child.wait()?, true);
        }
        thread::sleep(POLL_INTERVAL);
    };
    let text = |stream: &std::sync::mpsc::Receiver<Vec<u8>>| {
        let bytes = stream.recv_timeout(DRAIN).unwrap_or_else(|_late| b"(its output is still held open)".to_vec());
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let mut output = Output { code: status.code(), timed_out, stdout: text(&stdout), stderr: text(&stderr) };
    if let Some(signal) = status.signal() {
        output.stderr.push_str(&format!("\n(killed by signal {signal})"));
    }
    Ok(output)
}

/// Builds a command that runs in its own process group.
fn command(args: &[String]) -> Result<Command> {
    let (program, arguments) = args.split_first().context("the command is empty")?;
    let mut command = Command::new(program);
    command.args(arguments).process_group(0);
    Ok(command)
}

fn kill(child: &Child) {
    if let Some(group) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
        // The process may have exited already.
        kill_process_group(group, Signal::KILL).ok();
    }
}

/// Reads a stream to its end on a separate thread.
fn collect(stream: Option<impl Read + Send + 'static>) -> std::sync::mpsc::Receiver<Vec<u8>> {
    let (done, result) = std::sync::mpsc::channel();
    thread::spawn(move || done.send(stream.map(head_and_tail).unwrap_or_default()).ok());
    result
}

/// Reads a whole stream, and omits the middle if it is longer than [`OUTPUT_MAX`].
fn head_and_tail(mut stream: impl Read) -> Vec<u8> {
    let half = OUTPUT_MAX / 2;
    let mut kept = Vec::new();
    // Treat a read error as the end of the stream.
    stream.by_ref().take(half as u64).read_to_end(&mut kept).ok();
    let (mut end, mut cut, mut buffer) = (Vec::new(), false, vec![0; 64 << 10]);
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        end.extend_from_slice(&buffer[..length]);
        if end.len() > 2 * half {
            end.drain(..end.len() - half);
            cut = true;
        }
    }
    if cut || end.len() > half {
        kept.extend(b"\n(omitted)\n");
        end.drain(..end.len().saturating_sub(half));
    }
    kept.extend(end);
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        vec!["sh".into(), "-c".into(), line.into()]
    }

    #[test]
    fn run_passes_input_and_reports_exit_code() {
        let output = run(&words("cat; echo aside >&2; exit 3"), "hello".into(), Duration::from_secs(20)).unwrap();
        assert_eq!((output.code, output.timed_out), (Some(3), false));
        assert_eq!((output.stdout.as_str(), output.stderr.as_str()), ("hello", "aside\n"));
        assert!(run(&["/no/such/program".into()], String::new(), Duration::from_secs(1)).is_err());
    }

    #[test]
    fn run_kills_the_command_on_timeout() {
        let output = run(&words("echo begun; sleep 1000"), String::new(), Duration::from_secs(3)).unwrap();
        assert!(output.timed_out && output.code.is_none());
        assert_eq!(output.stdout, "begun\n");
    }

    #[test]
    fn long_output_keeps_head_and_tail() {
        let text: Vec<u8> = (0..OUTPUT_MAX * 2).map(|n| (n / 1000 % 251) as u8).collect();
        let (kept, half) = (head_and_tail(&text[..]), OUTPUT_MAX / 2);
        assert_eq!(kept[..half], text[..half]);
        assert_eq!(kept[kept.len() - half..], text[text.len() - half..]);
        assert!(kept.len() < OUTPUT_MAX + 100);
        assert_eq!(head_and_tail(&text[..OUTPUT_MAX]), text[..OUTPUT_MAX]);
    }

    #[test]
    fn job_runs_until_killed() {
        let mut jobs = Jobs::default();
        let number = jobs.start(&words("echo begun; sleep 1000")).unwrap();
        crate::wait::until(Duration::from_secs(20), "output", || Ok(jobs.status(number)?.output == "begun\n")).unwrap();
        assert!(jobs.status(number).unwrap().running);
        assert!(!jobs.kill(number).unwrap().running);
        assert!(jobs.status(number + 1).is_err());
    }
}
