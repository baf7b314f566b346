//! A two-node cluster (docs/internals/safety.md, rule 12): fence devices, client network probes and
//! the permission to fence.
//!
//! A device may fail, respond late, or time out and still act much later.

use baton_cluster::{
    command::GateRole,
    ids::{Nanos, VoterId},
    pair::{ClientProbe, ClientSide, NetworkEvent, PairCommand, PairSettings, Records},
};
use baton_node::PairEvent;

use super::{
    machine::Machine,
    mutation::Mutation,
    network_pair::Asker,
    random::Random,
    world::{Event, World},
};

/// The parameters of a two-node cluster.
pub struct Pair {
    random: Random,
    /// The longest that a fence takes.
    fence_ns: Nanos,
    timeout_ns: Nanos,
    /// Whether a fence device powers the node on again.
    reboots: bool,
    /// Whether the client network has a gateway to probe.
    gateway: bool,
}

impl Pair {
    pub fn of(seed: u64, hold_ns: Nanos) -> Self {
        let mut random = Random::new(seed, 12);
        let (fence_ns, reboots) = (random.range(4, 12) * hold_ns, random.per_mille(500));
        Self { fence_ns, timeout_ns: random.range(2, 5) * hold_ns, reboots, gateway: random.per_mille(500), random }
    }

    /// The longest that a healthy node waits for its turn and for the fence.
    pub const fn longest_wait(&self) -> Nanos {
        2 * (self.timeout_ns + self.fence_ns)
    }

    /// Returns the core's settings on one node.
    pub fn settings(&self, me: VoterId, network: Option<Records>) -> PairSettings {
        // The turns must be further apart than the device's time, even if one of them is the early
        // one.
        let fence_ns = self.fence_ns + self.timeout_ns;
        PairSettings {
            other: other(me),
            early_ns: self.timeout_ns * 5 / 8,
            first_turn_ns: self.timeout_ns,
            fence_ns,
            network,
        }
    }
}

/// Returns the other node of the pair.
pub const fn other(me: VoterId) -> VoterId {
    VoterId(3 - me.0)
}

/// The completion of a [`PairCommand`], with the command's number.
#[derive(Clone, Copy, Debug)]
pub enum PairResult {
    ClientProbe(u64),
    PowerState(u64),
    /// Whether the fence device reports success.
    PowerOff(u64, bool),
    Network(NetworkEvent),
}

impl World {
    /// Returns the settings for the agent on a node of a pair.
    pub fn pair_settings(&self, position: usize) -> Option<PairSettings> {
        let machine = &self.machines[position];
        let records = self.network_pair.as_ref().map(|_| machine.records);
        self.pair.as_ref().map(|pair| pair.settings(machine.id, records))
    }

    pub fn execute_pair_command(&mut self, position: usize, command: PairCommand) {
        let Some(machine) = self.machines.get_mut(position) else { return };
        let (id, generation) = (machine.id, machine.generation);
        match command {
            PairCommand::Permit(on) => machine.permitted = on,
            PairCommand::ProbeClientNetwork(number) => {
                let duration = self.random.spread(self.timing.interval_ns, 2 * self.timing.hold_ns());
                self.queue
                    .push(self.now + duration, Event::Pair(position, generation, PairResult::ClientProbe(number)));
            }
            PairCommand::QueryPower(number) => {
                let duration = self.random.spread(self.timing.interval_ns, 2 * self.timing.hold_ns());
                self.queue.push(self.now + duration, Event::Pair(position, generation, PairResult::PowerState(number)));
            }
            PairCommand::Fence(number) => self.request_power_off(position, generation, number),
            PairCommand::Network(command) => self.execute_network_command(position, Asker::Agent, command),
            // The event loop passes this command to the log.
            PairCommand::TakeTieBreaker(..) => {}
            PairCommand::PowerOn => {
                let at = Self::position(other(id));
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.off = false;
                }
                let boots = self.now + self.random.spread(self.timing.hold_ns() / 4, 4 * self.timing.hold_ns());
                self.queue.push(boots, Event::Boot(at));
            }
        }
    }

    /// Returns the event that reports a completed command to the event loop.
    pub fn pair_event(&self, position: usize, result: PairResult) -> PairEvent {
        match result {
            PairResult::ClientProbe(number) => PairEvent::ClientProbe(number, self.probe_client_network(position)),
            PairResult::PowerState(number) => PairEvent::PowerState(number, self.other_is_off(position)),
            PairResult::Network(event) => PairEvent::Network(event),
            PairResult::PowerOff(number, true) => PairEvent::PowerOff(number, Ok(())),
            PairResult::PowerOff(number, false) => PairEvent::PowerOff(number, Err("no response".to_owned())),
        }
    }

    /// Asks the fence device to power the other node off.
    fn request_power_off(&mut self, position: usize, generation: u64, number: u64) {
        let unverified = self.mutation == Some(Mutation::FenceUnverified);
        let faults_ended = self.faults_ended;
        let Some(pair) = self.pair.as_mut() else { return };
        let longest = pair.fence_ns;
        let acts = self.now + pair.random.spread(longest / 100, longest / 2);
        let answers = acts + pair.random.spread(longest / 100, longest / 2);
        let (acts, answer) = match pair.random.below(if faults_ended { 1 } else { 10 }) {
            // The device fails without acting.
            7 => (None, (answers, unverified)),
            // The request times out, but the device acts later, before the faults end.
            8 => {
                let late = (acts + pair.random.spread(longest, 20 * longest)).min(self.plan.until.max(acts));
                (Some(late), (self.now + longest, unverified))
            }
            // The device acts, but its response is lost.
            9 => (Some(acts), (self.now + longest, unverified)),
            _ => (Some(acts), (answers, true)),
        };
        let target = Self::position(other(VoterId(u8::try_from(position + 1).unwrap_or(1))));
        if let Some(at) = acts {
            self.queue.push(at, Event::PowerCut(target));
        }
        self.queue.push(answer.0, Event::Pair(position, generation, PairResult::PowerOff(number, answer.1)));
    }

    pub fn cut_power(&mut self, position: usize) {
        self.trace_line(Some(position), || "! powered off".to_owned());
        self.crash_machine(position);
        let reboots = self.pair.as_ref().is_some_and(|pair| pair.reboots) || self.faults_ended;
        let boot_at = self.now + self.random.spread(self.timing.hold_ns(), 8 * self.timing.hold_ns());
        if let Some(machine) = self.machines.get_mut(position) {
            machine.off = !reboots;
        }
        if reboots {
            self.queue.push(boot_at, Event::Boot(position));
        }
    }

    /// Probes whether the other node answers for a VIP on the client network.
    pub fn probe_client_network(&self, position: usize) -> ClientProbe {
        let answers = |machine: &Machine| {
            let serves = |slot| matches!(machine.role(slot, self.now), GateRole::Owner { .. });
            // The periodic stalls of a run with lasting faults are shorter than a probe.
            let runs = machine.powered && (!machine.stalled || self.lasting.is_some());
            machine.is_on_client_network() && runs && (0..self.group_ids.len()).any(serves)
        };
        let link_up = self.machines.get(position).is_some_and(Machine::is_on_client_network);
        let answered = self.machines.iter().enumerate().any(|(at, machine)| at != position && answers(machine));
        let client_side = match (link_up, self.pair.as_ref().is_some_and(|pair| pair.gateway)) {
            (true, true) => ClientSide::Proven,
            (true, false) => ClientSide::Traffic,
            (false, _) => ClientSide::Unreachable,
        };
        ClientProbe { vip_answered: Some(link_up && answered), client_side }
    }

    /// Whether the other machine of the pair has no power.
    pub fn other_is_off(&self, position: usize) -> bool {
        self.machines.get(1 - position.min(1)).is_some_and(|machine| !machine.powered)
    }
}
