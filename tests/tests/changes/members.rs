//! `baton member add`, `remove` and `replace`, each with `baton cluster join` on the new machine.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    load::{Proxied, server},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    wait,
};

use super::{
    TIMEOUT, agents, configuration, file, member, refused, run, spawn, succeeds, under_load, wait_for_output,
    wait_for_text,
};

fn start(spec: Spec, agents: Baton) -> Result<(Scene, usize)> {
    let mut scene = Scene::builder(spec)?.with_load(Proxied::No).start(Box::new(agents.with_drain_timeout(1)))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    Ok((scene, owner))
}

/// Removes everything that Baton has stored on a machine.
fn wipe(scene: &Scene, position: usize) -> Result<()> {
    for name in ["data", "bpf/baton"] {
        fs::remove_dir_all(file(scene, position, name)).ok();
    }
    ["baton.toml", "cluster.key"].iter().try_for_each(|name| Ok(fs::remove_file(file(scene, position, name))?))
}

/// Runs a command on `host`, and the `join` command that it prints on `new`. The first attempt is
/// killed once it has printed its token.
fn invite(scene: &mut Scene, host: usize, arguments: &[&str], new: usize) -> Result<()> {
    let mut first = spawn(scene, host, arguments)?;
    wait_for_output(&mut first, "baton cluster join ")?;
    first.kill()?;
    let mut command = spawn(scene, host, arguments)?;
    let printed = wait_for_output(&mut command, "baton cluster join ")?;
    let dirs = [("data_dir", "data"), ("run_dir", "run"), ("bpffs", "bpf")];
    let dirs = dirs.map(|(key, dir)| format!("--set={key}={}", file(scene, new, dir).display()));
    let join = ["cluster", "join"].into_iter().chain(printed.split(' ')).chain(dirs.iter().map(String::as_str));
    run(scene, new, &join.collect::<Vec<_>>())?;
    scene.system.start(&scene.lab)?;
    if configuration(scene, new)?.contains("two_nodes") {
        // A node of a pair exits once before it copies the log, and systemd restarts it.
        wait::until(TIMEOUT, "the restart", || scene.system.start(&scene.lab).map(|()| !command.is_running()))?;
    }
    ensure!(succeeds(&mut command)?, "{}", command.output());
    scene.wait_until_steady(TIMEOUT).map(drop)
}

fn add(scene: &mut Scene, host: usize, new: usize) -> Result<()> {
    let machine = member(scene, new);
    let addresses: Vec<String> = machine.backplane.iter().map(ToString::to_string).collect();
    let spec = format!("{}={}", machine.name, addresses.join(","));
    let role: &[&str] = if scene.lab.is_node(&machine) { &[] } else { &["--arbiter"] };
    wipe(scene, new)?;
    invite(scene, host, &[&["member", "add", &spec], role].concat(), new)
}

/// Removes a member, and keeps the lab from starting its agent again.
fn remove(scene: &mut Scene, host: usize, old: usize) -> Result<()> {
    let name = member(scene, old).name;
    run(scene, host, &["member", "remove", &name])?;
    let text = configuration(scene, host)?;
    ensure!(!text.contains(&format!("\"{name}\"")), "{text}");
    scene.system.kill(old)?;
    Ok(fs::write(file(scene, old, "baton.toml"), text)?)
}

fn kill_and_wait(scene: &mut Scene, victim: usize, host: usize) -> Result<()> {
    scene.system.kill(victim)?;
    wait::until(TIMEOUT, "the member to be down", || Ok(run(scene, host, &["member", "list"])?.contains("unreachable")))
}

/// Kills the owner, which succeeds only if the other members can form a majority.
fn fail_over(scene: &mut Scene, owner: usize, host: usize) -> Result<()> {
    let name = member(scene, owner).name;
    scene.system.kill(owner)?;
    wait::until(TIMEOUT, "a failover", || {
        let status = Baton::status(&scene.lab, &member(scene, host))?.unwrap_or_default();
        Ok(status["groups"][0]["owner"].as_str().is_some_and(|owner| owner != name))
    })
}

#[test]
#[expect(clippy::disallowed_methods, reason = "moves a data directory")]
fn machines_are_reinstalled_more_often_than_there_are_ids() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec::standard("reinstall"), agents())?;
    let standby = 1 - owner;
    refused(&scene, owner, &["member", "replace", "arb"], 3, "arb is running")?;
    let old_disk = scene.lab.dir().path().join("old-disk");
    under_load(&mut scene, server::PORT, |scene| {
        for (round, victim) in [standby, 2].into_iter().cycle().take(7).enumerate() {
            kill_and_wait(scene, victim, owner)?;
            if round == 0 {
                fs::rename(file(scene, victim, "data"), &old_disk)?;
            }
            wipe(scene, victim)?;
            invite(scene, owner, &["member", "replace", &member(scene, victim).name], victim)?;
        }
        Ok(())
    })?;
    fail_over(&mut scene, owner, standby)?;
    scene.system.start(&scene.lab)?;
    scene.wait_until_steady(TIMEOUT)?;

    // The first machine returns with its disk, and is refused.
    scene.system.kill(standby)?;
    fs::remove_dir_all(file(&scene, standby, "data"))?;
    fs::rename(&old_disk, file(&scene, standby, "data"))?;
    let mut old = spawn(&scene, standby, &["agent"])?;
    ensure!(!succeeds(&mut old)? && old.output().contains("old copy"), "{}", old.output());
    Ok(())
}

#[test]
fn a_node_is_added_and_removed_more_often_than_there_are_ids() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec { nodes: 3, ..Spec::standard("add-node") }, agents().without("lb3"))?;
    under_load(&mut scene, server::PORT, |scene| {
        // Five IDs are unused, so the sixth addition reuses one.
        for _ in 0..5 {
            add(scene, owner, 2)?;
            remove(scene, 1 - owner, 2)?;
        }
        add(scene, owner, 2)?;
        remove(scene, owner, 3)
    })?;
    Baton::move_group(&scene.lab, &member(&scene, 2), GROUP, "lb3", &["--no-drain"])?;
    fail_over(&mut scene, 2, owner)
}

#[test]
fn a_pair_gains_and_loses_an_arbiter_and_replaces_a_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec::standard("add-arbiter"), agents().two_nodes().without("arb"))?;
    under_load(&mut scene, server::PORT, |scene| {
        add(scene, owner, 2)?;
        ensure!(!configuration(scene, 1 - owner)?.contains("two_nodes"));
        remove(scene, owner, 2)?;
        ensure!(configuration(scene, 1 - owner)?.contains("two_nodes = true"));
        scene.wait_until_steady(TIMEOUT)?;
        kill_and_wait(scene, 1 - owner, owner)?;
        wait::until(TIMEOUT, "the owner to be alone", || {
            Ok(Baton::status(&scene.lab, &member(scene, owner))?
                .is_some_and(|status| !status["pair"]["alone"].is_null()))
        })?;
        wipe(scene, 1 - owner)?;
        invite(scene, owner, &["member", "replace", &member(scene, 1 - owner).name], 1 - owner)
    })
}

#[test]
fn a_pair_with_the_network_as_its_tie_breaker_gains_an_arbiter() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("network-arbiter"))?.with_gateway()?;
    let mut scene = builder.with_load(Proxied::No).start(Box::new(agents().network_pair().without("arb")))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    under_load(&mut scene, server::PORT, |scene| add(scene, owner, 2))?;
    // A majority needs no probe target.
    scene.lab.network_faults().cut_off(&scene.lab.observer.name, &[baton_lab::topology::CLIENT_NETWORK])?;
    fail_over(&mut scene, owner, 1 - owner)
}

#[test]
fn a_new_node_gets_its_address_on_the_client_network_as_a_link() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { nodes: 3, ..Spec::standard("add-link") })?.with_client_link();
    let mut scene = builder.with_load(Proxied::No).start(Box::new(agents().without("lb3")))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let omitted = scene.lab.nodes[2].backplane.pop().map(|address| address.to_string());
    add(&mut scene, owner, 2)?;
    Baton::wait_for_status(&scene.lab, &member(&scene, owner), "the third link", |status| {
        let mut links = status["voters"].as_array().into_iter().flatten().map(|member| &member["links"][2]);
        links.any(|link| link["address"].as_str() == omitted.as_deref() && link["up"] == true)
    })
}

#[test]
fn the_cluster_completes_an_addition_and_a_removal_without_their_commands() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec { nodes: 3, ..Spec::standard("unattended") }, agents().without("lb3"))?;
    let new = member(&scene, 2);
    let addresses: Vec<String> = new.backplane.iter().map(ToString::to_string).collect();
    let mut command = spawn(&scene, owner, &["member", "add", &format!("lb3={}", addresses.join(","))])?;
    wait_for_output(&mut command, "baton cluster join ")?;
    command.kill()?;
    let text = configuration(&scene, 0)?;
    let (shared, local) = text.split_once("[this]").context("no [this]")?;
    fs::write(file(&scene, 2, "baton.toml"), format!("{shared}[this]{}", local.replace("lb1", "lb3")))?;
    scene.system.start(&scene.lab)?;
    wait_for_text(&scene, owner, &["status"], "4/4 members online")?;

    let mut command = spawn(&scene, owner, &["member", "remove", "lb3"])?;
    wait_for_output(&mut command, "committed")?;
    command.kill()?;
    wait::until(TIMEOUT, "the removal", || {
        Ok(run(&scene, owner, &["member", "list"]).is_ok_and(|list| !list.contains("lb3")))
    })?;
    wait_for_text(&scene, owner, &["status"], "3/3 members online")
}
