//! Whether the votes that a member can count on are enough.

use crate::timing::majority;

/// The votes that one member can count on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// The number of members that have a vote.
    pub voters: usize,
    /// The number of those that are reachable and not hung, including this member.
    pub online: usize,
    pub has_leader: bool,
    /// Whether this node of a pair runs alone, and so casts the deciding vote (rule 12).
    pub holds_tie_breaker: bool,
}

impl Quorum {
    /// Returns the number of members that must be online.
    pub fn required(self) -> usize {
        if self.holds_tie_breaker { 1 } else { majority(self.voters) }
    }

    /// Whether enough members are online to elect a leader.
    pub fn has_majority(self) -> bool {
        self.online >= self.required()
    }

    /// Whether the cluster can commit entries.
    pub fn is_held(self) -> bool {
        self.has_majority() && self.has_leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_of_a_pair_needs_the_tie_breaker_and_a_leader() {
        let alone = Quorum { voters: 2, online: 1, has_leader: true, holds_tie_breaker: true };
        assert!(alone.is_held());
        assert!(!Quorum { holds_tie_breaker: false, ..alone }.has_majority());
        assert!(!Quorum { has_leader: false, ..alone }.is_held());
    }
}
