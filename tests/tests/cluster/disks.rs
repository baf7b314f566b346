//! Disks under the log that are full, hang, or die: what the cluster promised is kept, and the others' failover goes on.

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
    disk::{self, Disk, Halted},
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Machine, Spec},
    torn,
    trial::Fault,
    wait,
};

use super::{EXCUSES, LIMIT, MILLISECOND, SERVED, STAYS, fail_over, serves, usual, warned};

/// A cluster of which each voter has its data folder on a disk of its own.
fn scene(name: &str) -> Result<(Scene, Vec<Disk>)> {
    let lab = Lab::new(Spec::usual(name))?;
    let disks = Disk::under_logs(&lab)?;
    Ok((Scene::around(lab, Box::new(usual()), MILLISECOND)?, disks))
}

/// Uses up all room of a voter's disk; gives it back when the file is removed.
fn fill(folder: &Path) -> Result<PathBuf> {
    // What is still being made would fail, and give its room back.
    wait::until(LIMIT, "the log's next file", || {
        let entries = fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
        let names = entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned());
        let logs: Vec<_> = names.filter(|name| name.starts_with("log-")).collect();
        Ok(logs.len() >= 2 && !logs.iter().any(|name| name.contains(".new")))
    })?;
    disk::fill(folder)
}

#[test]
fn an_owner_whose_disk_hangs_goes_on_and_is_replaced_when_it_dies() -> Result<()> {
    let _one = Exclusive::take()?;
    let (mut scene, _disks) = scene("disk-hangs")?;
    let owner = scene.steady(LIMIT)?;
    let machine = scene.lab.nodes[owner].clone();
    let halted = Halted::new(&Baton::data(&scene.lab, &machine))?;
    // Something for the log to write.
    let other = scene.lab.nodes[1 - owner].clone();
    let from = clock::now();
    Baton::command(&scene.lab, &other, &["maintenance", "on", "--node", &other.name])?;
    warned(&scene, &machine, "has not responded for")?;
    // The next program would not run before the disk answers.
    let refused = Baton::command(&scene.lab, &machine, &["restart"]).err().context("it restarts and is gone")?;
    ensure!(format!("{refused:#}").contains("is blocked on disk I/O"), "{refused:#}");
    thread::sleep(STAYS);
    let report = scene.probe.report(from, clock::now() - SERVED);
    let stall = scene.stall.worst(from, clock::now());
    ensure!(report.lost == 0 || stall > EXCUSES, "a client noticed the disk: {report:?}");
    Baton::command(&scene.lab, &other, &["maintenance", "off", "--node", &other.name])?;

    scene.lab.wires().cut_off(&machine.name, &scene.lab.networks())?;
    scene.served_by_another(owner, SERVED, LIMIT).with_context(|| scene.system.logs())?;
    drop(halted);
    scene.lab.wires().heal()?;
    ensure!(scene.steady(LIMIT)? == 1 - owner, "what hung has not taken note of the change");
    Ok(())
}

#[test]
fn a_group_does_not_stay_with_a_new_owner_whose_disk_hangs() -> Result<()> {
    let _one = Exclusive::take()?;
    let lab = Lab::new(Spec { nodes: 3, spare: true, ..Spec::usual("disk-heir") })?;
    let _disks = Disk::under_logs(&lab)?;
    let mut scene = Scene::around(lab, Box::new(usual()), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    // Among equal nodes, the one with the lowest number takes over. Its idle log has not noticed the disk yet.
    let heir = usize::from(owner == 0);
    let _halted = Halted::new(&Baton::data(&scene.lab, &scene.lab.nodes[heir]))?;
    scene.lab.wires().cut_off(&scene.lab.nodes[owner].name, &scene.lab.networks())?;
    let next = scene.served_by_another(owner, SERVED, LIMIT).with_context(|| scene.system.logs())?;
    ensure!(next != heir, "the node with the hung disk serves");
    Ok(())
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_and_groups_can_move() -> Result<()> {
    let _one = Exclusive::take()?;
    let (mut scene, _disks) = scene("disk-leader")?;
    let owner = scene.steady(LIMIT)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    let leader = |of: &Machine| -> Result<Option<String>> {
        Ok(Baton::status(&scene.lab, of)?.and_then(|s| s["leader"].as_str().map(str::to_owned)))
    };
    let name = leader(&machines[owner])?.context("there is a leader")?;
    let led = machines.iter().find(|m| m.name == name).context("it is one of the voters")?;
    let halted = Halted::new(&Baton::data(&scene.lab, led))?;
    // Something for the log to write; whether it is committed is not asked. The leader may be the arbiter, which serves
    // no group: the order is about the standby.
    let standby = &machines[1 - owner].name;
    let order = ["maintenance", "on", "--node", standby];
    let mut ordered = Baton::order(&scene.lab, led, &order)?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let others: Vec<&Machine> = machines.iter().filter(|m| m.name != name).collect();
    wait::until(LIMIT, "another leader", || {
        Ok(others
            .iter()
            .map(|m| leader(m))
            .collect::<Result<Vec<_>>>()?
            .iter()
            .all(|l| l.as_ref().is_some_and(|l| *l != name)))
    })?;
    drop(halted);
    ordered.wait()?;
    Baton::command(&scene.lab, others[0], &["maintenance", "off", "--node", standby])?;
    ensure!(scene.steady(LIMIT)? == owner, "the group moved for it");
    Ok(())
}

#[test]
fn on_full_disks_the_cluster_fails_over_and_a_start_says_what_is_missing() -> Result<()> {
    let _one = Exclusive::take()?;
    let (mut scene, _disks) = scene("disk-full")?;
    let before = scene.steady(LIMIT)?;
    let machines: Vec<Machine> = scene.lab.voters().cloned().collect();
    let fillers: Vec<PathBuf> = machines.iter().map(|m| fill(&Baton::data(&scene.lab, m))).collect::<Result<_>>()?;

    // The log's files were made ahead of time.
    scene.lab.wires().cut_off(&machines[before].name, &scene.lab.networks())?;
    let owner = scene.served_by_another(before, SERVED, LIMIT)?;
    scene.lab.wires().heal()?;
    scene.steady(LIMIT)?;

    // A start has to write down that it is one.
    let (standby, folder) = (before, Baton::data(&scene.lab, &machines[before]));
    let incarnation = fs::read_to_string(folder.join("incarnation"))?;
    scene.system.kill(standby)?;
    scene.system.start(&scene.lab)?;
    wait::until(LIMIT, "the new agent to give up", || {
        Ok(!scene.system.process(standby).context("it was started")?.is_running())
    })?;
    let said = scene.system.process(standby).context("it was started")?.output();
    ensure!(said.contains("incarnation") && said.contains("No space left on device"), "{said}");
    ensure!(fs::read_to_string(folder.join("incarnation"))? == incarnation, "the number of starts was lost");
    serves(&scene, owner)?;

    fillers.iter().try_for_each(fs::remove_file)?;
    scene.system.start(&scene.lab)?;
    ensure!(scene.steady(LIMIT)? == owner);
    fail_over(&mut scene, Fault::CutOff)?;
    Ok(())
}

#[test]
fn an_owner_whose_disk_dies_gives_up_and_another_takes_over() -> Result<()> {
    gives_up("disk-dies", Disk::cut)
}

#[test]
fn an_owner_whose_disk_becomes_read_only_gives_up_and_another_takes_over() -> Result<()> {
    gives_up("disk-read-only", disk::fail)
}

fn gives_up(name: &str, harm: fn(&Path) -> Result<()>) -> Result<()> {
    let _one = Exclusive::take()?;
    let (mut scene, _disks) = scene(name)?;
    let owner = scene.steady(LIMIT)?;
    let other = scene.lab.nodes[1 - owner].clone();
    harm(&Baton::data(&scene.lab, &scene.lab.nodes[owner]))?;
    // The next entry finds out.
    Baton::command(&scene.lab, &other, &["maintenance", "on", "--node", &other.name])?;
    Baton::command(&scene.lab, &other, &["maintenance", "off", "--node", &other.name])?;
    scene.served_by_another(owner, SERVED, LIMIT).with_context(|| scene.system.logs())?;
    wait::until(LIMIT, "the agent to end", || {
        Ok(!scene.system.process(owner).context("it was started")?.is_running())
    })?;
    let said = scene.system.process(owner).context("it was started")?.output();
    ensure!(said.contains("cannot write the Raft log") && said.contains("the Raft log failed"), "{said}");
    Ok(())
}

#[test]
fn a_damaged_log_is_refused_with_the_way_out_and_left_as_it_is() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = super::scene("disk-damaged", usual())?;
    let owner = scene.steady(LIMIT)?;
    let standby = 1 - owner;
    scene.system.kill(standby)?;
    let folder = Baton::data(&scene.lab, &scene.lab.nodes[standby]);
    let segments = torn::segments(&folder)?;
    let first = segments.first().context("there is a log")?;
    let mut bytes = Vec::new();
    File::open(first)?.read_to_end(&mut bytes)?;
    // Well inside of what was acknowledged.
    bytes[100] ^= 1;
    fs::write(first, &bytes)?;

    scene.system.start(&scene.lab)?;
    wait::until(LIMIT, "the agent to give up", || {
        Ok(!scene.system.process(standby).context("it was started")?.is_running())
    })?;
    let said = scene.system.process(standby).context("it was started")?.output();
    ensure!(said.contains("is corrupt at byte") && said.contains("To rejoin"), "{said}");
    ensure!(fs::read(first)? == bytes, "the damaged log was changed");
    serves(&scene, owner)?;
    Ok(())
}
