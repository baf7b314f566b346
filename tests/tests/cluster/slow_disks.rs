//! Disks that need a long time for each write. A failover must repeat neither proposals nor elections.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, process::Proc, scene::Scene, topology::Machine};

use super::{STEADY_WINDOW, TIMEOUT, default_agents, scene, wait_for_warning};

const WRITE_MS: u64 = 700;
/// The conclusion, the assignment, and the first entry of a new leader.
const ENTRIES_MAX: u64 = 3;

/// Delays every sync of a member's Raft log, until the returned process ends.
fn slow_down(scene: &mut Scene, machine: &Machine) -> Result<Proc> {
    let agent = match scene.lab.node(&machine.name) {
        Some(node) => scene.system.process(node),
        None => scene.system.arbiter_process(),
    };
    let mut command = Command::new("strace");
    command.args(["--trace=fdatasync", &format!("--inject=fdatasync:delay_exit={WRITE_MS}ms")]);
    for thread in fs::read_dir(format!("/proc/{}/task", agent.context("no agent runs")?.pid()))?.flatten() {
        if fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.starts_with("baton-log")) {
            command.arg("-p").arg(thread.file_name());
        }
    }
    Proc::spawn(scene.lab.dir(), &machine.ns, &format!("strace-{}", machine.name), command)
}

/// Returns the number at a JSON pointer in a member's status.
fn figure(scene: &Scene, machine: &Machine, pointer: &str) -> Result<u64> {
    let status = Baton::status(&scene.lab, machine)?.context("the agent does not respond")?;
    status.pointer(pointer).and_then(serde_json::Value::as_u64).with_context(|| format!("no {pointer} in {status}"))
}

/// `choose` gets the leader, which is the standby, then the arbiter and the owner.
fn fail_over_with_slow_disks(name: &str, choose: fn(&[Machine]) -> &[Machine]) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene(name, default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (standby, arbiter) = (scene.lab.nodes[1 - owner].clone(), scene.lab.arbiter.clone().context("no arbiter")?);
    Baton::wait_for_status(&scene.lab, &standby, "the standby to lead", |it| it["leader"] == standby.name.as_str())?;
    let promised = figure(&scene, &standby, "/lease/failover/time_ns")?;

    let members = [standby.clone(), arbiter, scene.lab.nodes[owner].clone()];
    let _delays = choose(&members).iter().map(|it| slow_down(&mut scene, it)).collect::<Result<Vec<_>>>()?;
    choose(&members).iter().try_for_each(|it| wait_for_warning(&scene, it, "which delays every failover"))?;
    Baton::wait_for_status(&scene.lab, &standby, "the promised time to include a write", |it| {
        it["lease"]["failover"]["time_ns"].as_u64() >= Some(promised + WRITE_MS * 1_000_000)
    })?;

    let (term, applied) = (figure(&scene, &standby, "/term")?, figure(&scene, &standby, "/applied")?);
    scene.lab.network_faults().cut_off(&members[2].name, &scene.lab.networks())?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).with_context(|| scene.system.logs())?;
    // A command is committed after every entry that the failover has appended.
    Baton::command(&scene.lab, &standby, &["maintenance", "on", "--node", &members[2].name])?;
    let terms = figure(&scene, &standby, "/term")? - term;
    let entries = figure(&scene, &standby, "/applied")? - applied - 1;
    ensure!(terms <= 1 && entries <= ENTRIES_MAX, "{terms} elections and {entries} entries\n{}", scene.system.logs());
    Ok(())
}

#[test]
fn a_slow_leader_repeats_nothing_in_a_failover() -> Result<()> {
    fail_over_with_slow_disks("slow-leader", |members| &members[..1])
}

#[test]
fn nothing_is_repeated_for_a_slow_arbiter() -> Result<()> {
    fail_over_with_slow_disks("slow-arbiter", |members| &members[1..2])
}

#[test]
fn members_that_are_all_slow_repeat_nothing() -> Result<()> {
    fail_over_with_slow_disks("slow-members", |members| members)
}
