//! Finds threads in uninterruptible sleep on an unresponsive device.
//!
//! Such a thread cannot be killed, and execve(2) waits for it. A restart would therefore leave the
//! node without an agent, and without its groups, until the device responds.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use baton_host::tasks::spawn_blocking;

/// Ordinary disk I/O completes within this time.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The minimum number of checks, in case the whole machine was paused.
const CHECKS_MIN: u32 = 50;
/// The suffix of kernel wait functions that a fatal signal interrupts, such as those of NFS.
const KILLABLE: &str = "_killable";

/// How long a command waits for a write to the data directory.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `write` off the calling thread, and stops waiting if the disk does not respond. An idle
/// member writes nothing to its Raft log, so a command may be the first to notice a hung disk.
///
/// After a timeout, the write still completes when the disk responds again.
pub async fn write_in_time<T: Send + 'static>(write: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    match timeout(WRITE_TIMEOUT, spawn_blocking(write)).await {
        Ok(joined) => joined.map_err(|error| error.to_string()),
        Err(_elapsed) => Err(format!(
            "the disk with the data directory has not responded for {} s; check `dmesg`, and try again when it responds",
            WRITE_TIMEOUT.as_secs()
        )),
    }
}

/// The number of voluntary context switches, by thread ID.
type BlockedThreads = BTreeMap<String, String>;

/// Returns the name of a thread of this process that is stuck in the kernel. This takes a second if
/// there is one.
pub async fn find_blocked_thread() -> Option<String> {
    let end = Instant::now() + BLOCKED_AFTER;
    let mut stuck = blocked_now();
    let mut checks = 0;
    while !stuck.is_empty() && (Instant::now() < end || checks < CHECKS_MIN) {
        checks += 1;
        sleep(POLL_INTERVAL).await;
        let now = blocked_now();
        stuck.retain(|thread, sleeps| now.get(thread) == Some(sleeps));
    }
    let thread = stuck.into_keys().next()?;
    let name = fs::read_to_string(Path::new("/proc/self/task").join(&thread).join("comm")).unwrap_or(thread);
    Some(name.trim_end().to_owned())
}

/// Returns the threads that are in uninterruptible sleep; see proc(5). A thread whose status cannot
/// be read has exited.
fn blocked_now() -> BlockedThreads {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let waits = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let value = |key: &str| status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
        let is_killable = || fs::read_to_string(thread.path().join("wchan")).is_ok_and(|at| at.ends_with(KILLABLE));
        let sleeps = value("voluntary_ctxt_switches:")?.to_owned();
        let is_stuck = value("State:")?.starts_with('D') && !is_killable();
        if !is_stuck {
            return None;
        }
        Some((thread.file_name().into_string().ok()?, sleeps))
    };
    threads.filter_map(waits).collect()
}
