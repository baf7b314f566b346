//! Freezes some threads of a process while the others keep running. Unlike SIGSTOP, ptrace(2) stops
//! individual threads.

use std::{
    fs, io,
    sync::mpsc::{self, Sender},
    thread::JoinHandle,
};

use anyhow::{Context, Result, ensure};

/// A set of frozen threads, which resume when this guard is dropped.
#[derive(Debug)]
pub struct FrozenThreads {
    /// Dropping this sender makes the tracer thread exit, which detaches it.
    end: Option<Sender<()>>,
    tracer: Option<JoinHandle<()>>,
}

impl FrozenThreads {
    /// Freezes all threads of `pid` except those whose name contains `pattern`. Fails if no name
    /// matches.
    pub fn all_except(pid: u32, pattern: &str) -> Result<Self> {
        let mut threads = Vec::new();
        let mut spared = 0;
        for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
            let path = entry?.path();
            // A thread of a pool may exit at any time.
            let Ok(name) = fs::read_to_string(path.join("comm")) else { continue };
            if name.contains(pattern) {
                spared += 1;
            } else if let Some(Ok(tid)) = path.file_name().and_then(|n| n.to_str()).map(str::parse::<i32>) {
                threads.push(tid);
            }
        }
        ensure!(spared > 0, "no thread of process {pid} has `{pattern}` in its name");
        let (end, ended) = mpsc::channel::<()>();
        let (ready, result) = mpsc::sync_channel(1);
        // The kernel ties a tracee to the tracing thread, so a dedicated thread can detach by
        // exiting.
        let tracer = std::thread::Builder::new().name("tracer".to_owned()).spawn(move || {
            let frozen = threads.iter().try_for_each(|tid| freeze_unless_exited(pid, *tid));
            let failed = frozen.is_err();
            drop(ready.send(frozen));
            if !failed {
                // Nothing is ever sent, so this blocks until the sender is dropped.
                ended.recv().ok();
            }
        })?;
        result.recv().context("the tracer thread exited")?.context("cannot freeze a thread; run as root")?;
        Ok(Self { end: Some(end), tracer: Some(tracer) })
    }
}

impl Drop for FrozenThreads {
    fn drop(&mut self) {
        self.end = None;
        if let Some(tracer) = self.tracer.take() {
            drop(tracer.join());
        }
    }
}

fn freeze_unless_exited(pid: u32, tid: i32) -> io::Result<()> {
    // The kernel also refuses to trace a thread that is still exiting.
    let has_exited = || fs::read_link(format!("/proc/{pid}/task/{tid}/exe")).is_err();
    freeze(tid).or_else(|error| if has_exited() { Ok(()) } else { Err(error) })
}

/// Seizes a thread, stops it, and waits until it has stopped.
fn freeze(tid: i32) -> io::Result<()> {
    let nothing = std::ptr::null_mut::<libc::c_void>();
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: Neither request accesses this process's memory.
        if unsafe { libc::ptrace(request, tid, nothing, nothing) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    if unsafe { libc::waitpid(tid, &raw mut status, libc::__WALL) } != tid {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{lab_dir::LabDir, netns::NetNs, process::Proc, wait};
    use std::{process::Command, time::Duration};

    #[test]
    fn a_thread_that_has_exited_needs_no_freezing() {
        let tid = std::thread::spawn(rustix::thread::gettid).join().unwrap().as_raw_nonzero().get();
        assert!(freeze(tid).is_err());
        freeze_unless_exited(std::process::id(), tid).unwrap();
    }

    #[test]
    fn frozen_thread_resumes_when_its_tracer_exits() {
        let lab_dir = LabDir::new("freeze-test").unwrap();
        let ns = NetNs::new(lab_dir.path().join("a.net")).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "while :; do :; done"]);
        let process = Proc::spawn(&lab_dir, &ns, "loop", command).unwrap();
        let state = || {
            let stat = fs::read_to_string(format!("/proc/{}/stat", process.pid())).unwrap();
            stat.rsplit(')').next().unwrap().trim_start().chars().next()
        };
        wait::until(Duration::from_secs(5), "the loop to run", || Ok(state() == Some('R'))).unwrap();
        assert!(FrozenThreads::all_except(process.pid(), "no such name").is_err());
        let comm = fs::read_to_string(format!("/proc/{}/comm", process.pid())).unwrap();
        assert!(FrozenThreads::all_except(process.pid(), comm.trim()).is_ok(), "excluding every thread must succeed");
        let tracer = std::thread::spawn({
            let pid = i32::try_from(process.pid()).unwrap();
            move || freeze(pid)
        });
        tracer.join().unwrap().unwrap();
        // The tracer has exited, so the process resumes.
        wait::until(Duration::from_secs(5), "the loop to run", || Ok(state() == Some('R'))).unwrap();
    }
}
