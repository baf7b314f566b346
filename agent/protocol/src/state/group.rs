//! The replicated state of one group.

use serde::{Deserialize, Serialize};

use super::Effect;
use crate::{
    entry::{Cause, MoveReason},
    ids::{Epoch, GroupId, Incarnation, Index, VoterId},
};

/// The replicated state of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupState {
    /// Increases by one whenever the group gets another owner, or a conclusion leaves it without
    /// one.
    pub epoch: Epoch,
    /// The node that may serve the group.
    pub owner: Option<VoterId>,
    /// Why the owner last changed.
    pub cause: Cause,
    /// The reason for the last change of owner, if that was a planned move.
    #[serde(default, skip_serializing_if = "MoveReason::is_unspecified")]
    pub reason: MoveReason,
    /// The index of the entry that last changed the owner.
    pub since: Index,
    /// The planned move in progress.
    pub movement: Option<Movement>,
    /// The node that still serves flows from before the last planned move (rule 7). It is never the
    /// owner.
    #[serde(default)]
    pub drain: Option<VoterId>,
    /// The node that has lost the group in a failover, and may still serve its TCP connections (rule
    /// 13). It is never the owner, and is never set together with `drain`.
    ///
    /// Earlier versions ignore this field and the next, so neither may decide whether an entry changes
    /// any other field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace: Option<VoterId>,
    /// While the group has no owner: the last one, if it has kept its connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_owner: Option<VoterId>,
}

impl GroupState {
    /// Returns a group that has had no owner since `epoch`.
    pub(super) fn new(epoch: Epoch) -> Self {
        let (cause, reason) = (Cause::Initial, MoveReason::default());
        Self { epoch, owner: None, cause, reason, since: 0, movement: None, drain: None, grace: None, last_owner: None }
    }

    /// Returns the node other than the owner that may serve existing flows.
    pub fn draining(&self) -> Option<VoterId> {
        self.drain.or(self.grace)
    }

    /// Records that a node has no flows left, and returns whether it was draining.
    pub(super) fn forget_flows(&mut self, node: VoterId) -> bool {
        let was_draining = self.draining() == Some(node);
        for field in [&mut self.drain, &mut self.grace, &mut self.last_owner] {
            field.take_if(|known| *known == node);
        }
        was_draining
    }

    /// Turns the drain of a node that was lost into a grace period.
    pub(super) fn convert_drain_to_grace(&mut self, node: VoterId) {
        if self.drain == Some(node) {
            self.drain = None;
            self.grace = Some(node);
        }
    }

    /// Begins a new epoch with another owner or none.
    ///
    /// This also ends the drain of a planned move. A draining node that regains the group keeps its
    /// flows as the owner. The gate steers to one peer, so of two other nodes with connections, only the
    /// earlier owner keeps them.
    pub(super) fn hand_over(&mut self, id: &GroupId, index: Index, to: Option<VoterId>, cause: Cause) -> Effect {
        let from = self.owner;
        self.epoch += 1;
        self.owner = to;
        self.cause = cause;
        self.reason = MoveReason::default();
        self.since = index;
        // The nodes that have kept their connections, with the earliest owner first.
        let mut survivors = Vec::from_iter(self.grace);
        if let Some(last_owner) = self.last_owner {
            survivors.extend(self.drain);
            // The last owner's grace period begins only once it has a successor.
            if to.is_some() {
                survivors.push(last_owner);
                self.last_owner = None;
            }
        }
        self.drain = None;
        self.grace = survivors.into_iter().find(|node| Some(*node) != to);
        Effect::Owner { group: id.clone(), epoch: self.epoch, from, to, cause }
    }
}

/// A planned move that has been prepared, and has not yet been diverted or aborted (rule 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Movement {
    /// The index of the move's `Prepare` entry.
    pub id: Index,
    /// The owner.
    pub from: VoterId,
    /// The target.
    pub to: VoterId,
    /// The owner's incarnation at the `Prepare`.
    pub from_incarnation: Incarnation,
    /// The target's incarnation at the `Prepare`.
    pub to_incarnation: Incarnation,
    /// Whether the target has reported that it is ready to receive.
    pub ready: bool,
    /// Whether the target has reported that it can steer.
    #[serde(default)]
    pub steers: bool,
    /// Whether the target may be degraded, and skips the preparations of services that run on every node if
    /// they fail. Earlier versions ignore this field, so it must not decide whether an entry is applied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forced: bool,
    #[serde(default, skip_serializing_if = "MoveReason::is_unspecified")]
    pub reason: MoveReason,
}

impl Movement {
    /// Whether `voter` is the owner or the target of the move.
    pub fn involves(&self, voter: VoterId) -> bool {
        self.from == voter || self.to == voter
    }
}
