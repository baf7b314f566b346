//! Real-time scheduling, locked memory and precise sleeps, so that observers measure the cluster
//! and not their own delays.

use std::{io, sync::OnceLock, thread};

use anyhow::{Context, Result};
use baton_host::clock;
use rustix::{
    process::Pid,
    time::{ClockId, Timespec},
};

/// The priority of the probe and the responders.
pub const PROBE: i32 = 60;
/// The priority of a load's clients and servers: below the agents, and above all normal tasks.
pub const LOAD: i32 = 1;
/// Priority of the UDP client and server of a load. The TCP load can occupy every CPU for a second,
/// and a socket that is not read for that long drops datagrams.
pub const DATAGRAMS: i32 = LOAD + 1;
/// The priority of the stall meter, which is above that of every thread that it accompanies.
pub const METER: i32 = 70;

/// Gives the calling thread SCHED_FIFO with `priority` and locks the process's memory.
pub fn enter(priority: i32) -> Result<()> {
    static LOCKED: OnceLock<i32> = OnceLock::new();
    let failed = *LOCKED.get_or_init(|| {
        // SAFETY: mlockall(2) changes paging, not memory.
        match unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE) } {
            0 => 0,
            _ => io::Error::last_os_error().raw_os_error().unwrap_or(libc::EPERM),
        }
    });
    if failed != 0 {
        return Err(io::Error::from_raw_os_error(failed)).context("cannot lock memory; run as root");
    }
    let parameter = libc::sched_param { sched_priority: priority };
    // SAFETY: the parameter outlives the call; 0 means the calling thread.
    if unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, &raw const parameter) } != 0 {
        return Err(io::Error::last_os_error()).context("cannot get SCHED_FIFO; run as root, outside of a cpu cgroup");
    }
    Ok(())
}

/// Gives all threads of another process `SCHED_RR` at the [`LOAD`] priority. Its children inherit
/// this.
pub fn raise_priority(pid: u32) -> io::Result<()> {
    let parameter = libc::sched_param { sched_priority: LOAD };
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let Some(tid) = task?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // SAFETY: `parameter` outlives the call. The call fails harmlessly if the thread has
        // exited.
        unsafe { libc::sched_setscheduler(tid, libc::SCHED_RR, &raw const parameter) };
    }
    Ok(())
}

/// Returns a process to normal scheduling before it is killed.
///
/// A dying process spends milliseconds closing its sockets. At real-time priority, it would starve
/// the kernel workers on its CPU, which complete all disk writes.
pub fn reset_priority(pid: Pid) -> io::Result<()> {
    for task in std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid()))? {
        let Some(tid) = task?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let parameter = libc::sched_param { sched_priority: 0 };
        // SAFETY: `parameter` outlives the call. The call fails harmlessly if the thread has
        // exited.
        unsafe { libc::sched_setscheduler(tid, libc::SCHED_OTHER, &raw const parameter) };
    }
    Ok(())
}

/// Starts a named thread with real-time priority. `prepare` runs on that thread and returns its
/// main function.
///
/// Errors from setting the priority or from `prepare` are returned to the caller.
pub fn spawn<F: FnOnce()>(
    name: &str,
    priority: i32,
    prepare: impl FnOnce() -> Result<F> + Send + 'static,
) -> Result<thread::JoinHandle<()>> {
    let (ready, started) = std::sync::mpsc::sync_channel(1);
    let handle =
        thread::Builder::new().name(name.to_owned()).spawn(move || match enter(priority).and_then(|()| prepare()) {
            Ok(work) => {
                drop(ready.send(Ok(())));
                work();
            }
            Err(error) => drop(ready.send(Err(error))),
        })?;
    started.recv().with_context(|| format!("the thread {name} exited during startup"))??;
    Ok(handle)
}

/// Sleeps until `instant` (CLOCK_BOOTTIME, nanoseconds).
pub fn sleep_until(instant: u64) {
    let when = Timespec { tv_sec: (instant / 1_000_000_000) as i64, tv_nsec: (instant % 1_000_000_000) as i64 };
    // Sleep again after an interruption.
    while rustix::thread::clock_nanosleep_absolute(ClockId::Boottime, &when).is_err() && clock::now() < instant {}
}
