//! Whether a member has a quorum. The status, the events, the rollouts and the command queue all
//! ask here. The lease and Raft count their own votes, under the rules of the safety argument.

use std::collections::BTreeSet;

use crate::{ids::VoterId, step::context::Context};
pub use baton_protocol::quorum::Quorum;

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
}
