//! `baton member add`, `remove` and `replace`, each with `baton cluster join` on the new machine.

use std::fs;

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    load::{
        server,
        stage::{Proxied, Stage},
    },
    lock::Exclusive,
    topology::Spec,
    wait,
};

use super::{TIMEOUT, agents, configuration, file, member, refused, run, spawn, succeeds, under_load, wait_for_output};

fn start(spec: Spec, agents: Baton) -> Result<(Stage, usize)> {
    let mut stage = Stage::new(spec, Box::new(agents.with_drain_timeout(1)), Proxied::No)?;
    let owner = stage.wait_until_steady(TIMEOUT)?;
    Ok((stage, owner))
}

/// Removes everything that Baton has stored on a machine.
fn wipe(stage: &Stage, position: usize) -> Result<()> {
    for name in ["data", "bpf/baton"] {
        fs::remove_dir_all(file(stage, position, name)).ok();
    }
    ["baton.toml", "cluster.key"].iter().try_for_each(|name| Ok(fs::remove_file(file(stage, position, name))?))
}

/// Runs a command on `host`, and the `join` command that it prints on `new`. The first attempt is
/// killed once it has printed its token.
fn invite(stage: &mut Stage, host: usize, arguments: &[&str], new: usize) -> Result<()> {
    let mut first = spawn(stage, host, arguments)?;
    wait_for_output(&mut first, "baton cluster join ")?;
    first.kill()?;
    let mut command = spawn(stage, host, arguments)?;
    let printed = wait_for_output(&mut command, "baton cluster join ")?;
    let dirs = [("data_dir", "data"), ("run_dir", "run"), ("bpffs", "bpf")];
    let dirs = dirs.map(|(key, dir)| format!("--set={key}={}", file(stage, new, dir).display()));
    let join = ["cluster", "join"].into_iter().chain(printed.split(' ')).chain(dirs.iter().map(String::as_str));
    run(stage, new, &join.collect::<Vec<_>>())?;
    stage.system.start(&stage.lab)?;
    if configuration(stage, new)?.contains("two_nodes") {
        // A node of a pair exits once before it copies the log, and systemd restarts it.
        wait::until(TIMEOUT, "the restart", || stage.system.start(&stage.lab).map(|()| !command.is_running()))?;
    }
    ensure!(succeeds(&mut command)?, "{}", command.output());
    stage.wait_until_steady(TIMEOUT).map(drop)
}

fn add(stage: &mut Stage, host: usize, new: usize) -> Result<()> {
    let machine = member(stage, new);
    let addresses: Vec<String> = machine.backplane.iter().map(ToString::to_string).collect();
    let spec = format!("{}={}", machine.name, addresses.join(","));
    let role: &[&str] = if stage.lab.is_node(&machine) { &[] } else { &["--arbiter"] };
    wipe(stage, new)?;
    invite(stage, host, &[&["member", "add", &spec], role].concat(), new)
}

/// Removes a member, and keeps the lab from starting its agent again.
fn remove(stage: &mut Stage, host: usize, old: usize) -> Result<()> {
    let name = member(stage, old).name;
    run(stage, host, &["member", "remove", &name])?;
    let text = configuration(stage, host)?;
    ensure!(!text.contains(&format!("\"{name}\"")), "{text}");
    stage.system.kill(old)?;
    Ok(fs::write(file(stage, old, "baton.toml"), text)?)
}

fn kill_and_wait(stage: &mut Stage, victim: usize, host: usize) -> Result<()> {
    stage.system.kill(victim)?;
    wait::until(TIMEOUT, "the member to be down", || Ok(run(stage, host, &["member", "list"])?.contains("unreachable")))
}

/// Kills the owner, which succeeds only if the other members can form a majority.
fn fail_over(stage: &mut Stage, owner: usize, host: usize) -> Result<()> {
    let name = member(stage, owner).name;
    stage.system.kill(owner)?;
    wait::until(TIMEOUT, "a failover", || {
        let status = Baton::status(&stage.lab, &member(stage, host))?.unwrap_or_default();
        Ok(status["groups"][0]["owner"].as_str().is_some_and(|owner| owner != name))
    })
}

#[test]
#[expect(clippy::disallowed_methods, reason = "moves a data directory")]
fn machines_are_reinstalled_more_often_than_there_are_ids() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, owner) = start(Spec::standard("reinstall"), agents())?;
    let standby = 1 - owner;
    refused(&stage, owner, &["member", "replace", "arb"], 3, "arb is running")?;
    let old_disk = stage.lab.dir().path().join("old-disk");
    under_load(&mut stage, server::PORT, |stage| {
        for (round, victim) in [standby, 2].into_iter().cycle().take(7).enumerate() {
            kill_and_wait(stage, victim, owner)?;
            if round == 0 {
                fs::rename(file(stage, victim, "data"), &old_disk)?;
            }
            wipe(stage, victim)?;
            invite(stage, owner, &["member", "replace", &member(stage, victim).name], victim)?;
        }
        Ok(())
    })?;
    fail_over(&mut stage, owner, standby)?;
    stage.system.start(&stage.lab)?;
    stage.wait_until_steady(TIMEOUT)?;

    // The first machine returns with its disk, and is refused.
    stage.system.kill(standby)?;
    fs::remove_dir_all(file(&stage, standby, "data"))?;
    fs::rename(&old_disk, file(&stage, standby, "data"))?;
    let mut old = spawn(&stage, standby, &["agent"])?;
    ensure!(!succeeds(&mut old)? && old.output().contains("old copy"), "{}", old.output());
    Ok(())
}

#[test]
fn a_node_is_added_and_removed_more_often_than_there_are_ids() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, owner) = start(Spec { nodes: 3, ..Spec::standard("add-node") }, agents().without("lb3"))?;
    under_load(&mut stage, server::PORT, |stage| {
        // Five IDs are unused, so the sixth addition reuses one.
        for _ in 0..5 {
            add(stage, owner, 2)?;
            remove(stage, 1 - owner, 2)?;
        }
        add(stage, owner, 2)?;
        remove(stage, owner, 3)
    })?;
    Baton::move_group(&stage.lab, &member(&stage, 2), &["--no-drain", GROUP, "lb3"])?;
    fail_over(&mut stage, 2, owner)
}

#[test]
fn a_pair_gains_and_loses_an_arbiter_and_replaces_a_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut stage, owner) = start(Spec::standard("add-arbiter"), agents().two_nodes().without("arb"))?;
    under_load(&mut stage, server::PORT, |stage| {
        add(stage, owner, 2)?;
        ensure!(!configuration(stage, 1 - owner)?.contains("two_nodes"));
        remove(stage, owner, 2)?;
        ensure!(configuration(stage, 1 - owner)?.contains("two_nodes = true"));
        stage.wait_until_steady(TIMEOUT)?;
        kill_and_wait(stage, 1 - owner, owner)?;
        wait::until(TIMEOUT, "the owner to be alone", || {
            Ok(Baton::status(&stage.lab, &member(stage, owner))?
                .is_some_and(|status| !status["pair"]["alone"].is_null()))
        })?;
        wipe(stage, 1 - owner)?;
        invite(stage, owner, &["member", "replace", &member(stage, 1 - owner).name], 1 - owner)
    })
}
