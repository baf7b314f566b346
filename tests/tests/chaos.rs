//! A short chaos run with a fixed seed, which injects every kind of fault once into a real cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::chaos::{
    cases::kinds,
    pair, report,
    run::{Plan, run},
};

#[test]
fn every_kind_of_fault_once() -> Result<()> {
    run_every_kind(false)
}

#[test]
fn every_kind_of_fault_once_on_a_routed_network() -> Result<()> {
    run_every_kind(true)
}

fn run_every_kind(routed: bool) -> Result<()> {
    // The number of steps ends the run, so that a slow machine has enough time.
    let plan = Plan { seed: 1, from: 1, steps: kinds().len(), time: Duration::from_secs(3_600), routed };
    let run = run(plan, |outcome| eprintln!("{}", report::line(outcome)))?;
    eprintln!("{}", report::totals(plan, &run));
    if let Some(failure) = &run.failure {
        anyhow::bail!(report::failure(plan, failure));
    }
    ensure!(run.outcomes.len() == kinds().len(), "{} steps ran", run.outcomes.len());
    Ok(())
}

#[test]
fn every_kind_of_fault_twice_on_a_network_pair() -> Result<()> {
    let steps = 2 * pair::schedule::KINDS.len();
    let passed = pair::run_chaos(Plan { seed: 2, from: 1, steps, time: Duration::from_secs(3_600), routed: false })?;
    ensure!(passed == steps, "{passed} episodes ran");
    Ok(())
}
