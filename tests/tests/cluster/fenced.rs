//! A group whose storage both nodes can reach: the next owner starts nothing before the node that had it is fenced. The storage is one
//! file, and what writes to it outlives its agent.

use std::{collections::BTreeSet, fs, thread};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    ipmi::{Bmc, PASSWORD},
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Machine, Spec},
    wait,
};
use serde_json::Value;

use super::{LIMIT, MILLISECOND, STAYS, on_record, scene, serves, usual};

/// Writes the node's name into `data` again and again, until it is stopped or the folder is gone.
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

/// A cluster whose group has such storage. Returns its owner too, which writes.
fn writing(name: &str) -> Result<(Scene, usize)> {
    let agents = usual().placed_by("fence = [\"manual\"]\n").with_resources(RESOURCE).with_program("writer", WRITER);
    let mut scene = scene(name, agents)?;
    let owner = scene.steady(LIMIT)?;
    Ok((scene, owner))
}

/// Who has written, in order, each once a turn.
fn turns(scene: &Scene) -> Result<Vec<String>> {
    let text = fs::read_to_string(scene.lab.home().path().join("data")).context("nobody has written")?;
    let mut turns: Vec<String> = text.lines().map(str::to_owned).collect();
    turns.dedup();
    Ok(turns)
}

/// The group as the agent on a node tells it.
fn group(scene: &Scene, node: usize) -> Result<Value> {
    let status = Baton::status(&scene.lab, &scene.lab.nodes[node])?.context("the agent gives no answer")?;
    let groups = status["groups"].as_array().context("the status has groups")?;
    groups.iter().find(|g| g["name"] == GROUP).cloned().context("the status has the group")
}

/// The owner's agent dies, and what it had started writes on. Waits until the other node owns the group, and sees that it does not
/// start it.
fn die(scene: &mut Scene, owner: usize) -> Result<()> {
    let (dead, heir) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].clone());
    scene.system.kill(owner)?;
    wait::until(LIMIT, "the other node to wait for the fence", || {
        let group = group(scene, 1 - owner)?;
        Ok(group["owner"] == heir.name.as_str() && group["fence"]["node"] == dead.as_str())
    })?;
    thread::sleep(STAYS);
    ensure!(turns(scene)? == [dead.clone()], "it was started: {:?}", turns(scene)?);
    let shown = Baton::command(&scene.lab, &heir, &["group", "show", GROUP])?;
    ensure!(shown.contains(&format!("baton fence confirm {dead}")), "it does not say what to do: {shown}");
    Ok(())
}

#[test]
fn the_next_owner_waits_until_the_one_before_it_has_stopped() -> Result<()> {
    let _one = Exclusive::take()?;
    let (mut scene, owner) = writing("fence-itself")?;
    let names: Vec<String> = [owner, 1 - owner].map(|node| scene.lab.nodes[node].name.clone()).into();
    die(&mut scene, owner)?;
    let lab = &scene.lab;
    scene.system.start(lab)?;
    serves(&scene, 1 - owner)?;
    wait::until(LIMIT, "it to write", || Ok(turns(&scene)?.len() > 1))?;
    baton_lab::ensure_safe!(turns(&scene)? == names, "both have written: {:?}", turns(&scene)?);
    on_record(&scene, 1 - owner, &["waiting for fencing", "fenced"])?;

    // In a planned move the owner stops first, and nobody is waited for.
    Baton::command(&scene.lab, &scene.lab.nodes[owner], &["move", GROUP, &names[0]])?;
    serves(&scene, owner)?;
    wait::until(LIMIT, "it to write", || Ok(turns(&scene)?.len() > 2))?;
    ensure!(turns(&scene)?.len() == 3 && group(&scene, owner)?["fence"].is_null(), "{:?}", turns(&scene)?);
    Ok(())
}

#[test]
fn an_operators_word_is_a_fence() -> Result<()> {
    let _one = Exclusive::take()?;
    let (mut scene, owner) = writing("fence-word")?;
    let (dead, heir) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].clone());
    let said = Baton::command(&scene.lab, &heir, &["fence", "confirm", &dead])?;
    ensure!(said.contains("nothing to do"), "{said}");
    die(&mut scene, owner)?;
    // The machine is switched off.
    let pid = fs::read_to_string(scene.lab.home().path().join(format!("pid-{dead}")))?;
    let pid = rustix::process::Pid::from_raw(pid.trim().parse()?).context("a process")?;
    rustix::process::kill_process(pid, rustix::process::Signal::KILL)?;
    let said = Baton::command(&scene.lab, &heir, &["fence", "confirm", &dead])?;
    ensure!(said.contains(&format!("is no longer waiting for {dead} to be fenced")), "{said}");
    serves(&scene, 1 - owner)?;
    wait::until(LIMIT, "it to write", || Ok(turns(&scene)?.len() > 1))?;
    let written: BTreeSet<String> = turns(&scene)?.into_iter().collect();
    ensure!(written.len() == 2 && turns(&scene)?.len() == 2, "{:?}", turns(&scene)?);
    Ok(())
}

/// What a machine without power does: all that runs in its network ends.
fn unplug(machine: &Machine) -> String {
    format!(
        "[ \"$1\" = 0 ] || exit 0\nnet=\"net:[$(stat -L -c %i {})]\"\nfor p in /proc/[0-9]*; do\n\
         [ \"$(readlink \"$p/ns/net\")\" != \"$net\" ] || kill -9 \"${{p#/proc/}}\"\ndone",
        machine.ns.path().display()
    )
}

/// A cluster whose group writes, and whose nodes can be switched off. Returns its owner too, once it writes.
fn switchable(name: &str, stop_timeout: &str) -> Result<(Scene, usize, Vec<Bmc>)> {
    let lab = Lab::new(Spec::usual(name))?;
    let password = lab.home().path().join("password");
    fs::write(&password, PASSWORD)?;
    let (mut bmcs, mut devices) = (Vec::new(), String::new());
    for (number, node) in (0..).zip(&lab.nodes) {
        let bmc = Bmc::start(lab.home(), lab.client()?, &node.name, number)?;
        bmc.when_switched(&unplug(node))?;
        let keys = bmc.device(&password);
        devices.push_str(&format!("\n[[fence_device]]\nname = \"ipmi-{0}\"\nnodes = [\"{0}\"]\n{keys}", node.name));
        bmcs.push(bmc);
    }
    let resource = format!("{RESOURCE}stop_timeout = \"{stop_timeout}\"\n");
    let agents = usual().placed_by("fence = [\"device\"]\n").with_resources(&resource).with_program("writer", WRITER);
    let mut scene = Scene::around(lab, Box::new(agents.with_groups(&devices)), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    wait::until(LIMIT, "it to write", || Ok(turns(&scene).is_ok_and(|turns| turns.len() == 1)))?;
    Ok((scene, owner, bmcs))
}

#[test]
fn a_node_that_cannot_stop_its_storage_is_switched_off() -> Result<()> {
    let _one = Exclusive::take()?;
    let (scene, owner, bmcs) = switchable("fence-stuck", "2s")?;
    let names: Vec<String> = [owner, 1 - owner].map(|node| scene.lab.nodes[node].name.clone()).into();
    fs::write(scene.lab.home().path().join("hangs"), "")?;
    Baton::command(&scene.lab, &scene.lab.nodes[1 - owner], &["move", "--no-wait", GROUP, &names[1]])?;
    serves(&scene, 1 - owner)?;
    wait::until(LIMIT, "the other to write", || Ok(turns(&scene)?.len() > 1))?;
    baton_lab::ensure_safe!(turns(&scene)? == names, "both have written: {:?}", turns(&scene)?);
    on_record(&scene, 1 - owner, &["waiting for fencing", "fenced"])?;
    ensure!(bmcs[1 - owner].has_power()?, "the next owner was switched off");
    Ok(())
}

#[test]
fn a_dead_node_is_switched_off_before_the_next_owner_starts() -> Result<()> {
    let _one = Exclusive::take()?;
    let (mut scene, owner, bmcs) = switchable("fence-power", "20s")?;
    let names: Vec<String> = [owner, 1 - owner].map(|node| scene.lab.nodes[node].name.clone()).into();
    // Its writer lives on.
    scene.system.kill(owner)?;
    serves(&scene, 1 - owner)?;
    wait::until(LIMIT, "the other to write", || Ok(turns(&scene)?.len() > 1))?;
    baton_lab::ensure_safe!(turns(&scene)? == names, "both have written: {:?}", turns(&scene)?);
    on_record(&scene, 1 - owner, &["waiting for fencing", "fenced"])?;
    let history = Baton::command(&scene.lab, &scene.lab.nodes[1 - owner], &["fence", "history"])?;
    ensure!(history.contains("waiting for fencing"), "{history}");
    println!("{history}");
    wait::until(LIMIT, "the node to have power again", || bmcs[owner].has_power())?;
    ensure!(bmcs[1 - owner].has_power()?, "the next owner was switched off");
    Ok(())
}
