//! VIPs that ARP does not move: routed networks with real BIRD and FRR, and cloud providers with
//! their real command-line tools.

mod api;
mod cloud;
mod routed;
mod sessions;

use std::time::Duration;

use anyhow::{Context as _, Result};
use baton_lab::{
    baton::{Baton, Profile},
    topology::{Lab, Machine},
};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_INTERVAL_NS: u64 = 5_000_000;

/// Returns agents whose lease outlasts the stalls of a busy machine.
fn agents() -> Baton {
    Baton::new(Profile::custom(Duration::from_millis(50), Duration::from_millis(400)))
}

/// Returns the status as `baton status --json` shows it.
fn status(lab: &Lab, machine: &Machine) -> Result<Value> {
    let output = Baton::build_command(lab, machine, &["status", "--json"])?.output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))
}

fn group_state(lab: &Lab, machine: &Machine) -> Result<String> {
    Ok(status(lab, machine)?["health"]["groups"][0]["state"].as_str().unwrap_or_default().to_owned())
}
