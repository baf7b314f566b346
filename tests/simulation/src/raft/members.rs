//! Who votes in raft: all machines of a world, or two and the seat of a pair, until a third machine takes its place by way of both lists.

use baton_cluster::{
    ids::{Index, VoterId},
    pair::ThirdVote,
    timing::majority,
};

use super::{Raft, RaftRole, Write};
use crate::log::LogEntry;

/// The machine that may come to a pair.
pub const THIRD: VoterId = VoterId(3);

impl Raft {
    /// Whether these, as [`VoterId::bit`]s, decide by the newest list in the log here, committed or not.
    pub(super) fn is_majority(&self, voters: u16) -> bool {
        let count = |mask: u16| usize::try_from(mask.count_ones()).unwrap_or(0);
        if !self.of_pair {
            return count(voters) >= majority(self.voters.len());
        }
        // The seat says yes to what this machine's own disk has.
        let seat = self.has_tie_breaker() && voters & self.me.bit() != 0;
        let voters = voters & !VoterId(0).bit();
        let with_seat = count(voters & !THIRD.bit()) + usize::from(seat) >= 2;
        match self.third() {
            ThirdVote::TieBreaker => with_seat,
            ThirdVote::Joint => with_seat && count(voters) >= 2,
            ThirdVote::Machine => count(voters) >= 2,
        }
    }

    /// Who has the third vote of a pair, by the whole log here.
    pub fn third(&self) -> ThirdVote {
        self.log.third(Index::MAX).0
    }

    /// The leader of a pair gives the third vote to a machine, or back to the seat, one step at a time.
    pub fn reconcile_members(&mut self, seat: bool) {
        let (third, committed) = self.log.third(self.commit);
        let next = match (third, seat) {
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
