//! Random changes of the voters and of the lease duration.
//!
//! They occur in one seed of three, and in every seed of a mutation that concerns them. They use a
//! separate random stream, and are proposed directly, without the core's preconditions. The leader
//! takes each change through the joint configuration, and restores the configured lease. An
//! operator adds removed voters again after the faults end.

use baton_cluster::{
    entry::{Entry, VotersEntry},
    ids::{Role, VoterId},
    message::AdminRequest,
    state::State,
};

use super::{
    agent::Stimulus,
    machine::Machine,
    mutation::Mutation,
    random::Random,
    world::{Event, World},
};

impl World {
    /// Returns the random stream of the changes, if this seed has them.
    pub fn membership_changes(seed: u64, mutation: Option<Mutation>) -> Option<Random> {
        (seed % 3 == 2 || mutation.is_some_and(Mutation::concerns_membership)).then(|| Random::new(seed, 7))
    }

    /// Proposes a change, and schedules the next.
    pub fn change_membership(&mut self) {
        let (hold, lease) = (self.timing.hold_ns(), self.timing.lease_ns);
        let state = self.checker.newest().cloned().unwrap_or_default();
        let Some(random) = self.membership_changes.as_mut().filter(|_| !self.faults_ended) else {
            return;
        };
        // Operators tend to remove members that look broken, and to add removed ones again.
        let broken = |m: &&Machine| m.hung || m.paused || m.stalled || m.agent_gone;
        let broken: Vec<VoterId> = self.machines.iter().filter(broken).map(|m| m.id).collect();
        let is_candidate = |v: &&(VoterId, Role)| !state.voters.contains_key(&v.0) || broken.contains(&v.0);
        let chosen: Vec<(VoterId, Role)> = self.voters.iter().filter(is_candidate).copied().collect();
        let from = if chosen.is_empty() || random.per_mille(400) { &self.voters } else { &chosen };
        let (voter, role) = from[random.index(from.len())];
        let what = if random.per_mille(300) {
            VotersEntry::Lease(lease / 4 * random.range(3, 12))
        } else if state.voters.contains_key(&voter) {
            VotersEntry::Remove(voter)
        } else {
            VotersEntry::Admit { voter, role }
        };
        let entry = Entry::Voters { last: state.change.index, what, reason: None };
        let at = random.index(self.machines.len());
        let next = self.now + random.spread(hold / 32, 4 * hold);
        self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Propose(entry))));
        if next < self.plan.until {
            self.queue.push(next, Event::MembershipChange);
        }
    }

    /// Requests that the first removed voter is added again.
    pub(super) fn admit_again(&mut self, state: &State) {
        let removed = |voter: &VoterId| !state.voters.is_empty() && !state.voters.contains_key(voter);
        if let Some(voter) = self.voters.iter().map(|(voter, _)| *voter).find(removed) {
            self.submit_request(AdminRequest::Voter { voter, on: true });
        }
    }

    /// Describes how the voters or the lease still differ from the configuration.
    pub(super) fn membership_problem(&self, state: &State) -> Option<String> {
        if state.voters.len() != self.voters.len() {
            return Some(format!("only {:?} vote", state.voters.keys()));
        }
        (state.change.open.is_some() || (state.lease_ns != self.timing.lease_ns && state.lease_reason.is_none()))
            .then(|| format!("the lease is {} ns, {:?}", state.lease_ns, state.change))
    }
}
