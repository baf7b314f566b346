//! Two running nodes of a network pair that cannot agree through the Raft log.

use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::Baton,
    chaos::pair::cut_power_of_both,
    disk::{Disk, FrozenFilesystem},
    lock::Exclusive,
    safety::Claimants,
    scene::Scene,
    stall::repeat_if_stalled,
    wait,
};

use super::{agents, drop_beacons, lab, with_agents, with_pair};
use crate::{
    QUIET_PERIOD, STEADY_WINDOW, TIMEOUT, assert_keeps_serving,
    pair::{pair_status, restart_and_rejoin, wait_until_alone, wait_until_paired},
    wait_for_warning, wait_until_serving,
};

/// Replaces all faults with a filter between the nodes.
fn pass_only_arp(scene: &Scene) -> Result<()> {
    let lab = &scene.lab;
    lab.network_faults().replace(|faults| faults.pass_only_arp(&lab.nodes[0].name, &lab.nodes[1].name, &lab.networks()))
}

fn wait_for_any_owner(scene: &Scene) -> Result<usize> {
    wait::until_some(TIMEOUT, "a node to serve", || Ok(scene.probe.steady_owner(STEADY_WINDOW).map(usize::from)))
}

#[test]
fn one_node_serves_when_both_boot_behind_a_filter() -> Result<()> {
    with_pair(|scene, _| {
        cut_power_of_both(scene)?;
        pass_only_arp(scene)?;
        scene.lab.network_faults().silence_gateway(&scene.lab)?;
        scene.system.start(&scene.lab)?;
        thread::sleep(QUIET_PERIOD);
        // Both waits begin at the same moment.
        pass_only_arp(scene)?;
        let owner = wait_for_any_owner(scene)?;
        assert_keeps_serving(scene, owner, QUIET_PERIOD)?;
        let nodes = &scene.lab.nodes;
        let confirmed = Baton::command(&scene.lab, &nodes[1 - owner], &["fence", "confirm", &nodes[owner].name]);
        ensure!(confirmed.is_err(), "a serving node was confirmed as off");
        scene.lab.network_faults().heal()?;
        restart_and_rejoin(scene, owner)
    })
}

#[test]
fn one_node_serves_when_both_boot_and_only_raft_is_blocked() -> Result<()> {
    with_pair(|scene, _| {
        cut_power_of_both(scene)?;
        super::drop_in_switch(scene, "tcp dport 7420")?;
        scene.system.start(&scene.lab)?;
        thread::sleep(QUIET_PERIOD);
        assert_keeps_serving(scene, wait_for_any_owner(scene)?, 2 * QUIET_PERIOD)
    })
}

#[test]
fn a_split_brain_ends_when_only_arp_passes_again() -> Result<()> {
    with_pair(|scene, _| {
        scene.claimants = Claimants::Any;
        let nodes = scene.lab.nodes.clone();
        scene.lab.network_faults().cut_between(&nodes[0].name, &nodes[1].name, &scene.lab.networks())?;
        (0..2).try_for_each(|node| wait_until_alone(scene, node))?;
        pass_only_arp(scene)?;
        let winner = wait::until_some(TIMEOUT, "a node to prevail", || {
            let reports = [pair_status(scene, 0)?, pair_status(scene, 1)?];
            Ok(reports.iter().position(|report| !report["split_ago_ns"].is_null()))
        })?;
        wait_until_serving(scene, winner)?;
        wait_for_warning(scene, &nodes[1 - winner], "it still answers for a VIP")?;
        let from = clock::now();
        assert_keeps_serving(scene, winner, QUIET_PERIOD)?;
        wait_for_warning(scene, &nodes[winner], "a split brain ended")?;
        ensure!(scene.overlap(from, clock::now())?.wire_ns == 0, "both nodes still answer");
        Ok(())
    })
}

#[test]
fn without_beacons_a_partner_is_found_by_the_last_of_many_groups() -> Result<()> {
    let group = |n| {
        format!(
            "[[group]]\nname = \"a{n}\"\nwith = [\"web\"]\n[[group.vip]]\naddress = \"192.0.2.{n}/24\"\ndevice = \"front0\"\n"
        )
    };
    with_agents(
        |agents| {
            agents
                .with_groups(&(160..172).map(group).collect::<String>())
                .with_vips(vec![baton_lab::topology::VIP4.into()])
        },
        |scene, owner| {
            drop_beacons(scene, 1 - owner)?;
            super::drop_in_switch(scene, "arp daddr ip 192.0.2.160/28")?;
            pass_only_arp(scene)?;
            assert_keeps_serving(scene, owner, 2 * QUIET_PERIOD)?;
            ensure!(pair_status(scene, 1 - owner)?["alone"].is_null(), "the standby has taken over");
            Ok(())
        },
    )
}

#[test]
fn an_owner_with_a_hung_disk_gives_way_only_when_its_service_fails() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let builder = lab()?;
        let _disks = Disk::for_raft_logs(&builder.lab)?;
        let check = "[[group.resource]]\nname = \"page\"\nkind = \"check\"\ncommand = [\"/bin/sh\", \"-c\", \"test ! -e {lab}/broken-$BATON_NODE\"]\ninterval = \"200ms\"\n";
        let mut scene = builder.start(Box::new(agents()?.with_resources(check)))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        wait_until_paired(&scene)?;
        let machine = scene.lab.nodes[owner].clone();
        let frozen = FrozenFilesystem::new(&Baton::data_dir(&scene.lab, &machine))?;
        // The new agent's first entry makes the owner write to its disk.
        scene.system.kill(1 - owner)?;
        scene.system.start(&scene.lab)?;
        wait_for_warning(&scene, &machine, "has not responded for")?;
        assert_keeps_serving(&scene, owner, QUIET_PERIOD)?;

        let broken = scene.lab.dir().path().join(format!("broken-{}", machine.name));
        fs::write(&broken, "")?;
        wait_until_serving(&scene, 1 - owner).with_context(|| scene.system.logs())?;
        drop(frozen);
        fs::remove_file(broken)?;
        restart_and_rejoin(&mut scene, 1 - owner)
    })
}

#[test]
fn a_node_with_another_key_does_not_take_its_partner_for_a_stranger() -> Result<()> {
    with_agents(Baton::with_own_key_files, |scene, owner| {
        let standby = scene.lab.nodes[1 - owner].clone();
        wait::until(TIMEOUT, "a beacon", || Ok(pair_status(scene, 1 - owner)?["beacons_arrive"] == true))?;
        scene.system.process(1 - owner).context("the agent is not running")?.terminate(TIMEOUT)?;
        let key = Baton::dir(&scene.lab, &standby).join("cluster.key");
        fs::remove_file(&key)?;
        Baton::command(&scene.lab, &standby, &["keygen", &key.display().to_string()])?;
        scene.system.start(&scene.lab)?;
        wait_for_warning(scene, &standby, "another machine answers for a VIP")?;
        assert_keeps_serving(scene, owner, 2 * QUIET_PERIOD)
    })
}
