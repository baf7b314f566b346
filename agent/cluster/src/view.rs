//! What the core sees of the world at one step: a snapshot of the heartbeat maps and of the host. Level, never edge.

use std::collections::BTreeMap;

use super::{
    ids::{Date, GroupId, Incarnation, Index, Nanos, VoterId},
    pair::SeatView,
    stalls::Stalls,
};

/// The snapshot. All instants are this machine's CLOCK_BOOTTIME.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// When it was taken: nothing in it is older.
    pub now: Nanos,
    /// What this machine's clock has gained on its hardware since any instant within the last hold, at most (rule 2).
    pub gained: Nanos,
    /// The other voters, as the heartbeats show them.
    pub peers: BTreeMap<VoterId, PeerView>,
    /// When this machine's own lease ends (0: never had one).
    pub lease_end: Nanos,
    /// This machine's own stalls, which extend all timeouts (rule 2).
    pub stalls: Stalls,
    /// Whether all front links of this node are up.
    pub front_up: bool,
    /// Where not: the groups that need none of those that are down.
    pub spared: Vec<GroupId>,
    /// The peers to which packets can be steered over the backplane now: bits as of [`VoterId::bit`].
    pub steers: u16,
    /// The groups for which this node forwards stateful flows. They move without a drain.
    pub routers: Vec<(GroupId, crate::message::Routing)>,
    /// Whether this machine's configuration digest differs from that of a majority of the voters that are heard.
    pub configuration_differs: bool,
    /// Whether this node withholds every VIP that not all nodes have had in the same group.
    pub withholds_disputed_vips: bool,
    /// The nodes whose fence devices do not work from here, as [`VoterId::bit`]s.
    pub cannot_fence: u16,
    /// The nodes that an operator has powered off, as [`VoterId::bit`]s.
    pub kept_off: u16,
    /// Whether the log here waits for its disk: this machine acknowledges heartbeats, and agrees to no entry.
    pub disk_hangs: bool,
    /// The time of day, for orders that end by themselves; nothing else may depend on it.
    pub today: Date,
    /// What raft says of itself.
    pub raft: RaftView,
    /// In a cluster of two machines: the third seat.
    pub seat: SeatView,
}

/// A peer as its heartbeats show it.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerView {
    /// R: when this machine last acknowledged the peer's lease (0: never). Read after the floor was set.
    pub last_acknowledged: Nanos,
    /// The floor now in force here for the peer; [`u64::MAX`] is infinity.
    pub floor: Index,
    /// When any valid heartbeat of the peer last arrived, on any link (0: never).
    pub last_seen: Nanos,
    /// The incarnation that the newest beat named.
    pub incarnation: Incarnation,
    /// Whether the newest beat said that its sender holds a lease.
    pub holds_lease: bool,
    /// The gate index that the newest beat carried.
    pub gate_index: Index,
    /// The last log index that the newest beat carried.
    pub log_index: Index,
    /// Since when the token of progress has stood still.
    pub token_since: Nanos,
    /// The raft leader that the peer knows, and the term.
    pub leader: Option<VoterId>,
    /// The term that the peer knows.
    pub term: u64,
    /// Whether the newest beat said that this machine is silent there.
    pub misses_me: bool,
}

/// Raft's own view.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftView {
    /// The leader that this machine knows.
    pub leader: Option<VoterId>,
    /// The current term.
    pub term: u64,
    /// The last log index here.
    pub log_index: Index,
}
