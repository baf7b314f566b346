//! The two logs of a network pair whose nodes have both held the tie-breaker vote.

use baton_cluster::{
    ids::{Index, VoterId},
    pair::ThirdVote,
};

use super::{Raft, RaftMessage, members::THIRD};
use crate::mutation::Mutation;

/// The place of an entry in one of the logs. The terms are zero where only one log can exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Branch {
    pub index: Index,
    pub term: u64,
    pub previous_term: u64,
}

impl Raft {
    /// Whether `peer` is a third machine, and the partner's log may still replace this one.
    pub(super) fn withholds_from(&self, peer: VoterId) -> bool {
        if !self.may_split || peer != THIRD || self.third() == ThirdVote::Machine {
            return false;
        }
        self.has_tie_breaker()
            || self.has_tie_breaker_entry(self.commit)
            || self.record().is_some_and(|record| record.alone().is_some())
    }

    /// Returns `None` if a snapshot has replaced the entry.
    pub fn branch(&self, index: Index) -> Option<Branch> {
        if !self.may_split {
            return Some(Branch { index, term: 0, previous_term: 0 });
        }
        Some(Branch { index, term: self.log.term(index)?, previous_term: self.log.term(index - 1)? })
    }

    /// Returns the term of the next election. Openraft tells two leaders of one term apart by their IDs,
    /// so here each machine of a network pair has terms of its own.
    pub(super) fn next_term(&self) -> u64 {
        let (stride, own) = if self.may_split { (u64::from(THIRD.0), u64::from(self.me.0)) } else { (1, 0) };
        (self.term + 1..).find(|term| term % stride == own % stride).unwrap_or(self.term)
    }

    /// Whether this node has the tie-breaker vote, and `alone` is not among its entries up to `durable`.
    pub(super) fn awaits_alone(&self, durable: Index) -> bool {
        let Some(tie_breaker) = self.tie_breaker.as_ref().filter(|_| self.may_split) else { return false };
        tie_breaker.mutation != Some(Mutation::CommitBeforeAlone)
            && (tie_breaker.taking.is_some() || (self.has_tie_breaker() && self.has_tie_breaker_entry(durable)))
    }

    pub fn is_joining(&self) -> bool {
        self.was_set_aside && self.log.last().0 == 0
    }

    pub fn is_contradicted(&self) -> bool {
        self.tie_breaker.as_ref().is_some_and(|tie_breaker| tie_breaker.is_contradicted)
    }

    /// Whether a leader's message would replace entries that this node has committed by itself.
    pub(super) fn refuses_log(&mut self, message: &RaftMessage) -> bool {
        if !self.may_split {
            return false;
        }
        let differs =
            |(index, term): (Index, u64)| index <= self.commit && self.log.term(index).is_some_and(|own| own != term);
        let is_contradiction = match message {
            RaftMessage::Append { term, previous, entries, .. } => {
                let sent = entries.iter().zip(previous.0 + 1..).map(|(entry, index)| (index, entry.term));
                *term >= self.term && sent.chain([*previous]).any(differs)
            }
            RaftMessage::Snapshot { term, last, .. } => *term >= self.term && differs(*last),
            _ => return false,
        };
        let Some(tie_breaker) = &mut self.tie_breaker else { return false };
        if tie_breaker.record.alone() == Some(self.me) && !self.is_copying {
            return true;
        }
        tie_breaker.is_contradicted |= is_contradiction && tie_breaker.mutation != Some(Mutation::OverwriteCommitted);
        tie_breaker.is_contradicted
    }
}
