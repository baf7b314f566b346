//! Two nodes whose tie-breaker is the network (docs/internals/safety.md, rule 15).

mod lone_node;
mod networks;
mod partial_contact;

use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    safety::Claimants,
    scene::{Builder, Scene},
    stall::repeat_if_stalled,
    topology::{CLIENT_NETWORK, Spec},
    trial::Fault,
    wait,
};

use super::{
    QUIET_PERIOD, TIMEOUT, assert_keeps_serving, assert_not_served, fail_over,
    membership::{assert_hitless, reload_agents},
    pair::{pair_status, restart_and_rejoin, wait_until_alone, wait_until_paired},
    wait_for_events, wait_for_warning, wait_until_serving,
};

fn lab() -> Result<Builder> {
    Scene::builder(Spec { arbiter: false, ..Spec::standard("network-pair") })?.with_gateway()
}

fn agents() -> Result<Baton> {
    Ok(Baton::new(Profile::named("default")?).network_pair().with_drain_timeout(1))
}

/// Makes the switch drop the frames that match, for the rest of the test.
fn drop_in_switch(scene: &Scene, frames: &str) -> Result<()> {
    let rules =
        format!("table bridge pair {{ chain forward {{ type filter hook forward priority 0;\n{frames} drop\n}}\n}}\n");
    scene.lab.network_faults().switch().run_with_input("nft", &["-f", "-"], &rules)
}

/// Makes the network one that drops beacons, and waits until a node has noticed.
fn drop_beacons(scene: &Scene, node: usize) -> Result<()> {
    drop_in_switch(scene, "arp daddr ip 192.0.0.8")?;
    wait::until(TIMEOUT, "the beacons to be missed", || Ok(pair_status(scene, node)?["beacons_arrive"] != true))
}

/// Runs a scenario, which gets the owner, on a new pair.
fn with_pair(scenario: impl Fn(&mut Scene, usize) -> Result<()>) -> Result<()> {
    with_agents(|agents| agents, scenario)
}

fn with_agents(configure: impl Fn(Baton) -> Baton, scenario: impl Fn(&mut Scene, usize) -> Result<()>) -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = lab()?.start(Box::new(configure(agents()?)))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        wait_until_paired(&scene)?;
        scenario(&mut scene, owner).with_context(|| scene.system.logs())
    })
}

#[test]
fn every_fault_of_the_owner_leaves_exactly_one_owner() -> Result<()> {
    use Fault::{ClientLinkDown, ClientLinkSilent, CutOff, Hang, Kill, Move, Stop};
    with_pair(|scene, _| {
        for fault in [Kill, CutOff, Stop, Hang, ClientLinkDown, ClientLinkSilent, Move] {
            fail_over(scene, fault)?;
            wait_until_paired(scene)?;
            scene.check_safety()?;
        }
        Ok(())
    })
}

#[test]
fn a_dead_gateway_backplane_or_standby_costs_clients_nothing() -> Result<()> {
    with_pair(|scene, owner| {
        assert_hitless(scene, "a dead gateway and backplane", |scene| {
            scene.lab.network_faults().cut_off(&scene.lab.observer.name, &[CLIENT_NETWORK])?;
            Fault::Backplane.apply(scene, owner)?;
            wait_for_warning(scene, &scene.lab.nodes[owner], "no probe target answers")?;
            scene.lab.network_faults().heal()
        })?;
        assert_hitless(scene, "a dead standby", |scene| {
            scene.system.kill(1 - owner)?;
            wait_until_alone(scene, owner)?;
            thread::sleep(2 * QUIET_PERIOD);
            restart_and_rejoin(scene, owner)
        })
    })
}

#[test]
fn restarts_cost_clients_nothing_with_or_without_the_partner() -> Result<()> {
    with_pair(|scene, owner| {
        let nodes = scene.lab.nodes.clone();
        reload_agents(scene, &nodes)?;
        assert_hitless(scene, "the stop of the standby", |scene| {
            scene.system.process(1 - owner).context("the agent is not running")?.terminate(TIMEOUT)?;
            wait_until_alone(scene, owner)
        })?;
        reload_agents(scene, &nodes[owner..=owner])?;
        assert_keeps_serving(scene, owner, 2 * QUIET_PERIOD)
    })
}

#[test]
fn either_node_serves_when_it_starts_without_the_other() -> Result<()> {
    with_pair(|scene, owner| {
        for survivor in [1 - owner, 1 - owner, owner] {
            if survivor == owner {
                // This node resumes its old epoch, so the tenure in its gate spans the time when it was down.
                scene.check_safety()?;
                scene.claimants = Claimants::Any;
            }
            (0..2).try_for_each(|node| scene.system.kill(node))?;
            scene.lab.network_faults().heal()?;
            Fault::CutOff.apply(scene, 1 - survivor)?;
            assert_not_served(scene)?;
            scene.system.start(&scene.lab)?;
            wait_until_serving(scene, survivor)?;
        }
        scene.lab.network_faults().heal()?;
        restart_and_rejoin(scene, owner)?;
        ensure!(scene.overlap(scene.began(), clock::now())?.wire_ns == 0, "both nodes have answered");
        for node in 0..2 {
            ensure!(pair_status(scene, node)?["split_ago_ns"].is_null(), "a split brain was reported");
        }
        Ok(())
    })
}

#[test]
fn the_standby_waits_while_the_vip_answers() -> Result<()> {
    with_pair(|scene, owner| {
        let standby = scene.lab.nodes[1 - owner].clone();
        scene.lab.network_faults().cut_off(&standby.name, &scene.lab.backplanes())?;
        scene.lab.network_faults().block_udp(&standby.name, &[CLIENT_NETWORK])?;
        scene.lab.nodes[owner].ns.ip(&format!("route add blackhole {}\n", standby.backplane[2]))?;
        wait_for_warning(scene, &standby, "it still answers for a VIP")?;
        assert_keeps_serving(scene, owner, 2 * QUIET_PERIOD)
    })
}

#[test]
fn a_split_brain_ends_when_contact_returns() -> Result<()> {
    with_pair(|scene, _| {
        scene.claimants = Claimants::Any;
        let nodes = scene.lab.nodes.clone();
        scene.lab.network_faults().cut_between(&nodes[0].name, &nodes[1].name, &scene.lab.networks())?;
        (0..2).try_for_each(|node| wait_until_alone(scene, node))?;
        thread::sleep(QUIET_PERIOD);
        scene.lab.network_faults().heal()?;
        wait_until_paired(scene)?;
        let (winner, from) = (scene.wait_until_steady(TIMEOUT)?, clock::now());
        assert_keeps_serving(scene, winner, QUIET_PERIOD)?;
        ensure!(scene.overlap(from, clock::now())?.ns() == 0, "both nodes still serve");
        wait_for_warning(scene, &nodes[winner], "a split brain ended")?;
        wait_for_events(scene, 1 - winner, &["Raft log set aside"])?;
        let files = fs::read_dir(Baton::data_dir(&scene.lab, &nodes[1 - winner]))?;
        let names: Vec<_> = files.flatten().map(|file| file.file_name()).collect();
        ensure!(names.iter().all(|name| !name.to_string_lossy().contains("overruled")), "{names:?}");
        Ok(())
    })
}
