//! Tests two-node clusters without an arbiter, in which the surviving node powers off its peer and
//! continues alone (docs/internals/safety.md, rule 12).

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    ensure_safe,
    lock::Exclusive,
    power,
    process::Proc,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    trial::Fault,
    wait,
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use serde_json::Value;

use super::{
    MILLISECOND, QUIET_PERIOD, STEADY_WINDOW, TIMEOUT, assert_not_served, default_agents, fail_over,
    membership::{assert_hitless, reload_agents, wait_for_replication},
    wait_for_warning,
};

fn pair(name: &str) -> Result<Scene> {
    let baton = Baton::new(Profile::named("default")?).two_nodes();
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard(name) })?;
    builder.lab.add_gateway()?;
    builder.start(Box::new(baton))
}

/// Returns the `pair` section of an agent's status.
pub(super) fn pair_status(scene: &Scene, node: usize) -> Result<Value> {
    Ok(Baton::status(&scene.lab, &scene.lab.nodes[node])?.map_or(Value::Null, |status| status["pair"].clone()))
}

/// Waits until this node continues without its peer.
pub(super) fn wait_until_alone(scene: &Scene, node: usize) -> Result<()> {
    let name = &scene.lab.nodes[node].name;
    wait::until(TIMEOUT, &format!("{name} to continue without its peer"), || {
        Ok(pair_status(scene, node)?["alone"] == name.as_str())
    })
}

/// Boots the fenced node, and checks that the pair forms again without a change of owner.
pub(super) fn restart_and_rejoin(scene: &mut Scene, owner: usize) -> Result<()> {
    scene.system.start(&scene.lab)?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the owner changed");
    wait_until_paired(scene)
}

/// Waits until each node may fence the other.
pub(super) fn wait_until_paired(scene: &Scene) -> Result<()> {
    for node in [0, 1] {
        wait::until(TIMEOUT, "the nodes to form a pair", || {
            let status = pair_status(scene, node)?;
            Ok(status["alone"].is_null() && status["may_fence"] == true)
        })?;
    }
    Ok(())
}

#[test]
fn standby_takes_over_after_fencing_the_dead_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = pair("pair-owner")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let other = 1 - owner;
    let from = clock::now();
    scene.system.kill(owner)?;
    let served = scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).with_context(|| scene.system.logs())?;
    ensure!(served == other, "{served} serves");
    println!("served again after {} ms", scene.probe.report(from, clock::now()).gap_ns / MILLISECOND);
    wait_until_alone(&scene, other)?;
    ensure!(power::fenced_nodes(&scene.lab)? == [scene.lab.nodes[owner].name.clone()]);
    restart_and_rejoin(&mut scene, other)?;
    Ok(())
}

#[test]
fn standby_crash_does_not_affect_clients() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = pair("pair-standby")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        assert_hitless(&mut scene, "the crash of the standby", |scene| {
            scene.system.kill(1 - owner)?;
            wait_until_alone(scene, owner)
        })?;
        assert_hitless(&mut scene, "the member's return", |scene| restart_and_rejoin(scene, owner))?;
        Ok(())
    })
}

#[test]
fn backplane_failure_fences_only_the_standby() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = pair("pair-link")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (name, other) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].name.clone());
        assert_hitless(&mut scene, "a broken backplane", |scene| {
            scene.lab.network_faults().cut_between(&name, &other, &scene.lab.backplanes())?;
            wait_until_alone(scene, owner)
        })?;
        // The fenced node boots while the link is still down. It must not fence the survivor.
        scene.system.start(&scene.lab)?;
        thread::sleep(QUIET_PERIOD);
        ensure!(power::fenced_nodes(&scene.lab)? == [other], "{:?}", power::fenced_nodes(&scene.lab)?);
        scene.lab.network_faults().heal()?;
        restart_and_rejoin(&mut scene, owner)?;
        Ok(())
    })
}

#[test]
fn graceful_stop_of_either_node_causes_no_fence() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = pair("pair-leaves")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        assert_hitless(&mut scene, "the stop of the standby", |scene| {
            let standby = scene.system.process(1 - owner).context("the agent is not running")?;
            standby.terminate(TIMEOUT)?;
            wait_until_alone(scene, owner)
        })?;
        ensure!(power::fenced_nodes(&scene.lab)?.is_empty() && pair_status(&scene, owner)?["left"] == true);
        restart_and_rejoin(&mut scene, owner)?;
        // When the owner stops, it moves its groups away first.
        let owner_process = scene.system.process(owner).context("the agent is not running")?;
        owner_process.terminate(TIMEOUT)?;
        ensure!(scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)? == 1 - owner);
        wait_until_alone(&scene, 1 - owner)?;
        ensure!(power::fenced_nodes(&scene.lab)?.is_empty(), "{:?}", power::fenced_nodes(&scene.lab)?);
        Ok(())
    })
}

#[test]
fn failed_fence_device_blocks_failover_until_manual_confirmation() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = pair("pair-word")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (name, other) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].clone());
    power::set_broken(&scene.lab, true)?;
    scene.system.kill(owner)?;
    // The machine keeps its power and its addresses, so only the gate stops it from serving.
    thread::sleep(QUIET_PERIOD);
    let answer = scene.probe.first_response(clock::now() - 500 * MILLISECOND);
    ensure_safe!(answer.is_none(), "a node answered after its lease had expired: {answer:?}");
    wait_for_warning(&scene, &other, "could not be fenced")?;
    assert_not_served(&scene)?;
    Baton::command(&scene.lab, &other, &["fence", "confirm", &name])?;
    ensure!(scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)? == 1 - owner);
    power::set_broken(&scene.lab, false)?;
    restart_and_rejoin(&mut scene, 1 - owner)?;
    Ok(())
}

#[test]
fn node_with_a_replaced_disk_replicates_the_log_from_its_peer() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = pair("pair-disk")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        assert_hitless(&mut scene, "a new disk in the standby", |scene| {
            scene.system.kill(1 - owner)?;
            wait_until_alone(scene, owner)?;
            let data = Baton::data_dir(&scene.lab, &scene.lab.nodes[1 - owner]);
            fs::remove_dir_all(&data)?;
            fs::create_dir(&data)?;
            scene.system.start(&scene.lab)?;
            // The first start adopts the incarnation that the peer knows, and exits. systemd would
            // restart it.
            wait::until(TIMEOUT, "the first start to exit", || {
                Ok(!scene.system.process(1 - owner).context("the agent was not started")?.is_running())
            })?;
            restart_and_rejoin(scene, owner)
        })?;
        Ok(())
    })
}

/// Adds the arbiter to the configuration files of a pair.
fn configure_arbiter(scene: &Scene, arbiter: &Machine) -> Result<()> {
    let section = Baton::section(&scene.lab, arbiter);
    Baton::edit(&scene.lab, |_, text| {
        text.replace("two_nodes = true\n", "").replacen(
            "\n[[fence_device]]",
            &format!("{section}\n[[fence_device]]"),
            1,
        )
    })
}

#[test]
fn an_arbiter_that_only_one_node_knows_reports_what_it_waits_for() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = Scene::new(Spec::standard("pair-reload"), Box::new(default_agents().two_nodes().without("arb")))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let arbiter = scene.lab.voters().last().context("the lab has no arbiter")?.clone();
    let [reloaded, forgotten] = [owner, 1 - owner].map(|node| scene.lab.nodes[node].clone());
    configure_arbiter(&scene, &arbiter)?;
    Baton::command(&scene.lab, &reloaded, &["reload"])?;
    scene.system.start(&scene.lab)?;

    // Even a request that arrives while the agent is starting must get the explanation.
    let response = Baton::first_status_response(&scene.lab, &arbiter, TIMEOUT)?;
    ensure!(response.contains("not formed yet") && response.contains(&forgotten.name), "{response}");
    let added = Baton::command(&scene.lab, &reloaded, &["member", "add", &arbiter.name]);
    let refusal = added.err().context("the arbiter was added")?.to_string();
    ensure!(refusal.contains("check that every member has been reloaded"), "{refusal}");
    Ok(())
}

/// Follows "From two machines to three" in docs/how-to/two-node-cluster.md.
#[test]
fn adding_an_arbiter_to_a_running_pair_ends_fencing() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene =
            Scene::new(Spec::standard("pair-grows"), Box::new(default_agents().two_nodes().without("arb")))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (nodes, arbiter) =
            (scene.lab.nodes.clone(), scene.lab.voters().last().context("the lab has no arbiter")?.clone());
        configure_arbiter(&scene, &arbiter)?;
        reload_agents(&mut scene, &nodes)?;
        ensure!(
            pair_status(&scene, owner)?["other"] == nodes[1 - owner].name.as_str(),
            "the nodes must remain a pair until the arbiter votes"
        );
        scene.system.start(&scene.lab)?;
        wait_for_replication(&mut scene, &arbiter, &nodes[owner])?;
        assert_hitless(&mut scene, "the addition of the arbiter", |scene| {
            let status = Baton::command(&scene.lab, &nodes[owner], &["voter", "add", &arbiter.name])?;
            ensure!(status.contains("the cluster has 3 voting members"), "{status}");
            Ok(())
        })?;
        for node in [0, 1] {
            wait::until(TIMEOUT, "two-node mode to end", || Ok(pair_status(&scene, node)?.is_null()))?;
        }
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the owner changed");

        assert_hitless(&mut scene, "the crash of the arbiter", |scene| {
            scene.system.arbiter_process().context("the agent is not running")?.kill()?;
            thread::sleep(QUIET_PERIOD);
            scene.system.start(&scene.lab)
        })?;
        scene.wait_until_steady(TIMEOUT)?;
        assert_hitless(&mut scene, "the crash of the standby", |scene| {
            scene.system.kill(1 - owner)?;
            thread::sleep(QUIET_PERIOD);
            scene.system.start(&scene.lab)
        })?;
        scene.wait_until_steady(TIMEOUT)?;
        fail_over(&mut scene, Fault::Kill)?;
        fail_over(&mut scene, Fault::CutOff)?;
        ensure!(power::fenced_nodes(&scene.lab)?.is_empty(), "{:?}", power::fenced_nodes(&scene.lab)?);
        Ok(())
    })
}

/// Waits until the standby is the leader. No further election is due then, during which a request
/// would be refused.
fn wait_until_standby_leads(scene: &Scene, owner: usize) -> Result<()> {
    let nodes = &scene.lab.nodes;
    wait::until(TIMEOUT, "the standby to lead", || {
        Ok(Baton::status(&scene.lab, &nodes[0])?
            .is_some_and(|status| status["leader"] == nodes[1 - owner].name.as_str()))
    })
}

/// Removes the arbiter from the voting members.
fn remove_arbiter(scene: &mut Scene) -> Result<()> {
    assert_hitless(scene, "the removal of the arbiter", |scene| {
        let status = Baton::command(&scene.lab, &scene.lab.nodes[0], &["voter", "remove", "arb"])?;
        ensure!(
            status.contains("the cluster has 2 voting members") && status.contains("in a two-node cluster"),
            "{status}"
        );
        wait_until_paired(scene)
    })
}

/// Kills the owner of a pair, and checks that the other node fences it and takes over.
fn kill_owner_and_expect_fence(scene: &mut Scene, owner: usize) -> Result<()> {
    scene.system.kill(owner)?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).with_context(|| scene.system.logs())?;
    ensure!(
        power::fenced_nodes(&scene.lab)? == [scene.lab.nodes[owner].name.clone()],
        "{:?}",
        power::fenced_nodes(&scene.lab)?
    );
    wait_until_alone(scene, 1 - owner)
}

/// Follows "From three machines to two" in docs/how-to/two-node-cluster.md.
#[test]
fn removing_the_arbiter_from_a_running_cluster_enables_fencing() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = Scene::new(Spec::standard("pair-shrinks"), Box::new(default_agents().with_power_switch()))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (nodes, arbiter) =
            (scene.lab.nodes.clone(), scene.lab.voters().last().context("the lab has no arbiter")?.clone());
        remove_arbiter(&mut scene)?;
        wait_until_standby_leads(&scene, owner)?;
        assert_hitless(&mut scene, "the member's return", |scene| {
            Baton::command(&scene.lab, &nodes[0], &["voter", "add", &arbiter.name]).map(drop)
        })?;
        scene.wait_until_steady(TIMEOUT)?;
        remove_arbiter(&mut scene)?;

        scene.system.arbiter_process().context("the agent is not running")?.terminate(TIMEOUT)?;
        let section = Baton::section(&scene.lab, &arbiter);
        Baton::edit(&scene.lab, |_, text| {
            text.replace(&section, "").replacen("port =", "two_nodes = true\nport =", 1)
        })?;
        reload_agents(&mut scene, &nodes)?;
        restart_and_rejoin(&mut scene, owner)?;
        kill_owner_and_expect_fence(&mut scene, owner)?;
        restart_and_rejoin(&mut scene, 1 - owner)?;
        Ok(())
    })
}

#[test]
fn two_nodes_whose_arbiter_is_dead_become_a_pair_without_a_restart() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = Scene::new(Spec::standard("pair-left"), Box::new(default_agents().with_power_switch()))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        scene.system.arbiter_process().context("the agent is not running")?.kill()?;
        wait_until_standby_leads(&scene, owner)?;
        remove_arbiter(&mut scene)?;
        kill_owner_and_expect_fence(&mut scene, owner)?;
        // The arbiter also returns, with a Raft log in which it still votes.
        assert_hitless(&mut scene, "the return of both", |scene| {
            scene.system.start(&scene.lab)?;
            wait_until_paired(scene)
        })?;
        Ok(())
    })
}

/// Injects a random sequence of faults, and lets the pair recover after each one.
#[test]
fn a_pair_survives_one_fault_after_another() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = pair("pair-chaos")?;
    let seed = std::env::var("BATON_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let rounds = std::env::var("BATON_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(6);
    let mut random = SmallRng::seed_from_u64(seed);
    for round in 0..rounds {
        let owner = scene.wait_until_steady(TIMEOUT).with_context(|| format!("round {round} of seed {seed}"))?;
        let (node, fault) = (random.random_range(0..2), random.random_range(0..6));
        let name = scene.lab.nodes[node].name.clone();
        println!("round {round}: {} serves, fault {fault} on {name}", scene.lab.nodes[owner].name);
        let (wires, backplanes) = (scene.lab.network_faults(), scene.lab.backplanes());
        match fault {
            0 => scene.system.kill(node)?,
            1 => scene.system.pause(node)?,
            2 => wires.cut_off(&name, &scene.lab.networks())?,
            3 => wires.cut_off(&name, &backplanes)?,
            4 => wires.drop_inbound(&name, &backplanes)?,
            _ => wires.drop_outbound(&name, &backplanes)?,
        }
        thread::sleep(Duration::from_millis(random.random_range(100..6_000)));
        scene.lab.network_faults().heal()?;
        if fault == 1 && scene.system.process(node).is_some_and(Proc::is_running) {
            scene.system.resume(node)?;
        }
        // Restart a node that was fenced or whose agent has exited, as a reboot or systemd would.
        wait::until(TIMEOUT, "both to be a pair again", || {
            scene.system.start(&scene.lab)?;
            let both = [pair_status(&scene, 0)?, pair_status(&scene, 1)?];
            thread::sleep(Duration::from_millis(200));
            // A fence that was requested before the fault ended still powers its target off.
            let settled = |status: &Value| {
                status["alone"].is_null() && status["missed_ns"].is_null() && status["fencing"] == false
            };
            Ok(both.iter().all(settled))
        })
        .with_context(|| format!("round {round} of seed {seed}:\n{}", scene.system.logs()))?;
    }
    Ok(())
}
