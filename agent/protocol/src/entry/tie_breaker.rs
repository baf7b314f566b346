//! The entries about the tie-breaker vote of a two-node cluster (docs/internals/safety.md, rule
//! 12).

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, VoterId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TieBreakerEntry {
    /// A node casts the tie-breaker vote, and the other node loses all its groups. The node acts on
    /// this entry as soon as it is in its own log, committed or not.
    Alone {
        node: VoterId,
        /// The other node, which was fenced or has shut down.
        other: VoterId,
        /// The other node's last incarnation. If the log has a later one, that node is running
        /// again and this entry is rejected.
        incarnation: Incarnation,
        /// Whether the other node shut down cleanly.
        left: bool,
        /// Whether an operator has agreed to discard anything that the other node may have written
        /// while it was alone.
        #[serde(default)]
        forced: bool,
        /// Whether the other node may still be running, and keeps its connections (rule 13).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        grace: bool,
    },
    /// No node casts the tie-breaker vote, so every entry needs both nodes.
    Pair,
}

impl TieBreakerEntry {
    /// Whether `leader` may append this entry. A node that becomes alone must have the entry in its
    /// own log first.
    pub fn may_be_appended_by(&self, leader: VoterId) -> bool {
        !matches!(self, Self::Alone { node, .. } if *node != leader)
    }
}
