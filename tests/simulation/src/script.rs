//! Scripted scenarios: a world without random faults, in which a test chooses each fault and waits
//! for each state (docs/internals/simulation.md).
//!
//! The seed still selects the clocks and the delays of packets, disks and resources. The checker
//! runs as it does in every other run, and each scenario ends with the usual recovery check.

mod cluster;
mod faults;
mod member;
pub mod rollout;

use std::fmt;

use baton_cluster::{
    entry::{Entry, VotersEntry},
    ids::{MILLISECOND, VoterId},
    message::AdminRequest,
    timing::Timing,
};

pub use self::{cluster::Cluster, faults::Traffic, member::Member};
use crate::{
    agent::Stimulus,
    checker::Violation,
    clock::Instant,
    world::{Event, World},
};
pub use crate::{client_network::Distraction, raft::members::THIRD};

/// The longest wait for a condition, in true time. It covers the core's slowest timer in these
/// scenarios, which powers a peer on after 15 s.
const WAIT_MAX_NS: u64 = 30_000 * MILLISECOND;
/// How much of a failed wait the trace shows.
const STALL_TRACE_NS: u64 = 1_000 * MILLISECOND;

/// The steps of a scenario.
pub type Scenario = fn(&mut Script) -> Result<(), Failure>;

/// Why a scenario has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The cluster did not reach the state with this description.
    NotReached(&'static str),
    Violation(Violation),
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotReached(state) => write!(formatter, "the scenario did not reach this state: {state}"),
            Self::Violation(violation) => formatter.write_str(&violation.description),
        }
    }
}

/// A failure, and the trace that leads to it.
#[derive(Clone, Debug)]
pub struct FailedRun {
    pub failure: Failure,
    pub trace: Vec<String>,
}

/// Runs a scenario. Then ends all of its faults, and checks that the cluster recovers.
pub fn run(
    seed: u64,
    cluster: Cluster,
    scenario: impl Fn(&mut Script) -> Result<(), Failure>,
) -> Result<(), FailedRun> {
    let play = |trace, stop_at| {
        let world = cluster.world(seed, trace);
        let mut script = Script { world, faults: faults::Faults::default(), waiting_since: 0, stop_at };
        (scenario(&mut script).and_then(|()| script.recover()), script)
    };
    let (Err(failure), script) = play(false, Instant::MAX) else { return Ok(()) };
    // Tracing is slow, so only a failing run is repeated with it. The cause of a stall shows when
    // the wait begins, and the rest of the wait would push it out of the trace.
    let is_unsafe = matches!(&failure, Failure::Violation(violation) if violation.safety);
    let (_, script) = play(true, if is_unsafe { Instant::MAX } else { script.waiting_since + STALL_TRACE_NS });
    Err(FailedRun { failure, trace: script.world.trace.into_lines() })
}

/// The two members that matter in a settled cluster.
#[derive(Clone, Copy, Debug)]
pub struct Roles {
    pub owner: VoterId,
    pub leader: VoterId,
}

/// A running scenario. Time passes only in the methods that return a `Result`.
pub struct Script {
    world: World,
    faults: faults::Faults,
    /// When the current wait began.
    waiting_since: Instant,
    /// When a run that is repeated for its trace ends.
    stop_at: Instant,
}

impl Script {
    /// Runs until a condition holds. It is evaluated after every event, so the next fault can hit a
    /// window of any length.
    pub fn run_until(&mut self, state: &'static str, holds: impl Fn(&Self) -> bool) -> Result<(), Failure> {
        self.waiting_since = self.world.now;
        while !holds(self) {
            if self.world.now > self.waiting_since + WAIT_MAX_NS {
                return Err(Failure::NotReached(state));
            }
            self.step(state)?;
        }
        self.world.trace_line(None, || format!("= reached: {state}"));
        Ok(())
    }

    /// Fails unless a condition holds now.
    pub fn require(&mut self, state: &'static str, holds: impl Fn(&Self) -> bool) -> Result<(), Failure> {
        if holds(self) { self.run_until(state, holds) } else { Err(Failure::NotReached(state)) }
    }

    /// Runs for a number of hold periods, in which heartbeats and reports spread what has happened.
    pub fn run_for_holds(&mut self, holds: u64) -> Result<(), Failure> {
        let end = self.world.now + holds * self.world.timing.hold_ns();
        self.run_until("the end of a pause", |script| script.world.now >= end)
    }

    /// Runs until one member serves the group, another leads, and all voters have started and
    /// applied the whole log.
    pub fn settle(&mut self) -> Result<Roles, Failure> {
        const SETTLED: &str = "the cluster is settled";
        self.run_until(SETTLED, |script| script.settled_roles().is_some())?;
        self.settled_roles().ok_or(Failure::NotReached(SETTLED))
    }

    /// Submits an operator's request on a member, once.
    pub fn request(&mut self, id: VoterId, request: AdminRequest) {
        let position = World::position(id);
        self.world.trace_line(Some(position), || format!("! operator: {request:?}"));
        self.world.queue.push(self.world.now, Event::Deliver(position, Box::new(Stimulus::Request(request))));
    }

    /// Lets the lease adapt. Like [`Self::disable_rule`], this must precede the first wait.
    pub fn adapt_lease(&mut self) {
        self.world.timing = Timing::ADAPTIVE;
    }

    /// Gives access to the backplane. Its links must be set before the first wait.
    pub fn network(&mut self) -> &mut crate::network::Network {
        &mut self.world.network
    }

    pub fn now(&self) -> u64 {
        self.world.now
    }

    pub fn disable_rule(&mut self, name: &str) {
        self.world.mutation = crate::Mutation::named(name);
    }

    /// Makes a member propose a lease duration.
    pub fn propose_lease(&mut self, id: VoterId, lease_ns: u64) {
        let last = self.world.checker.newest().map_or(0, |state| state.change.index);
        let entry = Entry::Voters { last, what: VotersEntry::Lease(lease_ns), reason: None };
        self.world.queue.push(self.world.now, Event::Deliver(World::position(id), Box::new(Stimulus::Propose(entry))));
    }

    /// Returns how often a group has gone from one node to another.
    pub fn takeovers(&self) -> u64 {
        self.world.checker.statistics.takeovers
    }

    /// Whether a member votes, and no change of the membership is in progress.
    pub fn is_admitted(&self, id: VoterId) -> bool {
        self.world.checker.newest().is_some_and(|state| state.voters.contains_key(&id) && state.change.open.is_none())
    }

    /// Boots the third machine of [`Cluster::GrowingPair`]. The other agents learn of it when they
    /// restart.
    pub fn install_third_member(&mut self) {
        self.world.install_third_member();
    }

    fn settled_roles(&self) -> Option<Roles> {
        let voters = || self.world.checker.newest().into_iter().flat_map(|state| state.voters.keys().copied());
        let owner = voters().find(|id| self.member(*id).serves)?;
        let leader = voters().find(|id| *id != owner && self.member(*id).leads)?;
        let last = self.member(leader).log_index;
        let is_current = |member: Member| member.has_started && member.applied_index == last;
        voters().all(|id| is_current(self.member(id))).then_some(Roles { owner, leader })
    }

    fn recover(&mut self) -> Result<(), Failure> {
        self.end_faults();
        self.waiting_since = self.world.now;
        self.world.plan.until = self.world.now;
        self.world.end_all_faults();
        // The simulated operator completes the addition of a third member.
        self.world.queue.push(self.world.now, Event::ThirdMember);
        // The recovery check has its own deadlines.
        while !self.world.done {
            self.step("the cluster has recovered")?;
        }
        Ok(())
    }

    /// Handles the next event on the way to a state.
    fn step(&mut self, state: &'static str) -> Result<(), Failure> {
        let (at, event) =
            self.world.queue.pop().filter(|(at, _)| *at <= self.stop_at).ok_or(Failure::NotReached(state))?;
        self.world.now = at;
        if let Some(event) = self.intercept(event) {
            self.world.advance(at, event);
        }
        match &self.world.checker.violation {
            Some(violation) => Err(Failure::Violation(violation.clone())),
            None => Ok(()),
        }
    }
}
