//! Planned restarts (docs/internals/safety.md, rule 10).
//!
//! The agent exits, and a restart helper keeps sending heartbeats with the current gate index. The
//! next agent adopts the gates unless the helper has timed out. Restarts occur in one seed of
//! three, and use a separate random stream.

use std::{collections::BTreeMap, time::Duration};

use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId, Incarnation, Index, VoterId},
    pair::{Caretaker, LeaseLimit, NetworkEvent},
    time,
};
use baton_ebpf::wire::sequence_number;
use baton_node::Input;

use super::{
    agent::Stimulus,
    clock::Instant,
    kernel::Heartbeat,
    machine::Running,
    mutation::Mutation,
    network_pair::Asker,
    random::Random,
    world::{Event, World},
};

/// The process that sends heartbeats while the agent restarts.
#[derive(Clone, Debug)]
pub struct RestartHelper {
    /// The incarnation of the agent that started the helper.
    incarnation: Incarnation,
    /// The number of the last heartbeat.
    number: u64,
    token: u64,
    term: u64,
    log_index: Index,
    /// When the helper times out, in true time.
    until: Instant,
    /// Distinguishes this helper from the machine's earlier ones.
    generation: u64,
    /// The tie-breaker of a network pair, and its limit of the lease.
    caretaker: Option<(Caretaker, LeaseLimit)>,
}

impl World {
    /// Returns the random stream of the restarts, if this seed has them.
    pub fn upgrades(seed: u64) -> Option<Random> {
        seed.is_multiple_of(3).then(|| Random::new(seed, 4))
    }

    /// Restarts one agent, and schedules the next restart.
    pub fn upgrade(&mut self) {
        let hold = self.timing.hold_ns();
        let Some(random) = self.upgrades.as_mut().filter(|_| !self.faults_ended) else {
            return;
        };
        let any = random.index(self.machines.len());
        let slot = random.index(self.group_ids.len());
        let owner = self.checker.newest().and_then(|state| state.groups.get(&self.group_ids[slot])?.owner);
        let at = if random.per_mille(700) { owner.map_or(any, Self::position) } else { any };
        let next = self.now + random.spread(hold, 16 * hold);
        self.trace_line(Some(at), || "! agent restart requested".to_owned());
        self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Input(Input::Restart))));
        if next < self.plan.until {
            self.queue.push(next, Event::Upgrade);
        }
    }

    /// Replaces an agent that has handed over its leadership with a restart helper. Its groups keep
    /// running.
    pub fn exit_for_restart(&mut self, position: usize) {
        let hold = self.timing.hold_ns();
        let (until, restart_at) =
            (self.now + self.random.spread(hold, 20 * hold), self.now + self.random.spread(hold / 10, 10 * hold));
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let (Some(kernel), Some(agent)) = (machine.kernel.as_ref(), machine.agent.as_ref()) else {
            return;
        };
        let control = kernel.control;
        let (generation, incarnation, number) = (machine.generation, control.incarnation, agent.process.heartbeat);
        let (token, term, log_index) = (control.token, control.term, control.log_index);
        machine.adoptable = agent.process.running.clone();
        let lease = Duration::from_nanos(kernel.lease_ns());
        let caretaker = control.limit.map(|limit| (Caretaker::new(machine.id, lease, limit, machine.records), limit));
        machine.restart_helper =
            Some(RestartHelper { incarnation, number, token, term, log_index, until, generation, caretaker });
        self.trace_line(Some(position), || "! agent exits; the restart helper takes over".to_owned());
        self.crash_agent(position);
        self.queue.push(
            self.now + self.random.below(self.timing.interval_ns),
            Event::RestartHelperTimer(position, generation),
        );
        self.queue.push(restart_at, Event::Start(position));
    }

    /// Sends the helper's heartbeats. The helper checks only afterwards whether it has been
    /// replaced, because a late heartbeat must be harmless.
    pub fn restart_helper_tick(&mut self, position: usize, generation: u64) {
        let newest = self.checker.newest_index();
        let claims_newest = self.mutation == Some(Mutation::RestartHelperClaimsNewest);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let now = machine.local(self.now);
        let (Some(kernel), Some(restart_helper)) = (machine.kernel.as_mut(), machine.restart_helper.as_mut()) else {
            return;
        };
        if restart_helper.generation != generation {
            return;
        }
        let mut commands = Vec::new();
        if let Some((caretaker, limit)) = &mut restart_helper.caretaker {
            let hardware = time::HardwareInstant::from_nanos(now.saturating_add_signed(-machine.clock.lead(self.now)));
            (*limit, commands) = caretaker.step(hardware, now, &kernel.view(now)[&limit.partner]);
        }
        let limit = restart_helper.caretaker.as_ref().map(|(_, limit)| *limit);
        kernel.renew_alone(limit, now);
        restart_helper.number += 1;
        restart_helper.token += 1;
        let heartbeat = Heartbeat {
            limit,
            from: machine.id,
            incarnation: restart_helper.incarnation,
            sequence: sequence_number(restart_helper.incarnation, restart_helper.number),
            stamp: now,
            gate_index: if claims_newest { newest } else { kernel.control.gate_index },
            holds_lease: now < kernel.control.lease_end,
            rest: 0,
            token: restart_helper.token,
            leader: 0,
            term: restart_helper.term,
            log_index: restart_helper.log_index,
            unreachable: 0,
        };
        let replaced = kernel.control.incarnation != restart_helper.incarnation;
        let over = replaced || self.now >= restart_helper.until;
        if over {
            machine.restart_helper = None;
        }
        let me = machine.id;
        let peers: Vec<VoterId> = self.voters.iter().map(|(voter, _)| *voter).filter(|&voter| voter != me).collect();
        for peer in peers {
            for link in 0..self.network.links() {
                self.send_heartbeat(link, peer, heartbeat);
            }
        }
        for command in commands {
            self.execute_network_command(position, Asker::RestartHelper, command);
        }
        self.check_serving();
        if over {
            self.trace_line(Some(position), || "~ the restart helper exits".to_owned());
            if !replaced {
                self.queue
                    .push(self.now, Event::Deliver(position, Box::new(Stimulus::Input(Input::RestartHelperExited))));
            }
        } else {
            self.queue.push(self.now + self.timing.interval_ns, Event::RestartHelperTimer(position, generation));
        }
    }

    pub fn tell_caretaker(&mut self, position: usize, event: NetworkEvent) {
        if let Some(RestartHelper { caretaker: Some((caretaker, _)), .. }) = &mut self.machines[position].restart_helper
        {
            caretaker.on_event(event);
        }
    }

    /// Returns the gates and the running groups that a starting agent adopts, or `None` for an
    /// ordinary start.
    pub fn adopt(&mut self, position: usize) -> Option<(Gates, BTreeMap<usize, Running>)> {
        let machine = self.machines.get_mut(position)?;
        let kernel = machine.kernel.as_mut()?;
        let restart_helper =
            machine.restart_helper.take_if(|restart_helper| restart_helper.incarnation != kernel.control.incarnation);
        if restart_helper.is_some() || machine.restart_helper.is_none() {
            machine.adoptable.clear();
            return None;
        }
        for (voter, _) in &self.voters {
            kernel.set_floor(*voter, Index::MAX);
        }
        let set = |slot: &usize| kernel.gates.get(*slot).is_some_and(|gate| gate.1 != GateRole::Closed);
        let running =
            machine.adoptable.iter().filter(|(slot, _)| set(slot)).map(|(slot, what)| (*slot, *what)).collect();
        let gates = self.group_ids.iter().cloned().zip(kernel.gates.iter().copied());
        Some((gates.filter(|(_, (_, role))| *role != GateRole::Closed).collect(), running))
    }
}

/// The epoch and role of each group's gate.
pub type Gates = BTreeMap<GroupId, (Epoch, GateRole)>;
