//! `baton doctor`: is this machine fit for Baton, and how short may its lease be?
//!
//! Each check finds out something real (it loads the programs, syncs a file, asks for realtime) and leaves nothing behind. It works
//! beside a running agent and without one.

mod budget;
mod disk;
mod guests;
mod host;
mod network;
mod pulse;
mod replication;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use baton_cluster::ids::{Nanos, Role};
use baton_config::Config;

pub use self::{
    budget::{Budget, Proposal, Tail},
    pulse::{Measured, Source},
};

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// As it should be.
    Good,
    /// It works, and could be better.
    Doubtful,
    /// Baton cannot do its work with it.
    Bad,
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// How bad it is.
    pub verdict: Verdict,
    /// What was looked at.
    pub thing: String,
    /// What was found, and what it means.
    pub cause: String,
    /// The fix, or an optional improvement if the verdict is good. Empty if there is nothing to do.
    pub next: String,
}

/// What to do where the agent does it.
pub const BY_ITSELF: &str = "none needed; the agent sets this at startup";

impl Finding {
    fn good(thing: impl Into<String>, cause: impl Into<String>) -> Self {
        Self { verdict: Verdict::Good, thing: thing.into(), cause: cause.into(), next: String::new() }
    }

    /// A valid setup with an optional improvement. It is not a warning.
    fn note(thing: impl Into<String>, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { next: next.into(), ..Self::good(thing, cause) }
    }

    fn doubtful(thing: impl Into<String>, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { verdict: Verdict::Doubtful, thing: thing.into(), cause: cause.into(), next: next.into() }
    }

    fn bad(thing: impl Into<String>, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { verdict: Verdict::Bad, thing: thing.into(), cause: cause.into(), next: next.into() }
    }

    /// The same, where its thing is of use and not needed.
    fn if_needed(self, needed: bool) -> Self {
        let verdict = if needed { self.verdict } else { self.verdict.min(Verdict::Doubtful) };
        Self { verdict, ..self }
    }
}

/// Looks at the machine. Without a configuration, which may be what is wrong, only at what is the same for every one.
pub fn examine(config: Option<&Config>) -> Vec<Finding> {
    let is_node = config.and_then(Config::me).is_none_or(|me| me.role == Role::Node);
    let bpffs = config.map_or_else(|| "/sys/fs/bpf".into(), |c| c.this.bpffs.clone());
    let mut found = host::findings(is_node, &bpffs, config.is_none_or(|c| c.this.realtime));
    if let Some(config) = config {
        found.extend(disk::findings(config));
        found.extend(network::findings(config));
        found.extend(guests::findings(config));
        found.extend(replication::findings(config));
    }
    found
}

/// Measures for `time`, and proposes an interval and a lease. `None` where no thread could be started.
///
/// `false_failovers` is how many there may be in a year.
pub fn measure(config: &Config, time: Duration, false_failovers: f64) -> Option<(Vec<Measured>, Proposal)> {
    let measured = pulse::measure(config, time)?;
    let budget = Budget { false_failovers, time: u64::try_from(time.as_nanos()).unwrap_or(Nanos::MAX) };
    let needed = budget.stall(&measured);
    Some((measured, Proposal::of(needed)))
}
