//! The effects of applied entries.

use crate::{
    entry::{AbortReason, AdminFlag, Cause, Directive, DrainSummary, FenceProof, TieBreakerEntry, VotersEntry, Writer},
    ids::{Epoch, GroupId, Incarnation, VoterId},
};

/// What an applied entry changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The cluster has been formed.
    Formed,
    Created(GroupId),
    Removed(GroupId),
    /// A voter's barrier has been applied.
    Started(VoterId, Incarnation),
    /// A round about a node has ended.
    Concluded {
        node: VoterId,
        /// Whether the node has lost its groups.
        lost: bool,
    },
    /// A group's owner has changed.
    Owner {
        group: GroupId,
        /// The group's current epoch.
        epoch: Epoch,
        from: Option<VoterId>,
        to: Option<VoterId>,
        cause: Cause,
    },
    /// A planned move has begun, or its target has become ready.
    Moving(GroupId),
    /// A planned move to the node has ended without a change of owner.
    Abandoned(GroupId, VoterId, AbortReason),
    /// A drain on the node has ended.
    Drained(GroupId, VoterId, Option<DrainSummary>),
    /// A node has been put into standby mode (`true`), or taken out.
    Standby(VoterId, bool),
    /// An admin flag has been set (`true`) or cleared.
    AdminFlagChanged(AdminFlag, bool),
    /// A directive has been issued or ended.
    Directive(Directive),
    /// A node that had lost a group can no longer write to the group's storage.
    Fenced(GroupId, Writer, FenceProof),
    /// A node's replica of a group's storage has become outdated (`true`), or has caught up.
    Outdated(GroupId, VoterId, bool),
    /// A step of a change to the membership or the lease duration has been applied.
    Voters(VotersEntry),
    /// One node of a two-node cluster is now alone, or the two are a pair again.
    TieBreaker(TieBreakerEntry),
}
