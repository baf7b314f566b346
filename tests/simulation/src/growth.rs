//! Adds a third member to a pair (docs/internals/safety.md, rule 12).
//!
//! The third machine boots, the other two agents restart with a configuration that lists it, and an
//! operator adds it as a voter. In half of these seeds it is then removed and added repeatedly
//! until the faults end.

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

pub struct ThirdMember {
    random: Random,
    /// Whether the machine has been powered on and added to the configuration.
    begun: bool,
    is_removed_again: bool,
}

impl ThirdMember {
    /// Returns the third member in one seed of four, and in every seed of a mutation that concerns
    /// it.
    pub fn of(seed: u64, mutation: Option<Mutation>) -> Option<Self> {
        let grows = seed % 4 == 3 || mutation.is_some_and(Mutation::concerns_third_member);
        grows.then(|| Self { is_removed_again: seed % 8 == 7, ..Self::permanent(seed) })
    }

    /// Returns a third member that stays once it has been added.
    pub fn permanent(seed: u64) -> Self {
        Self { random: Random::new(seed, 13), begun: false, is_removed_again: false }
    }

    /// Returns whether the member arrives before the first fault, which leaves time to remove it
    /// again.
    pub const fn is_early(&self) -> bool {
        self.is_removed_again
    }
}

impl World {
    /// Returns the members that are currently in the configuration.
    pub fn configured_voters(&self) -> Vec<(VoterId, Role)> {
        let all = self.third_member.as_ref().is_none_or(|third_member| third_member.begun);
        self.voters.iter().filter(|(voter, _)| all || *voter != THIRD).copied().collect()
    }

    /// Boots the third machine, and lists it in the configuration of every agent that starts later.
    pub fn install_third_member(&mut self) {
        let Some(third_member) = &mut self.third_member else { return };
        third_member.begun = true;
        let third = Self::position(THIRD);
        self.machines[third].off = false;
        self.queue.push(self.now, Event::Boot(third));
    }

    /// Takes the next step in adding or removing the third member.
    pub fn advance_third_member(&mut self) {
        let (faults_ended, hold) = (self.faults_ended, self.timing.hold_ns());
        let state = self.checker.newest().cloned().unwrap_or_default();
        let Some(third_member) = &mut self.third_member else { return };
        let next = self.now + third_member.random.spread(hold / 4, 8 * hold);
        let has_old_config = |machine: &Machine| {
            machine.agent.as_ref().is_some_and(|agent| agent.node.core().settings().voters.len() < self.voters.len())
        };
        if !third_member.begun {
            self.install_third_member();
        } else if let Some(at) = self.machines.iter().position(has_old_config) {
            // This also covers an agent that was not reloaded before the member was admitted.
            if faults_ended || third_member.random.per_mille(700) {
                self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Input(Input::Restart))));
            } else {
                self.crash_agent(at);
                self.queue.push(self.now + hold / 4, Event::Start(at));
            }
        } else if state.pair().is_some() {
            self.submit_request(AdminRequest::Voter { voter: THIRD, on: true });
        } else if faults_ended || !third_member.is_removed_again {
            return;
        } else {
            self.submit_request(AdminRequest::Voter { voter: THIRD, on: false });
        }
        self.queue.push(next, Event::ThirdMember);
    }
}
