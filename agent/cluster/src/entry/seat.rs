//! Entries about the third seat of a cluster of two machines (docs/internals/safety.md, rule 12).

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, VoterId};

/// What is said of the seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SeatEntry {
    /// A machine answers for the seat, and has all that the other had. It does so from the moment when this is in its own log, committed
    /// or not.
    Alone {
        /// Who.
        node: VoterId,
        /// The other machine, which was fenced, or has left.
        other: VoterId,
        /// The other's last start by then. If the log has a later one, this is void: the machine runs again.
        incarnation: Incarnation,
        /// Whether the other left by itself.
        left: bool,
        /// An operator's word: what the other may have written alone since is given up.
        #[serde(default)]
        forced: bool,
    },
    /// Nobody does any more: every entry needs both machines.
    Pair,
}

impl SeatEntry {
    /// Whether this voter may put it into the log as the leader: who is alone says so first in its own log.
    pub fn is_for(&self, leader: VoterId) -> bool {
        !matches!(self, Self::Alone { node, .. } if *node != leader)
    }
}
