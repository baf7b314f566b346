//! The events that the core reports to the flight recorder.

use crate::{
    entry::{
        AbortReason, AdminFlag, Cause, Directive, DrainSummary, FenceProof, MoveReason, TieBreakerEntry, VotersEntry,
    },
    ids::{Epoch, GroupId, Nanos, VoterId},
};

/// An event for the flight recorder. The driver adds the timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// This voter's hold for the node has expired.
    Unreachable(VoterId),
    /// The leader has begun a round about the node.
    RoundBegan(VoterId, Cause),
    /// This voter has raised its floor for the node to infinity.
    FloorRaised(VoterId),
    /// A promise about the first voter has arrived from the second.
    Promised(VoterId, VoterId),
    /// The leader has proposed the conclusion about the node.
    ConclusionProposed(VoterId),
    /// A conclusion about the node has been applied here.
    Concluded(VoterId),
    /// A group's owner has changed in the applied state.
    OwnerChanged { group: GroupId, epoch: Epoch, from: Option<VoterId>, to: Option<VoterId>, cause: Cause },
    /// An operator has put the node into standby mode (`true`), or taken it out.
    Standby(VoterId, bool),
    /// The state machine has rejected an entry. The text is [`crate::refusal::Refusal::name`].
    EntryRejected(&'static str),
    /// A planned move has begun, or its target has become ready.
    Moving {
        group: GroupId,
        epoch: Epoch,
        to: VoterId,
        /// Whether the target is ready to receive.
        ready: bool,
        /// Whether open flows will be preserved.
        steers: bool,
        reason: MoveReason,
    },
    /// A planned move was aborted before the owner changed.
    Abandoned { group: GroupId, epoch: Epoch, to: VoterId, why: AbortReason },
    /// The flows from before a planned move have ended, or the drain has timed out.
    Drained {
        group: GroupId,
        epoch: Epoch,
        /// The node that was draining.
        node: VoterId,
        /// The drain's statistics, if that node has reported them.
        summary: Option<DrainSummary>,
    },
    /// This node now owns a group, and is waiting for the previous owner to be fenced.
    FenceAwaited {
        group: GroupId,
        epoch: Epoch,
        /// The node that may still write to the group's storage.
        node: VoterId,
    },
    /// A node that had lost a group can no longer write to the group's storage.
    Fenced {
        group: GroupId,
        /// The group's current epoch.
        epoch: Epoch,
        node: VoterId,
        by: FenceProof,
    },
    /// A node's replica of a group's storage has become outdated (`true`), or has caught up.
    Outdated(GroupId, VoterId, bool),
    /// A request that another voter forwarded was refused. The text gives the reason.
    RequestRefused(String),
    /// An operator has set (`true`) or cleared an admin flag.
    AdminFlagChanged(AdminFlag, bool),
    /// A directive was issued or has ended.
    Directive(Directive),
    /// A step of a change to the membership or the lease duration has been applied.
    Voters(VotersEntry),
    /// The cluster has changed its lease by itself. Without a reason, the lease is the shortest again.
    LeaseAdapted { lease_ns: Nanos, failover_ns: Nanos, reason: Option<crate::adaptation::Delay> },
    /// One node of a two-node cluster is now alone, or the two are a pair again.
    TieBreaker(TieBreakerEntry),
    /// This node and the given one were both alone, and served at the same time (rule 15).
    SplitBrainEnded(VoterId),
    /// This node and the given one were both alone, without evidence that they served at the same time.
    LogsDiverged(VoterId),
    /// This leader has stepped aside for the given voter.
    SteppedAside(VoterId),
    /// A node that this voter had found unreachable is reachable again.
    Reachable(VoterId),
    /// This machine's lease has expired while it was running a group.
    LeaseExpired,
    /// This machine has started a Raft election.
    ElectionStarted,
}
