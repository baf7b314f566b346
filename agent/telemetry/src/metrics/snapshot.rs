//! The input for one scrape, which the agent collects from the BPF maps, Raft and the core.

use super::ConnectionMetrics;
use crate::{histogram::Log2Histogram, run::GroupRun};
use baton_types::ids::{Epoch, Index, Nanos};

#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    pub cluster: String,
    /// The name of this member.
    pub node: String,
    pub is_arbiter: bool,
    /// The verdict of `baton status` on this member.
    pub health: HealthLevel,
    /// Whether a majority is reachable and a leader is known.
    pub quorum: bool,
    /// The name of the Raft leader.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The index of the last applied Raft log entry.
    pub applied: Index,
    /// The index of the last Raft log entry that the gate reflects.
    pub gate_index: Index,
    pub lease: LeaseMetrics,
    pub peers: Vec<PeerMetrics>,
    pub groups: Vec<GroupMetrics>,
    pub connections: ConnectionMetrics,
    /// The number of datagrams dropped on the heartbeat port, by reason, such as "forged" or
    /// "malformed".
    pub discarded: Vec<(&'static str, u64)>,
    /// The number of rejected RPC connections and control requests, by reason.
    pub rejected: Vec<(&'static str, u64)>,
    /// The maximum lateness of the heartbeat thread since the agent started.
    pub heartbeat_late_max_ns: Nanos,
    /// The number of times that the heartbeat thread was late by more than half an interval.
    pub heartbeats_late: u64,
    /// The number of Raft log entries that their compare-and-set rejected.
    pub entries_refused: u64,
    /// The tested fence devices, each with whether it is usable.
    pub fence_devices: Vec<(String, bool)>,
    /// The code and the group of each problem that this member has found on itself.
    pub problems: std::collections::BTreeSet<(String, String)>,
    /// The scopes in maintenance: "cluster", "node" or "group", each with the name of the node or
    /// group.
    pub maintenance: Vec<(&'static str, String)>,
}

/// The health verdict. It is computed in `baton_api::health`, which this crate cannot depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HealthLevel {
    /// `baton status` reports OK.
    Ok,
    /// `baton status` reports DEGRADED.
    Degraded,
    /// `baton status` reports DOWN. This is the default, so that a missing verdict never looks
    /// healthy.
    #[default]
    Down,
}

impl HealthLevel {
    pub(crate) const ALL: [Self; 3] = [Self::Ok, Self::Degraded, Self::Down];

    /// The value of the `level` label.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}

/// The lease of this member.
#[derive(Clone, Debug, Default)]
pub struct LeaseMetrics {
    pub duration_ns: u64,
    /// The failover time in effect, and the code of its reason.
    pub failover_ns: u64,
    pub failover_reason: String,
    /// The time until the lease expires, which is negative after its expiry; `None` if the member
    /// has never held one.
    pub margin_ns: Option<i64>,
    /// The number of times that the lease expired without a promise against it.
    pub expiries: u64,
    /// The number of recent failovers whose old owner had only paused.
    pub false_alarms: usize,
    /// Whether the kernel enforces the lease.
    pub enforced: bool,
}

#[derive(Clone, Debug, Default)]
pub struct PeerMetrics {
    pub name: String,
    /// Whether the peer's heartbeats arrive.
    pub alive: bool,
    /// Whether the peer reports that it holds a lease.
    pub holds_lease: bool,
    /// Whether the peer's configuration matches the local one; `None` if unknown.
    pub same_configuration: Option<bool>,
    /// The time since the last heartbeat; `None` if there was none.
    pub last_seen_ns: Option<Nanos>,
    /// One entry per backplane link, in configuration order.
    pub links: Vec<LinkMetrics>,
}

/// The kernel's counters for one link to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkMetrics {
    /// Heartbeats that arrived in order.
    pub received: u64,
    /// Heartbeats that were lost.
    pub lost: u64,
    /// Heartbeats that arrived after a later one.
    pub reordered: u64,
    /// Duplicate heartbeats.
    pub replayed: u64,
    pub acks_sent: u64,
    pub acks_received: u64,
    pub rtt: Log2Histogram,
    /// The times between consecutive heartbeats.
    pub interarrival: Log2Histogram,
}

#[derive(Clone, Debug, Default)]
pub struct GroupMetrics {
    pub name: String,
    /// The owner according to the Raft log.
    pub owner: Option<String>,
    pub epoch: Epoch,
    /// Whether the gate on this node passes the group's packets.
    pub serving: bool,
    /// Whether the group is served anywhere in the cluster.
    pub state: baton_protocol::service::Service,
    /// The number of VIPs.
    pub vips: usize,
    /// The number of packets that the gate dropped, by place, such as "ingress" or "egress".
    pub gate_drops: Vec<(&'static str, u64)>,
    /// The number of packets that were steered during planned moves, by action.
    pub steering: Vec<(&'static str, u64)>,
    /// The node that still serves flows from before the last planned move.
    pub draining_on: Option<String>,
    /// The node that must be fenced before the group is started.
    pub unfenced: Option<String>,
    /// The nodes whose storage replica is missing writes.
    pub outdated: Vec<String>,
    /// Whether an operator stopped the group.
    pub stopped: bool,
    /// The weighted checks that are failing on this node.
    pub failed_checks: Vec<String>,
    /// The number of times that another machine claimed a VIP while this node served it.
    pub conflicts: u64,
    /// Whether the last probe got no response from this node, or one from another machine; `None`
    /// if there was no probe.
    pub probe_failed: Option<bool>,
    /// Whether clients cannot reach this node.
    pub unreachable: bool,
    /// Whether one more failure would stop or degrade the group.
    pub at_risk: bool,
    /// The resource states on this node, if the executor has reported them.
    pub run: Option<GroupRun>,
}
