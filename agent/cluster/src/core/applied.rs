//! Applies committed entries to the state, and records their effects.

use super::Core;
use crate::{
    command::{ClusterEvent, Command},
    entry::{Entry, VotersEntry},
    ids::{Index, Nanos},
    state::{Effect, State},
};

impl Core {
    /// Replaces the state with a snapshot, unless the snapshot is older.
    pub fn restore(&mut self, now: Nanos, state: State) {
        if state.applied < self.state.applied {
            return;
        }
        for (&id, voter) in &state.voters {
            if self.state.concluded(id).unwrap_or(0) != voter.concluded {
                self.detector.record_conclusion(now, id);
            }
        }
        self.state = state;
        self.record_barrier(now);
        self.wake = Some(now);
    }

    /// Applies a committed entry. `entry` is `None` for Raft's blank and membership entries.
    /// Entries must arrive in order, and those that are already applied are ignored.
    pub fn on_applied(&mut self, now: Nanos, index: Index, entry: Option<&Entry>) {
        self.wake = Some(now);
        if index <= self.state.applied {
            return;
        }
        let Some(entry) = entry else {
            return self.state.skip(index);
        };
        let outcome = self.state.apply_with(index, entry, self.settings.mutations);
        self.resolve_storage_request(now, entry, &outcome);
        match outcome {
            Ok(effects) => {
                self.proposals.applied(entry);
                self.leader_duties.applied(now, entry);
                self.requests.applied(entry);
                effects.into_iter().for_each(|e| self.on_effect(now, e));
            }
            Err(refusal) => {
                self.proposals.refused(now, entry);
                self.enqueue(Command::Record(ClusterEvent::EntryRejected(refusal.name())));
            }
        }
        self.record_barrier(now);
    }

    fn on_effect(&mut self, now: Nanos, effect: Effect) {
        match effect {
            Effect::Concluded { node, .. } => {
                self.detector.record_conclusion(now, node);
                self.enqueue(Command::Record(ClusterEvent::Concluded(node)));
            }
            // Entries before this machine's barrier are being replayed, so their effects are not
            // new events.
            Effect::Owner { .. } if !self.is_started() => {}
            Effect::Owner { group, epoch, from, to, cause } => {
                let reason = self.state.groups.get(&group).map(|g| g.reason).unwrap_or_default();
                self.leader_duties.record_owner_change(now, &group, reason);
                self.enqueue(Command::Record(ClusterEvent::OwnerChanged { group, epoch, from, to, cause }));
            }
            Effect::Moving(..) | Effect::Abandoned(..) | Effect::Drained(..) if !self.is_started() => {}
            Effect::Moving(group) => {
                if let Some((epoch, m)) = self.state.groups.get(&group).and_then(|g| Some((g.epoch, g.movement?))) {
                    self.enqueue(Command::Record(ClusterEvent::Moving {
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
                self.enqueue(Command::Record(ClusterEvent::Abandoned { group, epoch, to, why }));
            }
            Effect::Drained(group, node, summary) => {
                let epoch = self.state.groups.get(&group).map_or(0, |g| g.epoch);
                self.enqueue(Command::Record(ClusterEvent::Drained { group, epoch, node, summary }));
            }
            Effect::AdminFlagChanged(..) | Effect::Standby(..) | Effect::Fenced(..) | Effect::Outdated(..)
                if !self.is_started() => {}
            Effect::Fenced(group, writer, by) => {
                let epoch = self.state.groups.get(&group).map_or(0, |g| g.epoch);
                self.enqueue(Command::Record(ClusterEvent::Fenced { group, epoch, node: writer.node, by }));
            }
            Effect::Outdated(group, node, on) => self.enqueue(Command::Record(ClusterEvent::Outdated(group, node, on))),
            Effect::AdminFlagChanged(what, on) => {
                self.enqueue(Command::Record(ClusterEvent::AdminFlagChanged(what, on)))
            }
            Effect::Directive(_) if !self.is_started() => {}
            Effect::Directive(what) => self.enqueue(Command::Record(ClusterEvent::Directive(what))),
            Effect::Standby(node, on) => self.enqueue(Command::Record(ClusterEvent::Standby(node, on))),
            Effect::Voters(what) => {
                if let VotersEntry::Lease(_) | VotersEntry::Vacate(_) = what {
                    self.state.voters.keys().for_each(|v| self.detector.record_conclusion(now, *v));
                }
                if self.is_started() {
                    self.enqueue(Command::Record(ClusterEvent::Voters(what)));
                }
            }
            Effect::TieBreaker(_) if !self.is_started() => {}
            Effect::TieBreaker(what) => self.enqueue(Command::Record(ClusterEvent::TieBreaker(what))),
            Effect::Formed | Effect::Created(_) | Effect::Removed(_) | Effect::Started(..) => {}
        }
    }

    fn record_barrier(&mut self, now: Nanos) {
        let on_record = self.state.incarnation(self.settings.me);
        if on_record == Some(self.settings.incarnation) && self.detector.barrier_at.is_none() {
            self.detector.barrier_at = Some(now);
        }
    }
}
