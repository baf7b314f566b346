//! `baton doctor`: checks whether this machine can run Baton, and how short its lease can be.
//!
//! Each check performs the real operation (loading the programs, syncing a file, requesting
//! real-time priority) and cleans up afterward. The checks work with or without a running agent.

mod budget;
mod disk;
mod drbd;
mod host;
mod latency;
mod migration;
mod network;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use baton_cluster::ids::{Nanos, Role};
use baton_config::Config;

pub use self::{
    budget::{Budget, Proposal, Tail},
    latency::{Measurement, Source},
};

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The check passed.
    Good,
    /// Baton works, but the setup should be improved.
    Doubtful,
    /// Baton cannot work with this setup.
    Bad,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub verdict: Verdict,
    /// The object that was checked.
    #[serde(rename = "thing")]
    pub subject: String,
    /// The observation and its consequence.
    pub cause: String,
    /// The fix, or an optional improvement if the verdict is good. Empty if there is nothing to do.
    #[serde(rename = "next")]
    pub remedy: String,
}

/// The remedy for a setting that the agent applies automatically.
pub const SET_AT_STARTUP: &str = "none needed; the agent sets this at startup";

impl Finding {
    fn good(subject: impl Into<String>, cause: impl Into<String>) -> Self {
        Self { verdict: Verdict::Good, subject: subject.into(), cause: cause.into(), remedy: String::new() }
    }

    /// A valid setup with an optional improvement. It is not a warning.
    fn note(subject: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..Self::good(subject, cause) }
    }

    fn doubtful(subject: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { verdict: Verdict::Doubtful, subject: subject.into(), cause: cause.into(), remedy: remedy.into() }
    }

    fn bad(subject: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { verdict: Verdict::Bad, subject: subject.into(), cause: cause.into(), remedy: remedy.into() }
    }

    /// Downgrades a failure to a warning unless the checked feature is required.
    fn downgrade_unless(self, required: bool) -> Self {
        let verdict = if required { self.verdict } else { self.verdict.min(Verdict::Doubtful) };
        Self { verdict, ..self }
    }
}

/// Runs all checks. Without a configuration (which may be invalid), only the checks that do not
/// depend on one are run.
pub fn run_checks(config: Option<&Config>) -> Vec<Finding> {
    let is_node = config.and_then(Config::me).is_none_or(|me| me.role == Role::Node);
    let bpffs = config.map_or_else(|| "/sys/fs/bpf".into(), |c| c.this.bpffs.clone());
    let mut findings = host::findings(is_node, &bpffs, config.is_none_or(|c| c.this.realtime));
    if let Some(config) = config {
        findings.extend(disk::findings(config));
        findings.extend(network::findings(config));
        findings.extend(migration::findings(config));
        findings.extend(drbd::findings(config));
    }
    findings
}

/// Measures latencies for `time` and proposes an interval and a lease that cause at most
/// `false_failovers` per year. Returns `None` if the measuring thread cannot be started.
pub fn measure(config: &Config, time: Duration, false_failovers: f64) -> Option<(Vec<Measurement>, Proposal)> {
    let measured = latency::measure(config, time)?;
    let budget = Budget { false_failovers, duration: u64::try_from(time.as_nanos()).unwrap_or(Nanos::MAX) };
    let required = budget.worst_stall(&measured);
    Some((measured, Proposal::for_stall(required)))
}
