//! Boots and crashes machines, and starts and kills their agents.

use std::collections::BTreeMap;

use baton_cluster::{
    command::{Electorate, GateRole},
    core::Settings,
    ids::VoterId,
};
use baton_node::Input;

use super::{Event, World};
use crate::{
    agent::{self, Agent, Process, Stimulus},
    clock::Clock,
    kernel::Kernel,
    mutation::Mutation,
    raft::{Raft, members::THIRD},
    reconfiguration,
};

impl World {
    /// Boots a machine with a new clock and new maps.
    pub fn boot(&mut self, position: usize) {
        let voters: Vec<VoterId> = self.voters.iter().map(|(voter, _)| *voter).collect();
        let at_boot = self.random.range(1_000_000_000, 100_000_000_000);
        let (groups, mutation, now) = (self.groups.len(), self.mutation, self.now);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        if machine.powered || machine.off {
            return;
        }
        machine.powered = true;
        machine.boot += 1;
        machine.clock = Clock::new(machine.rate_ppm, now, at_boot);
        machine.kernel = Some(Kernel::new(machine.id, &voters, groups, mutation));
        self.trace_line(Some(position), || "~ boots".to_owned());
        self.start_agent(position);
    }

    /// Starts an agent in a new incarnation. It closes any open gates unless it adopts them.
    pub fn start_agent(&mut self, position: usize) {
        let (timing, mutation, configured) = (self.timing, self.mutation, self.configured_voters());
        let voters: Vec<VoterId> = configured.iter().map(|(voter, _)| *voter).collect();
        let jitter = self.random.below(timing.interval_ns);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        if machine.kernel.is_none() || machine.agent.is_some() {
            return;
        }
        self.settle_defeat(position);
        let (adopted, pair) = (self.adopt(position), self.pair_settings(position));
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let now = machine.local(self.now);
        let Some(kernel) = machine.kernel.as_mut() else {
            return;
        };
        machine.disk.incarnation += 1;
        machine.generation += 1;
        kernel.control.applied = 0;
        let adopting = adopted.is_some();
        if !adopting {
            kernel.control.incarnation = machine.disk.incarnation;
            kernel.set_electorate(Electorate::default());
            kernel.clear_lease();
            for gate in &mut kernel.gates {
                gate.1 = GateRole::Closed;
            }
        }
        let (adopted, running) = adopted.unwrap_or_default();
        let settings = Settings {
            keys: machine.keys.clone(),
            me: machine.id,
            role: machine.role,
            voters: configured.clone(),
            groups: reconfiguration::groups_of(machine, &self.groups),
            capacities: BTreeMap::new(),
            timing,
            incarnation: machine.disk.incarnation,
            adopted,
            pair: pair.filter(|_| machine.id != THIRD),
            pairs_with: if self.pair.is_some() { crate::pair::other(machine.id).bit() } else { 0 },
            mutations: mutation.map(Mutation::core_mutations).unwrap_or_default(),
        };
        let raft = Raft::new(machine.id, &voters, self.raft_lease_ns, &machine.disk.durable);
        let raft = if self.pair.is_some() { raft.of_pair(mutation, self.network_pair.is_some()) } else { raft };
        let agent = Agent::new(settings, adopting, mutation, now, Process::new(raft, running, now + jitter));
        machine.agent = Some(Box::new(agent));
        let (generation, incarnation) = (machine.generation, machine.disk.incarnation);
        machine.paused = false;
        machine.hung = false;
        machine.heartbeats_hang = false;
        machine.agent_gone = false;
        let how = if adopting { ", adopts the gates" } else { "" };
        self.trace_line(Some(position), || format!("~ agent starts, incarnation {incarnation}{how}"));

        self.queue.push(self.now + jitter, Event::HeartbeatTimer(position, generation));
        self.queue.push(self.now + self.random.below(timing.interval_ns), Event::RaftTick(position, generation));
        agent::deliver(self, position, Event::Deliver(position, Box::new(Stimulus::Input(Input::Wake))));
    }

    /// Kills the agent. The BPF programs and maps remain.
    pub fn crash_agent(&mut self, position: usize) {
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        if machine.agent.take().is_some() {
            machine.generation += 1;
            machine.disk.crash(&mut self.random);
            machine.raft_role = ' ';
        }
        machine.agent_gone = true;
    }

    /// Crashes a machine. Only its disk survives.
    pub fn crash_machine(&mut self, position: usize) {
        self.crash_agent(position);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        machine.powered = false;
        machine.stalled = false;
        machine.kernel = None;
        machine.restart_helper = None;
        machine.adoptable.clear();
        machine.permitted &= self.mutation == Some(Mutation::PermissionStays);
        machine.records.boot = Default::default();
        machine.is_defeated = false;
        machine.backlog.clear();
        self.close_storage(position);
    }

    /// Delivers, in random order, the events that were deferred during a stall or a pause.
    pub fn resume(&mut self, position: usize) {
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        for event in std::mem::take(&mut machine.backlog) {
            self.queue.push(self.now + self.random.below(50_000), event);
        }
    }
}
