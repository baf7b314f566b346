//! Tells a process that is busy or idle from one that is stuck, without its cooperation.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs,
};

use super::Process;

/// What the threads of a process have done up to one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Whether a thread waits for events, which an event loop does when it has done all its work.
    pub is_polling: bool,
    /// How often the threads have gone to sleep. One that is stopped, blocked or spinning never does.
    sleeps: u64,
    /// The same for each thread that is running, or is waiting for a CPU.
    running: BTreeMap<OsString, u64>,
}

impl Activity {
    /// Whether the process has worked since an earlier sample, or is waiting for work.
    pub fn shows_life_since(&self, earlier: &Self) -> bool {
        self.is_polling || self.sleeps != earlier.sleeps
    }

    pub fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Whether a thread has run without a pause since an earlier sample. It is either spinning or saturated.
    pub fn has_restless_thread_since(&self, earlier: &Self) -> bool {
        self.running.iter().any(|(thread, sleeps)| earlier.running.get(thread) == Some(sleeps))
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
            let sleeps = field("voluntary_ctxt_switches:").parse().unwrap_or(0);
            activity.sleeps += sleeps;
            if field("State:").starts_with('R') {
                activity.running.insert(thread.file_name(), sleeps);
            }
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

#[cfg(test)]
mod tests {
    use std::{
        hint,
        sync::{
            Barrier,
            atomic::{AtomicBool, Ordering::Relaxed},
        },
        thread,
        time::Duration,
    };

    use super::*;

    #[test]
    fn a_spinning_thread_shows_although_the_other_threads_work() {
        let (process, is_done, started) =
            (Process::open(std::process::id()).unwrap(), AtomicBool::new(false), Barrier::new(2));
        let (before, after) = thread::scope(|scope| {
            scope.spawn(|| {
                started.wait();
                while !is_done.load(Relaxed) {
                    hint::spin_loop();
                }
            });
            started.wait();
            let sample = || {
                thread::sleep(Duration::from_millis(200));
                process.activity()
            };
            let samples = (sample(), sample());
            is_done.store(true, Relaxed);
            samples
        });
        assert!(after.shows_life_since(&before) && after.has_restless_thread_since(&before), "{before:?}, {after:?}");
        let idle = process.activity();
        thread::sleep(Duration::from_millis(10));
        assert!(!process.activity().has_restless_thread_since(&idle));
    }
}
