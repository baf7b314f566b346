//! A third machine for two (docs/internals/safety.md, rule 12): at some moment it boots, the agents of the two start again with a configuration that
//! names it, and an operator has it vote. In half of these worlds it then goes and comes in turns, as long as there are faults.

use baton_cluster::{
    ids::{Role, VoterId},
    message::AdminRequest,
};
use baton_node::Input;

use super::{
    agent::Stimulus,
    machine::Machine,
    mutation::Mutation,
    raft::members::THIRD,
    random::Random,
    world::{Event, World},
};

/// The third machine.
pub struct ThirdMember {
    random: Random,
    /// Whether it is there, and the configuration names it.
    begun: bool,
    /// Whether it is removed again.
    is_removed_again: bool,
}

impl ThirdMember {
    /// That of a seed, in one world of four, and in all where a rule about it is left out.
    pub fn of(seed: u64, mutation: Option<Mutation>) -> Option<Self> {
        let grows = seed % 4 == 3 || mutation.is_some_and(Mutation::concerns_third_member);
        grows.then(|| Self { random: Random::new(seed, 13), begun: false, is_removed_again: seed % 8 == 7 })
    }

    /// Whether it comes before the first fault, so that there is time for it to go.
    pub const fn is_early(&self) -> bool {
        self.is_removed_again
    }
}

impl World {
    /// The machines that the configuration names now.
    pub fn configured_voters(&self) -> Vec<(VoterId, Role)> {
        let all = self.third_member.as_ref().is_none_or(|third_member| third_member.begun);
        self.voters.iter().filter(|(voter, _)| all || *voter != THIRD).copied().collect()
    }

    /// The next step on the way to three, or back.
    pub fn advance_third_member(&mut self) {
        let (calm, hold, third) = (self.faults_ended, self.timing.hold_ns(), Self::position(THIRD));
        let state = self.checker.newest().cloned().unwrap_or_default();
        let Some(third_member) = &mut self.third_member else { return };
        let next = self.now + third_member.random.spread(hold / 4, 8 * hold);
        if !std::mem::replace(&mut third_member.begun, true) {
            self.machines[third].off = false;
            self.queue.push(self.now, Event::Boot(third));
        } else if state.pair().is_none() {
            if calm || !third_member.is_removed_again {
                return;
            }
            self.submit_request(AdminRequest::Voter { voter: THIRD, on: false });
        } else {
            let behind = |machine: &Machine| {
                machine
                    .agent
                    .as_ref()
                    .is_some_and(|agent| agent.node.core().settings().voters.len() < self.voters.len())
            };
            if let Some(at) = self.machines.iter().position(behind) {
                if calm || third_member.random.per_mille(700) {
                    self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Input(Input::Restart))));
                } else {
                    self.crash_agent(at);
                    self.queue.push(self.now + hold / 4, Event::Start(at));
                }
            } else {
                self.submit_request(AdminRequest::Voter { voter: THIRD, on: true });
            }
        }
        self.queue.push(next, Event::ThirdMember);
    }
}
