//! A short soak run for each topology. `cargo xtask soak` runs the long ones.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::{
    lock::Exclusive,
    soak::{self, Plan, Topology},
};

fn short_run(topology: Topology) -> Result<()> {
    let _lock = Exclusive::take()?;
    let (time, longest_fault) = (Duration::from_secs(60), Duration::from_secs(20));
    let summary = soak::run(Plan { topology, seed: 1, from: 1, time, longest_fault })?;
    ensure!(summary.episodes > 0 && summary.operations > 0, "{summary:?}");
    Ok(())
}

#[test]
fn three_members_serve_and_report_accurately() -> Result<()> {
    short_run(Topology::Three)
}

#[test]
fn five_members_serve_and_report_accurately() -> Result<()> {
    short_run(Topology::Five)
}

#[test]
fn pair_serves_and_reports_accurately() -> Result<()> {
    short_run(Topology::Pair)
}
