//! A cluster of two machines (docs/internals/safety.md, rule 12): the devices that switch their power, the question on the front, and the permission
//! that no boot outlives.
//!
//! A device may fail, answer late, or give no answer and act all the same, long after.

use baton_cluster::{
    command::GateRole,
    ids::{Nanos, VoterId},
    pair::{ClientSide, FrontProbe, PairCommand, PairSettings, SeatView, ThirdVote},
};

use super::{
    faults::Moment,
    machine::{Agent, Item, Machine},
    mutation::Mutation,
    random::Random,
    world::{Event, World},
};

/// What the two machines have in common.
pub struct Pair {
    random: Random,
    /// The longest that a fence takes.
    fence_ns: Nanos,
    patience_ns: Nanos,
    /// Whether a device only switches off, or on again as well.
    reboots: bool,
    /// Whether the client network has a gateway to probe.
    gateway: bool,
}

impl Pair {
    /// That of a seed.
    pub fn of(seed: u64, hold_ns: Nanos) -> Self {
        let mut random = Random::new(seed, 12);
        let (fence_ns, reboots) = (random.range(4, 12) * hold_ns, random.per_mille(500));
        Self { fence_ns, patience_ns: random.range(2, 5) * hold_ns, reboots, gateway: random.per_mille(500), random }
    }

    /// The longest that a healthy node waits for its turn and for the fence.
    pub const fn longest_wait(&self) -> Nanos {
        2 * (self.patience_ns + self.fence_ns)
    }

    /// What a machine is told of it.
    pub fn settings(&self, me: VoterId) -> PairSettings {
        // The turns must be further apart than the device's time, even if one of them is the early one.
        let fence_ns = self.fence_ns + self.patience_ns;
        PairSettings { other: other(me), early_ns: self.patience_ns * 5 / 8, patience_ns: self.patience_ns, fence_ns }
    }
}

/// The other one.
pub const fn other(me: VoterId) -> VoterId {
    VoterId(3 - me.0)
}

/// What the core of a machine sees of the seat.
pub fn seat_view(machine: &Machine, agent: &Agent) -> SeatView {
    let (third, may_fence) = (agent.raft.third(), machine.permitted);
    let Some(seating) = agent.raft.seating().filter(|_| third != ThirdVote::Machine) else {
        return SeatView { third, may_fence, ..SeatView::default() };
    };
    SeatView {
        third,
        mine: agent.raft.has_seat(),
        alone: seating.alone(),
        other_start: seating.start(other(machine.id)),
        may_fence,
    }
}

impl World {
    /// What the core asks of the shell.
    pub fn carry_out_pair(&mut self, position: usize, agent: &mut Agent, command: PairCommand) {
        let Some(machine) = self.machines.get_mut(position) else { return };
        let (id, life) = (machine.id, machine.generation);
        match command {
            PairCommand::Permit(on) => machine.permitted = on,
            PairCommand::ProbeFront(number) => {
                let takes = self.random.spread(self.timing.interval_ns, 2 * self.timing.hold_ns());
                self.queue.push(self.now + takes, Event::Front(position, life, number));
            }
            PairCommand::QueryPower(number) => {
                let takes = self.random.spread(self.timing.interval_ns, 2 * self.timing.hold_ns());
                self.queue.push(self.now + takes, Event::PowerState(position, life, number));
            }
            PairCommand::Fence(number) => self.ask_device(position, life, number),
            PairCommand::TakeSeat(number, incarnation, _) => {
                self.provoke(position, Moment::Seating);
                if !agent.raft.take_seat(other(id), incarnation) {
                    agent.inbox.push_back(Item::SeatRefused(number));
                }
            }
            PairCommand::SwitchOn => {
                let at = Self::position(other(id));
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.off = false;
                }
                let boots = self.now + self.random.spread(self.timing.hold_ns() / 4, 4 * self.timing.hold_ns());
                self.queue.push(boots, Event::Boot(at));
            }
        }
    }

    /// A fence is on its way.
    fn ask_device(&mut self, position: usize, life: u64, number: u64) {
        let unverified = self.mutation == Some(Mutation::FenceUnverified);
        let calm = self.calm;
        let Some(pair) = self.pair.as_mut() else { return };
        let longest = pair.fence_ns;
        let acts = self.now + pair.random.spread(longest / 100, longest / 2);
        let answers = acts + pair.random.spread(longest / 100, longest / 2);
        let (acts, answer) = match pair.random.below(if calm { 1 } else { 10 }) {
            // It fails, and has done nothing.
            7 => (None, (answers, unverified)),
            // It gives up on what is still on its way.
            8 => (Some(acts + pair.random.spread(longest, 20 * longest)), (self.now + longest, unverified)),
            // The answer is lost.
            9 => (Some(acts), (self.now + longest, unverified)),
            _ => (Some(acts), (answers, true)),
        };
        let target = Self::position(other(VoterId(u8::try_from(position + 1).unwrap_or(1))));
        if let Some(at) = acts {
            self.queue.push(at, Event::Cut(target));
        }
        self.queue.push(answer.0, Event::Device(position, life, number, answer.1));
    }

    /// A device cuts a machine's power.
    pub fn cut_power(&mut self, position: usize) {
        self.note(Some(position), || "! its power is cut".to_owned());
        self.crash_machine(position);
        let reboots = self.pair.as_ref().is_some_and(|pair| pair.reboots) || self.calm;
        let back = self.now + self.random.spread(self.timing.hold_ns(), 8 * self.timing.hold_ns());
        if let Some(machine) = self.machines.get_mut(position) {
            machine.off = !reboots;
        }
        if reboots {
            self.queue.push(back, Event::Boot(position));
        }
    }

    /// Whether anybody answers on the front for what the other machine owns.
    pub fn probe_front(&self, position: usize) -> FrontProbe {
        let answers = |machine: &Machine| {
            let serves = |slot| matches!(machine.role(slot, self.now), GateRole::Owner { .. });
            // The periodic stalls of a run with lasting faults are shorter than a probe.
            let runs = machine.powered && (!machine.stalled || self.lasting.is_some());
            machine.front_up && runs && (0..self.group_ids.len()).any(serves)
        };
        let asks = self.machines.get(position).is_some_and(|machine| machine.front_up);
        let answered = self.machines.iter().enumerate().any(|(at, machine)| at != position && answers(machine));
        let client_side = match (asks, self.pair.as_ref().is_some_and(|pair| pair.gateway)) {
            (true, true) => ClientSide::Proven,
            (true, false) => ClientSide::Traffic,
            (false, _) => ClientSide::Unreachable,
        };
        FrontProbe { vip_answered: Some(asks && answered), client_side }
    }

    /// Whether the other machine of the pair has no power.
    pub fn other_is_off(&self, position: usize) -> bool {
        self.machines.get(1 - position.min(1)).is_some_and(|machine| !machine.powered)
    }
}
