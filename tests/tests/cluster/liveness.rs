//! A healthy standby must take over, and a standby that could not must be reported.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    disk::{self, Disk},
    lock::Exclusive,
    metrics::Scrape,
    oracle::Oracles,
    periodic::Periodic,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

use super::{
    MILLISECOND, QUIET_PERIOD, STEADY_WINDOW, TIMEOUT, assert_keeps_serving, default_agents, scene, wait_for_warning,
};

/// The arbiter stalls more often than once per hold, as a small and busy virtual machine does.
fn fails_over_despite_stalls(name: &str, fault: impl FnOnce(&mut Scene, usize) -> Result<()>) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene(name, default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let arbiter = scene.system.arbiter_process().context("the agent is not running")?.pid();
    let _stalls = Periodic::stall(arbiter, Duration::from_millis(40), Duration::from_millis(500))?;
    fault(&mut scene, owner)?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).map(drop)
}

#[test]
fn a_voter_that_stalls_regularly_does_not_block_the_failover_of_a_dead_owner() -> Result<()> {
    fails_over_despite_stalls("stalls-dead", |scene, owner| scene.system.kill(owner))
}

#[test]
fn a_voter_that_stalls_regularly_does_not_block_the_failover_of_a_hung_owner() -> Result<()> {
    fails_over_despite_stalls("stalls-hung", |scene, owner| scene.system.hang(&scene.lab, owner))
}

#[test]
fn dead_machines_do_not_starve_the_heartbeats_to_living_ones() -> Result<()> {
    let _lock = Exclusive::take()?;
    let baton = Baton::new(Profile::custom(Duration::from_millis(5), Duration::from_millis(600)));
    let spec = Spec { nodes: 3, spare: true, backplanes: 1, ..Spec::standard("dead-peers") };
    let mut scene = Scene::builder(spec)?.probe_every(5 * MILLISECOND).start(Box::new(baton))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let oracles = Oracles::start(&scene.lab)?;
    let voters: Vec<Machine> = scene.lab.voters().cloned().collect();
    for dead in [(owner + 1) % 3, 4] {
        scene.lab.network_faults().cut_off(&voters[dead].name, &scene.lab.backplanes())?;
        scene.system.kill(dead)?;
    }
    // The neighbor entries would expire after a minute. From then on, datagrams wait for ARP.
    let from = clock::now();
    voters[owner].ns.ip("neigh flush dev bp0")?;
    thread::sleep(Duration::from_secs(10));
    oracles.check_liveness(from, Duration::from_millis(600))?;
    let status = Baton::status(&scene.lab, &voters[owner])?.context("the owner does not respond")?;
    ensure!(status["lease"]["lapsed"] == 0, "{status}");
    ensure!(
        !status["warnings"].to_string().contains("cannot send heartbeats"),
        "a dead peer is not a local fault: {status}"
    );
    Ok(())
}

/// Waits until the at-risk metric of every voter has this value.
pub(super) fn wait_for_at_risk_metric(scene: &Scene, expected: bool) -> Result<()> {
    scene.lab.voters().try_for_each(|machine| {
        wait::until(TIMEOUT, &format!("at_risk={expected} on {}", machine.name), || {
            Ok((Scrape::of(machine)?.sum("baton_group_at_risk", "") > 0.0) == expected)
        })
    })
}

#[test]
fn every_voter_reports_a_standby_whose_firewall_blocks_the_backplane() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("blocked-standby", default_agents())?;
    let standby = scene.lab.nodes.clone().swap_remove(1 - scene.wait_until_steady(TIMEOUT)?);
    let arbiter = &scene.lab.arbiter.as_ref().context("the lab has no arbiter")?.backplane;
    // The second rule leaves the owner connected to both, so only their reports reveal the problem.
    for rule in ["iifname \"bp*\" drop".to_owned(), format!("ip saddr {{ {}, {} }} drop", arbiter[0], arbiter[1])] {
        wait_for_at_risk_metric(&scene, false)?;
        let table = format!("table inet t {{\nchain input {{\ntype filter hook input priority 0;\n{rule}\n}}\n}}\n");
        standby.ns.run_with_input("nft", &["-f", "-"], &table)?;
        wait_for_at_risk_metric(&scene, true)?;
        for machine in scene.lab.voters() {
            wait_for_warning(&scene, machine, "a failure of ")?;
        }
        standby.ns.run_with_input("nft", &["-f", "-"], "delete table inet t\n")?;
    }
    wait_for_at_risk_metric(&scene, false)
}

#[test]
fn a_node_whose_configuration_differs_takes_over_the_vips_that_all_agree_on() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("last-choice", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let standby = scene.lab.nodes[1 - owner].clone();
    let added = "[[group.vip]]\naddress = \"192.0.2.101/24\"\ndevice = \"front0\"\n[[group.vip]]";
    Baton::edit_one(&scene.lab, &standby, "[[group.vip]]", added)?;
    Baton::command(&scene.lab, &standby, &["restart"])?;
    wait_for_warning(&scene, &scene.lab.nodes[owner], "configuration mismatch with")?;
    scene.system.kill(owner)?;
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
    assert_keeps_serving(&scene, 1 - owner, QUIET_PERIOD)
}

#[test]
fn a_full_data_directory_is_reported_until_there_is_space() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("disk-space"))?;
    let _disks = Disk::for_raft_logs(&builder.lab)?;
    let mut scene = builder.start(Box::new(default_agents()))?;
    let standby = scene.lab.nodes.clone().swap_remove(1 - scene.wait_until_steady(TIMEOUT)?);
    let filler = disk::fill(&Baton::data_dir(&scene.lab, &standby))?;
    wait_for_warning(&scene, &standby, "free disk space")?;
    fs::remove_file(filler)?;
    wait::until(TIMEOUT, "the warning to clear", || {
        Ok(Baton::status(&scene.lab, &standby)?.is_some_and(|status| !status.to_string().contains("free disk space")))
    })
}
