//! Whether a member has a quorum. The status, the events, the rollouts and the command queue all
//! ask here. The lease and Raft count their own votes, under the rules of the safety argument.

use std::collections::BTreeSet;

use crate::{ids::VoterId, step::context::Context, timing::majority};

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

impl Context<'_> {
    pub(crate) fn quorum(&self) -> Quorum {
        let voters: BTreeSet<VoterId> = if self.state.voters.is_empty() {
            // The log lists no voters before the cluster has formed.
            self.settings.voters.iter().map(|(id, _)| *id).collect()
        } else {
            self.state.members().chain(self.state.being_replaced()).collect()
        };
        Quorum {
            voters: voters.len(),
            online: voters.iter().filter(|id| self.is_reachable(**id) && !self.is_hung(**id)).count(),
            has_leader: self.view.raft.leader.is_some(),
            holds_tie_breaker: self.view.tie_breaker.mine,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_bench::{A, ARBITER, B, Bench};

    #[test]
    fn unreachable_and_hung_members_do_not_count() {
        let mut bench = Bench::new(B);
        bench.sending.remove(&A);
        bench.pass_ms(100);
        assert!(bench.core.quorum().is_held());

        bench.hung.insert(ARBITER);
        bench.pass_ms(400);
        assert_eq!(bench.core.quorum().online, 1);
        assert!(!bench.core.quorum().is_held(), "Raft remembers its leader, which is not enough");
    }

    #[test]
    fn one_node_of_a_pair_needs_the_tie_breaker_and_a_leader() {
        let alone = Quorum { voters: 2, online: 1, has_leader: true, holds_tie_breaker: true };
        assert!(alone.is_held());
        assert!(!Quorum { holds_tie_breaker: false, ..alone }.has_majority());
        assert!(!Quorum { has_leader: false, ..alone }.is_held());
    }
}
