//! Agents of two versions in one cluster: an upgrade machine by machine, with a failover at every step.

use std::{env, fs, os::unix::fs::symlink, path::PathBuf};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Machine,
    trial::Fault,
    wait,
};

use super::{
    LIMIT, SERVED, agents, fail_over,
    restart::{in_place, unnoticed},
    scene,
};

/// What names the earlier program; `cargo xtask versions` builds it.
const EARLIER: &str = "BATON_EARLIER_BIN";

/// An order by the program that the machine's agent is: a later one may say more than it understands. While agents start there may be no
/// leader, or nobody who can steer, so it is given until it is taken.
fn order(scene: &Scene, machine: &Machine, arguments: &[&str]) -> Result<()> {
    let file = Baton::folder(&scene.lab, machine).join("baton.toml");
    let mut refused = String::new();
    let taken = wait::until(LIMIT, "an order to be taken", || {
        let mut command = machine.ns.command(Baton::link(&scene.lab, machine));
        let output = command.arg("--config").arg(&file).args(arguments).output()?;
        refused = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok(output.status.success())
    });
    taken.with_context(|| format!("`baton {}` on {}: {refused}", arguments.join(" "), machine.name))
}

/// Puts this version's program in the place of the machine's.
fn install(scene: &Scene, machine: &Machine) -> Result<()> {
    let link = Baton::link(&scene.lab, machine);
    fs::remove_file(&link)?;
    Ok(symlink(Baton::program()?, &link)?)
}

/// As a package does it: the agent is replaced while it serves, and no client notices.
fn upgrade_in_place(scene: &mut Scene, machine: &Machine) -> Result<()> {
    install(scene, machine)?;
    unnoticed(scene, machine, in_place(machine))
}

/// As an operator does it who replaces the program: the node is emptied before, and its agent started again.
fn upgrade(scene: &mut Scene, machine: &Machine) -> Result<()> {
    let position = scene.lab.voters().position(|m| m.name == machine.name).context("a voter")?;
    if scene.lab.is_node(machine) {
        order(scene, machine, &["standby", &machine.name])?;
        let other = |owner: u8| usize::from(owner) != position;
        wait::until(LIMIT, "the node to be empty", || Ok(scene.probe.steady_owner(SERVED).is_some_and(other)))?;
    }
    scene.system.process(position).context("an agent runs there")?.terminate(LIMIT)?;
    install(scene, machine)?;
    scene.system.start(&scene.lab)?;
    wait::until(LIMIT, "the new agent", || Ok(Baton::status(&scene.lab, machine)?.is_some()))?;
    if scene.lab.is_node(machine) {
        order(scene, machine, &["online", &machine.name])?;
    }
    scene.steady(LIMIT).map(drop)
}

/// A move to every node, and a failover from each.
fn everybody_can_serve(scene: &mut Scene, state: &str) -> Result<()> {
    for _ in 0..2 {
        fail_over(scene, Fault::Kill).with_context(|| format!("a failover with {state}"))?;
        let owner = scene.steady(LIMIT)?;
        let to = scene.lab.nodes[1 - owner].clone();
        order(scene, &to, &["move", GROUP, &to.name]).with_context(|| format!("with {state}"))?;
        ensure!(scene.steady(LIMIT)? == 1 - owner, "nothing moved with {state}");
    }
    Ok(())
}

/// Without an earlier binary, this upgrades from the current one and so tests only the procedure.
#[test]
fn a_cluster_is_upgraded_machine_by_machine() -> Result<()> {
    let earlier = env::var_os(EARLIER).map_or_else(Baton::program, |path| Ok(PathBuf::from(path)))?;
    let _one = Exclusive::take()?;
    // The maps of another version cannot be read: who serves is seen on the wire.
    let mut scene = scene("versions", agents(None).begun_with(earlier))?;
    let owner = scene.steady(LIMIT)?;
    let (nodes, arbiter) = (scene.lab.nodes.clone(), scene.lab.arbiter.clone().context("an arbiter")?);
    upgrade(&mut scene, &arbiter)?;
    everybody_can_serve(&mut scene, "a new arbiter")?;
    upgrade(&mut scene, &nodes[1 - owner])?;
    everybody_can_serve(&mut scene, "one new node")?;
    if scene.steady(LIMIT)? != owner {
        order(&scene, &nodes[owner], &["move", GROUP, &nodes[owner].name])?;
    }
    upgrade_in_place(&mut scene, &nodes[owner])?;
    everybody_can_serve(&mut scene, "new agents alone")?;
    Ok(())
}
