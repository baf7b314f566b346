//! Ends a run with slow disks and links, and with the loss of an owner. The failover must take no longer
//! than the time that the status has promised, plus three writes.

use baton_cluster::ids::{MILLISECOND, Nanos};

use crate::{
    clock::{DRIFT_PPM_MAX, Instant},
    network_pair::NetworkPair,
    random::Random,
    world::{Event, World},
};

const CHECK_INTERVAL: Nanos = 5 * MILLISECOND;
/// The time in which the links slow down, and the lease may follow them.
const RAMP_STEPS: u64 = 200;
/// What every failover needs after the hold: the turns of an election, and the start of the resources.
const FIXED_COST: Nanos = 150 * MILLISECOND;
/// A failover that needs an election sends this many messages one after the other.
const HOPS: u64 = 14;

pub struct SlowTrial {
    random: Random,
    write_ns: Nanos,
    /// The time of a packet on the backplane.
    link_ns: Nanos,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    NotBegun,
    SlowingDown { step: u64 },
    OwnerLost { owner: usize, at: Instant, bound: Nanos },
}

impl SlowTrial {
    /// Returns a trial for one seed in five.
    pub fn of(seed: u64) -> Option<Self> {
        let mut random = Random::new(seed, 16);
        random.per_mille(200).then_some(Self { random, write_ns: 0, link_ns: 0, stage: Stage::NotBegun })
    }

    /// Returns what the slowness adds to a commit.
    pub const fn commit_ns(&self) -> Nanos {
        self.write_ns + 2 * self.link_ns
    }
}

impl World {
    /// Begins the trial in a healthy cluster. Returns false if this run has none.
    pub fn begin_slow_trial(&mut self) -> bool {
        let Some(trial) = self.slow_trial.as_mut().filter(|trial| matches!(trial.stage, Stage::NotBegun)) else {
            return false;
        };
        trial.write_ns = trial.random.spread(20 * MILLISECOND, 1_400 * MILLISECOND);
        // A fixed lease must cover the round trip by itself. In a network pair, 2/5 of it must, or the owner
        // always has an extension (rule 15).
        let share = if self.network_pair.is_some() { 16 } else { 8 };
        let slowest = if self.timing.is_adaptive { 120 * MILLISECOND } else { self.timing.lease_ns / share };
        trial.link_ns = if trial.random.per_mille(400) { trial.random.range(slowest / 8, slowest) } else { 0 };
        trial.stage = Stage::SlowingDown { step: 0 };
        self.queue.push(self.now, Event::SlowTrial);
        true
    }

    pub fn advance_slow_trial(&mut self) {
        let Some(trial) = &mut self.slow_trial else { return };
        match trial.stage {
            Stage::SlowingDown { step } if step < 2 * RAMP_STEPS => {
                trial.stage = Stage::SlowingDown { step: step + 1 };
                let conditions = &mut self.network.conditions;
                conditions.delay_min = conditions.delay_min.max(trial.link_ns * step.min(RAMP_STEPS) / RAMP_STEPS);
                conditions.delay_max = conditions.delay_max.max(conditions.delay_min + 1);
                // Even fast links need a second, in which the messages that the faults have held up arrive.
                let pause = if trial.link_ns > 0 { 6 * CHECK_INTERVAL } else { CHECK_INTERVAL / 2 };
                return self.queue.push(self.now + pause, Event::SlowTrial);
            }
            Stage::NotBegun | Stage::SlowingDown { .. } => self.slow_down_disks_and_lose_owner(),
            Stage::OwnerLost { owner, at, bound } => {
                if self.client_server(0).is_some_and(|server| server != owner) {
                    self.checker.statistics.slow_failovers += 1;
                    // The final check expects every running member to know who serves.
                    self.crash_machine(owner);
                    self.done = true;
                } else if self.has_second_fault(owner) {
                    self.crash_machine(owner);
                    self.done = true;
                } else if self.now > at + bound {
                    let description = format!("the failover takes more than {} ms", bound / MILLISECOND);
                    self.checker.record_stall(self.now, description);
                }
            }
        }
        self.queue.push(self.now + CHECK_INTERVAL, Event::SlowTrial);
    }

    /// Slows down the leader's disk, one member's or all. In half of the runs, the agents have not noticed yet.
    fn slow_down_disks_and_lose_owner(&mut self) {
        let owner = self.client_server(0).filter(|owner| self.has_successor(*owner));
        let (Some(owner), Some(trial)) = (owner, &mut self.slow_trial) else { return self.done = true };
        let (victims, one) = (trial.random.below(4), trial.random.index(self.machines.len()));
        let is_known = trial.random.per_mille(500);
        for (position, machine) in self.machines.iter_mut().enumerate() {
            if victims > 1 || (victims == 0 && machine.raft_role == 'L') || (victims == 1 && position == one) {
                machine.disk.latency = (trial.write_ns, trial.write_ns);
                machine.disk.is_serial = true;
                machine.disk.reported_write_ns = if is_known { trial.write_ns } else { 0 };
            }
        }
        let promised = self.machines[owner].agent.as_ref().map_or(0, |agent| agent.node.core().failover_time());
        let Some(probes) = self.network_pair.as_ref().map_or(Some(0), NetworkPair::time_for_probes) else {
            return self.done = true;
        };
        // The conclusion for the groups without a delay lets the node have a lease again, which must also end (rule 17).
        let delay = self.groups[0].failover_delay;
        let is_second = self.groups.iter().any(|group| group.failover_delay < delay);
        let waits = probes + delay.max(if is_second { 2 * promised } else { promised }) + FIXED_COST;
        let bound = waits * 1_000_000 / (1_000_000 - DRIFT_PPM_MAX) + 3 * trial.write_ns + HOPS * trial.link_ns;
        trial.stage = Stage::OwnerLost { owner, at: self.now, bound };
        let is_cut_off = trial.random.per_mille(500);
        let description = format!("! writes take {} ms, and the owner fails", trial.write_ns / MILLISECOND);
        self.trace_line(Some(owner), || description);
        if is_cut_off {
            self.machines[owner].is_silent = true;
            self.network.delivers_after_cuts = false;
            self.cut(self.around(owner, true, true), 2 * bound);
        } else {
            self.crash_machine(owner);
        }
    }

    /// Whether a restart from the time of the faults has taken effect only now.
    fn has_second_fault(&self, owner: usize) -> bool {
        self.machines.iter().enumerate().any(|(at, machine)| at != owner && machine.powered && machine.agent.is_none())
    }

    /// Whether another node could take the group. One whose start has failed refuses it for a while, and a late
    /// command may have excluded it.
    fn has_successor(&self, owner: usize) -> bool {
        let core = self.machines[owner].agent.as_ref().map(|agent| agent.node.core());
        let candidates = core.and_then(|core| core.explain(&self.group_ids[0])).map(|it| it.candidates);
        let eligible = candidates.into_iter().flatten().filter(|candidate| candidate.ineligible.is_empty());
        eligible.map(|candidate| Self::position(candidate.node)).any(|at| at != owner && self.accepts(at, 0))
    }
}
