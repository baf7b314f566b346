//! Two machines without an arbiter: whoever is left switches the other's power off, and goes on alone (docs/internals/safety.md, rule 12).

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    ensure_safe, gates,
    lock::Exclusive,
    power,
    process::Proc,
    scene::Scene,
    topology::Spec,
    trial::Fault,
    wait,
};
use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};
use serde_json::Value;

use super::{
    LIMIT, MILLISECOND, SERVED, STAYS, fail_over, nobody_answers, usual,
    voters::{learns_the_log, read_again, unnoticed},
    warned,
};

fn pair(name: &str) -> Result<Scene> {
    let baton = Baton::new(Profile::named("default")?, gates::INSPECT).two_nodes();
    let lab = baton_lab::topology::Lab::new(Spec { arbiter: false, ..Spec::usual(name) })?;
    lab.add_gateway()?;
    Scene::around(lab, Box::new(baton), MILLISECOND)
}

/// What an agent says of the pair.
pub(super) fn said(scene: &Scene, node: usize) -> Result<Value> {
    Ok(Baton::status(&scene.lab, &scene.lab.nodes[node])?.map_or(Value::Null, |status| status["pair"].clone()))
}

/// Waits until this node goes on alone.
pub(super) fn alone(scene: &Scene, node: usize) -> Result<()> {
    let name = &scene.lab.nodes[node].name;
    wait::until(LIMIT, &format!("{name} to go on alone"), || Ok(said(scene, node)?["alone"] == name.as_str()))
}

/// The fenced machine boots: both are a pair again, and the one that serves goes on.
pub(super) fn together(scene: &mut Scene, owner: usize) -> Result<()> {
    scene.system.start(&scene.lab)?;
    ensure!(scene.steady(LIMIT)? == owner, "the owner changed");
    paired(scene)
}

/// Waits until either may fence the other.
pub(super) fn paired(scene: &Scene) -> Result<()> {
    for node in [0, 1] {
        wait::until(LIMIT, "a pair", || {
            let said = said(scene, node)?;
            Ok(said["alone"].is_null() && said["may_fence"] == true)
        })?;
    }
    Ok(())
}

#[test]
fn the_owner_dies_and_the_other_serves_once_it_is_fenced() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = pair("pair-owner")?;
    let owner = scene.steady(LIMIT)?;
    let other = 1 - owner;
    let from = clock::now();
    scene.system.kill(owner)?;
    let served = scene.served_by_another(owner, SERVED, LIMIT).with_context(|| scene.system.logs())?;
    ensure!(served == other, "{served} serves");
    println!("served again after {} ms", scene.probe.report(from, clock::now()).gap_ns / MILLISECOND);
    alone(&scene, other)?;
    ensure!(power::cuts(&scene.lab)? == [scene.lab.nodes[owner].name.clone()]);
    together(&mut scene, other)?;
    Ok(())
}

#[test]
fn the_standby_dies_and_no_client_notices() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = pair("pair-standby")?;
    let owner = scene.steady(LIMIT)?;
    unnoticed(&mut scene, "the death of the standby", |scene| {
        scene.system.kill(1 - owner)?;
        alone(scene, owner)
    })?;
    unnoticed(&mut scene, "its return", |scene| together(scene, owner))?;
    Ok(())
}

#[test]
fn the_link_between_them_breaks_and_only_the_standby_is_fenced() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = pair("pair-link")?;
    let owner = scene.steady(LIMIT)?;
    let (name, other) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].name.clone());
    unnoticed(&mut scene, "a broken backplane", |scene| {
        scene.lab.wires().cut_between(&name, &other, &scene.lab.backplanes())?;
        alone(scene, owner)
    })?;
    // It boots while the link is still broken: it must not shoot back.
    scene.system.start(&scene.lab)?;
    thread::sleep(STAYS);
    ensure!(power::cuts(&scene.lab)? == [other], "{:?}", power::cuts(&scene.lab)?);
    scene.lab.wires().heal()?;
    together(&mut scene, owner)?;
    Ok(())
}

#[test]
fn the_standby_leaves_in_order_and_nobody_is_fenced() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = pair("pair-leaves")?;
    let owner = scene.steady(LIMIT)?;
    unnoticed(&mut scene, "the stop of the standby", |scene| {
        let standby = scene.system.process(1 - owner).context("it runs")?;
        standby.terminate(LIMIT)?;
        alone(scene, owner)
    })?;
    ensure!(power::cuts(&scene.lab)?.is_empty() && said(&scene, owner)?["left"] == true);
    together(&mut scene, owner)?;
    // The same with the owner: its groups go first.
    let owner_process = scene.system.process(owner).context("it runs")?;
    owner_process.terminate(LIMIT)?;
    ensure!(scene.served_by_another(owner, SERVED, LIMIT)? == 1 - owner);
    alone(&scene, 1 - owner)?;
    ensure!(power::cuts(&scene.lab)?.is_empty(), "{:?}", power::cuts(&scene.lab)?);
    Ok(())
}

#[test]
fn a_device_that_fails_blocks_the_takeover_until_an_operator_says_that_the_owner_is_off() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = pair("pair-word")?;
    let owner = scene.steady(LIMIT)?;
    let (name, other) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].clone());
    power::set_broken(&scene.lab, true)?;
    scene.system.kill(owner)?;
    // The machine keeps its power and its addresses, so only the gate silences it.
    thread::sleep(STAYS);
    let answer = scene.probe.first_answer(clock::now() - 500 * MILLISECOND);
    ensure_safe!(answer.is_none(), "a node answered after its lease had expired: {answer:?}");
    warned(&scene, &other, "could not be fenced")?;
    nobody_answers(&scene)?;
    Baton::command(&scene.lab, &other, &["fence", "confirm", &name])?;
    ensure!(scene.served_by_another(owner, SERVED, LIMIT)? == 1 - owner);
    power::set_broken(&scene.lab, false)?;
    together(&mut scene, 1 - owner)?;
    Ok(())
}

#[test]
fn a_machine_whose_disk_was_replaced_learns_the_log_from_the_other() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = pair("pair-disk")?;
    let owner = scene.steady(LIMIT)?;
    unnoticed(&mut scene, "a new disk in the standby", |scene| {
        scene.system.kill(1 - owner)?;
        alone(scene, owner)?;
        let data = Baton::data(&scene.lab, &scene.lab.nodes[1 - owner]);
        fs::remove_dir_all(&data)?;
        fs::create_dir(&data)?;
        scene.system.start(&scene.lab)?;
        // Its first start counts from where the other knows it, and ends; systemd starts it again.
        wait::until(LIMIT, "the first start to end", || {
            Ok(!scene.system.process(1 - owner).context("it was started")?.is_running())
        })?;
        together(scene, owner)
    })?;
    Ok(())
}

/// docs/how-to/two-node-cluster.md, "From two machines to three".
#[test]
fn a_third_machine_comes_while_two_serve_and_from_then_on_nobody_is_fenced() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = Scene::new(Spec::usual("pair-grows"), Box::new(usual().two_nodes().without("arb")), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let (nodes, arbiter) = (scene.lab.nodes.clone(), scene.lab.voters().last().context("an arbiter")?.clone());
    let section = Baton::section(&scene.lab, &arbiter);
    Baton::edit(&scene.lab, |_, text| {
        text.replace("two_nodes = true\n", "").replacen(
            "\n[[fence_device]]",
            &format!("{section}\n[[fence_device]]"),
            1,
        )
    })?;
    read_again(&mut scene, &nodes)?;
    ensure!(said(&scene, owner)?["other"] == nodes[1 - owner].name.as_str(), "they are a pair until it votes");
    scene.system.start(&scene.lab)?;
    learns_the_log(&mut scene, &arbiter, &nodes[owner])?;
    unnoticed(&mut scene, "the third vote", |scene| {
        let said = Baton::command(&scene.lab, &nodes[owner], &["voter", "add", &arbiter.name])?;
        ensure!(said.contains("the cluster has 3 voting members"), "{said}");
        Ok(())
    })?;
    for node in [0, 1] {
        wait::until(LIMIT, "the end of the pair", || Ok(said(&scene, node)?.is_null()))?;
    }
    ensure!(scene.steady(LIMIT)? == owner, "the owner changed");

    unnoticed(&mut scene, "the death of the arbiter", |scene| {
        scene.system.arbiter_process().context("it runs")?.kill()?;
        thread::sleep(STAYS);
        scene.system.start(&scene.lab)
    })?;
    scene.steady(LIMIT)?;
    unnoticed(&mut scene, "the death of the standby", |scene| {
        scene.system.kill(1 - owner)?;
        thread::sleep(STAYS);
        scene.system.start(&scene.lab)
    })?;
    scene.steady(LIMIT)?;
    fail_over(&mut scene, Fault::Kill)?;
    fail_over(&mut scene, Fault::CutOff)?;
    ensure!(power::cuts(&scene.lab)?.is_empty(), "{:?}", power::cuts(&scene.lab)?);
    Ok(())
}

/// Waits until the standby leads: no further election is due then, during which an order would be refused.
fn standby_leads(scene: &Scene, owner: usize) -> Result<()> {
    let nodes = &scene.lab.nodes;
    wait::until(LIMIT, "the standby to lead", || {
        Ok(Baton::status(&scene.lab, &nodes[0])?
            .is_some_and(|status| status["leader"] == nodes[1 - owner].name.as_str()))
    })
}

/// Takes the arbiter's vote.
fn vacate(scene: &mut Scene) -> Result<()> {
    unnoticed(scene, "the end of the third vote", |scene| {
        let said = Baton::command(&scene.lab, &scene.lab.nodes[0], &["voter", "remove", "arb"])?;
        ensure!(said.contains("the cluster has 2 voting members") && said.contains("in a two-node cluster"), "{said}");
        paired(scene)
    })
}

/// Kills the owner of two, which the other then switches off.
fn replace_owner(scene: &mut Scene, owner: usize) -> Result<()> {
    scene.system.kill(owner)?;
    scene.served_by_another(owner, SERVED, LIMIT).with_context(|| scene.system.logs())?;
    ensure!(power::cuts(&scene.lab)? == [scene.lab.nodes[owner].name.clone()], "{:?}", power::cuts(&scene.lab)?);
    alone(scene, 1 - owner)
}

/// docs/how-to/two-node-cluster.md, "From three machines to two".
#[test]
fn the_third_machine_goes_while_two_serve_and_from_then_on_they_fence() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = Scene::new(Spec::usual("pair-shrinks"), Box::new(usual().with_power_switch()), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    let (nodes, arbiter) = (scene.lab.nodes.clone(), scene.lab.voters().last().context("an arbiter")?.clone());
    vacate(&mut scene)?;
    standby_leads(&scene, owner)?;
    unnoticed(&mut scene, "its return", |scene| {
        Baton::command(&scene.lab, &nodes[0], &["voter", "add", &arbiter.name]).map(drop)
    })?;
    scene.steady(LIMIT)?;
    vacate(&mut scene)?;

    scene.system.arbiter_process().context("it runs")?.terminate(LIMIT)?;
    let section = Baton::section(&scene.lab, &arbiter);
    Baton::edit(&scene.lab, |_, text| text.replace(&section, "").replacen("port =", "two_nodes = true\nport =", 1))?;
    read_again(&mut scene, &nodes)?;
    together(&mut scene, owner)?;
    replace_owner(&mut scene, owner)?;
    together(&mut scene, 1 - owner)?;
    Ok(())
}

#[test]
fn two_nodes_whose_arbiter_is_dead_become_a_pair_without_a_restart() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = Scene::new(Spec::usual("pair-left"), Box::new(usual().with_power_switch()), MILLISECOND)?;
    let owner = scene.steady(LIMIT)?;
    scene.system.arbiter_process().context("it runs")?.kill()?;
    standby_leads(&scene, owner)?;
    vacate(&mut scene)?;
    replace_owner(&mut scene, owner)?;
    // The arbiter comes back too, with a log in which it still votes.
    unnoticed(&mut scene, "the return of both", |scene| {
        scene.system.start(&scene.lab)?;
        paired(scene)
    })?;
    Ok(())
}

/// One fault after another, at random; what is down comes back between them.
#[test]
fn a_pair_survives_one_fault_after_another() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = pair("pair-chaos")?;
    let seed = std::env::var("BATON_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let rounds = std::env::var("BATON_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(6);
    let mut chance = SmallRng::seed_from_u64(seed);
    for round in 0..rounds {
        let owner = scene.steady(LIMIT).with_context(|| format!("round {round} of seed {seed}"))?;
        let (node, fault) = (chance.random_range(0..2), chance.random_range(0..6));
        let name = scene.lab.nodes[node].name.clone();
        println!("round {round}: {} serves, fault {fault} on {name}", scene.lab.nodes[owner].name);
        let (wires, backplanes) = (scene.lab.wires(), scene.lab.backplanes());
        match fault {
            0 => scene.system.kill(node)?,
            1 => scene.system.pause(node)?,
            2 => wires.cut_off(&name, &scene.lab.networks())?,
            3 => wires.cut_off(&name, &backplanes)?,
            4 => wires.deafen(&name, &backplanes)?,
            _ => wires.mute(&name, &backplanes)?,
        }
        thread::sleep(Duration::from_millis(chance.random_range(100..6_000)));
        scene.lab.wires().heal()?;
        if fault == 1 && scene.system.process(node).is_some_and(Proc::is_running) {
            scene.system.resume(node)?;
        }
        // Whoever was fenced boots, and systemd starts an agent that has ended.
        wait::until(LIMIT, "both to be a pair again", || {
            scene.system.start(&scene.lab)?;
            let both = [said(&scene, 0)?, said(&scene, 1)?];
            thread::sleep(Duration::from_millis(200));
            // A fence that was requested before the fault ended still powers its target off.
            let settled =
                |said: &Value| said["alone"].is_null() && said["missed_ns"].is_null() && said["fencing"] == false;
            Ok(both.iter().all(settled))
        })
        .with_context(|| format!("round {round} of seed {seed}:\n{}", scene.system.logs()))?;
    }
    Ok(())
}
