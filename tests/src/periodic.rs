//! Faults that repeat until they are dropped: a process that stalls regularly, and a slow disk.

use std::{
    fs,
    path::PathBuf,
    sync::mpsc::{RecvTimeoutError, Sender, channel},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::{disk::FrozenFilesystem, realtime};

/// Enough to verify the largest program twice.
const VERIFIER_TIME: Duration = Duration::from_secs(1);

/// A fault that occurs once in every period.
#[derive(Debug)]
pub struct Periodic {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Periodic {
    fn start(pause: Duration, mut fault: impl FnMut() + Send + 'static) -> Self {
        let (stop, stopped) = channel();
        let thread = thread::spawn(move || {
            // On a busy machine, a normal thread would prolong a short fault into a failure.
            if let Err(error) = realtime::enter(realtime::PROBE) {
                eprintln!("baton-lab: {error:#}");
            }
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                fault();
            }
        });
        Self { stop: Some(stop), thread: Some(thread) }
    }

    /// Stops a child process for `length` in every `period`, as a busy hypervisor does.
    /// The caller must not reap the process before it drops the fault.
    pub fn stall(pid: u32, length: Duration, period: Duration) -> Result<Self> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("invalid process id")?;
        Ok(Self::start(period.saturating_sub(length), move || {
            // A process that has been fenced needs no more stalls.
            if kill_process(pid, Signal::STOP).is_ok() {
                thread::sleep(length);
                let was_verifying = is_in_bpf_call(pid);
                kill_process(pid, Signal::CONT).ok();
                // Unlike a hypervisor, a signal makes the BPF verifier start again, so it might never finish.
                if was_verifying {
                    thread::sleep(VERIFIER_TIME);
                }
            }
        }))
    }

    /// Blocks all writes to a mounted filesystem for `length` in every `period`.
    pub fn slow_disk(mount: PathBuf, length: Duration, period: Duration) -> Self {
        Self::start(period.saturating_sub(length), move || match FrozenFilesystem::new(&mount) {
            Ok(_halted) => thread::sleep(length),
            Err(error) => eprintln!("baton-lab: {error:#}"),
        })
    }
}

fn is_in_bpf_call(stopped: Pid) -> bool {
    let call = fs::read_to_string(format!("/proc/{}/syscall", stopped.as_raw_nonzero())).unwrap_or_default();
    call.split(' ').next().and_then(|number| number.parse().ok()) == Some(libc::SYS_bpf)
}

impl Drop for Periodic {
    fn drop(&mut self) {
        self.stop = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}
