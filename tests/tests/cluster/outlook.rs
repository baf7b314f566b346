//! What comes after the next failure: said before it happens, and when it has happened how to go on.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Machine,
    wait,
};

use super::{LIMIT, SERVED, nobody_answers, scene, usual};

/// Waits until a warning of the agent on a machine has all these words.
pub fn warns(scene: &Scene, machine: &Machine, words: &[&str]) -> Result<()> {
    let mut seen = String::new();
    let found = wait::until(LIMIT, &format!("a warning with {words:?}"), || {
        let status = Baton::status(&scene.lab, machine)?.context("the agent gives no answer")?;
        seen = status["warnings"].to_string();
        let warnings = status["warnings"].as_array().context("the status has warnings")?;
        Ok(warnings.iter().filter_map(|w| w.as_str()).any(|w| words.iter().all(|word| w.contains(word))))
    });
    found.with_context(|| format!("the warnings were {seen}"))
}

#[test]
fn with_the_arbiter_dead_and_then_the_owner_the_service_stops_and_the_status_says_how_to_go_on() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("two-deaths", usual())?;
    let owner = scene.steady(LIMIT)?;
    let (mine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let arbiter = scene.lab.arbiter.clone().context("the lab has an arbiter")?.name;
    let calm = Baton::command(&scene.lab, &other, &["status"])?;
    ensure!(!calm.contains("a failure of"), "a healthy cluster is at no risk: {calm}");

    scene.system.arbiter_process().context("the arbiter runs")?.kill()?;
    for machine in [&mine, &other] {
        let back = format!("Bring {arbiter} back online");
        warns(&scene, machine, &["a failure of ", &format!("would stop {GROUP}"), &back])?;
    }

    // Whoever reads the logs then finds what matters: they do not fill with an absent voter.
    let lines = |scene: &mut Scene| {
        let logs = (0..2).filter_map(|node| Some(scene.system.process(node)?.output()));
        logs.map(|log| log.lines().count()).sum::<usize>()
    };
    let before = lines(&mut scene);
    thread::sleep(Duration::from_secs(2));
    let more = lines(&mut scene) - before;
    ensure!(more < 40, "{more} lines in 2 s");

    scene.system.kill(owner)?;
    warns(
        &scene,
        &other,
        &["no quorum: 1 of 3 members online", "serves no groups, to prevent split brain", &mine.name, &arbiter],
    )?;
    nobody_answers(&scene)?;
    let explained = Baton::command(&scene.lab, &other, &["explain", GROUP])?;
    ensure!(explained.contains(&format!("`systemctl status baton` on {arbiter}")), "{explained}");

    // What it says helps.
    scene.system.start(&scene.lab)?;
    wait::until(LIMIT, "somebody to serve", || Ok(scene.probe.steady_owner(SERVED).is_some()))?;
    scene.steady(LIMIT)?;
    Ok(())
}

#[test]
fn a_standby_that_could_not_take_over_is_told_before_it_has_to() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("no-standby", usual())?;
    let owner = scene.steady(LIMIT)?;
    let (mine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    Baton::command(&scene.lab, &mine, &["standby", &other.name])?;
    let fails = format!(
        "a failure of {} would stop {GROUP}: no other node is eligible ({}: the node is in standby mode",
        mine.name, other.name
    );
    warns(&scene, &mine, &[&fails, &format!("`baton online {}`", other.name)])?;
    let explained = Baton::command(&scene.lab, &mine, &["explain", GROUP])?;
    ensure!(explained.contains(&format!("{GROUP} is on {}", mine.name)), "{explained}");
    ensure!(explained.contains(&format!("`baton online {}`", other.name)), "{explained}");
    Baton::command(&scene.lab, &mine, &["online", &other.name])?;
    // One backplane of two dies as a whole, switch and all.
    let network = scene.lab.backplanes()[0].clone();
    let names: Vec<String> = scene.lab.voters().map(|m| m.name.clone()).collect();
    let wires = scene.lab.wires();
    names.iter().try_for_each(|name| wires.cut_off(name, &[&network]))?;
    warns(&scene, &mine, &["a failure of backplane link", "it is the last working link between"])?;
    wires.heal()?;
    scene.steady(LIMIT)?;
    wait::until(LIMIT, "the warning to go", || {
        Ok(!Baton::command(&scene.lab, &mine, &["status"])?.contains("a failure of"))
    })?;
    Ok(())
}
