//! The reasons for which the state machine rejects an entry.

use super::ids::{GroupId, VoterId};

/// The precondition of an entry that no longer holds. A rejection is not an error of the log.
/// Another entry came first, and the proposer reevaluates.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The list of voters is too short, has a duplicate, or has an ID outside 1 to 8.
    #[error(
        "invalid member list (too few members, no node, a duplicate, or an ID outside 1 to 8); correct \
                 the configuration"
    )]
    VotersInvalid,
    /// Too few voters would remain without this one.
    #[error(
        "removing {} would leave fewer than three members, or no node; add a member first, or use `baton \
                 member replace`", .0.name()
    )]
    TooFewVoters(VoterId),
    /// A `Configure` entry has other voters than the state. Only `Voters` entries change them.
    #[error("the cluster's members or their roles have changed; the leader will retry")]
    VotersDiffer,
    /// A `Configure` entry has another lease duration than the state, or a duration of 0 was
    /// proposed.
    #[error("the cluster's lease duration has changed; the leader will retry")]
    LeaseDiffers,
    /// Another change of the membership or lease duration came first, or there is no change to
    /// settle.
    #[error("the members or the lease duration changed in the meantime; the leader will retry")]
    OtherChange,
    /// The previous change is not settled yet.
    #[error("the previous change to the members or the lease duration is still in progress; the leader will retry")]
    ChangeOpen,
    /// The voter to be removed still owns, moves or drains a group, or is unfenced.
    #[error(
        "{} owns or is moving a group, or may still write to a group's storage; run `baton standby` on \
                 it first (for storage, see `baton fence`)", .0.name()
    )]
    StillNeeded(VoterId),
    #[error("{} is not in the cluster; check the [[voter]] sections of the configuration", .0.name())]
    UnknownVoter(VoterId),
    #[error("group {0} is not in the cluster; check the [[group]] sections of the configuration")]
    UnknownGroup(GroupId),
    /// The entry names an arbiter where a node is required.
    #[error("{} is an arbiter and cannot run groups; specify a node", .0.name())]
    NotANode(VoterId),
    /// The voter has restarted since, or has no barrier yet.
    #[error("the cluster state records a different start of the agent on {}; the agent must rejoin first", .0.name())]
    StaleIncarnation(VoterId),
    /// Another conclusion about the node came first.
    #[error("another failover decision about {} was made first; the leader will retry", .0.name())]
    OtherRound(VoterId),
    /// A promise comes from the node itself, or is listed twice.
    #[error("the failover vote of {} is a duplicate or concerns itself; the leader will retry", .0.name())]
    PromiseNotCounted(VoterId),
    /// There are too few promises.
    #[error("the failover of {} has {promised} of {needed} required votes; the leader will retry", .node.name())]
    NoMajority {
        node: VoterId,
        /// The number of promises that count.
        promised: usize,
        /// The size of a majority.
        needed: usize,
    },
    /// The conclusion does not list exactly the groups that the node owns or is moving.
    #[error("the groups on {} changed in the meantime; the leader will retry", .0.name())]
    OtherGroups(VoterId),
    /// The group's epoch has changed.
    #[error("the ownership of group {0} changed in the meantime (new epoch); the request will be reevaluated")]
    OtherEpoch(GroupId),
    /// The group's owner is not the one that the entry assumes.
    #[error("the owner of group {0} changed in the meantime; the request will be reevaluated")]
    OtherOwner(GroupId),
    /// The group's move is not the one that the entry assumes.
    #[error("the move of group {0} ended or was replaced in the meantime; the request will be reevaluated")]
    OtherMovement(GroupId),
    /// An earlier move is still draining on another node, or the drain that the entry refers to has
    /// ended.
    #[error(
        "connections from the last move of group {0} are still draining on another node, or the drain has \
             just ended; try again later"
    )]
    Draining(GroupId),
    /// An admin flag or a stopped cluster forbids the entry.
    #[error(
        "group {0} is stopped, or the group or its node is in maintenance; start the group or end \
             maintenance first"
    )]
    StoppedOrInMaintenance(GroupId),
    /// The node's replica is outdated, or was marked as outdated by another entry than the one
    /// named.
    #[error(
        "the storage replica of group {} on {} is outdated; it must catch up with the owner's replica first",
        .0,
        .1.name()
    )]
    Outdated(GroupId, VoterId),
    /// Another node may still write to the storage, or the named node is not unfenced.
    #[error(
        "the storage of group {0} is waiting for fencing, or for a different node to be fenced; the \
                 request will be reevaluated"
    )]
    OtherWriter(GroupId),
    /// A claim is too long, or there are too many claims.
    #[error("the storage of group {0} has too many clients, or a client name is too long; configure fewer resources")]
    ClaimTooLarge(GroupId),
    /// An attribute is too long, or there are too many attributes.
    #[error(
        "the attribute name or value is too long, or there are too many attributes; resource agents \
                 should delete unused attributes"
    )]
    AttributeTooLarge,
    /// A different node, or none, is alone, or the fenced node has restarted.
    #[error(
        "the other node restarted after it was fenced, or the surviving node has changed; the request \
                 will be reevaluated"
    )]
    OtherTieBreaker,
    /// The target of the move has not reported that it is ready.
    #[error("the target node for the move of group {0} is not ready; the owner is waiting for it")]
    NotReady(GroupId),
    /// Another revision came first or is on trial, or the revision can no longer be reverted.
    #[error("another change of the configuration came first; see `baton config history`")]
    OtherRevision,
    #[error("the command is already in the Raft log")]
    RepeatedCommand,
}

impl Refusal {
    /// Returns the label for metrics and the flight recorder.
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
            Self::OtherTieBreaker => "other_seat",
            Self::RepeatedCommand => "repeated_command",
            Self::OtherRevision => "other_revision",
        }
    }
}
