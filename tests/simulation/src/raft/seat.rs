//! The third seat of a cluster of two machines: who is alone by its own log, or has fenced the other, answers for it.

use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, Index, VoterId},
    pair::ThirdVote,
    state::Seating,
};

use super::Raft;
use crate::{mutation::Mutation, pair::other};

/// What a machine of two knows of the seat.
pub(super) struct Seat {
    /// By the whole log, committed or not.
    pub seating: Seating,
    /// The other was fenced, and `alone` is not in the log yet: its last start by then.
    pub taking: Option<Incarnation>,
    pub mutation: Option<Mutation>,
}

impl Raft {
    /// Reads the log again, after it has changed.
    pub(super) fn read_seating(&mut self) {
        if self.seat.is_none() {
            return;
        }
        let behind = self.log.base().0 + 1..=self.log.last().0;
        let entries: Vec<_> = behind.filter_map(|index| Some((index, self.log.entry(index)?))).collect();
        let snapshot = self.log.snapshot().unwrap_or_default();
        let seating = snapshot.seating_after(entries.iter().map(|(index, entry)| (*index, entry)));
        let other = other(self.me);
        if let Some(seat) = &mut self.seat {
            let void = seat.mutation == Some(Mutation::TakeVoid);
            let holds = |start: &Incarnation| seating.alone().is_none() && (void || seating.start(other) == *start);
            seat.taking = seat.taking.filter(holds);
            seat.seating = seating;
        }
    }

    /// Who is alone, by the whole log here.
    pub fn seating(&self) -> Option<&Seating> {
        self.seat.as_ref().map(|seat| &seat.seating)
    }

    /// Whether this machine answers for the seat.
    pub fn has_seat(&self) -> bool {
        let mine = |seat: &Seat| {
            seat.seating.alone() == Some(self.me)
                || seat.taking.is_some()
                || seat.mutation == Some(Mutation::CommitsAlone)
        };
        self.seat.as_ref().is_some_and(mine)
    }

    /// After a fence; refused where the other has started again since.
    pub fn take_seat(&mut self, other: VoterId, incarnation: Incarnation) -> bool {
        let Some(seat) = &mut self.seat else { return false };
        let void = seat.seating.start(other) != incarnation && seat.mutation != Some(Mutation::TakeVoid);
        if void || seat.seating.alone().is_some() {
            return false;
        }
        seat.taking = Some(incarnation);
        true
    }

    /// Whether the log says anything of the seat behind an index.
    pub(super) fn has_seat_entry(&self, behind: Index) -> bool {
        let mut entries = (behind + 1..=self.log.last().0).map(|index| self.log.entry(index));
        self.seat.is_some() && entries.any(|entry| matches!(entry, Some(Entry::Seat(_))))
    }

    /// Whether a machine is the other one of the two.
    pub(super) fn is_partner(&self, machine: VoterId) -> bool {
        self.seat.is_some() && machine == other(self.me)
    }

    /// Whether the seat may not be enough to elect this machine, since a third one votes too.
    fn yields(&self) -> bool {
        self.leader != Some(self.me) && self.third() != ThirdVote::Seat
    }

    /// A word of the other ends the taking of such a seat.
    pub(super) fn yield_to(&mut self, from: VoterId) {
        if self.is_shut(from)
            && self.yields()
            && let Some(seat) = &mut self.seat
        {
            seat.taking = None;
        }
    }

    /// Whether nothing is taken from a machine before `alone` is in the log.
    pub(super) fn is_shut(&self, from: VoterId) -> bool {
        self.is_partner(from) && self.seat.as_ref().is_some_and(|seat| seat.taking.is_some())
    }

    /// Whether this machine is alone, so that the other elects nobody.
    pub(super) fn is_alone(&self) -> bool {
        self.seating().is_some_and(|seating| seating.alone() == Some(self.me)) && !self.yields()
    }
}
