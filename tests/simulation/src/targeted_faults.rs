//! Faults that target short races: reactions to what a core has just done, and two multi-step
//! scenarios.

use super::{
    faults::{FaultEnd, TargetedFault, Trigger},
    world::World,
};

impl World {
    /// Randomly injects faults in response to a core's action.
    pub fn trigger(&mut self, position: usize, trigger: Trigger) {
        if self.faults_ended || !self.plan.random.per_mille(self.plan.trigger_rate) {
            return;
        }
        let subject = match trigger {
            Trigger::Asking(node, _)
            | Trigger::FloorRaised(node)
            | Trigger::Promised(node)
            | Trigger::Concluding(node)
            | Trigger::Preparing(node) => Self::position(node),
            Trigger::Releasing | Trigger::CaughtUp => position,
            Trigger::TakingTieBreaker => usize::from(position == 0),
            // An owner may still use the previous electorate.
            Trigger::ChangingMembership => self.target(),
        };
        let faults: &[(usize, TargetedFault)] = match trigger {
            Trigger::Asking(_, voter) => {
                // The races of rule 3: the node becomes reachable just as a voter raises its floor.
                let voter = Self::position(voter);
                if self.plan.random.per_mille(500) {
                    // A heartbeat arrives together with the request for a promise.
                    self.inject_targeted(subject, TargetedFault::Reconnect);
                    self.hang(subject, 2 * self.timing.hold_ns());
                    self.send_heartbeats(subject, true);
                    self.inject_targeted(subject, TargetedFault::Race);
                } else {
                    self.inject_targeted(subject, TargetedFault::Race);
                    self.inject_targeted(voter, TargetedFault::Lag);
                }
                &[
                    (subject, TargetedFault::Reconnect),
                    (subject, TargetedFault::Reconnect),
                    (voter, TargetedFault::Withhold),
                    (voter, TargetedFault::Machine),
                ]
            }
            Trigger::FloorRaised(_) => &[
                (subject, TargetedFault::Reconnect),
                (position, TargetedFault::Agent),
                (position, TargetedFault::Pause),
            ],
            Trigger::Promised(_) => &[
                (position, TargetedFault::Machine),
                (position, TargetedFault::Agent),
                (subject, TargetedFault::Reconnect),
                (position, TargetedFault::Isolate),
            ],
            Trigger::Concluding(_) => &[
                (subject, TargetedFault::Lag),
                (position, TargetedFault::Disk),
                (position, TargetedFault::Isolate),
                (position, TargetedFault::Pause),
                (position, TargetedFault::Agent),
                (subject, TargetedFault::Reconnect),
                (subject, TargetedFault::Agent),
            ],
            Trigger::Releasing => &[
                (position, TargetedFault::Agent),
                (position, TargetedFault::DropIncoming),
                (position, TargetedFault::Pause),
                (position, TargetedFault::Isolate),
            ],
            // The other node boots or becomes reachable just before the log records who is alone.
            Trigger::TakingTieBreaker => &[
                (position, TargetedFault::Lag),
                (position, TargetedFault::Disk),
                (position, TargetedFault::Machine),
                (position, TargetedFault::Isolate),
                (subject, TargetedFault::Reconnect),
                (subject, TargetedFault::Machine),
                (subject, TargetedFault::DropIncoming),
            ],
            Trigger::CaughtUp => &[
                (position, TargetedFault::Isolate),
                (position, TargetedFault::DropIncoming),
                (position, TargetedFault::Lag),
            ],
            Trigger::ChangingMembership => &[
                (subject, TargetedFault::Lag),
                (subject, TargetedFault::Isolate),
                (subject, TargetedFault::DropIncoming),
                (subject, TargetedFault::Pause),
                (position, TargetedFault::Isolate),
                (position, TargetedFault::Agent),
            ],
            Trigger::Preparing(_) => &[
                (subject, TargetedFault::Agent),
                (subject, TargetedFault::Pause),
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
        let duration = self.plan.random.spread(hold / 8, 4 * hold);
        let soon = self.plan.random.spread(hold / 40, hold);
        match fault {
            TargetedFault::Agent => self.crash_and_restart_agent(at, soon),
            TargetedFault::Machine => self.crash_and_reboot(at, soon),
            TargetedFault::Pause => self.pause(at, duration),
            TargetedFault::Isolate => self.cut(self.around(at, true, true), duration),
            TargetedFault::DropIncoming => self.cut(self.around(at, true, false), duration),
            TargetedFault::Disk => self.hang_disk(at, duration),
            TargetedFault::Lag => {
                self.trace_line(Some(at), || "! event loop lags".to_owned());
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.preempted = 600;
                }
                let usual = self.plan.preempted;
                self.schedule_end(duration, FaultEnd::Preempted(at, usual));
            }
            TargetedFault::Hang => self.hang(at, self.timing.hang_timeout_ns / 8 * 9 + 5 * hold),
            TargetedFault::Withhold => {
                self.trace_line(Some(at), || "! promises are delayed".to_owned());
                let until = self.now + self.plan.random.range(4 * hold, 9 * hold);
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.promises_late = (until, until);
                }
            }
            TargetedFault::Race => {
                self.trace_line(None, || "! BPF programs are preempted".to_owned());
                let usual = self.plan.racy;
                self.racy = [300, 950][self.plan.random.index(2)];
                self.schedule_end(duration, FaultEnd::Race(usual));
            }
            TargetedFault::Reconnect => {
                // Remove overlapping cuts too. Their scheduled ends later remove any that remain.
                let paths = self.around(at, true, true);
                for _ in 0..4 {
                    self.uncut(&paths);
                }
            }
        }
    }

    /// Causes two rounds about one node, and delays the promises of the first until the second.
    pub(super) fn hang_twice(&mut self, at: usize) {
        let hold = self.timing.hold_ns();
        let noticed = self.timing.hang_timeout_ns / 8 * 9;
        let again = noticed + 7 * hold;
        let late = (self.now + again, self.now + again + noticed / 9 * 8);
        for machine in self.machines.iter_mut().filter(|machine| World::position(machine.id) != at) {
            machine.promises_late = late;
        }
        self.hang(at, noticed + hold);
        self.schedule_end(again, FaultEnd::TargetedFault(at, TargetedFault::Hang));
    }

    /// Leaves a node with the smallest majority that renews its lease, and then quickly restarts
    /// one of those voters.
    pub(super) fn reduce_to_minimal_quorum(&mut self, at: usize) {
        let hold = self.timing.hold_ns();
        let duration = self.plan.random.range(2 * hold, 5 * hold);
        let count = self.machines.len();
        let leader = self.machines.iter().position(|machine| machine.raft_role == 'L').filter(|&leader| leader != at);
        let mut others: Vec<usize> = (0..count).filter(|&other| other != at && Some(other) != leader).collect();
        if others.is_empty() {
            // A pair has no further voter.
            return;
        }
        let last = others.remove(self.plan.random.index(others.len()));
        let isolated_count = count - baton_cluster::timing::majority(count);
        for peer in leader.into_iter().chain(others).take(isolated_count) {
            self.cut(self.between(at, peer, true), duration);
        }
        let after = self.plan.random.range(hold, 2 * hold);
        let fault = if self.plan.random.per_mille(700) { TargetedFault::Machine } else { TargetedFault::Agent };
        self.schedule_end(after, FaultEnd::TargetedFault(last, fault));
    }
}
