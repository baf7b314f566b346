//! Runs the command-line tools of databases. Unlike the actions of a resource agent, several may run
//! at a time.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _, Seek as _},
    path::{Path, PathBuf},
};

use baton_host::{
    clock,
    process::{Account, ExitReason, Launch, Process, launch},
    secrets,
};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::Signal,
};
use tokio::task::spawn_blocking;

use super::Outcome;
use crate::command_runner::{account_environment, summarize};

const OUTPUT_BYTES_MAX: u64 = 4 << 20;
/// The space that must stay free after data has been copied.
const RESERVE_BYTES: u64 = 256 << 20;

/// A tool that is killed if its caller gives up.
struct Running(Option<Process>);

impl Drop for Running {
    fn drop(&mut self) {
        if let (Some(process), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            process.signal_group(Signal::KILL).ok();
            runtime.spawn(async move { process.exited().await.map(|()| process.exit_status()) });
        }
    }
}

/// Runs a tool as `user`, and returns its output. `private` are environment variables whose values
/// must not appear in an error.
pub async fn run(user: &str, argv: &[&str], private: &[(&str, &str)]) -> Outcome<String> {
    let (user, owned): (_, Vec<String>) = (user.to_owned(), argv.iter().map(|word| (*word).to_owned()).collect());
    let variables = private.iter().chain(&[("LC_ALL", "C")]).filter(|(_, value)| !value.is_empty());
    let mut environment: Vec<_> = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let start = move || -> io::Result<_> {
        let account = Account::find(&user, None)?;
        let output = File::from(memfd_create("output", MemfdFlags::CLOEXEC)?);
        environment.extend(account_environment(&account));
        let process = launch(Launch {
            argv: &owned,
            environment: &environment,
            directory: Path::new("/"),
            account: Some(&account).filter(|account| account.uid != 0),
            session: false,
            cgroups: &[],
            output: output.try_clone()?,
        })?;
        Ok((Running(Some(process)), output))
    };
    let finished = async {
        let (mut running, mut output) = spawn_blocking(start).await??;
        let mut bytes = Vec::new();
        if let Some(process) = &running.0 {
            process.exited().await?;
        }
        let ended = running.0.take().and_then(|process| process.exit_status());
        output.rewind()?;
        output.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
        io::Result::Ok((ended, bytes))
    };
    let program = argv.first().copied().unwrap_or_default();
    match finished.await.map_err(|error| format!("cannot run {program}: {error}"))? {
        (Some(ExitReason::Code(0)), bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        (_, bytes) => {
            let known: Vec<String> =
                private.iter().filter(|(_, value)| !value.is_empty()).map(|(_, value)| (*value).to_owned()).collect();
            Err(format!(
                "{program} failed, output {}",
                secrets::quote_output(&secrets::redact_values(&known, &summarize(&bytes)))
            ))
        }
    }
}

/// Output in lines of the form `name: value`.
pub struct Fields(BTreeMap<String, String>);

impl Fields {
    pub fn parse(output: &str) -> Self {
        let pairs = output.lines().filter_map(|line| line.split_once(':'));
        Self(pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect())
    }

    /// Returns an empty text for a missing field.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> Outcome<u64> {
        self.text(name).parse().map_err(|_| format!("the server did not report `{name}`"))
    }
}

/// Returns the path next to `original` at which its contents are set aside.
pub fn aside(original: &Path) -> PathBuf {
    original.with_added_extension(format!("diverged-{}", clock::unix_time().as_unix_seconds()))
}

/// Fails unless the filesystem of `dir` can take this many more bytes.
pub async fn require_space(dir: &Path, bytes: u64) -> Outcome {
    let path = dir.to_owned();
    let needed = bytes.saturating_add(RESERVE_BYTES);
    let space = spawn_blocking(move || rustix::fs::statvfs(path)).await.map_err(|error| error.to_string())?;
    let space = space.map_err(|error| format!("cannot read {}: {error}", dir.display()))?;
    if space.f_bavail.saturating_mul(space.f_frsize) < needed {
        return Err(format!("{} needs {} MiB of free space to keep the previous data", dir.display(), needed >> 20));
    }
    Ok(())
}

pub async fn disk_usage(dir: &str) -> Outcome<u64> {
    let output = run("root", &["/usr/bin/du", "-sxB1", "--", dir], &[]).await?;
    output.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).ok_or_else(|| format!("cannot measure {dir}"))
}
