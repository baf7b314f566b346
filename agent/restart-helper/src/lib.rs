//! The restart helper: a small process that sends heartbeats for a restarting agent, so that its
//! gates stay open (docs/internals/safety.md, rule 10).
//!
//! ```text
//! agent ──spawn──► helper: prepares, writes "ready"
//!   │ stops its heartbeat thread    │
//!   ├──hand-over state────────────► │ sends heartbeats in the old incarnation, writes "beating"
//!   │ calls execve, or exits        │
//! next agent ──keeper.sock────────► │ identifies itself
//!   │ applies its barrier           │
//!   └──"end"──────────────────────► exits (also on timeout, or on a new incarnation in the maps)
//! ```
//!
//! The helper uses only the agent's tables, and changes no gate and no floor.

#![forbid(unsafe_code)]

mod connection;
mod run;
mod spawn;
#[cfg(test)]
mod tests;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

pub use self::{
    connection::HelperConnection,
    run::run,
    spawn::{HelperProcess, SpawnError},
};
use baton_kernel::Tables;
use baton_protocol::pair::LeaseLimit;
use baton_types::ids::{GroupId, Incarnation, Nanos, VoterId};

/// The lines that the helper writes when it is ready, and when it has started sending heartbeats.
const READY: &str = "ready";
const BEATING: &str = "beating";
/// The line that asks the helper to exit.
const END: &str = "end";
/// The byte with which an agent restarts the helper's timeout.
const EXTEND: u8 = b'+';

/// The helper's settings, which are the first line on its standard input. They may contain keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelperSettings {
    /// The agent for which the helper sends heartbeats.
    pub hello: HelperIdentity,
    /// The mount point of bpffs.
    pub bpffs: PathBuf,
    /// The agent's descriptor in /proc for its tables, unless they are BPF maps.
    pub memory: Option<PathBuf>,
    pub cluster: String,
    pub node: String,
    pub me: VoterId,
    /// Whether this voter is a node and not an arbiter.
    pub is_node: bool,
    /// The digest of the shared configuration.
    pub digest: u32,
    /// The heartbeat interval.
    pub interval: Nanos,
    /// A link is down if no heartbeat has arrived for this long.
    pub hold: Nanos,
    /// This machine's address on each backplane link.
    pub links: Vec<SocketAddr>,
    /// The peers' addresses on each link.
    pub peers: Vec<(VoterId, Vec<SocketAddr>)>,
    /// Whether to run with real-time priority.
    pub realtime: bool,
    /// The helper's timeout.
    pub within: Nanos,
    /// The path of the helper's Unix socket.
    pub socket: PathBuf,
    /// The argument of [`StartTieBreaker`], if the network is the tie-breaker.
    pub tie_breaker: Option<String>,
}

/// One step of the network tie-breaker. It gets the agent's last limit, and returns the current one.
pub type TieBreaker = Box<dyn FnMut(&Tables, LeaseLimit) -> LeaseLimit>;
/// The agent's code that probes the client networks, which this crate cannot depend on.
pub type StartTieBreaker = fn(&str) -> anyhow::Result<TieBreaker>;

/// The identity that the helper sends to each agent that connects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelperIdentity {
    /// The incarnation that the heartbeats carry.
    pub incarnation: Incarnation,
    /// The groups, in the order of their rows in the gate.
    pub groups: Vec<GroupId>,
    /// The helper's process ID.
    pub pid: u32,
}

/// The contents of the agent's last heartbeat, which are the second line on the helper's standard
/// input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverState {
    pub sequence: u64,
    /// The progress counter.
    #[serde(rename = "token")]
    pub progress: u32,
    /// The Raft term.
    pub term: u64,
    /// The index of the last Raft log entry.
    pub log_index: u64,
    #[serde(default)]
    pub lease_limit: Option<LeaseLimit>,
}

/// Returns the path of the helper's socket in a run directory.
pub fn socket_path(run_dir: &Path) -> PathBuf {
    run_dir.join("keeper.sock")
}
