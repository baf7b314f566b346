//! A third machine for two (docs/internals/safety.md, rule 12): at some moment it boots, the agents of the two start again with a configuration that
//! names it, and an operator has it vote. In half of these worlds it then goes and comes in turns, as long as there are faults.

use baton_cluster::{
    ids::{Role, VoterId},
    message::Order,
};

use super::{
    machine::{Item, Machine},
    mutation::Mutation,
    raft::members::THIRD,
    random::Random,
    world::{Event, World},
};

/// The third machine.
pub struct Growth {
    random: Random,
    /// Whether it is there, and the configuration names it.
    begun: bool,
    /// Whether it is removed again.
    goes: bool,
}

impl Growth {
    /// That of a seed, in one world of four, and in all where a rule about it is left out.
    pub fn of(seed: u64, left_out: Option<Mutation>) -> Option<Self> {
        let grows = seed % 4 == 3 || left_out.is_some_and(Mutation::is_of_growth);
        grows.then(|| Self { random: Random::new(seed, 13), begun: false, goes: seed % 8 == 7 })
    }

    /// Whether it comes before the first fault, so that there is time for it to go.
    pub const fn is_early(&self) -> bool {
        self.goes
    }
}

impl World {
    /// The machines that the configuration names now.
    pub fn named(&self) -> Vec<(VoterId, Role)> {
        let all = self.growth.as_ref().is_none_or(|growth| growth.begun);
        self.voters.iter().filter(|(voter, _)| all || *voter != THIRD).copied().collect()
    }

    /// The next step on the way to three, or back.
    pub fn grow(&mut self) {
        let (calm, hold, third) = (self.calm, self.timing.hold_ns(), Self::position(THIRD));
        let state = self.checker.newest().cloned().unwrap_or_default();
        let Some(growth) = &mut self.growth else { return };
        let next = self.now + growth.random.spread(hold / 4, 8 * hold);
        if !std::mem::replace(&mut growth.begun, true) {
            self.machines[third].off = false;
            self.queue.push(self.now, Event::Boot(third));
        } else if state.pair().is_none() {
            if calm || !growth.goes {
                return;
            }
            self.order(Order::Voter { voter: THIRD, on: false });
        } else {
            let behind = |machine: &Machine| {
                machine.agent.as_ref().is_some_and(|agent| agent.core.settings().voters.len() < self.voters.len())
            };
            if let Some(at) = self.machines.iter().position(behind) {
                if calm || growth.random.per_mille(700) {
                    self.queue.push(self.now, Event::Tell(at, Box::new(Item::Restart)));
                } else {
                    self.crash_agent(at);
                    self.queue.push(self.now + hold / 4, Event::Start(at));
                }
            } else {
                self.order(Order::Voter { voter: THIRD, on: true });
            }
        }
        self.queue.push(next, Event::Grow);
    }
}
