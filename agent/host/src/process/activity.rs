//! Tells a process that is busy or idle from one that is stuck, without its cooperation.

use std::{collections::BTreeSet, fs};

use super::Process;

/// What the threads of a process have done up to one instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Whether a thread waits for events, which an event loop does when it has done all its work.
    pub is_polling: bool,
    /// Whether a thread is running, or is waiting for a CPU.
    pub is_running: bool,
    /// How often the threads have gone to sleep. One that is stopped, blocked or spinning never does.
    sleeps: u64,
}

impl Activity {
    /// Whether the process has worked since an earlier sample, or is waiting for work.
    pub fn shows_life_since(self, earlier: Self) -> bool {
        self.is_polling || self.sleeps != earlier.sleeps
    }
}

impl Process {
    pub fn activity(&self) -> Activity {
        let mut activity = Activity::default();
        for thread in fs::read_dir(format!("/proc/{}/task", self.pid())).into_iter().flatten().flatten() {
            // A thread that has just exited has no files.
            let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            let status = read("status");
            let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("").trim();
            activity.sleeps += field("voluntary_ctxt_switches:").parse::<u64>().unwrap_or(0);
            activity.is_running |= field("State:").starts_with('R');
            activity.is_polling |= field("State:").starts_with('S') && read("wchan").contains("poll");
        }
        activity
    }

    /// Whether the process has a socket with one of these inodes open. This reads all its descriptors.
    pub fn holds_any_socket(&self, inodes: &BTreeSet<u32>) -> bool {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.pid())).into_iter().flatten().flatten();
        descriptors.filter_map(|entry| socket_inode(&entry)).any(|inode| inodes.contains(&inode))
    }
}

fn socket_inode(descriptor: &fs::DirEntry) -> Option<u32> {
    fs::read_link(descriptor.path()).ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}
