//! The seeded schedule of a soak run. Every episode leaves a healthy majority and an eligible node.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

/// The shape of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Topology {
    /// Two nodes and an arbiter.
    Three,
    /// Three nodes and two arbiters.
    Five,
    /// Two nodes that fence each other.
    Pair,
    /// Two nodes whose tie-breaker is the network.
    NetworkPair,
}

impl Topology {
    /// The number of voters.
    pub const fn voters(self) -> usize {
        match self {
            Self::Three => 3,
            Self::Five => 5,
            Self::Pair | Self::NetworkPair => 2,
        }
    }

    /// The longest that a client may go unserved at the default timing (docs/internals/soak.md).
    pub const fn bound(self) -> Duration {
        match self {
            Self::Three | Self::Five => Duration::from_secs(3),
            // A node that has just started waits for the longest lease that its partner can have.
            Self::NetworkPair => Duration::from_secs(7),
            // One second is for the lab's fence device.
            Self::Pair => Duration::from_secs(16),
        }
    }
}

/// A fault. Except for a pause, it lasts for the whole episode.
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
    /// The whole machine is paused for this long, as during a snapshot.
    MachinePaused(Duration),
    /// The client-facing link passes nothing, but keeps its carrier.
    SilentLink,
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

/// What an operator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// `baton restart`.
    Reload,
    /// `baton standby`, followed by `baton online`.
    Standby,
    /// `baton move`.
    Move,
    /// The binary is replaced, followed by `baton restart`.
    Upgrade,
    /// `baton config apply`, which is usually killed at some step and run again.
    Apply,
    /// `baton key rotate`, which is usually killed at some step and run again.
    Rotate,
    /// A member loses its data directory, followed by `baton member replace`.
    Reinstall,
}

/// The tasks that run during faults. A reinstallation would be one fault too many.
const TASKS_DURING_FAULTS: [Task; 6] =
    [Task::Reload, Task::Standby, Task::Move, Task::Upgrade, Task::Apply, Task::Rotate];
/// All tasks.
pub const TASKS: [Task; 7] =
    [Task::Reload, Task::Standby, Task::Move, Task::Upgrade, Task::Apply, Task::Rotate, Task::Reinstall];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Members fail, and others may have a mild fault.
    Failure,
    /// One member has a mild fault, so every command must succeed.
    Mild,
    /// One machine is paused.
    Pause,
    /// Clients cannot reach one node.
    Unreachable,
}

const KINDS: [Kind; ROUND] = [Kind::Failure, Kind::Failure, Kind::Mild, Kind::Pause, Kind::Unreachable];
/// The number of episodes within which every kind of episode occurs, and every task follows a repair.
pub const ROUND: usize = 5;
const TASKS_AFTER_REPAIR: usize = TASKS.len().div_ceil(ROUND);
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// One episode. A machine is named by its offset from the owner among the voters, so 0 is the
/// owner.
#[derive(Clone, Debug)]
pub struct Episode {
    /// The position in the schedule, from 1.
    pub number: usize,
    /// The faults, in the order in which they begin.
    pub faults: Vec<(Fault, usize)>,
    /// The tasks during the faults, each with a number that selects its machine and its details.
    pub during: Vec<(Task, usize)>,
    /// Whether the first of those tasks races with the failover instead of waiting for it.
    pub races: bool,
    /// The tasks after the repair.
    pub after: Vec<(Task, usize)>,
    /// The minimum time between the start of the faults and the repair.
    pub length: Duration,
}

/// Draws every item once before any repeats.
struct Deck<T: 'static> {
    all: &'static [T],
    remaining: Vec<T>,
}

impl<T: Copy> Deck<T> {
    const fn new(all: &'static [T]) -> Self {
        Self { all, remaining: Vec::new() }
    }

    fn draw(&mut self, random: &mut SmallRng) -> T {
        if self.remaining.is_empty() {
            self.remaining = self.all.to_vec();
        }
        self.remaining.swap_remove(random.random_range(0..self.remaining.len()))
    }
}

/// The endless schedule of a seed. One episode in four lasts for up to `longest`.
pub fn episodes(topology: Topology, seed: u64, longest: Duration) -> impl Iterator<Item = Episode> {
    let mut random = SmallRng::seed_from_u64(seed);
    let (mut kinds, mut failures) = (Deck::new(&KINDS), Deck::new(&FAILURES));
    let (mut tasks_during, mut tasks_after) = (Deck::new(&TASKS_DURING_FAULTS), Deck::new(&TASKS));
    (1..).map(move |number| {
        let random = &mut random;
        let mut machines: Vec<usize> = (0..topology.voters()).collect();
        let mut take = |random: &mut SmallRng, likely_owner: bool| {
            let position =
                if likely_owner && random.random_bool(0.5) { 0 } else { random.random_range(0..machines.len()) };
            machines.remove(position)
        };
        let (kind, mut faults) = (kinds.draw(random), Vec::new());
        match kind {
            Kind::Failure => {
                for _ in 0..if topology == Topology::Five { random.random_range(1..=2) } else { 1 } {
                    faults.push((failures.draw(random), take(random, true)));
                }
            }
            Kind::Pause => {
                // Short pauses are as likely as long ones on a logarithmic scale.
                let factor = LONGEST_PAUSE.div_duration_f64(SHORTEST_PAUSE).powf(random.random());
                faults.push((Fault::MachinePaused(SHORTEST_PAUSE.mul_f64(factor)), take(random, true)));
            }
            Kind::Unreachable => faults.push((Fault::SilentLink, take(random, true))),
            Kind::Mild => {}
        }
        if kind == Kind::Mild || random.random_bool(0.6) {
            let fault = if random.random_bool(0.6) { Fault::Stalls } else { Fault::SlowDisk };
            faults.insert(0, (fault, take(random, false)));
        }
        let mut draw = |deck: &mut Deck<Task>, count: usize| -> Vec<(Task, usize)> {
            (0..count).map(|_| (deck.draw(random), random.random_range(0..10_000))).collect()
        };
        let during = draw(&mut tasks_during, if matches!(kind, Kind::Pause | Kind::Unreachable) { 0 } else { 3 });
        let after = draw(&mut tasks_after, TASKS_AFTER_REPAIR);
        // A node in standby mode is not eligible, so that could prevent the failover.
        let may_race = kind == Kind::Failure && during.first().is_some_and(|(task, _)| *task != Task::Standby);
        let races = may_race && random.random_bool(0.3);
        let share =
            if random.random_bool(0.25) { random.random_range(0.6..1.0) } else { random.random_range(0.03..0.15) };
        let length = if kind == Kind::Pause { Duration::ZERO } else { longest.mul_f64(share) };
        Episode { number, faults, during, races, after, length }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_round_has_a_pause_and_runs_every_task_on_a_healthy_cluster() {
        for seed in 0..50 {
            let round: Vec<_> = episodes(Topology::Pair, seed, Duration::from_secs(1)).take(ROUND).collect();
            let after: Vec<_> = round.iter().flat_map(|episode| &episode.after).map(|(task, _)| *task).collect();
            assert!(TASKS.iter().all(|task| after.contains(task)), "{round:?}");
            let mut faults = round.iter().flat_map(|episode| &episode.faults);
            assert!(faults.any(|(fault, _)| matches!(fault, Fault::MachinePaused(_))), "{round:?}");
        }
    }
}
