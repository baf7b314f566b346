//! Replaces machines under the same ID (docs/internals/safety.md, rule 9).
//!
//! The old machine's BPF programs keep running with the floors that they had, and acknowledge
//! every heartbeat regardless of partitions. The new machine inherits the Raft log, because the
//! Raft model has a fixed membership.

use baton_cluster::{
    entry::{Entry, VotersEntry},
    ids::VoterId,
};

use crate::{
    agent::Stimulus,
    kernel::{Heartbeat, Kernel},
    random::Random,
    world::{Event, World},
};

pub struct Replacements {
    random: Random,
    /// The position of the machine that is off until the log has retired it.
    waiting: Option<usize>,
    old_machines: Vec<(VoterId, Kernel)>,
}

impl Replacements {
    pub fn new(seed: u64) -> Self {
        Self { random: Random::new(seed, 36), waiting: None, old_machines: Vec::new() }
    }
}

impl World {
    /// Takes a machine away, proposes its replacement, or boots its successor.
    pub fn advance_replacement(&mut self) {
        let Some(mut replacements) = self.replacements.take() else { return };
        let (state, hold) = (self.checker.newest().cloned().unwrap_or_default(), self.timing.hold_ns());
        let position = replacements.random.index(self.machines.len());
        let mut delay = hold / 2;
        if let Some(waiting) = replacements.waiting {
            let machine = &mut self.machines[waiting];
            match state.replaced.get(&machine.id).filter(|skipped| **skipped > machine.disk.incarnation) {
                Some(skipped) => {
                    (machine.disk.incarnation, machine.off, replacements.waiting) = (*skipped, false, None);
                    self.checker.statistics.replacements += 1;
                    self.boot(waiting);
                    delay = replacements.random.range(10 * hold, 40 * hold);
                }
                None => {
                    let entry = Entry::Voters {
                        last: state.change.index,
                        what: VotersEntry::Replace(machine.id),
                        reason: None,
                    };
                    self.queue.push(self.now, Event::Deliver(position, Box::new(Stimulus::Propose(entry))));
                }
            }
        } else if !self.faults_ended && state.check_replacement(self.machines[position].id).is_ok() {
            let machine = &mut self.machines[position];
            replacements.old_machines.extend(machine.kernel.take().map(|kernel| (machine.id, kernel)));
            (machine.off, replacements.waiting) = (true, Some(position));
            self.trace_line(Some(position), || "~ is lost, and will be replaced".to_owned());
            self.crash_machine(position);
        }
        if replacements.waiting.is_some() || !self.faults_ended {
            self.queue.push(self.now + delay, Event::Replacement);
        }
        self.replacements = Some(replacements);
    }

    /// Lets the earlier machines with this ID acknowledge a heartbeat.
    pub fn send_to_old_machines(&mut self, link: usize, to: VoterId, heartbeat: Heartbeat) {
        let old = self.replacements.iter_mut().flat_map(|replacements| &mut replacements.old_machines);
        for (_, kernel) in old.filter(|(id, _)| *id == to) {
            let in_flight = kernel.begin_heartbeat(link, heartbeat, 0);
            if let Some(acknowledgement) = in_flight.and_then(|in_flight| kernel.finish_heartbeat(in_flight)) {
                let sender = Self::position(heartbeat.from);
                self.queue.push(self.now + 50_000, Event::Acknowledged(sender, acknowledgement));
            }
        }
    }
}
