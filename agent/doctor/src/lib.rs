//! `baton doctor`: checks whether this machine can run Baton, and how short its lease can be.
//!
//! Each check performs the real operation (loading the programs, syncing a file, requesting
//! real-time priority) and cleans up afterward. The checks work with or without a running agent.

#![forbid(unsafe_code)]

mod budget;
mod disk;
mod grace;
mod host;
mod kernel_options;
mod latency;
mod network;
mod redundancy;
mod service;

use std::time::Duration;

pub use baton_resources::{Finding, Verdict};
use baton_types::ids::{Nanos, Role};

use baton_config::Config;

pub use self::{
    budget::{Budget, Proposal, Tail},
    latency::{Measurement, Source},
    redundancy::second_link_advice,
    service::Service,
};

/// The remedy for a setting that the agent applies automatically.
pub const SET_AT_STARTUP: &str = "none needed; the agent sets this at startup";

/// Runs all checks. Without a configuration (which may be invalid), only the checks that do not
/// depend on one are run.
pub fn run_checks(config: Option<&Config>, service: Option<Service<'_>>) -> Vec<Finding> {
    let is_node = config.and_then(Config::me).is_none_or(|me| me.role == Role::Node);
    let (capabilities, source) = service::capabilities(config, service);
    let mut findings = vec![source];
    let bpffs = config.map_or_else(|| "/sys/fs/bpf".into(), |c| c.this.bpffs.clone());
    findings.extend(host::findings(&capabilities, &bpffs));
    if is_node {
        findings.extend(kernel_options::findings());
    }
    if let Some(config) = config {
        findings.extend(disk::findings(config));
        findings.extend(network::findings(config));
        findings.extend(grace::findings(config));
        findings.extend(baton_resources::diagnose_all(config));
    }
    findings
}

/// Measures latencies for `time` and proposes an interval and a lease that cause at most
/// `false_failovers` per year. Returns `None` if the measuring thread cannot be started.
pub fn measure(config: &Config, time: Duration, false_failovers: f64) -> Option<(Vec<Measurement>, Proposal)> {
    let measured = latency::measure(config, time)?;
    let budget = Budget { false_failovers, duration: u64::try_from(time.as_nanos()).unwrap_or(Nanos::MAX) };
    let required = budget.worst_stall(&measured);
    Some((measured, Proposal::for_stall(required).in_cluster(&config.shared)))
}

/// Returns the remedy for a failed operation that needs privileges. Root is not told to become root.
fn privileged_remedy(for_root: &'static str) -> &'static str {
    if rustix::process::geteuid().is_root() { for_root } else { "run this command as root" }
}
