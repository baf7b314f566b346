//! The processes of a resource: the members of its cgroup, or of its session if cgroups are
//! unavailable.

use std::{
    fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

use super::cgroup;
use baton_host::process::{Identity, session};
use baton_types::backoff::Backoff;

/// The initial and the maximum interval between checks of whether all processes have exited.
const POLL_INTERVAL: Backoff<Duration> =
    Backoff { first: Duration::from_millis(2), longest: Duration::from_millis(100) };
/// The maximum number of processes in a message.
const LISTED_MAX: usize = 5;

/// All processes of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The members of a cgroup.
    Cgroup(PathBuf),
    /// The members of this process's session. A child that starts its own session escapes.
    Session(Identity),
}

impl Scope {
    /// Returns the live processes.
    ///
    /// # Errors
    /// The cgroup or /proc cannot be read.
    pub fn members(&self) -> io::Result<Vec<u32>> {
        match self {
            Self::Cgroup(dir) => cgroup::members(dir),
            Self::Session(leader) => session(leader),
        }
    }

    /// Kills all processes, and waits until they have exited.
    ///
    /// # Errors
    /// Returns `TimedOut` with a list of the remaining processes, or the error of a system call.
    pub fn kill_and_wait(&self, limit: Duration) -> io::Result<()> {
        let deadline = Instant::now() + limit;
        let mut pause = POLL_INTERVAL.first;
        loop {
            let remaining = self.members()?;
            if remaining.is_empty() {
                return Ok(());
            }
            match self {
                Self::Cgroup(dir) => cgroup::kill(dir)?,
                Self::Session(_) => cgroup::kill_all(&remaining)?,
            }
            if Instant::now() > deadline {
                let message = format!("{} did not exit after SIGKILL", describe_processes(&remaining));
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            std::thread::sleep(pause);
            pause = POLL_INTERVAL.after(pause);
        }
    }
}

/// Formats processes as "process 12 (postgres, state D), 13 (…)".
pub fn describe_processes(pids: &[u32]) -> String {
    let one = |pid: &u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let field = |key: &str| status.lines().find_map(|l| Some(l.strip_prefix(key)?.trim().to_owned()));
        match (field("Name:"), field("State:")) {
            (Some(name), Some(state)) => format!("{pid} ({name}, state {})", state.chars().take(1).collect::<String>()),
            _ => pid.to_string(),
        }
    };
    let mut text = format!("process {}", pids.iter().take(LISTED_MAX).map(one).collect::<Vec<_>>().join(", "));
    if pids.len() > LISTED_MAX {
        text.push_str(&format!(" and {} more", pids.len() - LISTED_MAX));
    }
    text
}
