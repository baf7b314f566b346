//! The entries of the replicated log. Every entry that changes who may serve or write is a
//! compare-and-set (docs/internals/safety.md, rules 4 to 7, 9 and 11).

use serde::{Deserialize, Serialize};

use super::ids::{CommandId, Epoch, GroupId, Incarnation, Index, Nanos, Role, VoterId};
use crate::replication::ReplicationEntry;

mod directive;
mod move_reason;
mod revision;
mod storage;
mod tie_breaker;
mod voters;

pub use baton_types::{attribute::Attribute, storage::Writer};
pub use directive::Directive;
pub use move_reason::MoveReason;
pub use revision::{Purpose, Revision, RevisionEntry, RolloutPlan, Rotation};
pub use storage::{FenceProof, StorageEntry, Tenure};
pub use tie_breaker::TieBreakerEntry;
pub use voters::VotersEntry;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// The configured voters and groups. A group that is not listed is removed once it has no
    /// owner.
    Configure {
        /// The voters and their roles. Only an empty state adopts them. After that they must match
        /// the state, which only [`Entry::Voters`] changes.
        voters: Vec<(VoterId, Role)>,
        /// The groups that should exist.
        groups: Vec<GroupId>,
        /// The lease duration, which is adopted or checked like `voters`.
        lease_ns: Nanos,
    },
    /// A voter's first entry in a new incarnation (rule 5).
    Barrier {
        voter: VoterId,
        /// The new incarnation, which must be higher than the one on record.
        incarnation: Incarnation,
    },
    /// Ends a round about a node (rule 4).
    Conclude {
        /// The node that the round is about.
        node: VoterId,
        /// The index of the last conclusion about `node`, or 0 if there is none.
        last: Index,
        /// The voters that promised, each with its incarnation.
        promised: Vec<(VoterId, Incarnation)>,
        verdict: Verdict,
    },
    /// The owner releases a group. Its gate for this epoch is already closed (rule 6).
    Release {
        group: GroupId,
        /// The epoch that is released.
        epoch: Epoch,
        /// The owner. Its incarnation is included because a release must not outlive the agent that
        /// closed the gate.
        node: VoterId,
        incarnation: Incarnation,
        reason: Cause,
        /// Whether the owner keeps its connections, because its fault may be brief (rule 13).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        grace: bool,
    },
    /// A release to which the leader has added the next owner, which owns the group in the next
    /// epoch.
    ReleaseTo {
        group: GroupId,
        /// The epoch that is released.
        epoch: Epoch,
        node: VoterId,
        incarnation: Incarnation,
        reason: Cause,
        /// The next owner.
        to: VoterId,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        grace: bool,
    },
    /// Assigns a group that has no owner to a node, which begins the next epoch.
    Assign {
        group: GroupId,
        /// The group's current epoch.
        epoch: Epoch,
        to: VoterId,
        cause: Cause,
    },
    /// Begins a planned move (rule 7).
    Prepare {
        group: GroupId,
        /// The group's current epoch.
        epoch: Epoch,
        to: VoterId,
        to_incarnation: Incarnation,
        #[serde(default, skip_serializing_if = "MoveReason::is_unspecified")]
        reason: MoveReason,
        /// See [`crate::state::Movement::forced`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        forced: bool,
    },
    /// The target of a move is ready to receive.
    Ready {
        group: GroupId,
        epoch: Epoch,
        /// The ID of the move, which is the index of its `Prepare`.
        movement: Index,
        to_incarnation: Incarnation,
        /// Whether the target can steer packets of unknown flows back to the owner.
        #[serde(default)]
        steers: bool,
    },
    /// The owner has stopped accepting new flows, and forwards them if `steers` is set. This entry
    /// is the change of owner.
    Diverted {
        group: GroupId,
        epoch: Epoch,
        /// The ID of the move.
        movement: Index,
        /// The old owner's incarnation.
        from_incarnation: Incarnation,
        /// Whether the old owner keeps serving its existing flows, which begins a drain.
        #[serde(default)]
        steers: bool,
    },
    /// Ends a drain, because the old owner's flows have ended or it can no longer serve them.
    Drained {
        group: GroupId,
        epoch: Epoch,
        /// The old owner.
        node: VoterId,
        /// The drain's statistics, if the old owner proposed this entry itself.
        #[serde(default)]
        summary: Option<DrainSummary>,
    },
    /// Begins a grace period for the node of a pair that has given way after both ran alone (rule 15).
    Grace { group: GroupId, epoch: Epoch, node: VoterId },
    /// Aborts a move that has not been diverted.
    Abandon {
        group: GroupId,
        epoch: Epoch,
        /// The ID of the move.
        movement: Index,
        #[serde(default)]
        why: AbortReason,
    },
    /// Puts a node into standby mode, in which it should own nothing, or takes it out.
    Standby { node: VoterId, on: bool },
    /// Sets or clears an admin flag.
    #[serde(rename = "Switch")]
    AdminFlag { what: AdminFlag, on: bool },
    /// An entry about the storage of a group (rule 11).
    Storage { group: GroupId, what: StorageEntry },
    /// Issues or ends a directive.
    #[serde(rename = "Standing")]
    Directive(Directive),
    /// One step of a change to the membership or the lease duration (rule 9).
    Voters {
        /// The index of the last such step, or 0 if there was none.
        last: Index,
        what: VotersEntry,
        /// The delay for which an adaptive lease is long.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<crate::adaptation::Delay>,
    },
    /// An attribute that an OCF agent stores in the cluster state.
    Attribute(Attribute),
    /// Changes which nodes have every confirmed write of a replicated service (rule 14).
    Replication { group: GroupId, what: ReplicationEntry },
    /// A step in changing the configuration files of all members.
    Revision(RevisionEntry),
    /// An entry that executes an operator's command. It takes effect at most once per ID.
    Command { id: CommandId, attempt: u32, entry: Box<Entry> },
    /// Records the progress of `baton resource restart` or `reload`, which the nodes execute outside
    /// the log. A repetition of this entry changes nothing.
    ResourceCommand { id: CommandId, progress: CommandProgress },
    /// Sets which node of a two-node cluster has the tie-breaker vote (rule 12).
    #[serde(rename = "Seat")]
    TieBreaker(TieBreakerEntry),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandProgress {
    /// The command is about to be sent to the nodes.
    Begun,
    Succeeded,
}

/// A setting that an operator makes through the log. A flag is off unless the state contains it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminFlag {
    /// Nothing is moved, assigned, restarted or stopped automatically.
    Maintenance(Scope),
    /// The group must have no owner.
    Stopped(GroupId),
    /// The named resource of the group is neither started nor stopped.
    Unmanaged(GroupId, String),
}

/// What maintenance mode applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    Cluster,
    /// A node and the groups that it owns.
    Node(VoterId),
    Group(GroupId),
}

impl AdminFlag {
    /// Returns the group that the flag applies to, if any.
    pub fn group(&self) -> Option<&GroupId> {
        match self {
            Self::Maintenance(Scope::Group(group)) | Self::Stopped(group) | Self::Unmanaged(group, _) => Some(group),
            Self::Maintenance(Scope::Cluster | Scope::Node(_)) => None,
        }
    }
}

impl Entry {
    /// Returns the entry without the identity of its command.
    pub fn action(&self) -> &Self {
        if let Self::Command { entry, .. } = self { entry } else { self }
    }
}

/// The statistics of a drain, as far as the old owner's kernel can provide them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainSummary {
    /// The number of TCP connections that were open when the group moved.
    pub kept: u64,
    /// How many of them were still open when the drain timed out, and were reset.
    pub reset: u64,
    /// The number of new flows that still arrived at the old owner and were forwarded.
    pub forwarded: u64,
    /// The number of packets of existing flows that passed on the old owner.
    pub packets: u64,
    /// The duration of the drain.
    pub lasted_ns: Nanos,
}

/// The outcome of a round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The node keeps what it has, and the promises are void.
    Alive,
    /// The node has lost its lease, and with it its groups and unfinished moves.
    Lost {
        /// Every group that the node owns or is moving, with its current epoch and its new owner,
        /// if any.
        moves: Vec<(GroupId, Epoch, Option<VoterId>)>,
        cause: Cause,
        /// The groups whose connections on the node may continue if it returns (rule 13).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        grace: Vec<GroupId>,
        /// The groups that the node keeps, because they wait for it (rule 17). `moves` omits them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        kept: Vec<GroupId>,
    },
}

/// Why a planned move was aborted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AbortReason {
    /// The agent on one of the two nodes restarted.
    Restart,
    /// The target became unreachable.
    #[serde(rename = "silent")]
    Unreachable,
    /// A client-facing interface of the target went down.
    #[serde(rename = "front_down")]
    InterfaceDown,
    /// The group cannot run on the target, because a resource failed there or its replica is
    /// outdated.
    #[serde(rename = "unfit")]
    Ineligible,
    #[serde(rename = "late")]
    TimedOut,
    /// An earlier version wrote no reason, or a later version wrote one that is unknown here.
    #[default]
    #[serde(other)]
    #[serde(rename = "unsaid")]
    Unspecified,
}

impl AbortReason {
    /// Describes the reason for a user. Returns `None` if the target's status has more detail.
    pub fn text(self, target: &str) -> Option<String> {
        Some(match self {
            Self::Restart => format!("the agent on {target} or on the owner restarted during the move"),
            Self::Unreachable => format!("{target} became unreachable"),
            Self::InterfaceDown => format!("a VIP interface on {target} went down"),
            Self::TimedOut => "one of the two nodes timed out".to_owned(),
            Self::Ineligible | Self::Unspecified => return None,
        })
    }
}

/// Why a group's owner changed. This is also the `cause` label of the failover metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The group is new, or passes to the node that has the data for its first primary.
    Initial,
    /// The owner was unreachable for longer than the hold.
    #[serde(rename = "silent")]
    Unreachable,
    /// The owner reported that it holds no lease.
    NoLease,
    /// The owner's agent made no progress.
    #[serde(rename = "wedged")]
    Hung,
    /// A client-facing interface of the owner went down.
    #[serde(rename = "front_down")]
    InterfaceDown,
    /// An operator moved the group.
    #[serde(rename = "order")]
    Request,
    /// An operator put the owner into standby mode.
    Standby,
    /// The owner's agent shut down cleanly.
    Shutdown,
    /// A resource of the group failed on its owner.
    Resource,
    /// The owner restarted and had lost the group in the meantime, or could not start it.
    Restart,
}
