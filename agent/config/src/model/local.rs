//! The settings that apply to one member.

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use crate::cluster::alert::Alert;
use baton_types::ids::{Nanos, VoterId};

/// The part of the configuration that applies only to this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalConfig {
    pub id: VoterId,
    pub name: Arc<str>,
    /// The directory of the Raft log, the state and the failover records.
    pub data_dir: PathBuf,
    /// The directory of the control socket.
    pub run_dir: PathBuf,
    /// The Unix group whose members may see status and events.
    pub status_group: Option<String>,
    /// The mount point of bpffs.
    pub bpffs: PathBuf,
    /// The listen address of the HTTP server for metrics and status, or `None` to disable it.
    pub metrics: Option<SocketAddr>,
    /// Whether the agent may run without BPF. Only the agent then enforces the lease, and the
    /// status shows a warning.
    pub unenforced_lease: bool,
    /// Whether to request SCHED_FIFO and locked memory.
    pub realtime: bool,
    /// Overrides what the agent detects: that this machine never pauses, and has separate links.
    pub silence_means_crash: Option<bool>,
    /// The UDP port on which the kernels of the other nodes report a panic.
    pub netconsole_port: Option<u16>,
    /// The number of groups with resources that may start concurrently.
    pub max_concurrent_starts: usize,
    /// The watchdog device that resets this machine, for groups with "watchdog" fencing.
    pub watchdog: PathBuf,
    /// The time without a keepalive after which the watchdog resets the machine, in nanoseconds.
    pub watchdog_timeout_ns: Nanos,
    /// How long an orderly stop waits for open connections to end, in nanoseconds.
    pub shutdown_drain_timeout_ns: Nanos,
    pub alerts: Vec<Alert>,
    pub bgp: Option<crate::BgpSettings>,
    /// Whether other members may replace this member's configuration, files and key.
    pub accept_changes: bool,
    /// The tool that owns this member's files, such as Ansible.
    pub managed_by: Option<String>,
}

impl LocalConfig {
    /// Returns why other members may not change this member's files, if they may not.
    pub fn refusal_of_changes(&self) -> Option<String> {
        match &self.managed_by {
            Some(tool) => Some(format!("its files are managed by {}; make the change there", tool.escape_debug())),
            None if self.accept_changes => None,
            None => Some(
                "it does not accept changes; set `accept_changes = true` in its [this] section and reload it"
                    .to_owned(),
            ),
        }
    }
}
