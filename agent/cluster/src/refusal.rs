//! Why the state refuses an entry: the premise that no longer holds.

use super::ids::{GroupId, VoterId};

/// Why an entry was refused. Never a fault of the log: somebody was faster, and whoever proposed the entry looks again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A list of voters that is too short, names one twice, or names a number outside 1 to 8.
    #[error(
        "the voters would be too few or without a node, or one is named twice or has a number outside 1 to 8; correct the \
         configuration"
    )]
    VotersInvalid,
    /// Without the voter too few would be left.
    #[error(
        "without voter {0} there would be fewer than three voters, or no node; add one first, or use `baton voter replace`"
    )]
    TooFewVoters(VoterId),
    /// The cluster has other voters than a list of groups came with: only entries of their own change them.
    #[error("the cluster has other voters or roles by now; the leader looks again")]
    VotersDiffer,
    /// The same of the lease; or one of no length was to become the cluster's.
    #[error("the cluster has another lease by now; the leader looks again")]
    LeaseDiffers,
    /// Another change of voters or lease came first, or there is none to be settled.
    #[error("the voters or the lease have changed since; the leader looks again")]
    OtherChange,
    /// Not every owner counts by the last change yet.
    #[error("the last change of voters or lease is not settled yet; the leader tries again")]
    ChangeOpen,
    /// The voter that shall be removed has something to do.
    #[error(
        "voter {0} owns or moves a group, or may still write to its storage; move that off first: `baton standby` \
             there; for storage see `baton fence`"
    )]
    StillNeeded(VoterId),
    /// No such voter.
    #[error("voter {0} is not in the cluster; look at the configured voters")]
    UnknownVoter(VoterId),
    /// No such group.
    #[error("group {0} is not in the cluster; look at the configured groups")]
    UnknownGroup(GroupId),
    /// An arbiter, where a node is needed.
    #[error("voter {0} is an arbiter and owns nothing; name a node")]
    NotANode(VoterId),
    /// The voter has restarted since, or has not yet begun.
    #[error("voter {0} is on record with another incarnation; it acts again after its barrier")]
    StaleIncarnation(VoterId),
    /// A conclusion about the node came first.
    #[error("another conclusion about node {0} came first; the leader looks again")]
    OtherRound(VoterId),
    /// A promise that is the node's own or is named twice.
    #[error("voter {0} cannot promise here: it is the node itself or is named twice; the leader asks again")]
    PromiseNotCounted(VoterId),
    /// Too few promises.
    #[error("{promised} promises about node {node} of {needed} needed; the leader asks again")]
    NoMajority {
        /// The node.
        node: VoterId,
        /// How many promised.
        promised: usize,
        /// How many it takes.
        needed: usize,
    },
    /// The conclusion does not name exactly the groups that the node owns or moves.
    #[error("the groups of node {0} changed meanwhile; the leader looks again")]
    OtherGroups(VoterId),
    /// The group's epoch changed.
    #[error("group {0} has another epoch by now; whoever proposed this looks again")]
    OtherEpoch(GroupId),
    /// The group's owner is not the one that the entry presumes.
    #[error("group {0} has another owner by now; whoever proposed this looks again")]
    OtherOwner(GroupId),
    /// The group's movement is not the one that the entry presumes.
    #[error("group {0} has another planned move, or none, by now; whoever proposed this looks again")]
    OtherMovement(GroupId),
    /// Flows of an earlier move still drain on another node, or drain no more.
    #[error("flows of the last planned move of group {0} still drain on another node, or do no more; try again later")]
    Draining(GroupId),
    /// An operator's switch stands against it.
    #[error("group {0} is stopped or in maintenance, or the node is; an operator ends that")]
    StoppedOrInMaintenance(GroupId),
    /// The node's replica of the storage lacks writes, or lacks them since another entry than the one that was named.
    #[error("the replica of group {0}'s storage on node {1} lacks writes; it has to catch up with its owner's first")]
    Outdated(GroupId, VoterId),
    /// Somebody else may write to the storage, or nobody is known to need a fence.
    #[error(
        "the storage of group {0} waits for a fence, or for another than this one; whoever proposed this looks again"
    )]
    OtherWriter(GroupId),
    /// A claim that is too long, or too many.
    #[error("a client of group {0}'s storage has too long a name, or the group has too many; name fewer resources")]
    ClaimTooLarge(GroupId),
    /// An attribute that is too long, or too many.
    #[error(
        "the attribute has too long a name or value, or there are too many; have agents delete what they do not need"
    )]
    AttributeTooLarge,
    /// Of two machines another is alone, or none, or the one that was fenced has started again.
    #[error(
        "the other machine has started again since it was fenced, or who is alone has changed; whoever proposed this looks again"
    )]
    OtherSeat,
    /// The target has not said that it can receive.
    #[error("the target of the planned move of group {0} is not ready; the owner waits for it")]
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
