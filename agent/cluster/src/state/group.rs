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
}

impl GroupState {
    /// Begins a new epoch with another owner or none.
    ///
    /// This also ends a drain. A draining node that regains the group keeps its flows as the owner,
    /// and any other new owner knows only its own flows.
    pub(super) fn hand_over(&mut self, id: &GroupId, index: Index, to: Option<VoterId>, cause: Cause) -> Effect {
        let from = self.owner;
        self.epoch += 1;
        self.owner = to;
        self.cause = cause;
        self.reason = MoveReason::default();
        self.since = index;
        self.drain = None;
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
    #[serde(default, skip_serializing_if = "MoveReason::is_unspecified")]
    pub reason: MoveReason,
}

impl Movement {
    /// Whether `voter` is the owner or the target of the move.
    pub fn involves(&self, voter: VoterId) -> bool {
        self.from == voter || self.to == voter
    }
}
