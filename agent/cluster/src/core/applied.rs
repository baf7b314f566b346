//! What the log says: each committed entry changes the state, and what it brings about is told.

use super::Core;
use crate::{
    command::{Command, Fact},
    entry::{Entry, VotersEntry},
    ids::{Index, Nanos},
    state::{Effect, State},
};

impl Core {
    /// Replaces the state by a snapshot, unless the snapshot is older.
    pub fn restore(&mut self, now: Nanos, state: State) {
        if state.applied < self.state.applied {
            return;
        }
        for (&id, voter) in &state.voters {
            if self.state.concluded(id).unwrap_or(0) != voter.concluded {
                self.detector.concluded(now, id);
            }
        }
        self.state = state;
        self.note_barrier(now);
        self.wake = Some(now);
    }

    /// A committed entry; `None` for raft's own (blank and membership) entries. Entries come in order; older ones are left out.
    pub fn on_applied(&mut self, now: Nanos, index: Index, entry: Option<&Entry>) {
        self.wake = Some(now);
        if index <= self.state.applied {
            return;
        }
        let Some(entry) = entry else {
            return self.state.skip(index);
        };
        let outcome = self.state.apply_with(index, entry, &self.settings.mutations);
        self.note_answer(now, entry, &outcome);
        match outcome {
            Ok(effects) => {
                self.proposals.settled(entry);
                self.leader_duties.applied(now, entry);
                self.orders.applied(entry);
                effects.into_iter().for_each(|e| self.on_effect(now, e));
            }
            Err(refusal) => {
                self.proposals.refused(now, entry);
                self.say(Command::Record(Fact::Refused(refusal.name())));
            }
        }
        self.note_barrier(now);
    }

    fn on_effect(&mut self, now: Nanos, effect: Effect) {
        match effect {
            Effect::Concluded { node, .. } => {
                self.detector.concluded(now, node);
                self.say(Command::Record(Fact::Concluded(node)));
            }
            // Before the own barrier the log is replayed: what it moved then is long known.
            Effect::Owner { .. } if !self.is_started() => {}
            Effect::Owner { group, epoch, from, to, cause } => {
                let reason = self.state.groups.get(&group).map(|g| g.reason).unwrap_or_default();
                self.leader_duties.moved(now, &group, reason);
                self.say(Command::Record(Fact::OwnerChanged { group, epoch, from, to, cause }));
            }
            Effect::Moving(..) | Effect::Abandoned(..) | Effect::Drained(..) if !self.is_started() => {}
            Effect::Moving(group) => {
                if let Some((epoch, m)) = self.state.groups.get(&group).and_then(|g| Some((g.epoch, g.movement?))) {
                    self.say(Command::Record(Fact::Moving {
                        group,
                        epoch,
                        to: m.to,
                        ready: m.ready,
                        steers: m.steers,
                        reason: m.reason,
                    }));
                }
            }
            Effect::Abandoned(group, to, why) => {
                let epoch = self.state.groups.get(&group).map_or(0, |g| g.epoch);
                self.say(Command::Record(Fact::Abandoned { group, epoch, to, why }));
            }
            Effect::Drained(group, node, summary) => {
                let epoch = self.state.groups.get(&group).map_or(0, |g| g.epoch);
                self.say(Command::Record(Fact::Drained { group, epoch, node, summary }));
            }
            Effect::Switched(..) | Effect::Standby(..) | Effect::Fenced(..) | Effect::Outdated(..)
                if !self.is_started() => {}
            Effect::Fenced(group, writer, by) => {
                let epoch = self.state.groups.get(&group).map_or(0, |g| g.epoch);
                self.say(Command::Record(Fact::Fenced { group, epoch, node: writer.node, by }));
            }
            Effect::Outdated(group, node, on) => self.say(Command::Record(Fact::Outdated(group, node, on))),
            Effect::Switched(what, on) => self.say(Command::Record(Fact::Switched(what, on))),
            Effect::Standing(_) if !self.is_started() => {}
            Effect::Standing(what) => self.say(Command::Record(Fact::Standing(what))),
            Effect::Standby(node, on) => self.say(Command::Record(Fact::Standby(node, on))),
            Effect::Voters(what) => {
                if let VotersEntry::Lease(_) | VotersEntry::Vacate(_) = what {
                    self.state.voters.keys().for_each(|v| self.detector.concluded(now, *v));
                }
                if self.is_started() {
                    self.say(Command::Record(Fact::Voters(what)));
                }
            }
            Effect::Seat(_) if !self.is_started() => {}
            Effect::Seat(what) => self.say(Command::Record(Fact::Seat(what))),
            Effect::Formed | Effect::Created(_) | Effect::Removed(_) | Effect::Started(..) => {}
        }
    }

    fn note_barrier(&mut self, now: Nanos) {
        let on_record = self.state.incarnation(self.settings.me);
        if on_record == Some(self.settings.incarnation) && self.detector.barrier_at.is_none() {
            self.detector.barrier_at = Some(now);
        }
    }
}
