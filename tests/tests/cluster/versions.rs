//! Tests a rolling upgrade from an earlier version, with failovers at every step.

use std::{env, fs, os::unix::fs::symlink, path::PathBuf};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::Machine,
    trial::Fault,
    wait,
};

use super::{
    STEADY_WINDOW, TIMEOUT, default_agents, fail_over,
    restart::{assert_hitless_restart, reload_in_place},
    scene,
};

/// The environment variable with the path of the earlier binary, which `cargo xtask versions`
/// builds.
const EARLIER: &str = "BATON_EARLIER_BIN";

/// Runs a command with the machine's own binary, because a newer CLI may send requests that its
/// agent does not understand. Retries until the request is accepted, since there may be no leader
/// or no steering while agents start.
fn retry_command(scene: &Scene, machine: &Machine, arguments: &[&str]) -> Result<()> {
    let file = Baton::dir(&scene.lab, machine).join("baton.toml");
    let mut refused = String::new();
    let accepted = wait::until(TIMEOUT, "the request to be accepted", || {
        let mut command = machine.ns.command(Baton::binary_link(&scene.lab, machine));
        let output = command.arg("--config").arg(&file).args(arguments).output()?;
        refused = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok(output.status.success())
    });
    accepted.with_context(|| format!("`baton {}` on {}: {refused}", arguments.join(" "), machine.name))
}

/// Installs the current binary on a machine.
fn install(scene: &Scene, machine: &Machine) -> Result<()> {
    let link = Baton::binary_link(&scene.lab, machine);
    fs::remove_file(&link)?;
    Ok(symlink(Baton::binary()?, &link)?)
}

/// Upgrades as a package does, with a reload that clients do not notice.
fn upgrade_in_place(scene: &mut Scene, machine: &Machine) -> Result<()> {
    install(scene, machine)?;
    assert_hitless_restart(scene, machine, reload_in_place(machine))
}

/// Upgrades manually: puts the node in standby mode, replaces the binary and restarts the agent.
fn upgrade(scene: &mut Scene, machine: &Machine) -> Result<()> {
    let position = scene.lab.voters().position(|m| m.name == machine.name).context("the machine is not a member")?;
    if scene.lab.is_node(machine) {
        retry_command(scene, machine, &["standby", &machine.name])?;
        let other = |owner: u8| usize::from(owner) != position;
        wait::until(TIMEOUT, "the node to be empty", || {
            Ok(scene.probe.steady_owner(STEADY_WINDOW).is_some_and(other))
        })?;
    }
    scene.system.process(position).context("the agent is not running")?.terminate(TIMEOUT)?;
    install(scene, machine)?;
    scene.system.start(&scene.lab)?;
    wait::until(TIMEOUT, "the new agent", || Ok(Baton::status(&scene.lab, machine)?.is_some()))?;
    if scene.lab.is_node(machine) {
        retry_command(scene, machine, &["online", &machine.name])?;
    }
    scene.wait_until_steady(TIMEOUT).map(drop)
}

/// Checks that failovers and planned moves work with the current mix of versions.
fn assert_every_node_can_serve(scene: &mut Scene, state: &str) -> Result<()> {
    for _ in 0..2 {
        fail_over(scene, Fault::Kill).with_context(|| format!("a failover with {state}"))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let to = scene.lab.nodes[1 - owner].clone();
        retry_command(scene, &to, &["move", GROUP, &to.name]).with_context(|| format!("with {state}"))?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner, "nothing moved with {state}");
    }
    Ok(())
}

/// Without an earlier binary, this upgrades from the current one and so tests only the procedure.
#[test]
fn a_cluster_is_upgraded_machine_by_machine() -> Result<()> {
    repeat_if_stalled(|| {
        let earlier = env::var_os(EARLIER).map_or_else(Baton::binary, |path| Ok(PathBuf::from(path)))?;
        let _lock = Exclusive::take()?;
        // The maps of another version cannot be read, so only the wire observer identifies the owner.
        let mut scene = scene("versions", default_agents().with_initial_binary(earlier))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (nodes, arbiter) = (scene.lab.nodes.clone(), scene.lab.arbiter.clone().context("the lab has no arbiter")?);
        upgrade(&mut scene, &arbiter)?;
        assert_every_node_can_serve(&mut scene, "a new arbiter")?;
        upgrade(&mut scene, &nodes[1 - owner])?;
        assert_every_node_can_serve(&mut scene, "one new node")?;
        if scene.wait_until_steady(TIMEOUT)? != owner {
            retry_command(&scene, &nodes[owner], &["move", GROUP, &nodes[owner].name])?;
        }
        upgrade_in_place(&mut scene, &nodes[owner])?;
        assert_every_node_can_serve(&mut scene, "only new agents")?;
        Ok(())
    })
}
