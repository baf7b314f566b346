//! The third seat of a cluster of two machines: who is alone by its own log, or has fenced the other, answers for it.

use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, Index, VoterId},
    pair::ThirdVote,
    state::TieBreakerState,
};

use super::Raft;
use crate::{mutation::Mutation, pair::other};

/// What a machine of two knows of the seat.
pub(super) struct TieBreaker {
    /// By the whole log, committed or not.
    pub record: TieBreakerState,
    /// The other was fenced, and `alone` is not in the log yet: its last start by then.
    pub taking: Option<Incarnation>,
    pub mutation: Option<Mutation>,
}

impl Raft {
    /// Reads the log again, after it has changed.
    pub(super) fn reload_tie_breaker(&mut self) {
        if self.tie_breaker.is_none() {
            return;
        }
        let behind = self.log.base().0 + 1..=self.log.last().0;
        let entries: Vec<_> = behind.filter_map(|index| Some((index, self.log.entry(index)?))).collect();
        let snapshot = self.log.snapshot().unwrap_or_default();
        let record = snapshot.tie_breaker_after(entries.iter().map(|(index, entry)| (*index, entry)));
        let other = other(self.me);
        if let Some(tie_breaker) = &mut self.tie_breaker {
            let void = tie_breaker.mutation == Some(Mutation::TakeVoid);
            let holds = |start: &Incarnation| record.alone().is_none() && (void || record.incarnation(other) == *start);
            tie_breaker.taking = tie_breaker.taking.filter(holds);
            tie_breaker.record = record;
        }
    }

    /// Who is alone, by the whole log here.
    pub fn record(&self) -> Option<&TieBreakerState> {
        self.tie_breaker.as_ref().map(|tie_breaker| &tie_breaker.record)
    }

    /// Whether this machine answers for the seat.
    pub fn has_tie_breaker(&self) -> bool {
        let mine = |tie_breaker: &TieBreaker| {
            tie_breaker.record.alone() == Some(self.me)
                || tie_breaker.taking.is_some()
                || tie_breaker.mutation == Some(Mutation::CommitsAlone)
        };
        self.tie_breaker.as_ref().is_some_and(mine)
    }

    /// After a fence; refused where the other has started again since.
    pub fn take_tie_breaker(&mut self, other: VoterId, incarnation: Incarnation) -> bool {
        let Some(tie_breaker) = &mut self.tie_breaker else { return false };
        let void =
            tie_breaker.record.incarnation(other) != incarnation && tie_breaker.mutation != Some(Mutation::TakeVoid);
        if void || tie_breaker.record.alone().is_some() {
            return false;
        }
        tie_breaker.taking = Some(incarnation);
        true
    }

    /// Whether the log says anything of the seat behind an index.
    pub(super) fn has_tie_breaker_entry(&self, behind: Index) -> bool {
        let mut entries = (behind + 1..=self.log.last().0).map(|index| self.log.entry(index));
        self.tie_breaker.is_some() && entries.any(|entry| matches!(entry, Some(Entry::TieBreaker(_))))
    }

    /// Whether a machine is the other one of the two.
    pub(super) fn is_partner(&self, machine: VoterId) -> bool {
        self.tie_breaker.is_some() && machine == other(self.me)
    }

    /// Whether the seat may not be enough to elect this machine, since a third one votes too.
    fn yields(&self) -> bool {
        self.leader != Some(self.me) && self.third() != ThirdVote::TieBreaker
    }

    /// A word of the other ends the taking of such a seat.
    pub(super) fn yield_to(&mut self, from: VoterId) {
        if self.is_ignored(from)
            && self.yields()
            && let Some(tie_breaker) = &mut self.tie_breaker
        {
            tie_breaker.taking = None;
        }
    }

    /// Whether nothing is taken from a machine before `alone` is in the log.
    pub(super) fn is_ignored(&self, from: VoterId) -> bool {
        self.is_partner(from) && self.tie_breaker.as_ref().is_some_and(|tie_breaker| tie_breaker.taking.is_some())
    }

    /// Whether this machine is alone, so that the other elects nobody.
    pub(super) fn is_alone(&self) -> bool {
        self.record().is_some_and(|record| record.alone() == Some(self.me)) && !self.yields()
    }
}
