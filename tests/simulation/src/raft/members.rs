//! Raft's membership: all machines, or two nodes and a tie-breaker. A third member replaces the
//! tie-breaker through a joint configuration.

use baton_cluster::{
    ids::{Index, VoterId},
    pair::ThirdVote,
    timing::majority,
};

use super::{Raft, RaftRole, Write};
use crate::log::LogEntry;

/// The member that may join a pair.
pub const THIRD: VoterId = VoterId(3);

impl Raft {
    /// Returns whether these [`VoterId::bit`]s are a majority of the newest membership in the log,
    /// committed or not.
    pub(super) fn is_majority(&self, voters: u16) -> bool {
        let count = |mask: u16| usize::try_from(mask.count_ones()).unwrap_or(0);
        if !self.of_pair {
            return count(voters) >= majority(self.voters.len());
        }
        // The tie-breaker acknowledges whatever is durable on this machine.
        let own_tie_breaker = self.has_tie_breaker() && voters & self.me.bit() != 0;
        let voters = voters & !VoterId(0).bit();
        let with_tie_breaker = count(voters & !THIRD.bit()) + usize::from(own_tie_breaker) >= 2;
        match self.third() {
            ThirdVote::TieBreaker => with_tie_breaker,
            ThirdVote::Joint => with_tie_breaker && count(voters) >= 2,
            ThirdVote::Machine => count(voters) >= 2,
        }
    }

    /// Returns who holds a pair's third vote, including uncommitted entries.
    pub fn third(&self) -> ThirdVote {
        self.log.third(Index::MAX).0
    }

    /// On the leader, takes one step in passing the third vote to a machine or back to the
    /// tie-breaker.
    pub fn reconcile_members(&mut self, wants_tie_breaker: bool) {
        let (third, committed) = self.log.third(self.commit);
        let next = match (third, wants_tie_breaker) {
            (ThirdVote::TieBreaker, false) | (ThirdVote::Machine, true) => ThirdVote::Joint,
            (ThirdVote::Joint, false) => ThirdVote::Machine,
            (ThirdVote::Joint, true) => ThirdVote::TieBreaker,
            _ => return,
        };
        if self.of_pair && committed && matches!(self.role, RaftRole::Leader { .. }) {
            let entry = LogEntry { term: self.term, entry: None, third: Some(next) };
            let from = self.log.last().0 + 1;
            self.log.append(from, std::slice::from_ref(&entry));
            self.write(Write::Append(from, vec![entry].into()));
            self.replicate_all();
        }
    }
}
