//! Baton on devices that are made of others, as most servers have them: bonds, teams, bridges and VLANs, which lose members, fall silent, and
//! are made anew while the agents run.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use serde_json::Value;

use super::{
    cluster::{self, Cluster, until_said},
    image::Image,
    kernel::Kernel,
};
use crate::{baton::Baton, scene::Scene, topology::Spec, wait};

const PROBE_NS: u64 = 20_000_000;
/// So long a node must have answered alone, ns.
const SERVED_NS: u64 = 100_000_000;
/// For anything that guests do under emulation, on a host under load.
const LIMIT: Duration = Duration::from_secs(300);

const MODULES: [&str; 6] = ["bonding", "8021q", "bridge", "team", "team_mode_activebackup", "veth"];
/// `compose` and `again`.
const SHELL: &str = include_str!("../../fixtures/devices.sh");
/// Each kind of device is a front, or a backplane, of one of the nodes.
const COMPOSED: &str = "case $NODE in
lb1) compose bond front0; compose vlan bp0; compose bridge bp1 ;;
lb2) compose vlan front0; compose team bp0 ;;
esac
";

/// Runs all of it in one cluster.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut image = Image::new(kernel, guest)?;
    image.modules(&MODULES).program("bridge")?.program("teamd")?;
    let setup = format!("cat >/devices.sh <<'END'\n{SHELL}END\n. /devices.sh\n{COMPOSED}");
    let cluster = Cluster::new(Baton::new(cluster::profile(), None), image)?.set_up_by(&setup);
    let mut scene = Scene::new(Spec { guests: true, ..Spec::usual("devices") }, Box::new(cluster), PROBE_NS)?;
    let done = members_fail(&mut scene)
        .and_then(|()| fronts_change(&mut scene))
        .and_then(|()| backplanes_are_made_anew(&mut scene));
    done.with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
    scene.check_safety()?;
    Ok(())
}

/// A bond on the front and a team on the backplane go on by their other member, and the group stays where it is.
fn members_fail(scene: &mut Scene) -> Result<()> {
    owned_by(scene, 0)?;
    let takeovers = scene.system.takeovers(&scene.lab)?;
    shell(scene, 0, "$ip link set front0a down")?;
    until_said(scene, 0, "/sys/class/net/front0/bonding/active_slave", "front0b", LIMIT)?;
    shell(scene, 1, "$ip link set bp0a down")?;
    let changed = clock::now();
    wait::until(LIMIT, "an answer by the bond's other member", || Ok(scene.probe.first_answer(changed).is_some()))?;
    until_linked(scene, 1, "10.77.0.1")?;
    owned_by(scene, 0)?;
    ensure!(scene.system.takeovers(&scene.lab)? == takeovers, "the group has moved");
    println!("  a bond and a team lose a member: served as before");
    Ok(())
}

/// The owner's bond becomes a part of a bridge, which `status` explains; then it is made anew. Then the other's VLAN loses the device below it.
fn fronts_change(scene: &mut Scene) -> Result<()> {
    shell(scene, 0, "$ip link add br0 type bridge; $ip link set br0 up; $ip link set front0 master br0")?;
    until_status(scene, 0, "front0 is a port of br0")?;
    shell(scene, 0, "$ip link set front0 nomaster; $ip link del br0")?;
    shell(scene, 0, "$ip link del front0")?;
    ensure!(scene.served_by_another(0, SERVED_NS, LIMIT)? == 1);
    shell(scene, 0, "again bond front0 192.0.2.1/24 2001:db8::1/64")?;
    restarted(scene, 0)?;
    println!("  a bond is made anew: its node can serve again");
    owned_by(scene, 1)?;
    shell(scene, 1, "$ip link set front0p down")?;
    ensure!(scene.served_by_another(1, SERVED_NS, LIMIT)? == 0);
    shell(scene, 1, "$ip link set front0p up")?;
    owned_by(scene, 0)?;
    println!("  a VLAN loses the device below it: the other node serves");
    Ok(())
}

/// A team and a VLAN of the backplane are recreated. The running agents use them again.
fn backplanes_are_made_anew(scene: &mut Scene) -> Result<()> {
    shell(scene, 1, "teamd -k -t bp0; again team bp0 10.77.0.2/24")?;
    until_linked(scene, 1, "10.77.0.1")?;
    owned_by(scene, 0)?;
    scene.system.planned_move(&scene.lab, 0, 1)?;
    owned_by(scene, 1)?;
    shell(scene, 0, "$ip link del bp0; again vlan bp0 10.77.0.1/24")?;
    until_linked(scene, 0, "10.77.0.2")?;
    owned_by(scene, 1)?;
    println!("  a team and a VLAN of the backplane are made anew: heard again");
    Ok(())
}

/// Runs lines of shell on a node.
fn shell(scene: &mut Scene, node: usize, lines: &str) -> Result<()> {
    let guests = scene.system.guests().context("these are guests")?;
    guests.guest(node)?.shell(&format!("set -e; . /devices.sh; {lines}")).map(drop)
}

/// Waits until a node serves, and could be replaced.
fn owned_by(scene: &mut Scene, node: usize) -> Result<()> {
    let owner = scene.one_serves(LIMIT)?;
    if owner != node {
        scene.system.planned_move(&scene.lab, owner, node)?;
        scene.served_by_another(owner, SERVED_NS, LIMIT)?;
        ensure!(scene.one_serves(LIMIT)? == node);
    }
    Ok(())
}

/// Waits until the status of a node has these words.
fn until_status(scene: &mut Scene, node: usize, words: &str) -> Result<()> {
    let Scene { system, lab, .. } = scene;
    let guests = system.guests().context("these are guests")?;
    let mut last = String::new();
    let said = wait::until(LIMIT, words, || {
        last = guests.command(lab, node, &["status"])?;
        // Long lines are wrapped and indented.
        Ok(last.replace("\n  ", " ").contains(words))
    });
    said.with_context(|| format!("the status is:\n{last}"))
}

/// Waits until a node hears another one at this address.
fn until_linked(scene: &mut Scene, node: usize, address: &str) -> Result<()> {
    let Scene { system, lab, .. } = scene;
    let guests = system.guests().context("these are guests")?;
    wait::until(LIMIT, &format!("heartbeats from {address}"), || {
        // An agent that has just been started does not answer yet.
        let Ok(status) = guests.command(lab, node, &["status", "--json"]) else { return Ok(false) };
        let status: Value = serde_json::from_str(&status)?;
        let links = status["voters"].as_array().into_iter().flatten().filter_map(|voter| voter["links"].as_array());
        Ok(links.flatten().any(|link| link["address"] == address && link["up"] == true))
    })
}

/// Waits until the agent of a node has ended by itself, and does what systemd would.
fn restarted(scene: &mut Scene, node: usize) -> Result<()> {
    let guests = scene.system.guests().context("these are guests")?;
    wait::until(LIMIT, "the agent to start anew", || Ok(!guests.runs(node)?))?;
    scene.system.start(&scene.lab)
}
