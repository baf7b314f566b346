//! Resets the TCP connections of a failed owner, so that their clients reconnect immediately.
//!
//! A client that waits for data sends nothing, and so never learns that its server is gone. Each
//! node therefore tracks the connections of its VIPs and copies them to the other nodes. After a
//! failover, the new owner resets the connections in its copy.
//!
//! ```text
//! owner                                        standby, and then new owner
//! sockops, conntrack ─► Tracker ─► Sender ═══► Receiver ─► Replicas ─► Sweep ─► clients
//! ```
//!
//! An old owner that is still running also passes on the SYNs that reach it during the failover: by `late_syns`
//! if all nodes have BPF, and otherwise by `relay`.
//!
//! All of this runs on one thread, which has normal priority except just after a takeover. Only
//! `linux` makes system calls.

mod connection;
mod engine;
mod late_syns;
mod linux;
mod local;
mod relay;
mod replicas;
mod replication;
mod resetter;
mod segment;
mod sweep;
mod table;
#[cfg(test)]
mod tests;
mod tracker;

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use baton_types::{
    gate::GateRole,
    ids::{Epoch, GroupId, Incarnation, VoterId},
};

pub use linux::{source::find_polling_reason, worker::Recovery};
pub use replication::message::is_replication_message;
pub use sweep::Outcome;

/// The maximum number of connections that a node tracks, and also the maximum that it keeps for
/// other nodes.
pub const CONNECTIONS_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub me: VoterId,
    pub incarnation: Incarnation,
    pub connections_max: usize,
    /// Whether the first resets after a takeover are sent with real-time priority.
    pub realtime: bool,
}

/// A group that can run on this node, and whose connections are reset after a failover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub id: GroupId,
    /// The group's row in the gate.
    pub slot: u32,
    pub vips: Vec<IpAddr>,
    /// The interface of each VIP on this node.
    pub interfaces: Vec<(IpAddr, String)>,
    /// Whether a frame reaches the next owner at the MAC address in its announcement.
    pub can_relay: bool,
    /// The nodes that can own the group.
    pub nodes: Vec<VoterId>,
}

/// The rest of the agent. No method may block.
pub trait Agent {
    /// Returns the current state of a row in the gate.
    fn gate(&self, slot: u32) -> (Epoch, GateRole);
    fn holds_lease(&self) -> bool;
    /// Sends a message to a peer. The message may be lost.
    fn send(&self, peer: VoterId, message: &[u8]);
    /// Sends a short message that wakes no thread of the peer. Returns false if that is impossible.
    fn send_early(&mut self, peer: VoterId, message: &[u8]) -> bool;
    /// Returns the messages from [`Self::send_early`] that have arrived, with their senders.
    fn take_early(&mut self) -> Vec<(VoterId, Vec<u8>)>;
    fn report(&self, report: Report);
}

/// The result of resetting the connections of a group after a change of owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub group: GroupId,
    pub epoch: Epoch,
    pub outcome: Outcome,
    /// The time from the first tickle to the last reset.
    pub duration: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Why connections are found by periodic scans instead of kernel events, if they are.
    pub polling_reason: Option<String>,
    pub groups: BTreeMap<GroupId, GroupStatus>,
    /// The number of times that a connection did not fit into a table.
    pub overflows: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The number of connections that this node serves.
    pub tracked: usize,
    /// The number of connections that this node would reset if it took the group over.
    pub replicated: usize,
}
