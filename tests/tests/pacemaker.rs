//! Validates the lab against Pacemaker, which serves and moves a group in both directions, by a
//! move and by standby mode.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::{
    lock::Exclusive,
    pacemaker::{Method, Pacemaker},
    scene::Scene,
    topology::Spec,
    trial::{self, Fault, TrialOptions},
};

#[test]
fn group_moves_in_both_directions_without_failback() -> Result<()> {
    let _lock = Exclusive::take()?;
    for method in [Method::Move, Method::Standby] {
        let spec = Spec { arbiter: false, ..Spec::standard("pacemaker") };
        let mut scene = Scene::new(spec, Box::new(Pacemaker::new(method)))?;
        let mut last = None;
        for _ in 0..2 {
            let watch = TrialOptions { steady_timeout: Duration::from_secs(90), ..TrialOptions::default() };
            let outcome = trial::run(&mut scene, Fault::Move, watch)?;
            ensure!(outcome.after.is_some_and(|after| after != outcome.before), "nothing moved: {outcome:?}");
            ensure!(last.is_none_or(|last| last == outcome.before), "the group failed back automatically: {outcome:?}");
            last = outcome.after;
        }
        ensure!(scene.system.failover_count(&scene.lab)? >= 3, "the log counts too few starts");
    }
    Ok(())
}
