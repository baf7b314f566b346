//! A seeded simulation of a whole cluster.
//!
//! The seed decides everything: clock drift up to the bound, a network that delays, loses,
//! duplicates, reorders and partitions, slow and hanging disks, paused processes, stalled machines,
//! crashes, restarts, reloads and operator requests. The same seed always produces the same run.
//! A [`script`] chooses the faults itself, to reach one particular state.
//!
//! The cluster core ([`baton_cluster`]) and the event loop ([`baton_node`]) are the production
//! code. The BPF programs ([`kernel`], with the arithmetic of `baton_ebpf`), Raft ([`raft`], which
//! lists its differences from openraft) and the group reconcilers are models.
//!
//! The checker asserts at every step, in true time, that:
//!
//! - at most one node has an open gate and a valid lease for a group, unless a named risk of the
//!   network tie-breaker explains it;
//! - logs and states agree, epochs increase by one, and each term has one leader;
//! - a group's resources stop before they start in a later epoch;
//! - a stopped group gets no owner, and a group in maintenance only completes a move in progress;
//! - a command takes effect at most once, and its reported outcome matches the log;
//! - the states and downtimes that the members report agree with what a client saw;
//! - no request is refused because of an unreachable node whose heartbeats arrive.
//!
//! Within [`RECOVERY_MAX_NS`] after the faults end, every group must be served, no floor may be
//! infinite, and nothing may change any more. The leader must own no group if that is possible.
//! The run then ends with faults of the client network, in which a modeled client must be served.
//!
//! The clock of a stalled machine keeps running, as `CLOCK_BOOTTIME` does during a suspend. A
//! paused virtual machine whose clock stops may keep its lease after it resumes. That case is
//! described in docs/internals/safety.md and is not simulated.

#![forbid(unsafe_code)]

mod admin_flags;
mod agent;
mod checker;
mod client_network;
pub mod clock;
mod commands;
mod disk;
mod faults;
mod gate_failure;
mod growth;
pub mod kernel;
mod lasting;
mod layout;
mod log;
mod machine;
mod membership;
mod mutation;
mod network;
mod network_pair;
mod pair;
mod queue;
pub mod raft;
mod random;
mod reconfiguration;
mod recovery;
mod replacements;
mod restarts;
mod runner;
pub mod script;
mod service;
mod setup;
mod slowness;
mod storage;
mod targeted_faults;
mod trace;
mod world;

pub use checker::{Statistics, Violation};
pub use lasting::OUTAGE_MAX_NS;
pub use layout::{Layout, Topology};
pub use mutation::Mutation;
pub use recovery::{RECOVERY_MAX_NS, REFUSAL_MAX_NS, SETTLED_MAX_NS};
pub use runner::{Summary, first_failing, main_loop};
pub use trace::LEGEND;

use world::World;

/// What a search simulates. By default, the seeds take every valid [`Layout`] in turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Only this number of voters.
    pub voters: Option<u8>,
    /// Only pairs whose tie-breaker is the network, or only pairs that fence each other.
    pub uses_network: Option<bool>,
    /// Only adaptive leases.
    pub adaptive: bool,
    /// Whether the timing and the storage are chosen at random, as in the search for a mutation.
    pub is_sampled: bool,
    /// A safety rule to disable.
    pub mutation: Option<Mutation>,
    /// Whether to run lasting faults at the default lease instead of short ones.
    pub lasting: bool,
    /// Whether machines are replaced under their ID, instead of other changes of the membership.
    pub replacements: bool,
}

impl Options {
    /// Returns the options for a cluster of this size. Two nodes fence each other.
    pub fn sampled(voters: u8) -> Self {
        Self { voters: Some(voters), is_sampled: true, ..Self::default() }
    }

    /// Disables a safety rule, and selects the clusters in which it matters.
    pub fn without(self, mutation: Mutation) -> Self {
        Self {
            mutation: Some(mutation),
            is_sampled: true,
            uses_network: if mutation.concerns_network_pair() { Some(true) } else { self.uses_network },
            replacements: self.replacements || mutation.concerns_replacements(),
            adaptive: self.adaptive || mutation.concerns_delays(),
            ..self
        }
    }
}

/// The outcome of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub seed: u64,
    pub layout: Layout,
    pub violation: Option<Violation>,
    pub statistics: Statistics,
    /// The last lines before the violation, if there is one.
    pub trace: Vec<String>,
}

/// Runs a seed. A failing seed is run again to add a trace to the report.
pub fn run(seed: u64, options: &Options) -> Report {
    let report = run_once(seed, options, false);
    if report.violation.is_some() { run_once(seed, options, true) } else { report }
}

pub fn run_once(seed: u64, options: &Options, trace: bool) -> Report {
    let mut world = World::new(seed, options, trace);
    let layout = world.layout();
    while !world.done
        && world.checker.violation.is_none()
        && let Some((at, event)) = world.queue.pop()
    {
        world.advance(at, event);
    }
    if let Some(violation) = world.checker.violation.clone() {
        world.trace_line(None, || format!("VIOLATION {}", violation.description));
    }
    Report {
        seed,
        layout,
        violation: world.checker.violation,
        statistics: world.checker.statistics,
        trace: world.trace.into_lines(),
    }
}
