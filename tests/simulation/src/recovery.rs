//! Checks the recovery after the faults end: every group must be served, every machine must catch
//! up, and the state must then stay unchanged.

use baton_cluster::{
    command::GateRole,
    entry::Directive,
    ids::{Index, VoterId},
    message::AdminRequest,
};

use super::{
    machine::Running,
    raft::Raft,
    world::{Event, World},
};

/// Within this much true time, every group must be stably served and every machine must have caught
/// up.
pub const RECOVERY_MAX_NS: u64 = 4_000_000_000;
/// Within this time, the leader must own no group. A failed leadership transfer is retried after a
/// few seconds.
pub const SETTLED_MAX_NS: u64 = 9_000_000_000;
/// The extra time allowed if a start has failed, because a node then refuses the group for 30
/// seconds.
pub const REFUSAL_MAX_NS: u64 = 36_000_000_000;
/// The extra time for a network pair, whose node may wait for a target and then copy the log.
const REJOIN_MAX_NS: u64 = 4_000_000_000;
/// A lease that has grown slows down the barriers, a conclusion and each phase of a membership change.
const RECOVERY_LEASES: u64 = 5;
/// The weaker of two nodes that have run alone gives way after seven holds, and starts over if it is reloaded.
const RIVALRY_LEASES: u64 = 14;
/// The cluster is stable once nothing has changed for this long.
const STEADY_NS: u64 = 400_000_000;
const CHECK_INTERVAL_NS: u64 = 5_000_000;

impl World {
    /// Checks whether the cluster has recovered, and schedules the next check if it has not.
    pub fn check_recovery(&mut self) {
        let since_faults_ended = self.now - self.plan.until;
        // A node of a pair may still be fenced, and must return first.
        let fenced = if self.pair.is_some() { 300 * self.timing.hold_ns() } else { 0 };
        let returned = if self.network_pair.is_some() { REJOIN_MAX_NS } else { fenced };
        let lease_ns = self.checker.newest().map_or(0, |state| state.longest_lease_ns());
        let leases = RECOVERY_LEASES + if self.network_pair.is_some() { RIVALRY_LEASES } else { 0 };
        let adapted = leases * lease_ns.saturating_sub(self.timing.lease_ns);
        let refused = returned + adapted + if self.checker.statistics.failed_starts > 0 { REFUSAL_MAX_NS } else { 0 };
        let unserved = self.recovery_problem();
        // A later failback is intentional, so groups that were once stable count as recovered.
        let steady = self.served_since.is_some_and(|since| self.now >= since + STEADY_NS);
        match (&unserved, self.served_since) {
            (None, None) => self.served_since = Some(self.now),
            (Some(_), _) if !steady => self.served_since = None,
            _ => {}
        }
        let served = self.served_since.map_or(since_faults_ended, |since| since - self.plan.until);
        if served > RECOVERY_MAX_NS + refused {
            let what = unserved.unwrap_or_else(|| "the groups were served too late".to_owned());
            self.record_timeout(served, &what);
            return;
        }
        let index = self.checker.newest_index();
        let recovery_problem = unserved.or_else(|| self.leader_problem());
        match (&recovery_problem, self.healthy_since) {
            (Some(_), _) => self.healthy_since = None,
            (None, Some((_, known))) if known == index => {}
            (None, _) => self.healthy_since = Some((self.now, index)),
        }
        if let Some((since, _)) = self.healthy_since
            && self.now >= since + STEADY_NS
        {
            self.checker.statistics.recovery_ns = served;
            self.checker.statistics.settled_ns = since - self.plan.until;
            self.done = !self.begin_lasting() && !self.begin_slow_trial() && !self.begin_client_trial();
            return;
        }
        if since_faults_ended > SETTLED_MAX_NS + refused {
            let what = recovery_problem.unwrap_or_else(|| "entries are still being committed".to_owned());
            self.record_timeout(since_faults_ended, &what);
            return;
        }
        self.revert_admin_changes();
        self.queue.push(self.now + CHECK_INTERVAL_NS, Event::CheckRecovery);
    }

    fn record_timeout(&mut self, waited: u64, what: &str) {
        self.checker.record_stall(self.now, format!("no recovery within {} ms: {what}", waited / 1_000_000));
    }

    /// Reverts the operators' changes.
    fn revert_admin_changes(&mut self) {
        let waiting = self
            .checker
            .newest()
            .and_then(|state| state.voters.iter().find(|(_, voter)| voter.standby).map(|(&node, _)| node));
        if (self.now / CHECK_INTERVAL_NS).is_multiple_of(10)
            && let Some(state) = self.checker.newest().cloned()
        {
            self.admit_again(&state);
        }
        if let Some(node) = waiting
            && (self.now / CHECK_INTERVAL_NS).is_multiple_of(10)
        {
            self.submit_request(AdminRequest::Standby { node, on: false });
        }
        let on: Vec<_> =
            self.checker.newest().map_or_else(Vec::new, |state| state.admin_flags.iter().cloned().collect());
        if (self.now / CHECK_INTERVAL_NS).is_multiple_of(10) {
            for what in on {
                self.submit_request(AdminRequest::SetFlag { what, on: false });
            }
            let directives = self.checker.newest().map(|state| state.directives.clone()).unwrap_or_default();
            for group in directives.bans.keys().chain(directives.temporary_moves.keys()) {
                self.submit_request(AdminRequest::Directive(Directive::Clear { group: group.clone() }));
            }
            if directives.cluster_stopped {
                self.submit_request(AdminRequest::Directive(Directive::StopCluster(false)));
            }
        }
    }

    /// Describes what has not recovered yet.
    fn recovery_problem(&self) -> Option<String> {
        let Some(state) = self.checker.newest() else {
            return Some("nothing was ever committed".to_owned());
        };
        if state.groups.len() != self.groups.len() {
            return Some(format!("{} of {} groups exist", state.groups.len(), self.groups.len()));
        }
        for (slot, id) in self.group_ids.iter().enumerate() {
            let group = state.groups.get(id)?;
            let Some(owner) = group.owner else {
                return Some(format!("{id} has no owner"));
            };
            let at = Self::position(owner);
            let machine = self.machines.get(at)?;
            if !matches!(machine.role(slot, self.now), GateRole::Owner { .. }) {
                return Some(format!("{id} is owned by {owner}, which does not serve it"));
            }
            if machine.kernel.as_ref()?.gates.get(slot)?.0 != group.epoch {
                return Some(format!("{id} is served by {owner} in another epoch"));
            }
            if self.running(at, slot) != Some(Running::Started(group.epoch)) {
                return Some(format!(
                    "{id} is owned by {owner}, where its resources do not run: {:?}",
                    self.running(at, slot)
                ));
            }
            if group.movement.is_some() {
                return Some(format!("{id} is still being moved"));
            }
            if let Some(node) = group.draining() {
                return Some(format!("{id} still drains on {node}"));
            }
        }
        if let Some((id, storage)) = state.storage.iter().find(|(_, s)| s.unfenced.is_some() || !s.outdated.is_empty())
        {
            return Some(format!("the storage of {id} is unfenced or has outdated replicas: {storage:?}"));
        }
        if let Some((voter, _)) = state.voters.iter().find(|(_, voter)| voter.standby) {
            return Some(format!("{voter} is still on standby"));
        }
        if let Some(flag) = state.admin_flags.first() {
            return Some(format!("{flag:?} is still set"));
        }
        if !state.directives.is_empty() {
            return Some(format!("{:?} is still in effect", state.directives));
        }
        self.membership_problem(state).or_else(|| self.machine_problem())
    }

    fn machine_problem(&self) -> Option<String> {
        let index = self.checker.newest_index();
        for machine in &self.machines {
            let (Some(kernel), Some(agent)) = (&machine.kernel, &machine.agent) else {
                return Some(format!("no agent runs on {}", machine.id));
            };
            let applied = agent.node.core().state().applied;
            if applied != index || kernel.control.gate_index < index {
                return Some(format!(
                    "{} has applied {applied} and its gate {} of {index} entries",
                    machine.id, kernel.control.gate_index
                ));
            }
            let infinite = self
                .voters
                .iter()
                .map(|(voter, _)| *voter)
                .find(|&peer| peer != machine.id && kernel.floor(peer) == Index::MAX);
            if let Some(peer) = infinite {
                return Some(format!("the floor of {} for {peer} is infinite", machine.id));
            }
            if machine.local(self.now) >= kernel.reported_lease_end() {
                return Some(format!("{} holds no lease", machine.id));
            }
        }
        None
    }

    fn leader_problem(&self) -> Option<String> {
        let leads = |raft: &Raft| raft.leading() == Some(false);
        let newest = self.machines.iter().filter_map(|m| m.agent.as_ref()).map(|a| a.process.raft.status().1).max()?;
        let leader = self.machines.iter().find(|machine| {
            machine
                .agent
                .as_ref()
                .is_some_and(|agent| leads(&agent.process.raft) && agent.process.raft.status().1 == newest)
        });
        let Some(leader) = leader else {
            return Some("there is no working leader".to_owned());
        };
        let state = self.checker.newest()?;
        let owns = |voter: VoterId| state.groups.values().any(|group| group.owner == Some(voter));
        if owns(leader.id) && self.voters.iter().any(|(voter, _)| !owns(*voter)) {
            return Some(format!("the leader {} owns a group although another voter could lead", leader.id));
        }
        None
    }
}
