//! The substitute for a pidfd on kernels that have none, such as that of RHEL 8: a pipe that a thread
//! closes when the process exits. The start time tells the process from a later one with its PID.

use std::{
    io,
    os::fd::{AsFd as _, OwnedFd},
    thread,
    time::Duration,
};

use rustix::{
    io::{Errno, retry_on_intr},
    pipe::{PipeFlags, pipe_with},
    process::{Pid, PidfdFlags, WaitId, WaitIdOptions, getpid, pidfd_open, waitid},
};

use super::{Stat, to_pid, wait};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails if this process needs the substitute.
pub fn try_pidfd() -> io::Result<()> {
    Ok(pidfd_open(getpid(), PidfdFlags::empty()).map(drop)?)
}

/// Waits for a child, and leaves it to be reaped.
pub(super) fn of_child(pid: u32, _started: u64) -> io::Result<OwnedFd> {
    let pid = to_pid(pid)?;
    close_after(move |_| {
        // An error means that the child has already been reaped.
        retry_on_intr(|| waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)).ok();
    })
}

/// Polls a process until it exits, or until the returned end of the pipe is closed.
pub(super) fn of_any_process(pid: u32, started: u64) -> io::Result<OwnedFd> {
    close_after(move |writer| {
        while !has_exited(pid, started) {
            if wait(&[writer.as_fd()], Some(POLL_INTERVAL)).is_ok_and(|ready| ready[0]) {
                return;
            }
        }
    })
}

/// An error such as a lack of descriptors is no evidence of an exit.
fn has_exited(pid: u32, started: u64) -> bool {
    match Stat::of_running(pid) {
        Ok(stat) => stat.started != started,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Returns the PID while it belongs to the process, which may be a zombie.
pub(super) fn unless_reused(pid: u32, started: u64) -> Result<Pid, Errno> {
    match (Stat::of(pid), to_pid(pid)) {
        (Ok(stat), Ok(pid)) if stat.started == started => Ok(pid),
        _ => Err(Errno::SRCH),
    }
}

fn close_after(wait_for_exit: impl FnOnce(&OwnedFd) + Send + 'static) -> io::Result<OwnedFd> {
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
    thread::Builder::new().name("exit-watch".into()).spawn(move || wait_for_exit(&writer))?;
    Ok(reader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pipe_closes_when_the_process_exits() {
        for watch in [of_child, of_any_process] {
            let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
            let started = Stat::of_running(child.id()).unwrap().started;
            let pipe = watch(child.id(), started).unwrap();
            assert_eq!(wait(&[pipe.as_fd()], Some(3 * POLL_INTERVAL)).unwrap(), [false]);
            assert_eq!(unless_reused(child.id(), started + 1), Err(Errno::SRCH));
            child.kill().unwrap();
            assert_eq!(wait(&[pipe.as_fd()], Some(Duration::from_secs(20))).unwrap(), [true]);
            assert!(unless_reused(child.id(), started).is_ok(), "the child was reaped");
            child.wait().unwrap();
        }
    }
}
