//! The clusters in which scenarios run. Each has one group, the default timing and a healthy
//! network.

use baton_cluster::{
    core::GroupSettings,
    ids::{MILLISECOND, Role, VoterId},
    timing::Timing,
};

use crate::{
    checker::Checker,
    client_network::ClientNetwork,
    faults::{FaultPlan, FaultProfile},
    growth::ThirdMember,
    network::{Conditions, Network},
    network_pair::NetworkPair,
    pair::Pair,
    queue::Queue,
    raft::members::THIRD,
    random::Random,
    setup,
    storage::Storage,
    trace::Trace,
    world::{Event, World},
};

/// The members and the storage of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// Two nodes and an arbiter.
    Plain,
    /// Four nodes and an arbiter.
    Five,
    /// Two nodes that fence each other.
    Pair,
    /// Two nodes with the network as their tie-breaker.
    NetworkPair,
    /// A pair, and an arbiter that is off and not configured until the scenario installs it.
    GrowingPair,
    /// The same, with the network as the tie-breaker.
    GrowingNetworkPair,
    /// Two nodes and an arbiter. The group writes to a shared disk that only watchdogs protect.
    WatchdogStorage,
}

impl Cluster {
    /// Creates the world, with its machines about to boot.
    pub(crate) fn world(self, seed: u64, trace: bool) -> World {
        let (timing, mut random) = (Timing::DEFAULT, Random::new(seed, 1));
        let hold = timing.hold_ns();
        let is_growing = matches!(self, Self::GrowingPair | Self::GrowingNetworkPair);
        let uses_network = matches!(self, Self::NetworkPair | Self::GrowingNetworkPair);
        let mut voters = vec![(VoterId(1), Role::Node), (VoterId(2), Role::Node)];
        if !matches!(self, Self::Pair | Self::NetworkPair) {
            voters.push((THIRD, Role::Arbiter));
        }
        if self == Self::Five {
            voters.extend([(VoterId(4), Role::Node), (VoterId(5), Role::Node)]);
        }
        let mut machines: Vec<_> = voters.iter().map(|(id, role)| setup::machine(*id, *role, 0, &mut random)).collect();
        if is_growing {
            machines[World::position(THIRD)].off = true;
        }
        let mut queue = Queue::new();
        for position in 0..machines.len() {
            queue.push(random.below(hold), Event::Boot(position));
        }
        let mut group = GroupSettings::anywhere("g0");
        let mut storage = None;
        if self == Self::WatchdogStorage {
            group.exclusive_stop_timeout = Some(200 * MILLISECOND);
            storage = Some(Storage::watched(seed, machines.len(), &mut group));
            queue.push(0, Event::Watchdogs);
        }
        World {
            now: 0,
            queue,
            machines,
            network: Network::new(1, Random::new(seed, 2)),
            client_network: ClientNetwork::scripted(seed),
            timing,
            group_ids: vec![group.id.clone()],
            groups: vec![group],
            voters,
            raft_lease_ns: random.range(2 * timing.interval_ns, hold),
            random,
            checker: Checker::default(),
            services: Default::default(),
            trace: Trace::new(trace),
            plan: empty_plan(seed),
            mutation: None,
            // This keeps fence devices, resources and triggers from adding faults of their own.
            faults_ended: true,
            lasting: None,
            // A snapshot would replace the entries whose replication a scenario controls.
            log_max: usize::MAX,
            racy: 0,
            done: false,
            served_since: None,
            healthy_since: None,
            upgrades: None,
            reloads: None,
            admin_flags: None,
            membership_changes: None,
            storage,
            pair: (self == Self::Pair || is_growing || uses_network).then(|| Pair::of(seed, hold)),
            network_pair: uses_network.then(|| NetworkPair::scripted(seed)),
            third_member: is_growing.then(|| ThirdMember::permanent(seed)),
            replacements: None,
            slow_trial: None,
            gate_failure: None,
        }
    }
}

fn empty_plan(seed: u64) -> FaultPlan {
    FaultPlan {
        random: Random::new(seed, 3),
        focus: FaultProfile::Everything,
        until: 0,
        trigger_rate: 0,
        conditions: Conditions::HEALTHY,
        preempted: 0,
        racy: 0,
        pause_max: 0,
    }
}
