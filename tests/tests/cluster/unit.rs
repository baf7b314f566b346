//! The agent as it is installed (docs/getting-started/install.md): systemd starts it by the shipped unit, replaces it, stops it, and starts it
//! again when it dies.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::entry::Cause;
use baton_host::clock;
use baton_lab::{
    baton::Baton,
    booted::Booted,
    lock::Exclusive,
    managed::Managed,
    records,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

use super::{
    EXCUSES, LIMIT, MILLISECOND, SERVED, hasty,
    restart::{both_probed, unnoticed},
    usual,
};

fn installed(name: &str, agents: Baton) -> Result<Scene> {
    both_probed(Scene::new(Spec::usual(name), Box::new(Managed::new(agents)), MILLISECOND)?)
}

/// The machine that owns the group, and the way into it.
fn owner(scene: &mut Scene) -> Result<(usize, Machine, Booted)> {
    let owner = scene.steady(LIMIT)?;
    let machine = scene.lab.nodes[owner].clone();
    let booted = Booted::of(&scene.lab, &machine)?;
    Ok((owner, machine, booted))
}

#[test]
fn a_reload_and_a_restart_by_systemd_are_not_noticed() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = installed("unit-restart", usual())?;
    let (_, machine, booted) = owner(&mut scene)?;
    let pid = || booted.property("baton", "MainPID");
    for _ in 0..2 {
        let before = pid()?;
        unnoticed(&mut scene, &machine, |_| booted.run(&["systemctl", "reload", "baton"]).map(drop))?;
        ensure!(pid()? == before, "a reload replaces the program, not the process");
        unnoticed(&mut scene, &machine, |_| booted.run(&["baton", "restart", "--exit"]).map(drop))?;
        ensure!(pid()? != before, "systemd started another process");
    }
    ensure!(booted.property("baton", "NRestarts")? == "2", "{}", booted.journal("baton"));
    // The keepers have ended, and nothing else was left.
    let group = booted.root().join("sys/fs/cgroup/system.slice/baton.service/cgroup.procs");
    wait::until(LIMIT, "the agent to be alone", || Ok(fs::read_to_string(&group)?.lines().count() == 1))?;
    Ok(())
}

#[test]
fn a_stop_gives_the_groups_away_and_a_start_takes_none() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = installed("unit-stop", usual())?;
    let (before, machine, booted) = owner(&mut scene)?;
    booted.run(&["systemctl", "stop", "baton"])?;
    ensure!(booted.property("baton", "Result")? == "success", "{}", booted.journal("baton"));
    scene.served_by_another(before, SERVED, LIMIT)?;
    let arbiter = scene.lab.arbiter.clone().context("the lab has an arbiter")?;
    wait::until(LIMIT, "the arbiter to have on record that the group was given away, not taken", || {
        Ok(records::of(&scene.lab, &arbiter)?.pop().is_some_and(|last| last.cause == Cause::Shutdown))
    })?;

    thread::sleep(Duration::from_millis(100));
    let (from, epoch) = (clock::now(), scene.system.takeovers(&scene.lab)?);
    let file = "/etc/baton/baton.toml";
    let valid = booted.run(&["cat", file])?;
    booted.write(file, 0o644, valid.replace("front0", "front9"))?;
    ensure!(booted.run(&["baton", "check", file]).is_err(), "`check` accepts an interface that does not exist");
    ensure!(booted.run(&["systemctl", "start", "baton"]).is_err(), "the start of an agent that cannot run succeeds");
    booted.run(&["systemctl", "stop", "baton"])?;
    booted.write(file, 0o644, valid)?;
    booted.run(&["systemctl", "start", "baton"])?;
    let now = scene.steady(LIMIT)?;
    ensure!(scene.lab.nodes[now].name != machine.name && scene.system.takeovers(&scene.lab)? == epoch);
    let to = clock::now() - 30 * MILLISECOND;
    let report = scene.probe.report(from, to);
    ensure!(report.lost == 0 || scene.stall.worst(from, to) > EXCUSES, "a client noticed the start: {report:?}");
    Ok(())
}

#[test]
fn an_agent_that_is_killed_is_replaced_at_once_and_started_again() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = installed("unit-killed", hasty())?;
    let (before, _, booted) = owner(&mut scene)?;
    scene.system.kill(before)?;
    scene.served_by_another(before, SERVED, LIMIT)?;
    // Nobody but systemd starts it.
    ensure!(scene.steady(LIMIT)? != before);
    ensure!(booted.property("baton", "NRestarts")? == "1", "{}", booted.journal("baton"));
    Ok(())
}
