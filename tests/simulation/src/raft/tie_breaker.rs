//! The tie-breaker vote of a pair. A node holds it if its own log records it as alone, or if it has
//! just fenced the other node.

use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, Index, VoterId},
    pair::ThirdVote,
    state::TieBreakerState,
};

use super::Raft;
use crate::{mutation::Mutation, pair::other};

pub(super) struct TieBreaker {
    /// The state according to the whole log, committed or not.
    pub record: TieBreakerState,
    /// The incarnation in which the other node was fenced, until the `Alone` entry is in the log.
    pub taking: Option<Incarnation>,
    pub mutation: Option<Mutation>,
    /// Whether both nodes may hold the vote at once, because no fence precedes it.
    pub may_split: bool,
    pub is_contradicted: bool,
}

impl TieBreaker {
    pub fn new(mutation: Option<Mutation>, may_split: bool) -> Self {
        Self { record: TieBreakerState::default(), taking: None, mutation, may_split, is_contradicted: false }
    }
}

impl Raft {
    /// Recomputes the state after the log has changed.
    pub(super) fn reload_tie_breaker(&mut self) {
        if self.tie_breaker.is_none() {
            return;
        }
        let after = self.log.base().0 + 1..=self.log.last().0;
        let entries: Vec<_> = after.filter_map(|index| Some((index, self.log.entry(index)?))).collect();
        let snapshot = self.log.snapshot().unwrap_or_default();
        let record = snapshot.tie_breaker_after(entries.iter().map(|(index, entry)| (*index, entry)));
        let (me, other) = (self.me, other(self.me));
        if let Some(tie_breaker) = &mut self.tie_breaker {
            let ignores_restart = tie_breaker.mutation == Some(Mutation::TakeVoid);
            let is_valid = |start: &Incarnation| {
                let is_open = if tie_breaker.may_split { record.alone() != Some(me) } else { record.alone().is_none() };
                is_open && (ignores_restart || record.incarnation(other) == *start)
            };
            tie_breaker.taking = tie_breaker.taking.filter(is_valid);
            tie_breaker.record = record;
        }
    }

    /// Returns the tie-breaker state, including uncommitted entries.
    pub fn record(&self) -> Option<&TieBreakerState> {
        self.tie_breaker.as_ref().map(|tie_breaker| &tie_breaker.record)
    }

    pub fn has_tie_breaker(&self) -> bool {
        let mine = |tie_breaker: &TieBreaker| {
            (tie_breaker.record.alone() == Some(self.me) && !self.is_copying)
                || tie_breaker.taking.is_some()
                || tie_breaker.mutation == Some(Mutation::CommitsAlone)
        };
        self.tie_breaker.as_ref().is_some_and(mine)
    }

    /// Takes the tie-breaker after a fence. Fails if the other node has restarted since.
    pub fn take_tie_breaker(&mut self, other: VoterId, incarnation: Incarnation, forced: bool) -> bool {
        let Some(tie_breaker) = &mut self.tie_breaker else { return false };
        if std::mem::take(&mut self.is_copying) && tie_breaker.record.alone() == Some(self.me) {
            return true;
        }
        let is_stale =
            tie_breaker.record.incarnation(other) != incarnation && tie_breaker.mutation != Some(Mutation::TakeVoid);
        if is_stale || tie_breaker.record.alone().is_some_and(|alone| !forced || alone == self.me) {
            return false;
        }
        tie_breaker.taking = Some(incarnation);
        true
    }

    /// Returns whether the log has a tie-breaker entry after an index.
    pub(super) fn has_tie_breaker_entry(&self, after: Index) -> bool {
        let mut entries = (after + 1..=self.log.last().0).map(|index| self.log.entry(index));
        self.tie_breaker.is_some() && entries.any(|entry| matches!(entry, Some(Entry::TieBreaker(_))))
    }

    pub(super) fn is_partner(&self, machine: VoterId) -> bool {
        self.tie_breaker.is_some() && machine == other(self.me)
    }

    /// Returns whether the tie-breaker may not suffice to elect this node, because a third member
    /// also votes.
    fn yields(&self) -> bool {
        self.leader != Some(self.me) && self.third() != ThirdVote::TieBreaker
    }

    /// Stops taking the tie-breaker when the other node sends a message, if it may not suffice
    /// anyway.
    pub(super) fn yield_to(&mut self, from: VoterId) {
        if self.is_ignored(from)
            && self.yields()
            && let Some(tie_breaker) = &mut self.tie_breaker
        {
            tie_breaker.taking = None;
        }
    }

    /// Returns whether a machine's messages are ignored until the `Alone` entry is in the log.
    pub(super) fn is_ignored(&self, from: VoterId) -> bool {
        self.is_partner(from) && self.tie_breaker.as_ref().is_some_and(|tie_breaker| tie_breaker.taking.is_some())
    }

    /// Returns whether this node runs alone, and so refuses to vote for the other.
    pub(super) fn is_alone(&self) -> bool {
        self.record().is_some_and(|record| record.alone() == Some(self.me)) && !self.is_copying && !self.yields()
    }
}
