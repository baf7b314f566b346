//! Derives the initial world from a seed: the cluster, its clocks, its network and the fault plan.

use std::collections::BTreeMap;

use baton_cluster::{
    core::GroupSettings,
    ids::{GroupId, Role, VoterId},
    placement::Constraints,
    state::VOTERS_MIN,
};

use super::{
    Options,
    checker::Checker,
    client_network::ClientNetwork,
    clock::{Clock, DRIFT_PPM_MAX},
    disk::Disk,
    faults::{FaultPlan, FaultProfile},
    growth::ThirdMember,
    layout::{Layout, Profile, Topology},
    machine::Machine,
    network::{Conditions, LINKS_MAX, Network},
    network_pair::{self, NetworkPair},
    pair::Pair,
    queue::Queue,
    raft::members::THIRD,
    random::Random,
    reconfiguration,
    replacements::Replacements,
    slowness::SlowTrial,
    storage::Storage,
    trace::Trace,
    world::{Event, World},
};

const MILLION: u64 = 1_000_000;
/// The faults begin within this many holds.
const QUIET_HOLDS: u64 = 12;
/// The default duration of the faults, in holds.
const FAULT_HOLDS: u64 = 70;

impl World {
    /// Creates the world of a seed, with every machine about to boot.
    pub fn new(seed: u64, options: &Options, trace: bool) -> Self {
        let mut random = Random::new(seed, 1);
        let layout = Layout::of(seed, random.below(10), options);
        let (timing, voter_count) = (layout.profile.timing(), layout.topology.voters());
        let pair = (voter_count == 2).then(|| Pair::of(seed, timing.hold_ns()));
        let network_pair = (layout.topology == Topology::NetworkPair).then(|| NetworkPair::of(seed));
        let membership_changes = Self::membership_changes(seed, options.mutation)
            .filter(|_| pair.is_none() && !options.lasting && !options.replacements);
        let growth = if pair.is_some() && !options.lasting { ThirdMember::of(seed, options.mutation) } else { None };
        // A cluster of three cannot lose a voter, so a fourth machine is added and removed.
        let spare =
            u8::from(growth.is_some() || membership_changes.is_some() && usize::from(voter_count) <= VOTERS_MIN);
        let voters = roles(voter_count + spare, &mut random);
        let mut groups = groups(&voters, &mut random);
        if options.lasting {
            // Every node is eligible for every group, so the oracle needs no placement logic of its
            // own.
            groups = groups.iter().map(|group| GroupSettings::anywhere(&group.id.0)).collect();
        }
        if layout.has_failover_delay {
            // Some faults are shorter than this, and some are longer.
            groups[0].failover_delay = 400 * MILLION;
        }
        let storage = layout.storage.map(|kind| Storage::of(seed, kind, voters.len(), &mut groups));
        let links = 1 + random.index(LINKS_MAX.min(3));
        let mut network = Network::new(links, Random::new(seed, 2));
        network.channel_both_ways = random.per_mille(500);
        let network_conditions = network_conditions(&mut random);
        network.conditions = network_conditions;
        let mut plan_random = Random::new(seed, 3);
        let focus = match plan_random.below(10) {
            0..=2 => FaultProfile::Everything,
            3 => FaultProfile::Flapping,
            4..=5 => FaultProfile::Restarts,
            6..=7 => FaultProfile::Requests,
            _ => FaultProfile::Hangs,
        };
        let hold = timing.hold_ns();
        let mut begin = plan_random.range(hold, QUIET_HOLDS * hold);
        // A pair needs more time, for fencing and for rejoining.
        let fault_holds = if pair.is_some() { 3 * FAULT_HOLDS } else { FAULT_HOLDS };
        let mut until = begin + fault_holds * hold;
        if network_pair.is_some() {
            // A new cluster waits for all of its members, which the model of Raft does not.
            begin += network_pair::FORMATION_NS;
            until = begin + network_pair::FAULTS_NS;
        }
        let preempted = [0, 3, 30][random.index(3)];
        let racy = [0, 0, 5, 40][random.index(4)];
        let plan = FaultPlan {
            racy,
            focus,
            until,
            trigger_rate: [0, 150, 500][plan_random.index(3)],
            conditions: network_conditions,
            preempted,
            pause_max: [16, 32, 64][plan_random.index(3)] * network_pair.as_ref().map_or(1, |it| it.calm(hold)),
            random: plan_random,
        };
        let raft_lease_ns = random.range(2 * timing.interval_ns, hold);
        let log_max = usize::try_from(random.spread(8, 400)).unwrap_or(8);
        let machines = voters.iter().map(|(id, role)| machine(*id, *role, preempted, &mut random)).collect();
        let needs_fence = storage.is_some() || (pair.is_some() && network_pair.is_none());
        let mut world = Self {
            now: 0,
            queue: Queue::new(),
            machines,
            network,
            client_network: ClientNetwork::of(seed, options, network_pair.is_some()),
            timing,
            group_ids: groups.iter().map(|group| group.id.clone()).collect(),
            groups,
            voters,
            random,
            checker: Checker::default(),
            services: Default::default(),
            trace: Trace::new(trace),
            plan,
            mutation: options.mutation,
            gate_failure: None,
            faults_ended: options.lasting,
            lasting: options.lasting.then(Default::default),
            raft_lease_ns,
            log_max,
            racy,
            done: false,
            served_since: None,
            healthy_since: None,
            upgrades: Self::upgrades(seed),
            reloads: reconfiguration::for_seed(seed, options.mutation),
            admin_flags: Self::admin_flags(seed),
            membership_changes,
            storage,
            pair,
            network_pair,
            third_member: growth,
            replacements: options.replacements.then(|| Replacements::new(seed)),
            // A fence takes longer than any write.
            slow_trial: SlowTrial::of(seed).filter(|_| !options.is_sampled && !needs_fence),
        };
        // In one seed of four, nothing can be steered.
        if !seed.is_multiple_of(4) {
            let nodes = world.voters.iter().filter(|(_, role)| *role == Role::Node);
            let mask = nodes.fold(0, |mask, (voter, _)| mask | voter.bit());
            world.machines.iter_mut().for_each(|machine| machine.steers = mask);
        }
        for position in 0..world.machines.len() {
            let at = world.random.spread(MILLION / 10, hold);
            world.queue.push(at, Event::Boot(position));
        }
        if world.admin_flags.is_some() {
            world.queue.push(begin, Event::AdminFlag);
        }
        if world.membership_changes.is_some() {
            world.queue.push(begin, Event::MembershipChange);
        }
        if let Some(growth) = &world.third_member {
            world.machines[World::position(THIRD)].off = true;
            let at = if growth.is_early() { begin / 2 } else { world.random.range(begin, until) };
            world.queue.push(at, Event::ThirdMember);
        }
        if world.storage.is_some() {
            world.queue.push(begin, Event::Write);
            world.queue.push(begin, Event::Watchdogs);
        }
        if options.replacements {
            world.queue.push(begin, Event::Replacement);
        }
        if world.reloads.is_some() {
            world.queue.push(begin, Event::Reload);
        }
        world.queue.push(begin, Event::Fault);
        world.queue.push(begin, Event::ClientFault);
        world.queue.push(until, Event::EndAllFaults);
        if world.upgrades.is_some() {
            world.queue.push(begin, Event::Upgrade);
        }
        world
    }

    /// Returns the layout that this world really has.
    pub fn layout(&self) -> Layout {
        let topology = match (&self.pair, &self.network_pair) {
            (Some(_), Some(_)) => Topology::NetworkPair,
            (Some(_), None) => Topology::FencedPair,
            // A cluster of three may have a spare machine.
            (None, _) => Topology::Members((self.voters.len() as u8 - 1) | 1),
        };
        let profile = Profile::ALL.into_iter().find(|profile| profile.timing() == self.timing);
        Layout {
            topology,
            profile: profile.unwrap_or(Profile::Default),
            has_failover_delay: self.groups.iter().any(|group| group.failover_delay > 0),
            storage: self.storage.as_ref().map(Storage::kind),
        }
    }
}

fn roles(count: u8, random: &mut Random) -> Vec<(VoterId, Role)> {
    let arbiters = match count {
        2 => 0,
        3 => random.below(2),
        _ => random.below(3),
    };
    let first_arbiter = u64::from(count) - arbiters;
    (0..count)
        .map(|n| (VoterId(n + 1), if u64::from(n) < first_arbiter { Role::Node } else { Role::Arbiter }))
        .collect()
}

fn groups(voters: &[(VoterId, Role)], random: &mut Random) -> Vec<GroupSettings> {
    let nodes: Vec<VoterId> = voters.iter().filter(|(_, role)| *role == Role::Node).map(|(voter, _)| *voter).collect();
    (0..random.range(1, 3))
        .map(|number| GroupSettings {
            id: GroupId::new(&format!("g{number}")),
            nodes: Vec::new(),
            prefers: if random.per_mille(500) { vec![(nodes[random.index(nodes.len())], 100)] } else { Vec::new() },
            stickiness: 10,
            failback: random.per_mille(200),
            constraints: Constraints::default(),
            exclusive_stop_timeout: (number % 2 == 0).then_some(200 * MILLION),
            // With three groups, one migration must wait for its turn.
            migrates_live: true,
            // Some faults are shorter than this, and some are longer.
            connection_grace: 300 * MILLION,
            ..GroupSettings::anywhere("")
        })
        .collect()
}

fn network_conditions(random: &mut Random) -> Conditions {
    let is_lossy = random.per_mille(500);
    Conditions {
        delay_min: 20_000,
        delay_max: random.spread(100_000, 1_000_000),
        loss: if is_lossy { random.below(30) } else { 0 },
        duplicate: if is_lossy { random.below(50) } else { 0 },
        straggle: if is_lossy { random.below(20) } else { 0 },
        straggle_max: 100 * MILLION,
    }
}

pub fn machine(id: VoterId, role: Role, preempted: u64, random: &mut Random) -> Machine {
    let rate_ppm = match random.below(4) {
        0 => MILLION - DRIFT_PPM_MAX,
        1 => MILLION + DRIFT_PPM_MAX,
        2 => MILLION,
        _ => random.range(MILLION - DRIFT_PPM_MAX, MILLION + DRIFT_PPM_MAX),
    };
    Machine {
        id,
        role,
        rate_ppm,
        clock: Clock::new(rate_ppm, 0, 0),
        boot: 0,
        powered: false,
        stalled: false,
        paused: false,
        hung: false,
        heartbeats_hang: false,
        steers: 0,
        client_link_up: true,
        is_silent: false,
        starts_fail: false,
        preempted,
        promises_late: (0, 0),
        kernel: None,
        disk: Disk::new(),
        agent: None,
        restart_helper: None,
        adoptable: BTreeMap::new(),
        off: false,
        permitted: false,
        records: Default::default(),
        is_defeated: false,
        omitted_group: None,
        keys: vec![0],
        generation: 0,
        raft_role: ' ',
        agent_gone: true,
        backlog: Vec::new(),
    }
}
