//! A whole cluster that is stopped for work on the power.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    wait,
};

use super::{LIMIT, scene, switches, usual};

#[test]
fn a_cluster_that_was_stopped_stays_so_through_a_power_cut_until_it_is_started() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("power", usual())?;
    scene.steady(LIMIT)?;
    let machine = scene.lab.arbiter.clone().context("the lab has an arbiter")?;
    let said = Baton::command(&scene.lab, &machine, &["cluster", "stop"])?;
    ensure!(said.contains(&format!("{GROUP} is stopped")) && said.contains("can be powered off"), "{said}");
    switches::down(&scene, &machine)?;
    (0..2).try_for_each(|node| scene.system.kill(node))?;
    scene.system.arbiter_process().context("the arbiter runs")?.kill()?;
    std::thread::sleep(Duration::from_millis(500));
    scene.system.start(&scene.lab)?;
    wait::until(LIMIT, "the agents to know the log", || {
        let Some(status) = Baton::status(&scene.lab, &machine).ok().flatten() else { return Ok(false) };
        Ok(status["quorum"] == true && status["stopped"] == true)
    })?;
    switches::down(&scene, &machine)?;
    let said = Baton::command(&scene.lab, &machine, &["cluster", "start"])?;
    ensure!(said.contains(&format!("{GROUP} is on ")) && said.ends_with("the cluster is started\n"), "{said}");
    scene.steady(LIMIT)?;
    Ok(())
}
