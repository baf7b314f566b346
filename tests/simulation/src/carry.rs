//! Carrying out the core's commands: maps, channel, raft, executor.

use baton_cluster::{
    command::Command,
    entry::{Cause, Entry, StorageEntry},
    ids::{Epoch, GroupId, Index, VoterId},
    message::Message,
};

use super::{
    faults::Trigger,
    machine::{Agent, Item, Running},
    raft::RaftMessage,
    world::{Event, Outcome, Payload, World},
};

impl World {
    /// One command of the core.
    pub fn carry_out(&mut self, position: usize, agent: &mut Agent, command: Command) {
        if !matches!(command, Command::Send { message: Message::Report(_), .. }) {
            self.trace_line(Some(position), || match &command {
                Command::Record(fact) => format!("= {fact:?}"),
                other => format!("> {other:?}"),
            });
        }
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let (me, now) = (machine.id, machine.local(self.now));
        let Some(kernel) = machine.kernel.as_mut() else {
            return;
        };
        match command {
            Command::SetFloor { peer, floor } => {
                kernel.set_floor(peer, floor);
                if floor == Index::MAX {
                    self.trigger(position, Trigger::FloorRaised(peer));
                }
            }
            Command::SetGate { group, epoch, role } => {
                if let Some(slot) = self.group_ids.iter().position(|id| *id == group)
                    && let Some(gate) = kernel.gates.get_mut(slot)
                {
                    *gate = (epoch, role);
                    self.check_serving();
                }
            }
            Command::SetElectorate(electorate) => {
                if kernel.set_electorate(electorate) {
                    self.check_serving();
                }
            }
            Command::SetGateIndex(index) => {
                kernel.control.gate_index = index;
                if agent.adopting {
                    self.take_over(position, agent);
                }
            }
            Command::Start { group, epoch, cause } => self.start(position, agent, &group, epoch, cause),
            Command::Stop { group, epoch } => self.stop(position, agent, &group, epoch),
            Command::Receive { group, movement } => self.receive(position, agent, &group, movement),
            Command::Drain { group, epoch } => self.drain(position, agent, &group, epoch),
            Command::Announce { .. } | Command::Export { .. } => {}
            Command::Fence { writer, claims, .. } => self.fence(position, writer, claims),
            Command::StorageResponse { number, answer } => self.answered(position, agent, number, answer),
            Command::Send { to, message } => {
                let moment = match &message {
                    Message::RequestPromise { node, .. } => Some(Trigger::Asking(*node, to)),
                    Message::Promise { node, .. } => Some(Trigger::Promised(*node)),
                    _ => None,
                };
                let (sent_before, late_until) = machine.promises_late;
                if self.now < sent_before && matches!(moment, Some(Trigger::Promised(_))) {
                    let at = late_until + self.random.below(3 * self.timing.hold_ns());
                    let payload = Box::new(Payload::Core(message));
                    self.queue.push(at, Event::Channel(Self::position(to), me, payload));
                } else {
                    self.send(me, to, Payload::Core(message));
                }
                if let Some(moment) = moment {
                    self.trigger(position, moment);
                }
            }
            Command::Propose(entry) => self.propose(position, agent, me, now, entry),
            Command::Elect => agent.raft.elect(now),
            Command::Pair(command) => self.carry_out_pair(position, agent, command),
            Command::StepAside { .. } => agent.raft.step_aside(),
            Command::ResumeLeadership => agent.raft.resume(),
            Command::Record(_) => {}
            Command::Abort(text) => self.checker.record_stall(self.now, format!("the core of {me} halts: {text}")),
        }
        self.raft_outputs(position, agent);
    }

    pub(super) fn propose(&mut self, position: usize, agent: &mut Agent, me: VoterId, now: u64, entry: Entry) {
        let moment = match &entry {
            Entry::Conclude { node, .. } => Some(Trigger::Concluding(*node)),
            Entry::Release { .. } | Entry::ReleaseTo { .. } | Entry::Diverted { .. } => Some(Trigger::Releasing),
            Entry::Prepare { to, .. } => Some(Trigger::Preparing(*to)),
            Entry::Voters { .. } => Some(Trigger::ChangingMembership),
            Entry::TieBreaker(_) => Some(Trigger::TakingTieBreaker),
            Entry::Storage { what: StorageEntry::UpToDate { replica, .. }, .. } => {
                self.break_replica(position, *replica);
                Some(Trigger::CaughtUp)
            }
            _ => None,
        };
        let (leader, _, _) = agent.raft.status();
        let until = now + 5 * self.timing.hold_ns();
        match agent.raft.propose(entry.clone()) {
            Ok(()) => agent.proposals.push((entry, until)),
            Err(entry) => match leader {
                Some(leader) if leader != me => {
                    self.send(me, leader, Payload::Raft(RaftMessage::Forward(entry.clone())));
                    agent.proposals.push((entry, until));
                }
                _ => agent.inbox.push_back(Item::ProposalFailed(entry)),
            },
        }
        if let Some(moment) = moment {
            self.trigger(position, moment);
        }
    }

    /// The row of a group in the gates.
    fn slot(&self, group: &GroupId) -> Option<usize> {
        self.group_ids.iter().position(|id| id == group)
    }

    fn start(&mut self, position: usize, agent: &mut Agent, group: &GroupId, epoch: Epoch, cause: Cause) {
        let Some(slot) = self.slot(group) else { return };
        self.check_alone(position, slot, epoch, cause);
        if let Some(running) = agent.running.get(&slot)
            && !matches!(running, Running::Receiving(_) | Running::Draining(_))
            // What an adopted gate serves is started again in place.
            && !matches!(running, Running::Starting(at) | Running::Started(at) if *at == epoch)
        {
            let what = format!("voter {} starts {group} in epoch {epoch} while {running:?}", position + 1);
            self.checker.record_violation(self.now, what);
        }
        agent.running.insert(slot, Running::Starting(epoch));
        let fails = self.machines.get(position).is_some_and(|machine| machine.starts_fail);
        self.checker.statistics.failed_starts += u64::from(fails);
        let outcome = if fails { Outcome::StartFailed } else { Outcome::Started };
        if self.has_storage(slot) {
            self.start_storage(position, epoch, outcome);
        } else {
            self.execute(position, slot, epoch, outcome);
        }
    }

    /// What must not run twice does not: when a group was given up, or moved in a planned way, its owner of before has stopped it.
    /// (One that died or lost its lease could not be asked, and one that cannot stop it is kept from the storage.)
    fn check_alone(&mut self, position: usize, slot: usize, epoch: Epoch, cause: Cause) {
        let voluntary = match cause {
            Cause::Order | Cause::Standby | Cause::Shutdown | Cause::Resource | Cause::FrontDown => true,
            Cause::Initial | Cause::Silent | Cause::NoLease | Cause::Wedged | Cause::Restart => false,
        };
        if !voluntary || self.groups.get(slot).is_none_or(|g| g.exclusive_stop_timeout.is_none()) {
            return;
        }
        let before = epoch.saturating_sub(1);
        let others =
            (0..self.machines.len()).filter(|other| *other != position && !self.has_disowned(*other, slot, before));
        let runs = |other: &usize| matches!(self.running(*other, slot), Some(Running::Starting(at) | Running::Started(at) | Running::Stopping(at)) if at == before);
        if let Some(other) = others.filter(runs).min() {
            let what = format!(
                "voter {} starts group {slot} in epoch {epoch} while voter {} runs it",
                position + 1,
                other + 1
            );
            self.checker.record_violation(self.now, what);
        }
    }

    fn receive(&mut self, position: usize, agent: &mut Agent, group: &GroupId, movement: Index) {
        let Some(slot) = self.slot(group) else { return };
        agent.running.insert(slot, Running::Receiving(movement));
        let fails = self.machines.get(position).is_some_and(|machine| machine.starts_fail);
        let outcome = if fails { Outcome::ReceiveFailed } else { Outcome::Received };
        self.execute(position, slot, movement, outcome);
    }

    fn drain(&mut self, position: usize, agent: &mut Agent, group: &GroupId, epoch: Epoch) {
        let Some(slot) = self.slot(group) else { return };
        agent.running.insert(slot, Running::Draining(epoch));
        let Some(machine) = self.machines.get(position) else {
            return;
        };
        let lasts = self.random.spread(100_000, 20 * self.timing.hold_ns());
        let event = Event::Executed(position, machine.generation, slot, epoch, Outcome::Drained);
        self.queue.push(self.now + lasts, event);
    }

    fn stop(&mut self, position: usize, agent: &mut Agent, group: &GroupId, epoch: Epoch) {
        let Some(slot) = self.slot(group) else { return };
        if agent.running.contains_key(&slot) {
            agent.running.insert(slot, Running::Stopping(epoch));
        }
        let hangs = self.stop_hangs(slot);
        self.execute_late(position, slot, epoch, Outcome::Stopped, hangs);
    }

    /// The executor is done with something after a while.
    pub fn execute(&mut self, position: usize, slot: usize, epoch: Epoch, outcome: Outcome) {
        self.execute_late(position, slot, epoch, outcome, 0);
    }

    fn execute_late(&mut self, position: usize, slot: usize, epoch: Epoch, outcome: Outcome, late: u64) {
        let slow = if self.faults_ended { 10_000_000 } else { 4 * self.timing.hold_ns() };
        let takes = late + self.random.spread(100_000, slow);
        let Some(machine) = self.machines.get(position) else {
            return;
        };
        self.queue.push(self.now + takes, Event::Executed(position, machine.generation, slot, epoch, outcome));
    }
}
