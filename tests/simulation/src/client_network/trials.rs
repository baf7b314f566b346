//! Ends each run with lasting faults of the client network, and checks what the client sees:
//!
//! - If a node could serve a group, the client is served within [`World::failover_bound`].
//! - If the client still reaches the node that served it, a wrong diagnosis interrupts the service for
//!   no longer than [`SWITCHOVER_MAX`].

use baton_cluster::{
    entry::{Cause, MoveReason},
    ids::{MILLISECOND, Nanos, Role},
    placement::Ineligibility,
};

use super::Distraction;
use crate::{
    Options,
    clock::Instant,
    world::{Event, World},
};

/// The longest outage if heartbeats reveal the fault, and if only probes do. Like the other bounds,
/// these are in true time and allow for the slowest clock.
const WITH_HEARTBEATS_MAX: Nanos = 2_500 * MILLISECOND;
const WITH_PROBES_MAX: Nanos = 8_000 * MILLISECOND;
/// A group with storage waits this much longer before it leaves.
const STORAGE_EXTRA: Nanos = 3_500 * MILLISECOND;
const SWITCHOVER_MAX: Nanos = 300 * MILLISECOND;
const CHECK_INTERVAL: Nanos = 10 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct Trials {
    /// The number of trials that have not begun.
    left: u32,
    /// How long each lasts at least. It continues for as long as the client is owed a failover.
    length: Nanos,
    began: Instant,
    /// The last service that the client had from each group, by slot.
    last_served: Vec<Service>,
    /// Whether each group's owner still took itself for cut off when the trial began, by slot.
    was_leaving: Vec<bool>,
}

#[derive(Clone, Copy, Debug)]
struct Service {
    by: Option<usize>,
    at: Instant,
    /// Whether [`World::is_moved_by_placement`] has been true since.
    is_misplaced: bool,
}

impl Service {
    const fn new(by: Option<usize>, at: Instant) -> Self {
        Self { by, at, is_misplaced: false }
    }
}

impl Trials {
    pub fn of(options: &Options) -> Self {
        if options.mutation.is_some_and(|mutation| !mutation.concerns_reachability()) {
            // The search for a safety violation ignores outages.
            Self::default()
        } else if options.lasting {
            Self { left: 3, length: 6_000 * MILLISECOND, ..Self::default() }
        } else {
            Self { left: 1, length: 800 * MILLISECOND, ..Self::default() }
        }
    }
}

impl World {
    /// Begins the next trial in an otherwise healthy cluster. Returns false if there is none left.
    pub fn begin_client_trial(&mut self) -> bool {
        if self.client_network.trials.left == 0 {
            return false;
        }
        let served = (0..self.groups.len()).map(|slot| Service::new(self.client_server(slot), self.now)).collect();
        let was_leaving = (0..self.groups.len()).map(|slot| self.is_leaving(slot)).collect();
        let trials = &mut self.client_network.trials;
        trials.left -= 1;
        trials.was_leaving = was_leaving;
        trials.began = self.now;
        trials.last_served = served;

        self.client_network.choose_distractions();
        for at in 0..self.machines.len() {
            self.machines[at].is_silent = self.client_network.random.per_mille(300);
            let has_carrier = self.client_network.random.per_mille(920);
            self.set_carrier(at, has_carrier);
        }
        self.trace_client_network();
        self.queue.push(self.now, Event::CheckClient);
        true
    }

    pub fn check_client(&mut self) {
        let mut is_waiting = false;
        for slot in 0..self.groups.len() {
            let has_other_reason = self.client_network.trials.was_leaving[slot] || self.is_moved_by_placement(slot);
            if self.client_server(slot).is_none() && has_other_reason {
                // This also excuses the way back, until the client is served again.
                self.client_network.trials.last_served[slot].is_misplaced = true;
            }
            let last = self.client_network.trials.last_served[slot];
            if let Some(server) = self.client_server(slot) {
                if last.by.is_some_and(|before| self.machines[before].is_silent) {
                    self.checker.statistics.silent_owners_left += 1;
                }
                self.client_network.trials.last_served[slot] = Service::new(Some(server), self.now);
            } else if self.checker.newest().is_some_and(|state| state.stay_reason(&self.group_ids[slot]).is_some()) {
                // A command from the time of the faults may still be committed.
                self.client_network.trials.last_served[slot] = Service::new(None, self.now);
            } else if last.by.is_some_and(|before| self.client_reaches(before)) && !last.is_misplaced {
                is_waiting = true;
                self.limit_outage(slot, SWITCHOVER_MAX, "the client still reaches the node that served it");
            } else if self.could_be_served(slot) {
                is_waiting = true;
                self.limit_outage(slot, self.failover_bound(slot), "a node could serve it");
            } else {
                self.client_network.trials.last_served[slot] = Service::new(None, self.now);
            }
        }
        let trials = &self.client_network.trials;
        if is_waiting || self.now < trials.began + trials.length {
            self.queue.push(self.now + CHECK_INTERVAL, Event::CheckClient);
        } else {
            self.done = !self.begin_client_trial();
        }
    }

    fn limit_outage(&mut self, slot: usize, bound: Nanos, although: &str) {
        let outage = self.now - self.client_network.trials.last_served[slot].at;
        if outage > bound {
            let description = format!(
                "{} is not served for {} ms although {although} ({})",
                self.group_ids[slot],
                outage / MILLISECOND,
                self.describe_client_network()
            );
            self.checker.record_stall(self.now, description);
        }
    }

    fn failover_bound(&self, slot: usize) -> Nanos {
        let bound = if self.client_network.passes_heartbeats() { WITH_HEARTBEATS_MAX } else { WITH_PROBES_MAX };
        if self.has_storage(slot) { bound + STORAGE_EXTRA } else { bound }
    }

    /// The evidence of an earlier fault lasts until the next probe, if no other machine answers.
    fn is_leaving(&self, slot: usize) -> bool {
        let owner = self.checker.newest().and_then(|state| state.groups.get(&self.group_ids[slot])?.owner);
        let Some(machine) = owner.map(|id| &self.machines[Self::position(id)]) else { return false };
        let report = machine.agent.as_ref().and_then(|agent| agent.node.core().report_of(machine.id));
        report.is_some_and(|report| report.reachability.of(&self.group_ids[slot]).is_unreachable())
    }

    /// Whether a group has left its last server in a planned move that no diagnosis has caused. Such a
    /// failback may go to a node whose fault is not known yet.
    fn is_moved_by_placement(&self, slot: usize) -> bool {
        let Some(state) = self.checker.newest() else { return false };
        let Some(group) = state.groups.get(&self.group_ids[slot]) else { return false };
        let has_left = group.owner.map(Self::position) != self.client_network.trials.last_served[slot].by;
        has_left && group.cause == Cause::Request && group.reason != MoveReason::Unreachable
    }

    /// Whether the client reaches a node that accepts a group, and the nodes have a way to know it.
    fn could_be_served(&self, slot: usize) -> bool {
        let is_candidate = |at| self.client_reaches(at) && self.accepts(at, slot) && !self.is_excluded(at, slot);
        (0..self.machines.len()).any(is_candidate) && self.can_locate_fault()
    }

    /// A command from the time of the faults may still be committed, and keep a group off a node.
    fn is_excluded(&self, position: usize, slot: usize) -> bool {
        use Ineligibility::{Banned, Maintenance, Standby};
        let machine = &self.machines[position];
        let explanation = machine.agent.as_ref().and_then(|agent| agent.node.core().explain(&self.group_ids[slot]));
        let own = explanation.into_iter().flat_map(|it| it.candidates).filter(|it| it.node == machine.id);
        own.flat_map(|it| it.ineligible).any(|reason| matches!(reason, Standby | Banned | Maintenance))
    }

    /// A node refuses a group for some time after its resources have failed to start.
    pub(crate) fn accepts(&self, position: usize, slot: usize) -> bool {
        let machine = &self.machines[position];
        let Some(agent) = &machine.agent else { return false };
        let report = agent.node.core().report_of(machine.id);
        report.is_some_and(|report| !report.refused_groups.contains(&self.group_ids[slot]))
    }

    /// Whether a node with a working link can tell that it is not the one that is cut off.
    fn can_locate_fault(&self) -> bool {
        let network = &self.client_network;
        let mut nodes = self.machines.iter().filter(|machine| machine.role == Role::Node);
        if !nodes.any(|node| node.is_silent && node.client_link_up) {
            // Each node sees its own carrier.
            return true;
        }
        if network.has_gateway {
            // Losing both the gateway and another node looks like being on the wrong side of a partition.
            return !network.has(Distraction::GatewayDown);
        }
        let attached = (0..self.machines.len()).filter(|at| self.is_attached(*at)).count();
        !network.has(Distraction::NeighborDown) || (network.carries_heartbeats && attached >= 2)
    }
}
