//! Tests `baton cluster stop` and `start` around a full cluster shutdown.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    wait,
};

use super::{TIMEOUT, admin_flags, default_agents, scene};

#[test]
fn stopped_cluster_stays_stopped_after_a_power_failure() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("power", default_agents())?;
    scene.wait_until_steady(TIMEOUT)?;
    let machine = scene.lab.arbiter.clone().context("the lab has no arbiter")?;
    let output = Baton::command(&scene.lab, &machine, &["cluster", "stop"])?;
    ensure!(output.contains(&format!("{GROUP} is stopped")) && output.contains("can be powered off"), "{output}");
    admin_flags::assert_group_down(&scene, &machine)?;
    (0..2).try_for_each(|node| scene.system.kill(node))?;
    scene.system.arbiter_process().context("the arbiter is not running")?.kill()?;
    std::thread::sleep(Duration::from_millis(500));
    scene.system.start(&scene.lab)?;
    wait::until(TIMEOUT, "the agents to replay the Raft log", || {
        let Some(status) = Baton::status(&scene.lab, &machine).ok().flatten() else { return Ok(false) };
        Ok(status["quorum"] == true && status["stopped"] == true)
    })?;
    admin_flags::assert_group_down(&scene, &machine)?;
    let output = Baton::command(&scene.lab, &machine, &["cluster", "start"])?;
    ensure!(output.contains(&format!("{GROUP} is on ")) && output.ends_with("the cluster is started\n"), "{output}");
    scene.wait_until_steady(TIMEOUT)?;
    Ok(())
}
