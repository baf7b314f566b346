//! Validates the lab against keepalived, which serves, fails over, and has two owners in known
//! cases.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use baton_lab::{
    keepalived::Keepalived,
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    trial::{self, Fault, TrialOptions},
};

const MILLISECOND: u64 = 1_000_000;

fn scene() -> Result<Scene> {
    let spec = Spec { arbiter: false, ..Spec::standard("keepalived") };
    Scene::new(spec, Box::new(Keepalived::fastest_realtime()))
}

#[test]
fn a_killed_daemon_leaves_two_owners_and_the_observers_see_it() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene()?;
    let outcome = trial::run(&mut scene, Fault::Kill, TrialOptions::default())?;
    ensure!(outcome.after.is_some_and(|after| after != outcome.before), "no node took over: {outcome:?}");
    // The address stays on the dead daemon's node, so both nodes respond until the trial ends.
    ensure!(outcome.overlap.wire_ns > 50 * MILLISECOND, "the wire observer missed two owners: {outcome:?}");
    ensure!(!outcome.overlap.conflicts.is_empty());
    let held = scene.addresses.tenures(baton_lab::topology::VIP4.into(), baton_host::clock::now());
    ensure!(!baton_lab::overlap::conflicts(&held).is_empty(), "the address recorder missed two holders: {held:?}");
    Ok(())
}

#[test]
fn isolated_owner_fails_over_with_a_measurable_gap() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene()?;
    // The owner is also cut off from the observers, so no second owner is visible before the
    // repair.
    let watch = TrialOptions { steady_timeout: Duration::from_secs(60), ..TrialOptions::default() };
    let mut gaps = 0;
    for _ in 0..5 {
        let outcome = trial::run(&mut scene, Fault::CutOff, watch)?;
        ensure!(outcome.after.is_some_and(|after| after != outcome.before), "no node took over: {outcome:?}");
        // keepalived must first miss three 10 ms advertisements. A stall just before the fault can
        // shorten the gap.
        gaps += usize::from(outcome.lost > 5 && outcome.gap_ns > 5 * MILLISECOND);
        if gaps == 3 {
            return Ok(());
        }
    }
    bail!("a gap was seen in {gaps} of 5 rounds");
}
