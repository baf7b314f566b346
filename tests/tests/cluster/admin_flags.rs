//! Tests stopped groups, maintenance mode, and commands that are forwarded to a group's nodes.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Machine,
    wait,
};
use serde_json::Value;

use super::{TIMEOUT, assert_not_served, default_agents, scene, wait_for_events, wait_until_serving};

/// Returns the group's status on a machine.
fn group(scene: &Scene, machine: &Machine) -> Result<Value> {
    let status = Baton::status(&scene.lab, machine)?.context("the agent does not respond")?;
    let groups = status["groups"].as_array().context("the status has no groups")?;
    groups.iter().find(|g| g["name"] == GROUP).cloned().context("the group is missing from the status")
}

/// Checks that the group has no owner and is not served for a while.
pub fn assert_group_down(scene: &Scene, machine: &Machine) -> Result<()> {
    wait::until(TIMEOUT, "the group to have no owner", || Ok(group(scene, machine)?["owner"].is_null()))?;
    assert_not_served(scene)?;
    ensure!(group(scene, machine)?["owner"].is_null(), "the group has an owner");
    Ok(())
}

fn assert_refused(scene: &Scene, machine: &Machine, arguments: &[&str], reason: &str) -> Result<()> {
    let error = Baton::command(&scene.lab, machine, arguments).err().context("the request was accepted")?.to_string();
    ensure!(error.contains(reason), "{error}");
    Ok(())
}

#[test]
fn a_group_is_stopped_and_started() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("group-stop", default_agents())?;
    for at in 0..2 {
        let owner = scene.wait_until_steady(TIMEOUT)?;
        // The command works on the owner and on the standby.
        let machine = scene.lab.nodes[if at == 0 { owner } else { 1 - owner }].clone();
        let output = Baton::command(&scene.lab, &machine, &["group", "stop", GROUP])?;
        ensure!(output.contains("is stopped"), "{output}");
        assert_refused(&scene, &machine, &["move", GROUP, "lb1"], "run `baton group start` first")?;
        assert_group_down(&scene, &machine)?;
        let epoch = scene.system.failover_count(&scene.lab)?;
        let shown = Baton::command(&scene.lab, &machine, &["group", "list"])?;
        ensure!(shown.contains("stopped"), "{shown}");
        let details = Baton::command(&scene.lab, &machine, &["group", "show", GROUP])?;
        ensure!(details.contains("was stopped by an operator"), "{details}");

        let output = Baton::command(&scene.lab, &machine, &["group", "start", GROUP])?;
        ensure!(output.contains("is running on"), "{output}");
        scene.wait_until_steady(TIMEOUT)?;
        ensure!(scene.system.failover_count(&scene.lab)? > epoch, "the epoch did not increase");
    }
    Ok(())
}

#[test]
fn a_command_that_is_undone_during_a_partition_never_takes_effect() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("undone", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let lab = &scene.lab;
    // The owner is not the leader, so its requests do not reach any log.
    let machine = &lab.nodes[owner];
    lab.network_faults().cut_off(&machine.name, &lab.backplanes())?;
    for command in [
        &["group", "stop", "--no-wait", GROUP][..],
        &["group", "start", "--no-wait", GROUP],
        &["standby", "--force", "--no-wait"],
        &["online"],
    ] {
        assert_refused(&scene, machine, command, "did not commit the command")?;
    }

    lab.network_faults().heal()?;
    scene.wait_until_steady(TIMEOUT)?;
    Baton::command(&scene.lab, &scene.lab.nodes[owner], &["online"])?;
    scene.wait_until_steady(TIMEOUT)?;
    ensure!(!scene.system.logs().contains("node put in standby mode"), "the undone command took effect");
    Ok(())
}

#[test]
fn a_stopped_group_stays_stopped_when_all_agents_start_again() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("group-stop-all", default_agents())?;
    scene.wait_until_steady(TIMEOUT)?;
    let machine = scene.lab.nodes[0].clone();
    Baton::command(&scene.lab, &machine, &["group", "stop", GROUP])?;
    scene.system.stop()?;
    scene.system.start(&scene.lab)?;
    wait::until(TIMEOUT, "the agents to replay the Raft log", || {
        let Some(status) = Baton::status(&scene.lab, &machine).ok().flatten() else { return Ok(false) };
        Ok(status["quorum"] == true && status["lease"]["held"] == true && group(&scene, &machine)?["stopped"] == true)
    })?;
    assert_group_down(&scene, &machine)?;
    Baton::command(&scene.lab, &machine, &["group", "start", GROUP])?;
    scene.wait_until_steady(TIMEOUT)?;
    Ok(())
}

#[test]
fn maintenance_prevents_moves_but_not_lease_expiry() -> Result<()> {
    let _lock = Exclusive::take()?;
    for scope in ["cluster", "node", "group"] {
        let mut scene = scene(&format!("maint-{scope}"), default_agents())?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (owner_machine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
        let name = owner_machine.name.clone();
        let options: &[&str] = match scope {
            "node" => &["--node", &name],
            "group" => &["--group", GROUP],
            _ => &[],
        };
        let set_maintenance =
            |mode, machine: &Machine| Baton::command(&scene.lab, machine, &[&["maintenance", mode], options].concat());
        let output = set_maintenance("on", &other)?;
        ensure!(output.contains("is in maintenance"), "{output}");
        assert_refused(&scene, &owner_machine, &["move", GROUP, &other.name], "maintenance")?;
        assert_refused(&scene, &owner_machine, &["standby", &name], "maintenance")?;
        ensure!(Baton::command(&scene.lab, &owner_machine, &["status"])?.contains("in maintenance"));
        // Every node records the event.
        for node in [owner, 1 - owner] {
            wait_for_events(&scene, node, &["an operator put ", " into maintenance"])?;
        }
        wait_until_serving(&scene, owner)?;

        scene.system.kill(owner)?;
        assert_group_down(&scene, &other)?;
        set_maintenance("off", &other)?;
        wait_until_serving(&scene, 1 - owner)?;
        scene.system.start(&scene.lab)?;
        scene.wait_until_steady(TIMEOUT)?;
    }
    Ok(())
}

#[test]
fn cleanup_and_restart_work_from_any_member() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("cleanup", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (owner_machine, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let arbiter = scene.lab.arbiter.clone().context("the lab has no arbiter")?;
    for machine in [&owner_machine, &other, &arbiter] {
        let output = Baton::command(&scene.lab, machine, &["group", "cleanup", GROUP])?;
        for node in [&owner_machine, &other] {
            ensure!(output.contains(&format!("{}: nothing to clean up", node.name)), "{output}");
        }
        let output = Baton::command(&scene.lab, machine, &["resource", "restart", GROUP, "vip"])?;
        ensure!(output.starts_with(&format!("{}: restarted vip", owner_machine.name)), "{output}");
        assert_refused(&scene, machine, &["resource", "restart", GROUP, "vipp"], "did you mean \"vip\"?")?;
    }
    wait_until_serving(&scene, owner)?;
    scene.system.kill(1 - owner)?;
    // The request times out until the node is detected as unreachable, and fails immediately
    // afterward.
    let output = Baton::command(&scene.lab, &owner_machine, &["group", "cleanup", GROUP])?;
    let reports = |reason: &str| output.contains(&format!("{}: {reason}", other.name));
    ensure!(reports("unreachable") || reports("timed out"), "{output}");
    Baton::command(&scene.lab, &owner_machine, &["group", "stop", GROUP])?;
    assert_refused(&scene, &owner_machine, &["resource", "restart", GROUP, "vip"], "is not running on any node")?;
    Ok(())
}
