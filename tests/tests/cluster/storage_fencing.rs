//! Tests groups with shared storage: the new owner starts nothing until the old owner is fenced.
//! The storage is one file, and its writer outlives the agent.

use std::{collections::BTreeSet, fs, thread};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    ipmi::{Bmc, PASSWORD},
    lock::Exclusive,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};
use serde_json::Value;

use super::{QUIET_PERIOD, TIMEOUT, default_agents, scene, wait_for_events, wait_until_serving};

/// Appends the node's name to `data` in a loop, until it is stopped or the directory is removed.
const WRITER: &str = r#"#!/bin/sh
D=$(dirname "$0")
pid=$D/pid-$BATON_NODE
case $1 in
monitor) [ -e "$pid" ] && kill -0 "$(cat "$pid")" 2>/dev/null || exit 7;;
start) setsid sh -c 'while echo "$1" >>"$2/data"; do sleep 0.02; done' writer "$BATON_NODE" "$D" >/dev/null 2>&1 &
    echo $! >"$pid";;
stop) [ -e "$pid" ] || exit 0
    [ ! -e "$D/hangs" ] || sleep 600
    while kill "$(cat "$pid")" 2>/dev/null; do sleep 0.05; done
    rm -f "$pid";;
esac
"#;

const RESOURCE: &str = r#"
[[group.resource]]
name = "data"
kind = "script"
command = "{lab}/writer"
"#;

/// Starts a cluster whose group runs [`WRITER`], and returns it with the owner.
fn cluster_with_writer(name: &str) -> Result<(Scene, usize)> {
    let agents = default_agents()
        .with_group_settings("fence = [\"manual\"]\n")
        .with_resources(RESOURCE)
        .with_script("writer", WRITER);
    let mut scene = scene(name, agents)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    Ok((scene, owner))
}

/// Returns the nodes that have written, in order, without consecutive repeats.
fn writers(scene: &Scene) -> Result<Vec<String>> {
    let text = fs::read_to_string(scene.lab.dir().path().join("data")).context("no node has written")?;
    let mut turns: Vec<String> = text.lines().map(str::to_owned).collect();
    turns.dedup();
    Ok(turns)
}

/// Returns the group's status on a node.
fn group(scene: &Scene, node: usize) -> Result<Value> {
    let status = Baton::status(&scene.lab, &scene.lab.nodes[node])?.context("the agent does not respond")?;
    let groups = status["groups"].as_array().context("the status has no groups")?;
    groups.iter().find(|g| g["name"] == GROUP).cloned().context("the group is missing from the status")
}

/// Kills the owner's agent while its writer keeps running. Checks that the other node becomes the
/// owner but does not start the group.
fn kill_owner_and_expect_fence_wait(scene: &mut Scene, owner: usize) -> Result<()> {
    let (dead, successor) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].clone());
    scene.system.kill(owner)?;
    wait::until(TIMEOUT, "the other node to wait for the fence", || {
        let group = group(scene, 1 - owner)?;
        Ok(group["owner"] == successor.name.as_str() && group["fence"]["node"] == dead.as_str())
    })?;
    thread::sleep(QUIET_PERIOD);
    ensure!(writers(scene)? == [dead.clone()], "the group started before the fence: {:?}", writers(scene)?);
    let shown = Baton::command(&scene.lab, &successor, &["group", "show", GROUP])?;
    ensure!(shown.contains(&format!("baton fence confirm {dead}")), "the remedy is missing: {shown}");
    Ok(())
}

#[test]
fn new_owner_waits_until_the_old_owner_has_stopped() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = cluster_with_writer("fence-itself")?;
    let names: Vec<String> = [owner, 1 - owner].map(|node| scene.lab.nodes[node].name.clone()).into();
    kill_owner_and_expect_fence_wait(&mut scene, owner)?;
    let lab = &scene.lab;
    scene.system.start(lab)?;
    wait_until_serving(&scene, 1 - owner)?;
    wait::until(TIMEOUT, "the owner to write", || Ok(writers(&scene)?.len() > 1))?;
    baton_lab::ensure_safe!(writers(&scene)? == names, "both have written: {:?}", writers(&scene)?);
    wait_for_events(&scene, 1 - owner, &["waiting for fencing", "fenced"])?;

    // In a planned move, the old owner stops first, so no fence is needed.
    Baton::command(&scene.lab, &scene.lab.nodes[owner], &["move", GROUP, &names[0]])?;
    wait_until_serving(&scene, owner)?;
    wait::until(TIMEOUT, "the owner to write", || Ok(writers(&scene)?.len() > 2))?;
    ensure!(writers(&scene)?.len() == 3 && group(&scene, owner)?["fence"].is_null(), "{:?}", writers(&scene)?);
    Ok(())
}

#[test]
fn manual_confirmation_counts_as_a_fence() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = cluster_with_writer("fence-word")?;
    let (dead, successor) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].clone());
    let output = Baton::command(&scene.lab, &successor, &["fence", "confirm", &dead])?;
    ensure!(output.contains("nothing to do"), "{output}");
    kill_owner_and_expect_fence_wait(&mut scene, owner)?;
    // Simulate powering off the machine.
    let pid = fs::read_to_string(scene.lab.dir().path().join(format!("pid-{dead}")))?;
    let pid = rustix::process::Pid::from_raw(pid.trim().parse()?).context("invalid PID")?;
    rustix::process::kill_process(pid, rustix::process::Signal::KILL)?;
    let output = Baton::command(&scene.lab, &successor, &["fence", "confirm", &dead])?;
    ensure!(output.contains(&format!("is no longer waiting for {dead} to be fenced")), "{output}");
    wait_until_serving(&scene, 1 - owner)?;
    wait::until(TIMEOUT, "the owner to write", || Ok(writers(&scene)?.len() > 1))?;
    let written: BTreeSet<String> = writers(&scene)?.into_iter().collect();
    ensure!(written.len() == 2 && writers(&scene)?.len() == 2, "{:?}", writers(&scene)?);
    Ok(())
}

/// Returns a script that simulates a power-off by killing all processes in a machine's network
/// namespace.
fn power_off_script(machine: &Machine) -> String {
    format!(
        "[ \"$1\" = 0 ] || exit 0\nnet=\"net:[$(stat -L -c %i {})]\"\nfor p in /proc/[0-9]*; do\n\
         [ \"$(readlink \"$p/ns/net\")\" != \"$net\" ] || kill -9 \"${{p#/proc/}}\"\ndone",
        machine.ns.path().display()
    )
}

/// Starts a cluster whose nodes have IPMI fence devices, and returns it once the owner is writing.
fn cluster_with_fence_devices(name: &str, stop_timeout: &str) -> Result<(Scene, usize, Vec<Bmc>)> {
    let builder = Scene::builder(Spec::standard(name))?;
    let password = builder.lab.dir().path().join("password");
    fs::write(&password, PASSWORD)?;
    let (mut bmcs, mut devices) = (Vec::new(), String::new());
    for (number, node) in (0..).zip(&builder.lab.nodes) {
        let bmc = Bmc::start(builder.lab.dir(), builder.lab.client()?, &node.name, number)?;
        bmc.on_power_change(&power_off_script(node))?;
        let keys = bmc.fence_device_config(&password);
        devices.push_str(&format!("\n[[fence_device]]\nname = \"ipmi-{0}\"\nnodes = [\"{0}\"]\n{keys}", node.name));
        bmcs.push(bmc);
    }
    let resource = format!("{RESOURCE}stop_timeout = \"{stop_timeout}\"\n");
    let agents = default_agents()
        .with_group_settings("fence = [\"device\"]\n")
        .with_resources(&resource)
        .with_script("writer", WRITER);
    let mut scene = builder.start(Box::new(agents.with_groups(&devices)))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    wait::until(TIMEOUT, "the owner to write", || Ok(writers(&scene).is_ok_and(|turns| turns.len() == 1)))?;
    Ok((scene, owner, bmcs))
}

#[test]
fn node_that_cannot_stop_its_storage_is_powered_off() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (scene, owner, bmcs) = cluster_with_fence_devices("fence-stuck", "2s")?;
    let names: Vec<String> = [owner, 1 - owner].map(|node| scene.lab.nodes[node].name.clone()).into();
    fs::write(scene.lab.dir().path().join("hangs"), "")?;
    Baton::command(&scene.lab, &scene.lab.nodes[1 - owner], &["move", "--no-wait", GROUP, &names[1]])?;
    wait_until_serving(&scene, 1 - owner)?;
    wait::until(TIMEOUT, "the new owner to write", || Ok(writers(&scene)?.len() > 1))?;
    baton_lab::ensure_safe!(writers(&scene)? == names, "both have written: {:?}", writers(&scene)?);
    wait_for_events(&scene, 1 - owner, &["waiting for fencing", "fenced"])?;
    ensure!(bmcs[1 - owner].has_power()?, "the new owner was powered off");
    Ok(())
}

#[test]
fn dead_node_is_powered_off_before_the_new_owner_starts() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner, bmcs) = cluster_with_fence_devices("fence-power", "20s")?;
    let names: Vec<String> = [owner, 1 - owner].map(|node| scene.lab.nodes[node].name.clone()).into();
    // The writer keeps running after the agent is killed.
    scene.system.kill(owner)?;
    wait_until_serving(&scene, 1 - owner)?;
    wait::until(TIMEOUT, "the new owner to write", || Ok(writers(&scene)?.len() > 1))?;
    baton_lab::ensure_safe!(writers(&scene)? == names, "both have written: {:?}", writers(&scene)?);
    wait_for_events(&scene, 1 - owner, &["waiting for fencing", "fenced"])?;
    let history = Baton::command(&scene.lab, &scene.lab.nodes[1 - owner], &["fence", "history"])?;
    ensure!(history.contains("waiting for fencing"), "{history}");
    println!("{history}");
    wait::until(TIMEOUT, "the node to have power again", || bmcs[owner].has_power())?;
    ensure!(bmcs[1 - owner].has_power()?, "the new owner was powered off");
    Ok(())
}

#[test]
fn a_forced_reboot_of_the_owner_does_not_race_with_the_automatic_power_on() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (scene, owner, bmcs) = cluster_with_fence_devices("fence-reboot", "20s")?;
    let names: Vec<String> = [owner, 1 - owner].map(|node| scene.lab.nodes[node].name.clone()).into();
    Baton::command(&scene.lab, &scene.lab.nodes[1 - owner], &["fence", "reboot", "--force", "--yes", &names[0]])?;
    wait_until_serving(&scene, 1 - owner)?;
    wait::until(TIMEOUT, "the new owner to write", || Ok(writers(&scene)?.len() > 1))?;
    baton_lab::ensure_safe!(writers(&scene)? == names, "both have written: {:?}", writers(&scene)?);
    // The new owner's fence may have powered the node off once more.
    wait::until(TIMEOUT, "both nodes to have power", || Ok(bmcs[0].has_power()? && bmcs[1].has_power()?))
}
