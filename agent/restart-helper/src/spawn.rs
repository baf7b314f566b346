//! Spawns the restart helper. This is the side of the agent that is about to restart.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    os::{fd::AsFd as _, unix::process::CommandExt as _},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    time::Duration,
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use thiserror::Error;

use super::{BEATING, HandoverState, HelperSettings, READY};

/// How long the helper may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the helper may take to send its first heartbeat.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);

/// An error from starting the restart helper or handing over to it.
#[derive(Debug, Error)]
pub enum SpawnError {
    /// The helper could not be executed, or has exited.
    #[error("cannot start the restart helper")]
    Io(#[from] io::Error),
    #[error("cannot encode the restart helper's settings")]
    Encode(#[from] serde_json::Error),
    #[error("the restart helper did not report \"{awaited}\" within {} ms; see the agent log", within.as_millis())]
    NoResponse { awaited: &'static str, within: Duration },
}

/// A restart helper that is ready to send heartbeats. Dropping it before
/// [`HelperProcess::hand_over`] kills it.
#[derive(Debug)]
pub struct HelperProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    detached: bool,
}

impl HelperProcess {
    /// Starts a helper and waits until it is ready. Must not be called from a real-time thread.
    ///
    /// The helper runs the current binary, even if the file has been replaced.
    ///
    /// # Errors
    /// On any error, no helper process remains.
    pub fn spawn(settings: &HelperSettings) -> Result<Self, SpawnError> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("baton").arg("keeper").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(io::Error::other("no pipes").into());
        };
        // From here on, an error kills the child.
        let mut helper = Self { child, input, output: BufReader::new(output), detached: false };
        helper.send(settings)?;
        helper.expect_line(READY, READY_TIMEOUT)?;
        Ok(helper)
    }

    /// Makes the helper continue the heartbeats after `last`, and lets it outlive this process. The
    /// agent's heartbeat thread must have stopped.
    ///
    /// # Errors
    /// After an error, it is possible that no process is sending heartbeats.
    pub fn hand_over(mut self, last: &HandoverState) -> Result<(), SpawnError> {
        self.send(last)?;
        self.detached = true;
        self.expect_line(BEATING, FIRST_HEARTBEAT_TIMEOUT)
    }

    fn send(&mut self, message: &impl serde::Serialize) -> Result<(), SpawnError> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.input.write_all(&line)?;
        Ok(self.input.flush()?)
    }

    fn expect_line(&mut self, awaited: &'static str, within: Duration) -> Result<(), SpawnError> {
        let timeout = Timespec { tv_sec: within.as_secs() as _, tv_nsec: within.subsec_nanos().into() };
        let mut source = [PollFd::from_borrowed_fd(self.output.get_ref().as_fd(), PollFlags::IN)];
        let mut line = String::new();
        // The helper writes only complete lines, so `read_line` does not block.
        if poll(&mut source, Some(&timeout)).map_err(io::Error::from)? != 0 {
            self.output.read_line(&mut line)?;
        }
        if line.trim_end() == awaited { Ok(()) } else { Err(SpawnError::NoResponse { awaited, within }) }
    }
}

impl Drop for HelperProcess {
    fn drop(&mut self) {
        if !self.detached {
            // The child has not been reaped, so its PID cannot have been reused.
            drop(self.child.kill());
            drop(self.child.wait());
        }
    }
}
