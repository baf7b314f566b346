//! The status of members: their liveness, links, interfaces and leases.

use serde::{Deserialize, Serialize};

use crate::health::Level;
use baton_types::ids::{Incarnation, Nanos, Role, VoterId};

/// The state of a member according to its heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Liveness {
    /// No heartbeat has arrived since this agent started.
    #[default]
    NeverSeen,
    /// Heartbeats arrive and the agent makes progress.
    Alive,
    /// Heartbeats arrive, but the agent makes no progress.
    #[serde(rename = "wedged")]
    Hung,
    /// Heartbeats have stopped.
    #[serde(rename = "silent")]
    Unreachable,
}

/// The status of one member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VoterStatus {
    pub id: VoterId,
    pub name: String,
    pub role: Role,
    /// Whether this is the local member.
    pub me: bool,
    /// Whether the member votes. If not, it was removed or has not been added yet.
    #[serde(default = "default_true")]
    pub votes: bool,
    /// Always `Alive` for the local member.
    #[serde(rename = "life")]
    pub liveness: Liveness,
    /// Whether the member's agent has announced a clean stop, and has not started since.
    #[serde(default)]
    pub stopped: bool,
    /// The time since the last heartbeat; `None` if there was none, and for the local member.
    pub last_seen_ns: Option<Nanos>,
    /// The recorded incarnation; 0 if the member has never started.
    pub incarnation: Incarnation,
    /// Whether the member reports that it holds a lease; `None` if unknown.
    pub holds_lease: Option<bool>,
    /// Whether an operator put the member in standby mode.
    pub standby: bool,
    /// Whether an operator put the member into maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// Whether the member's configuration matches the local one; `None` if unknown.
    pub same_configuration: Option<bool>,
    /// The configuration keys that are known to differ.
    #[serde(default)]
    pub differs_in: Vec<String>,
    /// Whether the member's client-facing interfaces are up; `None` if unknown, and for an arbiter.
    #[serde(rename = "front_up")]
    pub interfaces_up: Option<bool>,
    /// Whether the member reports that its Raft log is blocked on the disk. It is then reachable,
    /// but cannot commit anything.
    #[serde(default)]
    pub disk_hangs: bool,
    /// Whether the member's agent is being replaced, while its heartbeats continue.
    #[serde(default)]
    pub reloading: bool,
    /// Whether the member has yet to install the newest revision.
    #[serde(default)]
    pub installing: bool,
    /// Whether voters are promising to stop acknowledging the member, which will soon be concluded
    /// lost or alive.
    #[serde(default)]
    #[serde(rename = "doubted")]
    pub suspected: bool,
    /// The fingerprints of the cluster keys that the member accepts. It signs with the first. Empty
    /// if unknown.
    #[serde(default)]
    pub keys: Vec<String>,
    /// The cause of a persistent failure to connect to the member.
    #[serde(default)]
    #[serde(rename = "hindrance")]
    pub connect_error: Option<String>,
    /// How the reporting node forwards connections to this one: `direct`, `tunnel`, `testing` or `none`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarding: Option<String>,
    /// The members that this member reports as disconnected. Their heartbeats may still arrive.
    #[serde(default)]
    pub cannot_reach: Vec<String>,
    /// The nodes that the member reports it could not fence now.
    #[serde(default)]
    pub cannot_fence: Vec<String>,
    /// Whether an operator has powered the member off, so that it is not powered on automatically.
    #[serde(default)]
    pub kept_off: bool,
    /// The backplane links to the member, in configuration order; empty for the local member.
    pub links: Vec<LinkStatus>,
}

impl VoterStatus {
    /// The member's level, and its state in a word or two.
    pub const fn condition(&self) -> (Level, &'static str) {
        match self.liveness {
            _ if !self.votes => (Level::Degraded, "not a member"),
            Liveness::Unreachable | Liveness::NeverSeen if self.stopped => (Level::Down, "stopped"),
            Liveness::Unreachable => (Level::Down, "unreachable"),
            Liveness::NeverSeen => (Level::Down, "never seen"),
            Liveness::Hung => (Level::Down, "hung"),
            Liveness::Alive if self.disk_hangs => (Level::Degraded, "disk hung"),
            Liveness::Alive if self.maintenance => (Level::Degraded, "maintenance"),
            Liveness::Alive if self.standby => (Level::Degraded, "standby mode"),
            Liveness::Alive => (Level::Ok, "online"),
        }
    }

    /// Whether two members can exchange messages, according to both.
    pub(crate) fn is_connected_to(&self, other: &Self) -> bool {
        !self.cannot_reach.contains(&other.name) && !other.cannot_reach.contains(&self.name)
    }

    /// Whether no heartbeats arrive from the member. Its earlier reports are then outdated.
    pub const fn is_unreachable(&self) -> bool {
        matches!(self.liveness, Liveness::Unreachable | Liveness::NeverSeen)
    }
}

/// Older agents omit `votes`, because all of their members vote.
const fn default_true() -> bool {
    true
}

/// One backplane link to one member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The member's address on the link.
    pub address: String,
    /// The local interface of the link.
    #[serde(default)]
    pub device: String,
    /// The hook that processes the heartbeats: "tcx", "clsact", "xdp" or "none".
    pub hook: String,
    /// Whether heartbeats arrive on the link.
    pub up: bool,
    /// The time since the last heartbeat.
    pub last_seen_ns: Option<Nanos>,
    /// The median round-trip time.
    pub rtt_p50_ns: Option<Nanos>,
    /// The 99th percentile of the round-trip time.
    pub rtt_p99_ns: Option<Nanos>,
    /// The number of heartbeats received.
    pub received: u64,
    /// The number of heartbeats lost.
    pub lost: u64,
    /// A problem that the heartbeats of the last few seconds show, although the link is up.
    #[serde(default)]
    pub fault: Option<String>,
}

/// A client-facing interface of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceStatus {
    pub device: String,
    /// Whether the link is up.
    pub up: bool,
    /// How the gate is attached: "tcx", "clsact" or "none".
    pub gate: String,
}

/// The lease of this member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStatus {
    pub held: bool,
    /// The time until the lease expires if no further heartbeat is acknowledged.
    pub remaining_ns: Nanos,
    /// Whether the gate enforces the lease in the kernel.
    pub enforced: bool,
    /// What the gate is made of: `ebpf`, `nftables` or `none`. Version 0.3 and earlier omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<String>,
    /// The number of times that the lease has expired since the agent started.
    pub lapsed: u64,
    /// The number of those expiries during which a majority was reachable. They indicate a local
    /// stall or lost heartbeats, and not a network outage.
    #[serde(default)]
    pub disturbed: u64,
    /// The false alarms in the whole cluster that this agent has seen in the last 24 hours, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub false_alarms: Vec<FalseAlarm>,
    /// Version 0.3 and earlier omit this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<FailoverTiming>,
}

/// The failover time that is in effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverTiming {
    /// The time from an owner's last heartbeat until its failover begins.
    pub time_ns: Nanos,
    /// Whether the cluster adapts its lease.
    pub adaptive: bool,
    /// The code of the reason for that time, and its description.
    pub reason: String,
    pub detail: String,
    /// The groups that wait longer, each with its `failover_delay`.
    pub delays_ns: std::collections::BTreeMap<String, Nanos>,
}

/// A failover whose old owner was only paused or disconnected, and returned without a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FalseAlarm {
    pub node: String,
    /// How long the node was away.
    pub away_ns: Nanos,
    /// The time since its return.
    pub age_ns: Nanos,
}

/// The remaining lease of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseMargin {
    /// Whether the member holds a lease. This is true for any online arbiter, which needs none.
    pub held: bool,
    /// The remaining time. For other members, it is estimated from the age of their last heartbeat.
    pub remaining_ns: Nanos,
    /// The age of the last heartbeat.
    pub heartbeat_age_ns: Option<Nanos>,
}
