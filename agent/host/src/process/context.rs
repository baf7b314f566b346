//! The context of a process: its age, its network namespace and its systemd service.

use std::{fs, time::Duration};

use super::Process;
use crate::clock;

impl Process {
    /// All processes in the network namespace of the calling thread.
    pub fn in_current_netns() -> impl Iterator<Item = Self> {
        let own = fs::read_link("/proc/thread-self/ns/net").ok();
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        pids.filter(move |pid| fs::read_link(format!("/proc/{pid}/ns/net")).ok() == own).flat_map(Self::open)
    }

    /// The time since the process started.
    pub fn age(&self) -> Duration {
        Duration::from_nanos(clock::now()).saturating_sub(super::stat::TICK.mul_f64(self.started() as f64))
    }

    /// Returns the systemd service whose cgroup contains the process.
    pub fn service(&self) -> Option<String> {
        service_of(&self.pid().to_string())
    }
}

/// Returns the systemd service whose cgroup contains the current process.
pub fn own_service() -> Option<String> {
    service_of("self")
}

fn service_of(process: &str) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    let mut names = groups.lines().filter_map(|line| line.rsplit('/').next());
    names.find(|name| name.ends_with(".service")).map(str::to_owned)
}
