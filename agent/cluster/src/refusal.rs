//! Why the state refuses an entry: the premise that no longer holds.

use super::ids::{GroupId, VoterId};

/// Why an entry was refused. Never a fault of the log: somebody was faster, and whoever proposed the entry looks again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A list of voters that is too short, names one twice, or names a number outside 1 to 8.
    #[error(
        "invalid member list (too few members, no node, a duplicate, or an ID outside 1 to 8); correct \
                 the configuration"
    )]
    VotersInvalid,
    /// Without the voter too few would be left.
    #[error(
        "removing {} would leave fewer than three members, or no node; add a member first, or use `baton \
                 member replace`", .0.name()
    )]
    TooFewVoters(VoterId),
    /// The cluster has other voters than a list of groups came with: only entries of their own change them.
    #[error("the cluster's members or their roles have changed; the leader will retry")]
    VotersDiffer,
    /// The same of the lease; or one of no length was to become the cluster's.
    #[error("the cluster's lease duration has changed; the leader will retry")]
    LeaseDiffers,
    /// Another change of voters or lease came first, or there is none to be settled.
    #[error("the members or the lease duration changed in the meantime; the leader will retry")]
    OtherChange,
    /// Not every owner counts by the last change yet.
    #[error("the previous change to the members or the lease duration is still in progress; the leader will retry")]
    ChangeOpen,
    /// The voter that shall be removed has something to do.
    #[error(
        "{} owns or is moving a group, or may still write to a group's storage; run `baton standby` on \
                 it first (for storage, see `baton fence`)", .0.name()
    )]
    StillNeeded(VoterId),
    /// No such voter.
    #[error("{} is not in the cluster; check the [[voter]] sections of the configuration", .0.name())]
    UnknownVoter(VoterId),
    /// No such group.
    #[error("group {0} is not in the cluster; check the [[group]] sections of the configuration")]
    UnknownGroup(GroupId),
    /// An arbiter, where a node is needed.
    #[error("{} is an arbiter and cannot run groups; specify a node", .0.name())]
    NotANode(VoterId),
    /// The voter has restarted since, or has not yet begun.
    #[error("the cluster state records a different start of the agent on {}; the agent must rejoin first", .0.name())]
    StaleIncarnation(VoterId),
    /// A conclusion about the node came first.
    #[error("another failover decision about {} was made first; the leader will retry", .0.name())]
    OtherRound(VoterId),
    /// A promise that is the node's own or is named twice.
    #[error("the failover vote of {} is a duplicate or concerns itself; the leader will retry", .0.name())]
    PromiseNotCounted(VoterId),
    /// Too few promises.
    #[error("the failover of {} has {promised} of {needed} required votes; the leader will retry", .node.name())]
    NoMajority {
        /// The node.
        node: VoterId,
        /// How many promised.
        promised: usize,
        /// How many it takes.
        needed: usize,
    },
    /// The conclusion does not name exactly the groups that the node owns or moves.
    #[error("the groups on {} changed in the meantime; the leader will retry", .0.name())]
    OtherGroups(VoterId),
    /// The group's epoch changed.
    #[error("the ownership of group {0} changed in the meantime (new epoch); the request will be reevaluated")]
    OtherEpoch(GroupId),
    /// The group's owner is not the one that the entry presumes.
    #[error("the owner of group {0} changed in the meantime; the request will be reevaluated")]
    OtherOwner(GroupId),
    /// The group's movement is not the one that the entry presumes.
    #[error("the move of group {0} ended or was replaced in the meantime; the request will be reevaluated")]
    OtherMovement(GroupId),
    /// Flows of an earlier move still drain on another node, or drain no more.
    #[error(
        "connections from the last move of group {0} are still draining on another node, or the drain has \
             just ended; try again later"
    )]
    Draining(GroupId),
    /// An operator's switch stands against it.
    #[error(
        "group {0} is stopped, or the group or its node is in maintenance; start the group or end \
             maintenance first"
    )]
    StoppedOrInMaintenance(GroupId),
    /// The node's replica of the storage lacks writes, or lacks them since another entry than the one that was named.
    #[error(
        "the storage replica of group {} on {} is outdated; it must catch up with the owner's replica first",
        .0,
        .1.name()
    )]
    Outdated(GroupId, VoterId),
    /// Somebody else may write to the storage, or nobody is known to need a fence.
    #[error(
        "the storage of group {0} is waiting for fencing, or for a different node to be fenced; the \
                 request will be reevaluated"
    )]
    OtherWriter(GroupId),
    /// A claim that is too long, or too many.
    #[error("the storage of group {0} has too many clients, or a client name is too long; configure fewer resources")]
    ClaimTooLarge(GroupId),
    /// An attribute that is too long, or too many.
    #[error(
        "the attribute name or value is too long, or there are too many attributes; resource agents \
                 should delete unused attributes"
    )]
    AttributeTooLarge,
    /// Of two machines another is alone, or none, or the one that was fenced has started again.
    #[error(
        "the other node restarted after it was fenced, or the surviving node has changed; the request \
                 will be reevaluated"
    )]
    OtherSeat,
    /// The target has not said that it can receive.
    #[error("the target node for the move of group {0} is not ready; the owner is waiting for it")]
    NotReady(GroupId),
}

impl Refusal {
    /// A short name, the label of the metric and of the flight recorder.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::VotersInvalid => "voters_invalid",
            Self::TooFewVoters(_) => "too_few_voters",
            Self::VotersDiffer => "voters_differ",
            Self::LeaseDiffers => "lease_differs",
            Self::OtherChange => "other_change",
            Self::ChangeOpen => "change_open",
            Self::StillNeeded(_) => "still_needed",
            Self::UnknownVoter(_) => "unknown_voter",
            Self::UnknownGroup(_) => "unknown_group",
            Self::NotANode(_) => "not_a_node",
            Self::StaleIncarnation(_) => "stale_incarnation",
            Self::OtherRound(_) => "other_round",
            Self::PromiseNotCounted(_) => "promise_not_counted",
            Self::NoMajority { .. } => "no_majority",
            Self::OtherGroups(_) => "other_groups",
            Self::OtherEpoch(_) => "other_epoch",
            Self::OtherOwner(_) => "other_owner",
            Self::OtherMovement(_) => "other_movement",
            Self::Draining(_) => "draining",
            Self::StoppedOrInMaintenance(_) => "held",
            Self::NotReady(_) => "not_ready",
            Self::Outdated(..) => "outdated",
            Self::OtherWriter(_) => "other_writer",
            Self::ClaimTooLarge(_) => "claim_too_large",
            Self::AttributeTooLarge => "attribute_too_large",
            Self::OtherSeat => "other_seat",
        }
    }
}
