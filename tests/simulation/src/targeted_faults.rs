//! Faults that aim at a short race: answers to what a core has just done, and two scenarios in several acts.

use super::{
    faults::{FaultEnd, TargetedFault, Trigger},
    world::World,
};

impl World {
    /// A core has just done something; sometimes fate answers.
    pub fn trigger(&mut self, position: usize, moment: Trigger) {
        if self.faults_ended || !self.plan.random.per_mille(self.plan.trigger_rate) {
            return;
        }
        let about = match moment {
            Trigger::Asking(node, _)
            | Trigger::FloorRaised(node)
            | Trigger::Promised(node)
            | Trigger::Concluding(node)
            | Trigger::Preparing(node) => Self::position(node),
            Trigger::Releasing | Trigger::CaughtUp => position,
            Trigger::TakingTieBreaker => usize::from(position == 0),
            // Whoever serves may still count by what was before.
            Trigger::ChangingMembership => self.target(),
        };
        let faults: &[(usize, TargetedFault)] = match moment {
            Trigger::Asking(_, voter) => {
                // The races of rule 3: the node is heard again just when a voter raises its floor.
                let voter = Self::position(voter);
                if self.plan.random.per_mille(500) {
                    // A beat that arrives together with the question.
                    self.inject_targeted(about, TargetedFault::Reconnect);
                    self.hang(about, 2 * self.timing.hold_ns());
                    self.send_heartbeats(about);
                    self.inject_targeted(about, TargetedFault::Race);
                } else {
                    self.inject_targeted(about, TargetedFault::Race);
                    self.inject_targeted(voter, TargetedFault::Lag);
                }
                &[
                    (about, TargetedFault::Reconnect),
                    (about, TargetedFault::Reconnect),
                    (voter, TargetedFault::Withhold),
                    (voter, TargetedFault::Machine),
                ]
            }
            Trigger::FloorRaised(_) => {
                &[(about, TargetedFault::Reconnect), (position, TargetedFault::Agent), (position, TargetedFault::Pause)]
            }
            Trigger::Promised(_) => &[
                (position, TargetedFault::Machine),
                (position, TargetedFault::Agent),
                (about, TargetedFault::Reconnect),
                (position, TargetedFault::Isolate),
            ],
            Trigger::Concluding(_) => &[
                (about, TargetedFault::Lag),
                (position, TargetedFault::Disk),
                (position, TargetedFault::Isolate),
                (position, TargetedFault::Pause),
                (position, TargetedFault::Agent),
                (about, TargetedFault::Reconnect),
                (about, TargetedFault::Agent),
            ],
            Trigger::Releasing => &[
                (position, TargetedFault::Agent),
                (position, TargetedFault::DropIncoming),
                (position, TargetedFault::Pause),
                (position, TargetedFault::Isolate),
            ],
            // The other boots, or is heard again, just before the log says who is alone.
            Trigger::TakingTieBreaker => &[
                (position, TargetedFault::Lag),
                (position, TargetedFault::Disk),
                (position, TargetedFault::Machine),
                (position, TargetedFault::Isolate),
                (about, TargetedFault::Reconnect),
                (about, TargetedFault::Machine),
                (about, TargetedFault::DropIncoming),
            ],
            Trigger::CaughtUp => &[
                (position, TargetedFault::Isolate),
                (position, TargetedFault::DropIncoming),
                (position, TargetedFault::Lag),
            ],
            Trigger::ChangingMembership => &[
                (about, TargetedFault::Lag),
                (about, TargetedFault::Isolate),
                (about, TargetedFault::DropIncoming),
                (about, TargetedFault::Pause),
                (position, TargetedFault::Isolate),
                (position, TargetedFault::Agent),
            ],
            Trigger::Preparing(_) => &[
                (about, TargetedFault::Agent),
                (about, TargetedFault::Pause),
                (position, TargetedFault::Isolate),
                (position, TargetedFault::Disk),
            ],
        };
        let hold = self.timing.hold_ns();
        for _ in 0..self.plan.random.range(1, 2) {
            let (at, fault) = faults[self.plan.random.index(faults.len())];
            let after = self.plan.random.spread(10_000, hold / 4);
            self.schedule_end(after, FaultEnd::TargetedFault(at, fault));
        }
    }

    pub(super) fn inject_targeted(&mut self, at: usize, fault: TargetedFault) {
        if self.faults_ended {
            return;
        }
        let hold = self.timing.hold_ns();
        let lasts = self.plan.random.spread(hold / 8, 4 * hold);
        let soon = self.plan.random.spread(hold / 40, hold);
        match fault {
            TargetedFault::Agent => self.crash_and_restart_agent(at, soon),
            TargetedFault::Machine => self.crash_and_reboot(at, soon),
            TargetedFault::Pause => self.pause(at, lasts),
            TargetedFault::Isolate => self.cut(self.around(at, true, true), lasts),
            TargetedFault::DropIncoming => self.cut(self.around(at, true, false), lasts),
            TargetedFault::Disk => self.hang_disk(at, lasts),
            TargetedFault::Lag => {
                self.trace_line(Some(at), || "! driver lags".to_owned());
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.preempted = 600;
                }
                let usual = self.plan.preempted;
                self.schedule_end(lasts, FaultEnd::Preempted(at, usual));
            }
            TargetedFault::Hang => self.hang(at, self.timing.wedge_ns / 8 * 9 + 5 * hold),
            TargetedFault::Withhold => {
                self.trace_line(Some(at), || "! promises are held up".to_owned());
                let until = self.now + self.plan.random.range(4 * hold, 9 * hold);
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.promises_late = (until, until);
                }
            }
            TargetedFault::Race => {
                self.trace_line(None, || "! programs are preempted".to_owned());
                let usual = self.plan.racy;
                self.racy = [300, 950][self.plan.random.index(2)];
                self.schedule_end(lasts, FaultEnd::Race(usual));
            }
            TargetedFault::Reconnect => {
                // The cuts around it are gone for good; whoever cut it takes back what is left.
                let paths = self.around(at, true, true);
                for _ in 0..4 {
                    self.uncut(&paths);
                }
            }
        }
    }

    /// Two rounds about one node, with the promises of the first one arriving in the second.
    pub(super) fn hang_twice(&mut self, at: usize) {
        let hold = self.timing.hold_ns();
        let noticed = self.timing.wedge_ns / 8 * 9;
        let again = noticed + 7 * hold;
        let late = (self.now + again, self.now + again + noticed / 9 * 8);
        for machine in self.machines.iter_mut().filter(|machine| World::position(machine.id) != at) {
            machine.promises_late = late;
        }
        self.hang(at, noticed + hold);
        self.schedule_end(again, FaultEnd::TargetedFault(at, TargetedFault::Hang));
    }

    /// A node keeps its lease by the fewest voters that it takes, and one of those restarts quickly.
    pub(super) fn reduce_to_minimal_quorum(&mut self, at: usize) {
        let hold = self.timing.hold_ns();
        let lasts = self.plan.random.range(2 * hold, 5 * hold);
        let count = self.machines.len();
        let leader = self.machines.iter().position(|machine| machine.raft_role == 'L').filter(|&leader| leader != at);
        let mut others: Vec<usize> = (0..count).filter(|&other| other != at && Some(other) != leader).collect();
        if others.is_empty() {
            // Of two machines there is nobody else.
            return;
        }
        let last = others.remove(self.plan.random.index(others.len()));
        let isolated_count = count - baton_cluster::timing::majority(count);
        for peer in leader.into_iter().chain(others).take(isolated_count) {
            self.cut(self.between(at, peer, true), lasts);
        }
        let after = self.plan.random.range(hold, 2 * hold);
        let fault = if self.plan.random.per_mille(700) { TargetedFault::Machine } else { TargetedFault::Agent };
        self.schedule_end(after, FaultEnd::TargetedFault(last, fault));
    }
}
