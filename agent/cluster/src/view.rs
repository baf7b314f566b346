//! The snapshot of the heartbeat maps and of the host that the core receives at each step. It
//! describes the current state, never a change.

use std::collections::BTreeMap;

use super::{
    ids::{GroupId, Incarnation, Index, Nanos, VoterId},
    pair::{Declaration, Stance, TieBreakerView},
    stalls::Stalls,
    time::WallTime,
};
pub use baton_protocol::raft::{LogProgress, RaftView};

/// The maximum number of backplane links.
pub const LINKS_MAX: usize = 4;

/// The snapshot for one step. All times are on this machine's `CLOCK_BOOTTIME`.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// When the snapshot was begun. Nothing in it is older.
    pub now: Nanos,
    /// The most that this machine's clock has gained on its hardware clock since any time within
    /// the last hold (rule 2).
    pub clock_gain: Nanos,
    /// How far this machine's clock is ahead of its hardware clock.
    pub clock_lead: i64,
    /// The other voters, as their heartbeats show them.
    pub peers: BTreeMap<VoterId, PeerView>,
    /// When this machine's lease expires, or 0 if it never had one.
    pub lease_end: Nanos,
    /// The [rest](crate::schedule) that this member has declared, which `lease_end` includes.
    pub rest: Nanos,
    /// This machine's own stalls, which extend all timeouts (rule 2).
    pub stalls: Stalls,
    pub delays: crate::adaptation::Delays,
    /// The backplane links that have physical ports of their own, with one bit for each. A machine that
    /// can be paused has none (rule 17).
    pub separate_links: u8,
    /// When the network last delivered a packet for a VIP of this node. Only a node that runs alone reads it.
    pub last_delivery: Nanos,
    /// Whether all client-facing interfaces of this node are up.
    pub interfaces_up: bool,
    /// If some interfaces are down, the groups that need none of them.
    pub unaffected_groups: Vec<GroupId>,
    /// If some interfaces are down, the groups that need one of them and can still serve clients.
    pub partly_affected: BTreeMap<GroupId, InterfaceLoss>,
    /// The peers to which packets can be steered over the backplane now, as [`VoterId::bit`]s.
    pub steers: u16,
    /// Whether packets get past the gate, so that closing it does not end this node's service.
    pub is_gate_bypassed: bool,
    /// The groups for which this node forwards stateful flows. They move without a drain.
    pub routers: Vec<(GroupId, crate::message::Routing)>,
    /// Whether this machine's configuration digest differs from that of a majority of the reachable
    /// voters.
    pub configuration_differs: bool,
    /// Whether this node withholds every VIP that not all nodes have had in the same group.
    pub withholds_disputed_vips: bool,
    /// The nodes whose fence devices do not work from here, as [`VoterId::bit`]s.
    pub cannot_fence: u16,
    /// The nodes that an operator has powered off, as [`VoterId::bit`]s.
    pub kept_off: u16,
    /// Whether the local Raft log is blocked on its disk. This machine then acknowledges
    /// heartbeats, but accepts no entries.
    pub disk_hangs: bool,
    pub progress: LogProgress,
    /// The wall-clock time, for directives that expire. Nothing else may depend on it.
    pub wall_clock: WallTime,
    pub raft: RaftView,
    /// The tie-breaker of a two-node cluster.
    pub tie_breaker: TieBreakerView,
}

/// What the interfaces that are down on a node mean for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterfaceLoss {
    /// None of them has a VIP or a route of the group, but its service may need one, for example
    /// to reach its backends.
    Indirect,
    /// Some interfaces with the group's VIPs and routes are down, and others are up.
    Partial,
    /// The group cannot serve any client.
    Total,
}

impl View {
    /// Returns `None` if every interface that the group needs is up.
    pub fn interface_loss(&self, group: &GroupId) -> Option<InterfaceLoss> {
        if self.interfaces_up || self.unaffected_groups.contains(group) {
            return None;
        }
        Some(self.partly_affected.get(group).copied().unwrap_or(InterfaceLoss::Total))
    }

    /// Whether an interface with a VIP or a route of the group is down on this machine.
    pub fn has_interface_down(&self, group: &GroupId) -> bool {
        matches!(self.interface_loss(group), Some(InterfaceLoss::Partial | InterfaceLoss::Total))
    }
}

/// A peer as its heartbeats show it.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerView {
    /// R: when this machine last acknowledged a heartbeat of the peer, or 0 for never. It must be
    /// read after the floor was set.
    pub last_acknowledged: Nanos,
    /// The floor that is in force here for the peer. [`u64::MAX`] means infinity.
    pub floor: Index,
    /// When a valid heartbeat of the peer last arrived on any link, or 0 for never.
    pub last_seen: Nanos,
    /// How much of the peer's [rest](crate::schedule) `last_seen` includes. `last_acknowledged` includes it too.
    pub rested: Nanos,
    pub last_seen_on_link: [Nanos; LINKS_MAX],
    /// When the peer last closed a connection of the channel, or 0 for never.
    pub hung_up_at: Nanos,
    /// When the peer last reported a kernel panic, or 0 for never.
    pub panicked_at: Nanos,
    /// The incarnation in the newest heartbeat.
    pub incarnation: Incarnation,
    /// Whether the newest heartbeat reported a lease.
    pub holds_lease: bool,
    /// The gate index in the newest heartbeat.
    pub gate_index: Index,
    /// The last log index in the newest heartbeat.
    pub log_index: Index,
    /// When the peer's progress counter last changed.
    pub progress_changed_at: Nanos,
    /// The Raft leader that the peer knows.
    pub leader: Option<VoterId>,
    /// The Raft term that the peer knows.
    pub term: u64,
    /// Whether the newest heartbeat reported this machine as unreachable.
    pub cannot_reach_me: bool,
    /// The send time of this machine's newest heartbeat that the peer has acknowledged.
    pub lease_basis: Nanos,
    /// Whether the peer uses the network as its tie-breaker, and whether it is alone by that rule.
    pub limits_lease: bool,
    pub is_alone: bool,
    pub declaration: Option<Declaration>,
}

impl PeerView {
    /// Returns when the newest heartbeat has really arrived.
    pub const fn arrived_at(&self) -> Nanos {
        self.last_seen - self.rested
    }

    /// Returns the declaration, corrected for a lease that has expired since the peer's core last ran.
    pub(crate) fn current_declaration(&self) -> Option<Declaration> {
        let mut declaration = self.declaration?;
        if !self.holds_lease {
            declaration.stance = declaration.stance.min(Stance::Interrupted);
        }
        Some(declaration)
    }

    /// Whether the peer follows rule 15 as it was before heartbeats had declarations.
    pub const fn is_old_network_partner(&self) -> bool {
        self.limits_lease && self.declaration.is_none()
    }
}
