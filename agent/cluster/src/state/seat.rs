//! Who answers for the third seat of a cluster of two machines (docs/internals/safety.md, rule 12).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Effect, State};
use crate::{
    entry::{Cause, Entry, Hindrance, SeatEntry, Tenure, Voucher},
    ids::{GroupId, Incarnation, Index, VoterId},
    refusal::Refusal,
};

/// The machine that is alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alone {
    /// Who.
    pub node: VoterId,
    /// Whether the other left by itself, and was not fenced.
    pub left: bool,
    /// The entry that said so.
    pub since: Index,
}

/// Who answers for the seat by a log up to some entry, committed or not. Both the state and the log go by this one reading: what the state
/// would refuse gives nobody the seat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seating {
    alone: Option<VoterId>,
    starts: BTreeMap<VoterId, Incarnation>,
}

impl Seating {
    /// Who is alone.
    pub const fn alone(&self) -> Option<VoterId> {
        self.alone
    }

    /// A voter's last start; 0 for one that has never started, or is unknown.
    pub fn start(&self, voter: VoterId) -> Incarnation {
        self.starts.get(&voter).copied().unwrap_or(0)
    }

    /// The other one of the two, if this voter is one of them.
    pub fn partner(&self, me: VoterId) -> Option<VoterId> {
        self.starts.keys().copied().find(|voter| *voter != me && self.starts.contains_key(&me))
    }

    /// Whether an entry about the seat holds here.
    fn allows(&self, what: &SeatEntry) -> bool {
        match what {
            SeatEntry::Alone { node, other, incarnation, forced, .. } => {
                let known = self.starts.contains_key(node) && self.starts.get(other) == Some(incarnation);
                let free = self.alone.is_none() || (*forced && self.alone == Some(*other));
                free && node != other && known
            }
            SeatEntry::Pair => self.alone.is_some(),
        }
    }

    /// The next entry of the log, if it leaves the voters as they are.
    fn follow(&mut self, entry: &Entry) {
        match entry {
            Entry::Barrier { voter, incarnation } => {
                if let Some(known) = self.starts.get_mut(voter) {
                    *known = (*known).max(*incarnation);
                }
            }
            Entry::Seat(what) if self.allows(what) => {
                self.alone = match what {
                    SeatEntry::Alone { node, .. } => Some(*node),
                    SeatEntry::Pair => None,
                };
            }
            _ => {}
        }
    }
}

impl State {
    /// Who answers for the seat by this state.
    pub fn seating(&self) -> Seating {
        let Some(pair) = self.pair() else { return Seating::default() };
        Seating {
            alone: self.alone.map(|alone| alone.node),
            starts: pair.into_iter().map(|voter| (voter, self.incarnation(voter).unwrap_or(0))).collect(),
        }
    }

    /// Who answers for the seat once these entries, which follow this state in a log, are applied.
    pub fn seating_after<'a>(&self, entries: impl Iterator<Item = (Index, &'a Entry)> + Clone) -> Seating {
        // Whether a pair begins or ends takes the whole state to tell. That is rare, and this is asked at each request of a peer.
        if entries.clone().any(|(_, entry)| matches!(entry, Entry::Configure { .. } | Entry::Voters { .. })) {
            let mut state = self.clone();
            entries.for_each(|(index, entry)| drop(state.apply(index, entry)));
            return state.seating();
        }
        let mut seating = self.seating();
        entries.for_each(|(_, entry)| seating.follow(entry));
        seating
    }

    /// The machine that is alone, if this one is the other of the two.
    pub(crate) fn alone_but(&self, me: VoterId) -> Option<VoterId> {
        let pair = self.pair().filter(|pair| pair.contains(&me));
        self.alone.map(|alone| alone.node).filter(|node| *node != me && pair.is_some())
    }

    pub(super) fn sit(&mut self, index: Index, what: SeatEntry) -> Result<Vec<Effect>, Refusal> {
        if !self.seating().allows(&what) {
            return Err(Refusal::OtherSeat);
        }
        let mut effects = vec![Effect::Seat(what)];
        match what {
            SeatEntry::Pair => self.alone = None,
            SeatEntry::Alone { node, other, left, .. } => {
                self.alone = Some(Alone { node, left, since: index });
                effects.extend(self.take_all(index, node, other, left));
            }
        }
        Ok(effects)
    }

    /// The other machine has nothing any more. The groups that it had are nobody's until the leader gives them away.
    fn take_all(&mut self, index: Index, node: VoterId, other: VoterId, left: bool) -> Vec<Effect> {
        let mut effects = vec![Effect::Concluded { node: other, lost: true }];
        let concerned: Vec<GroupId> = self.concerned(other).map(|(id, _)| id.clone()).collect();
        for id in concerned {
            if self.groups.get(&id).is_some_and(|g| g.owner == Some(other)) {
                self.note_waiting(&id, other);
            }
            let Some(g) = self.groups.get_mut(&id) else { continue };
            g.movement = None;
            effects.push(if g.owner == Some(other) {
                g.hand_over(&id, index, None, if left { Cause::Shutdown } else { Cause::Silent })
            } else {
                Effect::Abandoned(id, other, Hindrance::Silent)
            });
        }
        for (id, g) in self.groups.iter_mut().filter(|(_, g)| g.drain == Some(other)) {
            g.drain = None;
            effects.push(Effect::Drained(id.clone(), other, None));
        }
        // A machine without power writes to nothing. One that left by itself speaks for itself.
        let incarnation = self.incarnation(node).unwrap_or(0);
        for (id, storage) in self.storage.iter_mut().filter(|_| !left) {
            if let Some(writer) = storage.unfenced.take_if(|writer| writer.node == other) {
                storage.claims.clear();
                let by = Tenure { node, incarnation, epoch: self.groups.get(id).map_or(0, |g| g.epoch) };
                effects.push(Effect::Fenced(id.clone(), writer, Voucher::Owner { by, fences: "device".to_owned() }));
            }
        }
        if let Some(v) = self.voters.get_mut(&other) {
            v.concluded = index;
        }
        effects
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{entry::VotersEntry, ids::Role};

    const A: VoterId = VoterId(1);
    const B: VoterId = VoterId(2);

    fn alone(node: VoterId, other: VoterId, incarnation: Incarnation) -> Entry {
        Entry::Seat(SeatEntry::Alone { node, other, incarnation, left: false, forced: false })
    }

    fn formed() -> Vec<Entry> {
        let web = GroupId::new("web");
        vec![
            Entry::Configure { voters: vec![(A, Role::Node), (B, Role::Node)], groups: vec![web.clone()], lease_ns: 1 },
            Entry::Barrier { voter: A, incarnation: 1 },
            Entry::Barrier { voter: B, incarnation: 1 },
            Entry::Assign { group: web, epoch: 0, to: A, cause: Cause::Initial },
        ]
    }

    /// The state, and the reading of the log alone, which must agree at every entry.
    fn apply(entries: &[Entry]) -> (State, Vec<bool>) {
        let (mut state, mut earlier, mut taken) = (State::default(), Vec::new(), Vec::new());
        for (entry, index) in entries.iter().zip(1..) {
            earlier.push(state.clone());
            taken.push(state.apply(index, entry).is_ok());
            for (applied, snapshot) in earlier.iter().enumerate() {
                let read = snapshot.seating_after((1..=index).zip(entries).skip(applied));
                assert_eq!(read, state.seating(), "after {entry:?}, with {applied} entries applied");
            }
        }
        (state, taken)
    }

    #[test]
    fn who_is_alone_has_the_seat_and_the_other_has_nothing() {
        let entries = [formed(), vec![alone(B, A, 1)]].concat();
        let (state, _) = apply(&entries);
        assert_eq!(state.alone, Some(Alone { node: B, left: false, since: 5 }));
        let group = &state.groups[&GroupId::new("web")];
        assert_eq!((group.owner, group.epoch), (None, 2));
        assert_eq!(state.concluded(A), Some(5));
    }

    #[test]
    fn who_was_alone_before_a_third_machine_came_is_not_when_that_has_gone() {
        let (voter, step) = (VoterId(3), |last, what| Entry::Voters { last, what });
        let there_and_back = vec![
            alone(B, A, 1),
            step(0, VotersEntry::Admit { voter, role: Role::Arbiter }),
            step(6, VotersEntry::Both),
            step(7, VotersEntry::Settled),
            step(7, VotersEntry::Vacate(voter)),
            alone(A, B, 1),
            step(9, VotersEntry::Settled),
        ];
        let (state, taken) = apply(&[formed(), there_and_back].concat());
        assert_eq!((state.seating().alone(), taken), (Some(A), vec![true; 11]));
    }

    #[test]
    fn a_machine_that_has_started_again_is_not_out() {
        let started = Entry::Barrier { voter: A, incarnation: 2 };
        let (state, taken) = apply(&[formed(), vec![started, alone(B, A, 1)]].concat());
        assert_eq!((state.alone, taken.last()), (None, Some(&false)));
    }

    #[test]
    fn an_operators_word_goes_past_the_one_that_was_alone() {
        let word = SeatEntry::Alone { node: A, other: B, incarnation: 1, left: false, forced: true };
        let (state, taken) = apply(&[formed(), vec![alone(B, A, 1), Entry::Seat(word), Entry::Seat(word)]].concat());
        assert_eq!(taken[4..], [true, true, false]);
        assert_eq!(state.alone.map(|alone| alone.node), Some(A));
    }

    #[test]
    fn only_one_is_alone_until_both_are_a_pair_again() {
        let pair = Entry::Seat(SeatEntry::Pair);
        let entries = [formed(), vec![pair.clone(), alone(B, A, 1), alone(A, B, 1), pair, alone(A, B, 1)]].concat();
        let (state, taken) = apply(&entries);
        assert_eq!(taken[4..], [false, true, false, true, true]);
        assert_eq!(state.alone.map(|alone| alone.node), Some(A));
    }
}
