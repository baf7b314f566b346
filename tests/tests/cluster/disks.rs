//! Tests full, hung and failed disks under the Raft log. The cluster must stay safe, and the other
//! members must still be able to fail over.

use std::{
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
    process::Stdio,
    thread,
};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::Baton,
    disk::{self, Disk, FrozenFilesystem},
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    torn_write,
    trial::Fault,
    wait,
};

use super::{QUIET_PERIOD, STEADY_WINDOW, TIMEOUT, default_agents, fail_over, wait_for_warning, wait_until_serving};

/// Starts a cluster in which each member has its data directory on a separate disk.
fn scene(name: &str) -> Result<(Scene, Vec<Disk>)> {
    let builder = Scene::builder(Spec::standard(name))?;
    let disks = Disk::for_raft_logs(&builder.lab)?;
    Ok((builder.start(Box::new(default_agents()))?, disks))
}

/// Fills a member's disk. Removing the returned file frees the space.
fn fill(dir: &Path) -> Result<PathBuf> {
    // A log segment that is still being allocated would fail and release its space.
    wait::until(TIMEOUT, "the next log segment", || {
        let entries = fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
        let names = entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned());
        let logs: Vec<_> = names.filter(|name| name.starts_with("log-")).collect();
        Ok(logs.len() >= 2 && !logs.iter().any(|name| name.contains(".new")))
    })?;
    disk::fill(dir)
}

#[test]
fn owner_with_a_hung_disk_keeps_serving_and_fails_over_when_cut_off() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let (mut scene, _disks) = scene("disk-hangs")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let machine = scene.lab.nodes[owner].clone();
        let halted = FrozenFilesystem::new(&Baton::data_dir(&scene.lab, &machine))?;
        // Cause a write to the Raft log.
        let other = scene.lab.nodes[1 - owner].clone();
        let from = clock::now();
        Baton::command(&scene.lab, &other, &["maintenance", "on", "--node", &other.name])?;
        wait_for_warning(&scene, &machine, "has not responded for")?;
        // A reload is refused, because the new agent could not start until the disk responds.
        let refused = Baton::command(&scene.lab, &machine, &["restart"])
            .err()
            .context("the reload was accepted despite the hung disk")?;
        ensure!(format!("{refused:#}").contains("is blocked on disk I/O"), "{refused:#}");
        thread::sleep(QUIET_PERIOD);
        scene.ensure_no_probe_lost("the hung disk", from, clock::now() - STEADY_WINDOW)?;
        Baton::command(&scene.lab, &other, &["maintenance", "off", "--node", &other.name])?;

        scene.lab.network_faults().cut_off(&machine.name, &scene.lab.networks())?;
        scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).with_context(|| scene.system.logs())?;
        drop(halted);
        scene.lab.network_faults().heal()?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner, "the old owner has not applied the failover");
        Ok(())
    })
}

#[test]
fn a_group_does_not_stay_with_a_new_owner_whose_disk_hangs() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { nodes: 3, spare: true, ..Spec::standard("disk-heir") })?;
    let _disks = Disk::for_raft_logs(&builder.lab)?;
    let mut scene = builder.start(Box::new(default_agents()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    // Among equal nodes, the one with the lowest ID takes over. Its idle log has not detected the
    // hung disk yet.
    let successor = usize::from(owner == 0);
    let _halted = FrozenFilesystem::new(&Baton::data_dir(&scene.lab, &scene.lab.nodes[successor]))?;
    scene.lab.network_faults().cut_off(&scene.lab.nodes[owner].name, &scene.lab.networks())?;
    let next = scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).with_context(|| scene.system.logs())?;
    ensure!(next != successor, "the node with the hung disk serves");
    Ok(())
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_and_groups_can_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _disks) = scene("disk-leader")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    let leader = |of: &Machine| -> Result<Option<String>> {
        Ok(Baton::status(&scene.lab, of)?.and_then(|s| s["leader"].as_str().map(str::to_owned)))
    };
    let name = leader(&machines[owner])?.context("there is no leader")?;
    let leader_machine = machines.iter().find(|m| m.name == name).context("the leader is not a member")?;
    let halted = FrozenFilesystem::new(&Baton::data_dir(&scene.lab, leader_machine))?;
    // Cause a write to the Raft log, whether or not it is committed. The request names the standby,
    // because the leader may be the arbiter.
    let standby = &machines[1 - owner].name;
    let arguments = ["maintenance", "on", "--node", standby];
    let mut child = Baton::build_command(&scene.lab, leader_machine, &arguments)?
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let others: Vec<&Machine> = machines.iter().filter(|m| m.name != name).collect();
    wait::until(TIMEOUT, "another leader", || {
        Ok(others
            .iter()
            .map(|m| leader(m))
            .collect::<Result<Vec<_>>>()?
            .iter()
            .all(|l| l.as_ref().is_some_and(|l| *l != name)))
    })?;
    drop(halted);
    child.wait()?;
    Baton::command(&scene.lab, others[0], &["maintenance", "off", "--node", standby])?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the change of leader moved the group");
    Ok(())
}

#[test]
fn full_disks_allow_a_failover_and_a_start() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _disks) = scene("disk-full")?;
    let before = scene.wait_until_steady(TIMEOUT)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    machines.iter().try_for_each(|m| fill(&Baton::data_dir(&scene.lab, m)).map(drop))?;

    // The failover works because log segments are preallocated.
    scene.lab.network_faults().cut_off(&machines[before].name, &scene.lab.networks())?;
    let owner = scene.wait_for_other_owner(before, STEADY_WINDOW, TIMEOUT)?;
    scene.lab.network_faults().heal()?;
    scene.wait_until_steady(TIMEOUT)?;

    // A starting agent must persist its new incarnation.
    let (standby, dir) = (before, Baton::data_dir(&scene.lab, &machines[before]));
    let incarnation = || anyhow::Ok(fs::read_to_string(dir.join("incarnation"))?.trim().parse::<u64>()?);
    let last = incarnation()?;
    scene.system.kill(standby)?;
    // The agent's end has freed the block with which it measures its disk.
    disk::fill(&dir)?;
    scene.system.start(&scene.lab)?;
    ensure!(scene.wait_until_steady(TIMEOUT).with_context(|| scene.system.logs())? == owner);
    ensure!(incarnation()? == last + 1, "the incarnation is {} after {last}", incarnation()?);
    fail_over(&mut scene, Fault::CutOff)?;
    Ok(())
}

#[test]
fn owner_with_a_failed_disk_exits_and_fails_over() -> Result<()> {
    assert_failover_after_disk_fault("disk-dies", Disk::cut_power)
}

#[test]
fn owner_with_a_read_only_disk_exits_and_fails_over() -> Result<()> {
    assert_failover_after_disk_fault("disk-read-only", disk::fail)
}

fn assert_failover_after_disk_fault(name: &str, break_disk: fn(&Path) -> Result<()>) -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _disks) = scene(name)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let other = scene.lab.nodes[1 - owner].clone();
    break_disk(&Baton::data_dir(&scene.lab, &scene.lab.nodes[owner]))?;
    // The next log entry detects the failure.
    Baton::command(&scene.lab, &other, &["maintenance", "on", "--node", &other.name])?;
    Baton::command(&scene.lab, &other, &["maintenance", "off", "--node", &other.name])?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).with_context(|| scene.system.logs())?;
    wait::until(TIMEOUT, "the agent to exit", || {
        Ok(!scene.system.process(owner).context("the agent was not started")?.is_running())
    })?;
    let output = scene.system.process(owner).context("the agent was not started")?.output();
    ensure!(output.contains("cannot write the Raft log") && output.contains("the Raft log failed"), "{output}");
    Ok(())
}

#[test]
fn corrupt_log_is_refused_with_a_remedy_and_not_modified() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = super::scene("disk-damaged", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let standby = 1 - owner;
    scene.system.kill(standby)?;
    let dir = Baton::data_dir(&scene.lab, &scene.lab.nodes[standby]);
    let segments = torn_write::segments(&dir)?;
    let first = segments.first().context("there is no log segment")?;
    let mut bytes = Vec::new();
    File::open(first)?.read_to_end(&mut bytes)?;
    // This byte is well inside the acknowledged entries.
    bytes[100] ^= 1;
    fs::write(first, &bytes)?;

    scene.system.start(&scene.lab)?;
    wait::until(TIMEOUT, "the agent to exit", || {
        Ok(!scene.system.process(standby).context("the agent was not started")?.is_running())
    })?;
    let output = scene.system.process(standby).context("the agent was not started")?.output();
    ensure!(output.contains("is corrupt at byte") && output.contains("To rejoin"), "{output}");
    ensure!(fs::read(first)? == bytes, "the damaged log was changed");
    wait_until_serving(&scene, owner)?;
    Ok(())
}
