//! The seeded schedule of a soak run. Every episode leaves a healthy majority and an eligible node.

use std::time::Duration;

use rand::{Rng as _, SeedableRng as _, rngs::SmallRng, seq::IndexedRandom as _};

/// The shape of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Topology {
    /// Two nodes and an arbiter.
    Three,
    /// Three nodes and two arbiters.
    Five,
    /// Two nodes that fence each other.
    Pair,
}

impl Topology {
    /// The number of voters.
    pub const fn voters(self) -> usize {
        match self {
            Self::Three => 3,
            Self::Five => 5,
            Self::Pair => 2,
        }
    }

    /// The longest that a client may go unserved at the default timing (docs/internals/soak.md).
    pub const fn bound(self) -> Duration {
        match self {
            Self::Three | Self::Five => Duration::from_secs(3),
            // One second is for the lab's fence device.
            Self::Pair => Duration::from_secs(16),
        }
    }
}

/// A fault that lasts for the whole episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The machine is off: it does not even answer ARP.
    Dead,
    /// The agent is killed, and its kernel keeps running.
    Killed,
    /// The agent is stopped by SIGSTOP.
    Paused,
    /// The machine is cut off from the backplane.
    Isolated,
    /// What the machine sends on the backplane is lost.
    DropOutbound,
    /// What the machine should receive on the backplane is lost.
    DropInbound,
    /// The disk under the Raft log does not respond.
    DiskHangs,
    /// The agent stalls regularly. The machine still counts as healthy.
    Stalls,
    /// The disk blocks regularly. The machine still counts as healthy.
    SlowDisk,
}

const FAILURES: [Fault; 9] = [
    Fault::Dead,
    Fault::Dead,
    Fault::Dead,
    Fault::Killed,
    Fault::Paused,
    Fault::Isolated,
    Fault::DropOutbound,
    Fault::DropInbound,
    Fault::DiskHangs,
];

/// What an operator does during the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// `baton restart`.
    Reload,
    /// `baton standby`, followed by `baton online`.
    Standby,
    /// `baton move`.
    Move,
    /// The binary is replaced, followed by `baton restart`.
    Upgrade,
    /// `baton config apply`, which is killed at some step.
    Apply,
    /// `baton key rotate`, which is killed at some step.
    Rotate,
}

/// One episode. A machine is named by its offset from the owner among the voters, so 0 is the
/// owner.
#[derive(Clone, Debug)]
pub struct Episode {
    /// The position in the schedule, from 1.
    pub number: usize,
    /// The faults, in the order in which they begin.
    pub faults: Vec<(Fault, usize)>,
    /// The operations, each with a number that selects a healthy machine.
    pub operations: Vec<(Operation, usize)>,
    /// The pause before the first operation. If it is short, the operation races with the failover.
    pub first_pause: Duration,
    /// How long the faults last.
    pub length: Duration,
}

/// The endless schedule of a seed. One episode in four lasts for up to `longest`.
pub fn episodes(topology: Topology, seed: u64, longest: Duration) -> impl Iterator<Item = Episode> {
    let mut random = SmallRng::seed_from_u64(seed);
    (1..).map(move |number| {
        let mut machines: Vec<usize> = (0..topology.voters()).collect();
        let mut take = |random: &mut SmallRng, likely_owner: bool| {
            let position =
                if likely_owner && random.random_bool(0.5) { 0 } else { random.random_range(0..machines.len()) };
            machines.remove(position)
        };
        let count = if topology == Topology::Five { random.random_range(1..=2) } else { 1 };
        let mut faults = Vec::new();
        for _ in 0..count {
            faults.extend(FAILURES.choose(&mut random).map(|fault| (*fault, take(&mut random, true))));
        }
        if random.random_bool(0.6) {
            let fault = if random.random_bool(0.6) { Fault::Stalls } else { Fault::SlowDisk };
            faults.insert(0, (fault, take(&mut random, false)));
        }
        let all = [
            Operation::Reload,
            Operation::Standby,
            Operation::Move,
            Operation::Upgrade,
            Operation::Apply,
            Operation::Rotate,
        ];
        let operation = |_| Some((*all.choose(&mut random)?, random.random_range(0..60)));
        let operations = (0..3).filter_map(operation).collect();
        let first_pause =
            Duration::from_millis(if random.random_bool(0.3) { 0 } else { random.random_range(500..3_000) });
        let share =
            if random.random_bool(0.25) { random.random_range(0.6..1.0) } else { random.random_range(0.03..0.15) };
        Episode { number, faults, operations, first_pause, length: longest.mul_f64(share) }
    })
}
