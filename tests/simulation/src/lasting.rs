//! Faults that last for a minute while a majority stays healthy, with two oracles:
//!
//! - **Liveness:** every group is served within [`OUTAGE_MAX_NS`] (a pair has its own bound).
//! - **Honesty:** within two seconds, every healthy voter names the node that serves as the owner.
//!
//! The other runs check liveness only after all faults have ended.

use baton_cluster::{
    command::GateRole,
    core::Core,
    ids::{MILLISECOND, Nanos, Role},
    message::AdminRequest,
};
use baton_node::Input;

use super::{
    agent::Stimulus,
    machine::Running,
    world::{Event, World},
};

/// The longest outage in a cluster of three or five voters.
pub const OUTAGE_MAX_NS: Nanos = 3_000 * MILLISECOND;
const HONEST_WITHIN: Nanos = 2_000 * MILLISECOND;
/// The interval between two checks, and the number of checks for which the faults last.
const TICK: Nanos = 10 * MILLISECOND;
const TICKS: u64 = 6_000;
/// The failures begin at this tick, after the periodic stalls.
const FAILURES_AT: u64 = 50;

/// The state of a run with lasting faults.
#[derive(Debug, Default)]
pub struct LastingFaults {
    tick: u64,
    /// The machines that do not count as healthy.
    failed: Vec<usize>,
    /// The machine that stalls periodically, and the period in ticks.
    stalls: Option<(usize, u64)>,
    /// For each group, when it was last served, and when all healthy voters last named its server.
    last_ok: Vec<(Nanos, Nanos)>,
}

impl World {
    /// Begins the faults, once the cluster is healthy. Returns false if there are none to begin.
    pub fn begin_lasting(&mut self) -> bool {
        let Some(lasting) = self.lasting.as_mut().filter(|lasting| lasting.tick == 0) else { return false };
        lasting.last_ok = vec![(self.now, self.now); self.group_ids.len()];
        // A TCP connection survives one-way loss only for a moment.
        self.network.channel_both_ways = true;
        let (random, count) = (&mut self.plan.random, self.machines.len());
        // A stall of 20 ms or less is shorter than the lease, so the machine is still healthy.
        lasting.stalls = random.per_mille(700).then(|| (random.index(count), random.range(4, 7)));
        if random.per_mille(400) {
            self.machines[random.index(count)].disk.latency = (MILLISECOND, self.timing.hold_ns() / 2);
        }
        self.queue.push(self.now, Event::Lasting);
        true
    }

    /// One tick: continues the faults and checks the oracles.
    pub fn lasting_tick(&mut self) {
        let Some(mut lasting) = self.lasting.take() else { return };
        lasting.tick += 1;
        if let Some((at, period)) = lasting.stalls {
            let stalled = lasting.tick % period < 2;
            if std::mem::replace(&mut self.machines[at].stalled, stalled) && !stalled {
                self.resume(at);
            }
        }
        if lasting.tick == FAILURES_AT {
            for _ in 0..((self.machines.len() - 1) / 2).max(1) {
                self.fail_for_long(&mut lasting);
            }
        }
        if lasting.tick > FAILURES_AT && self.plan.random.below(400) == 0 {
            self.operate(&mut lasting);
        }
        self.check_oracles(&mut lasting);
        let over = lasting.tick >= TICKS;
        self.lasting = Some(lasting);
        if over {
            (self.plan.until, self.served_since, self.healthy_since) = (self.now, None, None);
            self.end_all_faults();
        } else {
            self.queue.push(self.now + TICK, Event::Lasting);
        }
    }

    /// The positions of the healthy machines that may own groups.
    fn healthy_nodes(&self, lasting: &LastingFaults) -> Vec<usize> {
        let nodes = self.voters.iter().filter(|(_, role)| *role == Role::Node).map(|(id, _)| Self::position(*id));
        nodes.filter(|at| !lasting.failed.contains(at)).collect()
    }

    fn fail_for_long(&mut self, lasting: &mut LastingFaults) {
        let at = self.target();
        if lasting.failed.contains(&at) || self.healthy_nodes(lasting) == [at] {
            return;
        }
        lasting.failed.push(at);
        self.checker.statistics.faults += 1;
        let lasts = (TICKS - FAILURES_AT) * TICK;
        match self.plan.random.below(7) {
            0 => self.crash_and_reboot(at, lasts),
            1 => self.crash_and_restart_agent(at, lasts),
            2 => self.pause(at, lasts),
            3 => self.hang(at, lasts),
            kind => self.cut(self.around(at, kind != 4, kind != 5), lasts),
        }
    }

    fn operate(&mut self, lasting: &mut LastingFaults) {
        let nodes = self.healthy_nodes(lasting);
        let (at, slot) = (nodes[self.plan.random.index(nodes.len())], self.plan.random.index(self.group_ids.len()));
        let node = self.machines[at].id;
        match self.plan.random.below(3) {
            0 => {
                if self.network_pair.is_some() || self.groups.iter().any(|group| group.failover_delay > 0) {
                    // Each restart begins a failover delay or the wait of rule 15 again, so an outage counts from it.
                    lasting.last_ok.iter_mut().for_each(|(served_at, _)| *served_at = self.now);
                }
                self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Input(Input::Restart))));
            }
            1 => {
                self.submit_request(AdminRequest::Move { group: self.group_ids[slot].clone(), to: node, force: false })
            }
            // The first healthy node stays eligible.
            _ => {
                let on = at != nodes[0] && self.plan.random.per_mille(500);
                self.submit_request(AdminRequest::Standby { node, on });
            }
        }
    }

    fn check_oracles(&mut self, lasting: &mut LastingFaults) {
        let fence = self.pair.as_ref().filter(|_| self.network_pair.is_none()).map_or(0, |pair| pair.longest_wait());
        let bound = OUTAGE_MAX_NS + fence;
        for (slot, (served_at, honest_at)) in lasting.last_ok.iter_mut().enumerate() {
            let id = &self.group_ids[slot];
            let serves = |at: &usize| {
                let started = matches!(self.running(*at, slot), Some(Running::Started(_)));
                // A node's services keep running while its agent is replaced.
                let runs = started || self.machines[*at].agent.is_none();
                runs && matches!(self.machines[*at].role(slot, self.now), GateRole::Owner { .. })
            };
            let server = (0..self.machines.len()).find(serves).map(|at| self.machines[at].id);
            let healthy = self.machines.iter().enumerate().filter(|(at, _)| !lasting.failed.contains(at));
            let mut cores = healthy.filter_map(|(_, machine)| machine.agent.as_ref()).map(|agent| agent.node.core());
            let witness = cores.clone().next();
            if server.is_some() {
                *served_at = self.now;
            }
            let names_server = |core: &Core| {
                // The partner in a network pair may serve with a log of its own.
                let network = core.pair_status().and_then(|pair| pair.network);
                // Without beacons, an answer for a VIP is all that a node can know of it.
                let has_sign = network.is_some_and(|it| it.partner_serves || it.blocking_answer.is_some());
                let names_partner = has_sign && server != Some(core.settings().me);
                names_partner || core.state().groups.get(id).and_then(|group| group.owner) == server
            };
            if server.is_none() || cores.all(names_server) {
                *honest_at = self.now;
            }
            if self.now - *served_at > bound {
                let why = witness.and_then(|core| core.explain(id));
                self.checker
                    .record_stall(self.now, format!("{id} is not served although a majority is healthy: {why:?}"));
            } else if self.now - *honest_at > HONEST_WITHIN {
                self.checker
                    .record_stall(self.now, format!("a healthy voter does not name {server:?} as the owner of {id}"));
            }
        }
    }
}
