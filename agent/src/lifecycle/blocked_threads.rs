//! Threads that wait in the kernel for a device that is silent. Nothing ends them, and execve(2) waits for them: the agent would be gone
//! until the device answers, with all groups of the node.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use tokio::time::{Instant, sleep};

/// A wait that is longer is no longer an ordinary one for a disk.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// So often it is looked at by all means: the machine itself may have stood still.
const CHECKS_MIN: u32 = 50;
/// The end of the names of the kernel's waits that a signal interrupts after all, as those for a server of NFS.
const KILLABLE: &str = "_killable";

/// A thread's number, and how often it has gone to sleep so far.
type BlockedThreads = BTreeMap<String, String>;

/// The name of a thread of this process that does not come back from the kernel; takes a second where there is one.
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

/// The threads that wait for a device just now (proc(5)); what cannot be read has ended.
fn blocked_now() -> BlockedThreads {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let waits = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let value = |key: &str| status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
        let ends_by_signal = || fs::read_to_string(thread.path().join("wchan")).is_ok_and(|at| at.ends_with(KILLABLE));
        let sleeps = value("voluntary_ctxt_switches:")?.to_owned();
        let is_stuck = value("State:")?.starts_with('D') && !ends_by_signal();
        Some((thread.file_name().into_string().ok()?, sleeps)).filter(|_| is_stuck)
    };
    threads.filter_map(waits).collect()
}
