//! The status report: all that `baton status`, `/status` and the page show. [`super::health`] evaluates it.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use super::fence_devices::FenceDeviceStatus;
pub use super::findings::{CheckStatus, ClaimStatus, FrontStatus, SeenStatus, VipStatus};
use super::{health::Health, outlook::Risk, pair::PairStatus};
use baton_cluster::{
    entry::{Cause, DrainSummary, MoveReason},
    ids::{Date, Epoch, Incarnation, Index, Nanos, Role, VoterId},
    placement::Unfit,
};
use baton_telemetry::run::GroupRun;

/// The cluster as one agent sees it now.
///
/// Its JSON form has an additional key, `health`. That value is computed during serialization, so it always matches the
/// other fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct StatusReport {
    /// The cluster's name.
    pub cluster: String,
    /// This machine's name.
    pub node: String,
    /// This machine's number.
    pub id: VoterId,
    /// Node or arbiter.
    pub role: Role,
    /// The version of the running agent.
    pub version: String,
    /// The commit that the running agent was built from; empty for agents older than 0.2.0.
    #[serde(default)]
    pub commit: String,
    /// This agent's incarnation.
    pub incarnation: Incarnation,
    /// How long this agent has run.
    pub uptime_ns: Nanos,
    /// The interval of the heartbeats.
    pub interval_ns: Nanos,
    /// The length of a lease.
    pub lease_ns: Nanos,
    /// Whether a majority of voters is alive and a leader is known.
    pub quorum: bool,
    /// The raft leader, by name.
    pub leader: Option<String>,
    /// The raft term.
    pub term: u64,
    /// The newest entry that is applied here.
    pub applied: Index,
    /// The newest entry that the gate here reflects.
    pub gate_index: Index,
    /// This machine's lease.
    pub lease: LeaseStatus,
    /// All voters, by number, this machine included.
    pub voters: Vec<VoterStatus>,
    /// Whether the last change of voters or lease is not in force everywhere yet.
    #[serde(default)]
    pub changing: bool,
    /// All groups, by name.
    pub groups: Vec<GroupStatus>,
    /// Whether the cluster is in maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// Whether an operator stopped the whole cluster.
    #[serde(default)]
    pub stopped: bool,
    /// What was refused at the ports of the backplane in the last minute or two, by reason.
    #[serde(default)]
    pub refused: BTreeMap<String, u64>,
    /// This node's front devices.
    pub fronts: Vec<FrontStatus>,
    /// In a cluster of two machines: how this one stands with the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pair: Option<PairStatus>,
    /// What switches nodes off, as this machine has found it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fence_devices: Vec<FenceDeviceStatus>,
    /// What the next failure would stop; [`super::outlook::add`] finds it.
    #[serde(default)]
    pub risks: Vec<Risk>,
    /// What an operator should know; [`StatusReport::find_warnings`] adds those that follow from the rest.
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
        WithHealth { report: self, health: Health::of(self) }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StatusReport {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // This calls the inherent function that `remote = "Self"` generates.
        Self::deserialize(deserializer)
    }
}

/// This machine's lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseStatus {
    /// Whether it holds one now.
    pub held: bool,
    /// How long it will last from now on if nobody acknowledges any more.
    pub remaining_ns: Nanos,
    /// Whether the gate enforces it in the kernel.
    pub enforced: bool,
    /// How often it has ended since the agent started.
    pub lapsed: u64,
    /// How often of those most voters were heard: not the network was gone, but this machine stood still, or heartbeats were lost.
    #[serde(default)]
    pub disturbed: u64,
}

/// How alive a voter is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Life {
    /// No heartbeat since this agent started.
    #[default]
    NeverSeen,
    /// Heartbeats arrive and the agent makes progress.
    Alive,
    /// Heartbeats arrive, but the agent behind them makes no progress.
    Wedged,
    /// Heartbeats stopped.
    Silent,
}

/// One voter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VoterStatus {
    /// Its number.
    pub id: VoterId,
    /// Its name.
    pub name: String,
    /// Node or arbiter.
    pub role: Role,
    /// Whether it is this machine.
    pub me: bool,
    /// Whether it votes; if not, it was removed or not admitted yet.
    #[serde(default = "yes")]
    pub votes: bool,
    /// How alive it is; this machine itself is alive.
    pub life: Life,
    /// How long ago its last heartbeat arrived; `None`: never, or this machine.
    pub last_seen_ns: Option<Nanos>,
    /// Its incarnation on record; 0: never started.
    pub incarnation: Incarnation,
    /// Whether it says that it holds a lease; `None`: not heard of.
    pub holds_lease: Option<bool>,
    /// Whether an operator put it on standby.
    pub standby: bool,
    /// Whether an operator put it into maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// Whether its configuration says the same as this machine's; `None`: not heard of.
    pub same_configuration: Option<bool>,
    /// The keys in which it differs, as far as they are known.
    #[serde(default)]
    pub differs_in: Vec<String>,
    /// Whether its front links are up; `None`: not heard of, or an arbiter.
    pub front_up: Option<bool>,
    /// Whether its log waits for its disk, by its own word: it is heard, and agrees to nothing.
    #[serde(default)]
    pub disk_hangs: bool,
    /// Whether voters promise not to acknowledge it any more: it is about to be found lost, or alive.
    #[serde(default)]
    pub doubted: bool,
    /// The cluster keys that it takes, by their fingerprints; it signs by the first one. Empty: not heard of.
    #[serde(default)]
    pub keys: Vec<String>,
    /// Why it cannot be connected, if that lasts.
    #[serde(default)]
    pub hindrance: Option<String>,
    /// The voters that it cannot exchange messages with, by its own report. Their heartbeats may still arrive.
    #[serde(default)]
    pub cannot_reach: Vec<String>,
    /// The nodes that it could not fence now, by its own report.
    #[serde(default)]
    pub cannot_fence: Vec<String>,
    /// Whether an operator has powered it off, so that it is not powered on automatically.
    #[serde(default)]
    pub kept_off: bool,
    /// The links to it, in the configuration's order; empty for this machine.
    pub links: Vec<LinkStatus>,
}

/// Agents of earlier versions know no other voters.
const fn yes() -> bool {
    true
}

/// One backplane link to one voter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The voter's address on it.
    pub address: String,
    /// This machine's device on it.
    #[serde(default)]
    pub device: String,
    /// The hook that measures: "tcx", "clsact", "xdp" or "none".
    pub hook: String,
    /// Whether heartbeats arrive on it.
    pub up: bool,
    /// How long ago the last one did.
    pub last_seen_ns: Option<Nanos>,
    /// Round trip, median.
    pub rtt_p50_ns: Option<Nanos>,
    /// Round trip, 99th percentile.
    pub rtt_p99_ns: Option<Nanos>,
    /// Heartbeats received.
    pub received: u64,
    /// Heartbeats that never came.
    pub lost: u64,
    /// What is wrong with it although heartbeats arrive, by what became of those of the last seconds.
    #[serde(default)]
    pub fault: Option<String>,
}

/// One group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// Its name.
    pub name: String,
    /// Its owner by the log.
    pub owner: Option<String>,
    /// Its epoch.
    pub epoch: Epoch,
    /// Why the owner is the owner; `None`: it never had one.
    pub cause: Option<Cause>,
    /// Why it was moved there, if that was a planned move and the log says so.
    #[serde(default, skip_serializing_if = "MoveReason::is_unsaid")]
    pub reason: MoveReason,
    /// A planned move under way: its target.
    pub moving_to: Option<String>,
    /// The node that still serves flows from before the last planned move.
    #[serde(default)]
    pub draining_on: Option<String>,
    /// The last planned move that this agent saw.
    #[serde(default)]
    pub last_move: Option<MoveStatus>,
    /// Whether this node passes its packets now.
    pub serving_here: bool,
    /// Why it is served here or not, in words.
    pub why: String,
    /// Whom its owner waits for before it starts the group.
    #[serde(default)]
    pub fence: Option<FenceStatus>,
    /// The nodes whose replica of its storage lacks writes.
    #[serde(default)]
    pub outdated: Vec<String>,
    /// Whether an operator stopped it.
    #[serde(default)]
    pub stopped: bool,
    /// Whether an operator put the group itself into maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// The nodes from which an operator banned it, and until when; `None`: until somebody ends it.
    #[serde(default)]
    pub bans: BTreeMap<String, Option<Date>>,
    /// To which node it goes back, and when.
    #[serde(default)]
    pub lent: Option<(String, Date)>,
    /// Its resources that an operator took out of Baton's hands.
    #[serde(default)]
    pub unmanaged: Vec<String>,
    /// How its resources run, on each node that has said so.
    #[serde(default)]
    pub runs: Vec<NodeRun>,
    /// What checks that weigh take from the score of each node, below 0.
    #[serde(default)]
    pub weighed: BTreeMap<String, i64>,
    /// The health checks that run on every node and decide whether it is eligible.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_checks: Vec<String>,
    /// The names of the weighted checks that run on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub weighted_checks: Vec<String>,
    /// The checks that weigh and do not hold on this node.
    #[serde(default)]
    pub checks: Vec<CheckStatus>,
    /// The nodes on which such checks come and go, and which.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub flapping: BTreeMap<String, String>,
    /// What another machine found that asked on its front who answers for the VIPs; `None` where it is not served, or nobody has.
    #[serde(default)]
    pub seen: Option<SeenStatus>,
    /// Its VIPs.
    pub vips: Vec<VipStatus>,
    /// The nodes that could take it now, the owner apart.
    pub candidates: Vec<String>,
    /// What stands against the other voters.
    #[serde(default)]
    pub against: BTreeMap<String, Vec<Unfit>>,
    /// Why its resources are not ready on other nodes, by their own words.
    #[serde(default)]
    pub unready: BTreeMap<String, String>,
}

/// A group's resources on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRun {
    /// The node.
    pub node: String,
    /// Its resources there.
    #[serde(flatten)]
    pub run: GroupRun,
}

/// A node that lost a group, and may still write to its storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceStatus {
    /// The node.
    pub node: String,
    /// The epoch in which it had the group.
    pub epoch: Epoch,
    /// How long this node has waited for it, if it is this node that waits.
    pub waits_ns: Option<Nanos>,
    /// What the last attempt to fence it came to, if this node has made one.
    pub why: Option<String>,
}

/// A planned move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The node that had the group; `None` until it changed owner.
    pub from: Option<String>,
    /// The target.
    pub to: String,
    /// The epoch that it began, or would have.
    pub epoch: Epoch,
    /// When it began, ns of the boot clock of the machine that tells: a move that was given up and the next try have one epoch.
    #[serde(default)]
    pub began_ns: Nanos,
    /// How far it came.
    pub stage: MoveStage,
    /// Whether open flows go on.
    pub steers: bool,
    /// From its begin until the target could receive, ns; 0 until then.
    pub prepared_ns: Nanos,
    /// From then until the change of owner, ns; 0 until then.
    pub moved_ns: Nanos,
    /// What became of the flows on the old owner, once they have ended and it has said so.
    pub drained: Option<DrainSummary>,
    /// Why it was given up, if it was and the log says so.
    #[serde(default)]
    pub given_up: Option<String>,
}

/// How far a planned move came.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    /// The target prepares.
    Preparing,
    /// The target is ready.
    Ready,
    /// The group changed owner, and open flows drain.
    Draining,
    /// It is over.
    Done,
    /// It was given up before the group changed owner.
    Abandoned,
}
