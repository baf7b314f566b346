//! The status report, which is the input for `baton status`, `/status` and the status page.
//! [`super::health`] evaluates it.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use super::fence_devices::FenceDeviceStatus;
pub use super::findings::{AddressConflict, CheckStatus, InterfaceStatus, ProbeStatus, VipStatus};
use super::{health::Health, pair::PairStatus, risks::Risk};
use baton_cluster::{
    entry::{Cause, DrainSummary, MoveReason},
    ids::{Epoch, Incarnation, Index, Nanos, Role, UnixSeconds, VoterId},
    placement::Ineligibility,
};
use baton_telemetry::run::GroupRun;

/// The cluster as one agent sees it now.
///
/// Its JSON form has an additional key, `health`. That value is computed during serialization, so it always matches the
/// other fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct StatusReport {
    pub cluster: String,
    /// The name of this member.
    pub node: String,
    /// The ID of this member.
    pub id: VoterId,
    pub role: Role,
    /// The version of the running agent.
    pub version: String,
    /// The commit that the running agent was built from; empty for agents older than 0.2.0.
    #[serde(default)]
    pub commit: String,
    pub incarnation: Incarnation,
    pub uptime_ns: Nanos,
    /// The heartbeat interval.
    pub interval_ns: Nanos,
    /// The lease duration.
    pub lease_ns: Nanos,
    /// Whether a majority of voters is alive and a leader is known.
    pub quorum: bool,
    /// The name of the Raft leader.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The index of the last Raft log entry that this member has applied.
    pub applied: Index,
    /// The index of the last Raft log entry that this member's gate reflects.
    pub gate_index: Index,
    pub lease: LeaseStatus,
    /// All members in order of ID, including this one.
    pub voters: Vec<VoterStatus>,
    /// Whether a change of the membership or the lease duration is still in progress.
    #[serde(default)]
    pub changing: bool,
    /// All groups in order of name.
    pub groups: Vec<GroupStatus>,
    /// Whether the cluster is in maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// Whether an operator stopped the whole cluster.
    #[serde(default)]
    pub stopped: bool,
    /// The number of datagrams and connections that were rejected on the backplane in the last one
    /// to two minutes, by reason.
    #[serde(default)]
    pub refused: BTreeMap<String, u64>,
    /// The client-facing interfaces of this node.
    #[serde(rename = "fronts")]
    pub interfaces: Vec<InterfaceStatus>,
    /// The state of the pair, in a two-node cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pair: Option<PairStatus>,
    /// The fence devices, with the results of this member's tests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fence_devices: Vec<FenceDeviceStatus>,
    /// The groups that one more failure would affect. [`super::risks::add`] fills this in.
    #[serde(default)]
    pub risks: Vec<Risk>,
    /// The warnings for the operator. [`StatusReport::add_warnings`] adds those that follow from
    /// the other fields.
    pub warnings: Vec<String>,
    /// The warnings that only give advice about the setup and do not affect the verdict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advisories: Vec<String>,
}

impl StatusReport {
    /// The version with the commit, such as `0.2.0 (1a2b3c4d5e)`.
    pub fn full_version(&self) -> String {
        if self.commit.is_empty() { self.version.clone() } else { format!("{} ({})", self.version, self.commit) }
    }
}

impl Serialize for StatusReport {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct WithHealth<'a> {
            #[serde(flatten, serialize_with = "StatusReport::serialize")]
            report: &'a StatusReport,
            health: Health,
        }
        WithHealth { report: self, health: Health::evaluate(self) }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StatusReport {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // This calls the inherent function that `remote = "Self"` generates.
        Self::deserialize(deserializer)
    }
}

/// The lease of this member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStatus {
    pub held: bool,
    /// The time until the lease expires if no further heartbeat is acknowledged.
    pub remaining_ns: Nanos,
    /// Whether the gate enforces the lease in the kernel.
    pub enforced: bool,
    /// The number of times that the lease has expired since the agent started.
    pub lapsed: u64,
    /// The number of those expiries during which a majority was reachable. They indicate a local
    /// stall or lost heartbeats, and not a network outage.
    #[serde(default)]
    pub disturbed: u64,
}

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
    Wedged,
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

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupStatus {
    pub name: String,
    /// The owner according to the Raft log.
    pub owner: Option<String>,
    pub epoch: Epoch,
    /// The cause of the last change of owner; `None` if the group has never had one.
    pub cause: Option<Cause>,
    /// The reason for the last planned move, if the Raft log records one.
    #[serde(default, skip_serializing_if = "MoveReason::is_unsaid")]
    pub reason: MoveReason,
    /// The target of a planned move that is in progress.
    pub moving_to: Option<String>,
    /// The node that still serves flows from before the last planned move.
    #[serde(default)]
    pub draining_on: Option<String>,
    /// The last planned move that this agent saw.
    #[serde(default)]
    pub last_move: Option<MoveStatus>,
    /// Whether the gate on this node passes the group's packets.
    pub serving_here: bool,
    /// The reason why this node does or does not serve the group, for the operator.
    pub why: String,
    /// The node that must be fenced before the owner starts the group.
    #[serde(default)]
    pub fence: Option<FenceStatus>,
    /// The nodes whose storage replica is missing writes.
    #[serde(default)]
    pub outdated: Vec<String>,
    /// Whether an operator stopped the group.
    #[serde(default)]
    pub stopped: bool,
    /// Whether an operator put the group itself into maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// The nodes from which the group is banned, each with the expiry time of the ban, if any.
    #[serde(default)]
    pub bans: BTreeMap<String, Option<UnixSeconds>>,
    /// The node to which the group returns after a temporary move, and when.
    #[serde(default)]
    #[serde(rename = "lent")]
    pub returns_to: Option<(String, UnixSeconds)>,
    /// The resources that an operator has set to unmanaged.
    #[serde(default)]
    pub unmanaged: Vec<String>,
    /// The resource states on each node that has reported them.
    #[serde(default)]
    pub runs: Vec<NodeRun>,
    /// The (negative) amount that failing weighted checks add to the score of each node.
    #[serde(default)]
    #[serde(rename = "weighed")]
    pub check_weights: BTreeMap<String, i64>,
    /// The health checks that run on every node and decide whether it is eligible.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_checks: Vec<String>,
    /// The names of the weighted checks that run on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub weighted_checks: Vec<String>,
    /// The weighted checks that are failing on this node.
    #[serde(default)]
    pub checks: Vec<CheckStatus>,
    /// The weighted checks that are flapping, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub flapping: BTreeMap<String, String>,
    /// The last reachability probe of the VIPs; `None` if this node does not serve the group or no
    /// member has probed.
    #[serde(default)]
    #[serde(rename = "seen")]
    pub probe: Option<ProbeStatus>,
    pub vips: Vec<VipStatus>,
    /// The eligible nodes other than the owner.
    pub candidates: Vec<String>,
    /// The reasons why each of the other members is not eligible.
    #[serde(default)]
    #[serde(rename = "against")]
    pub obstacles: BTreeMap<String, Vec<Ineligibility>>,
    /// The reasons that other nodes report for the group's resources not being ready.
    #[serde(default)]
    pub unready: BTreeMap<String, String>,
}

/// A group's resources on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRun {
    pub node: String,
    #[serde(flatten)]
    pub run: GroupRun,
}

/// A node that lost a group and may still write to its storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceStatus {
    pub node: String,
    /// The epoch in which the node owned the group.
    pub epoch: Epoch,
    /// How long this node has waited for the fence, if it is the one that waits.
    pub waits_ns: Option<Nanos>,
    /// The result of this node's last fencing attempt, if any.
    pub why: Option<String>,
}

/// A planned move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The previous owner; `None` until the owner has changed.
    pub from: Option<String>,
    /// The target.
    pub to: String,
    /// The epoch that the move began, or would have begun.
    pub epoch: Epoch,
    /// The start time, on the reporting member's `CLOCK_BOOTTIME`. It distinguishes an aborted move
    /// from the next attempt, which has the same epoch.
    #[serde(default)]
    pub began_ns: Nanos,
    pub stage: MoveStage,
    /// Whether open connections are preserved.
    pub steers: bool,
    /// The time from the start until the target was ready; 0 until then.
    pub prepared_ns: Nanos,
    /// The time from the target being ready until the change of owner; 0 until then.
    pub moved_ns: Nanos,
    /// The result of the drain, once the old owner has reported it.
    pub drained: Option<DrainSummary>,
    /// The reason why the move was aborted, if the Raft log records one.
    #[serde(default)]
    #[serde(rename = "given_up")]
    pub abort_reason: Option<String>,
}

/// The progress of a planned move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    /// The target is preparing.
    Preparing,
    /// The target is ready.
    Ready,
    /// The owner has changed, and open connections are draining.
    Draining,
    /// The move is complete.
    Done,
    /// The move was aborted before the owner changed.
    Abandoned,
}
