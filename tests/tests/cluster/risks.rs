//! Tests that the status warns about the effect of the next failure, and gives the remedy after it
//! has happened.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Machine,
    wait,
};

use super::{STEADY_WINDOW, TIMEOUT, assert_not_served, default_agents, scene};

/// Waits until one warning of an agent contains all of `words`.
pub fn wait_for_warning_with(scene: &Scene, machine: &Machine, words: &[&str]) -> Result<()> {
    let mut seen = String::new();
    let found = wait::until(TIMEOUT, &format!("a warning with {words:?}"), || {
        let status = Baton::status(&scene.lab, machine)?.context("the agent does not respond")?;
        seen = status["warnings"].to_string();
        let warnings = status["warnings"].as_array().context("the status has no warnings field")?;
        Ok(warnings.iter().filter_map(|w| w.as_str()).any(|w| words.iter().all(|word| w.contains(word))))
    });
    found.with_context(|| format!("the warnings were {seen}"))
}

#[test]
fn loss_of_arbiter_and_owner_stops_service_and_status_gives_the_remedy() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("two-deaths", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (owner_machine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let arbiter = scene.lab.arbiter.clone().context("the lab has no arbiter")?.name;
    let healthy_status = Baton::command(&scene.lab, &other, &["status"])?;
    ensure!(!healthy_status.contains("a failure of"), "a healthy cluster reports a risk: {healthy_status}");

    scene.system.arbiter_process().context("the arbiter is not running")?.kill()?;
    for machine in [&owner_machine, &other] {
        let back = format!("Bring {arbiter} back online");
        wait_for_warning_with(&scene, machine, &["a failure of ", &format!("would stop {GROUP}"), &back])?;
    }

    // An unreachable member must not flood the logs.
    let lines = |scene: &mut Scene| {
        let logs = (0..2).filter_map(|node| Some(scene.system.process(node)?.output()));
        logs.map(|log| log.lines().count()).sum::<usize>()
    };
    let before = lines(&mut scene);
    thread::sleep(Duration::from_secs(2));
    let more = lines(&mut scene) - before;
    ensure!(more < 40, "{more} lines in 2 s");

    scene.system.kill(owner)?;
    wait_for_warning_with(
        &scene,
        &other,
        &[
            "no quorum: 1 of 3 members online",
            "serves no groups, to prevent split brain",
            &owner_machine.name,
            &arbiter,
        ],
    )?;
    assert_not_served(&scene)?;
    let explained = Baton::command(&scene.lab, &other, &["explain", GROUP])?;
    ensure!(explained.contains(&format!("`systemctl status baton` on {arbiter}")), "{explained}");

    // The suggested remedy works.
    scene.system.start(&scene.lab)?;
    wait::until(TIMEOUT, "a node to serve", || Ok(scene.probe.steady_owner(STEADY_WINDOW).is_some()))?;
    scene.wait_until_steady(TIMEOUT)?;
    Ok(())
}

#[test]
fn ineligible_standby_is_reported_before_a_failure() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("no-standby", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (owner_machine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    Baton::command(&scene.lab, &owner_machine, &["standby", &other.name])?;
    let fails = format!(
        "a failure of {} would stop {GROUP}: no other node is eligible ({}: the node is in standby mode",
        owner_machine.name, other.name
    );
    wait_for_warning_with(&scene, &owner_machine, &[&fails, &format!("`baton online {}`", other.name)])?;
    let explained = Baton::command(&scene.lab, &owner_machine, &["explain", GROUP])?;
    ensure!(explained.contains(&format!("{GROUP} is on {}", owner_machine.name)), "{explained}");
    ensure!(explained.contains(&format!("`baton online {}`", other.name)), "{explained}");
    Baton::command(&scene.lab, &owner_machine, &["online", &other.name])?;
    // One of the two backplanes fails completely, as if its switch had died.
    let network = scene.lab.backplanes()[0].clone();
    let names: Vec<String> = scene.lab.voters().map(|m| m.name.clone()).collect();
    let wires = scene.lab.network_faults();
    names.iter().try_for_each(|name| wires.cut_off(name, &[&network]))?;
    wait_for_warning_with(
        &scene,
        &owner_machine,
        &["a failure of backplane link", "it is the last working link between"],
    )?;
    wires.heal()?;
    scene.wait_until_steady(TIMEOUT)?;
    wait::until(TIMEOUT, "the warning to clear", || {
        Ok(!Baton::command(&scene.lab, &owner_machine, &["status"])?.contains("a failure of"))
    })?;
    Ok(())
}
