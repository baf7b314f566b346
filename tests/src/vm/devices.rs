//! Tests Baton on the stacked interfaces that most servers have: bonds, teams, bridges and VLANs.
//! They lose members, lose their carrier and are re-created while the agents run.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use serde_json::Value;

use super::{
    cluster::{self, Cluster, wait_for_file_content},
    image::Image,
    kernel::Kernel,
};
use crate::{baton::Baton, scene::Scene, topology::Spec, wait};

const PROBE_NS: u64 = 20_000_000;
/// How long a node must be the only one to respond before it counts as serving.
const SERVED_NS: u64 = 100_000_000;
/// The timeout for any operation in an emulated guest on a loaded host.
const TIMEOUT: Duration = Duration::from_secs(300);

const MODULES: [&str; 6] = ["bonding", "8021q", "bridge", "team", "team_mode_activebackup", "veth"];
/// Defines the shell functions `compose` and `again`.
const SHELL: &str = include_str!("../../fixtures/devices.sh");
/// Uses each kind of interface as a client-facing or backplane interface on one of the nodes.
const COMPOSED: &str = "case $NODE in
lb1) compose bond front0; compose vlan bp0; compose bridge bp1 ;;
lb2) compose vlan front0; compose team bp0 ;;
esac
";

/// Runs all scenarios in one cluster.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut image = Image::new(kernel, guest)?;
    image.modules(&MODULES).program("bridge")?.program("teamd")?;
    let setup = format!("cat >/devices.sh <<'END'\n{SHELL}END\n. /devices.sh\n{COMPOSED}");
    let cluster = Cluster::new(Baton::new(cluster::profile()), image)?.with_setup_script(&setup);
    let mut scene = Scene::builder(Spec { guests: true, ..Spec::standard("devices") })?
        .probe_every(PROBE_NS)
        .start(Box::new(cluster))?;
    let done = members_fail(&mut scene)
        .and_then(|()| client_interfaces_change(&mut scene))
        .and_then(|()| backplanes_are_recreated(&mut scene));
    done.with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
    scene.check_safety()?;
    Ok(())
}

/// A client-facing bond and a backplane team each lose a member. They continue on the other member,
/// and the group does not move.
fn members_fail(scene: &mut Scene) -> Result<()> {
    ensure_owner(scene, 0)?;
    let failovers = scene.system.failover_count(&scene.lab)?;
    shell(scene, 0, "$ip link set front0a down")?;
    wait_for_file_content(scene, 0, "/sys/class/net/front0/bonding/active_slave", "front0b", TIMEOUT)?;
    shell(scene, 1, "$ip link set bp0a down")?;
    let changed = clock::now();
    wait::until(TIMEOUT, "a response through the bond's other member", || {
        Ok(scene.probe.first_response(changed).is_some())
    })?;
    wait_for_link(scene, 1, "10.77.0.1")?;
    ensure_owner(scene, 0)?;
    ensure!(scene.system.failover_count(&scene.lab)? == failovers, "the group has moved");
    println!("  a bond and a team lose a member: no failover");
    Ok(())
}

/// The owner's bond is added to a bridge, which `baton status` must explain, and is then
/// re-created. Afterward, the other node's VLAN loses its parent interface.
fn client_interfaces_change(scene: &mut Scene) -> Result<()> {
    shell(scene, 0, "$ip link add br0 type bridge; $ip link set br0 up; $ip link set front0 master br0")?;
    wait_for_status(scene, 0, "front0 is a port of br0")?;
    shell(scene, 0, "$ip link set front0 nomaster; $ip link del br0")?;
    shell(scene, 0, "$ip link del front0")?;
    ensure!(scene.wait_for_other_owner(0, SERVED_NS, TIMEOUT)? == 1);
    shell(scene, 0, "again bond front0 192.0.2.1/24 2001:db8::1/64")?;
    restart_after_exit(scene, 0)?;
    println!("  a bond is re-created: its node can serve again");
    ensure_owner(scene, 1)?;
    shell(scene, 1, "$ip link set front0p down")?;
    ensure!(scene.wait_for_other_owner(1, SERVED_NS, TIMEOUT)? == 0);
    shell(scene, 1, "$ip link set front0p up")?;
    ensure_owner(scene, 0)?;
    println!("  a VLAN loses its parent interface: the other node serves");
    Ok(())
}

/// A team and a VLAN of the backplane are recreated. The running agents use them again.
fn backplanes_are_recreated(scene: &mut Scene) -> Result<()> {
    shell(scene, 1, "teamd -k -t bp0; again team bp0 10.77.0.2/24")?;
    wait_for_link(scene, 1, "10.77.0.1")?;
    ensure_owner(scene, 0)?;
    scene.system.planned_move(&scene.lab, 0, 1)?;
    ensure_owner(scene, 1)?;
    shell(scene, 0, "$ip link del bp0; again vlan bp0 10.77.0.1/24")?;
    wait_for_link(scene, 0, "10.77.0.2")?;
    ensure_owner(scene, 1)?;
    println!("  a backplane team and VLAN are re-created: heartbeats resume");
    Ok(())
}

/// Runs a shell script on a node.
fn shell(scene: &mut Scene, node: usize, lines: &str) -> Result<()> {
    let guests = scene.system.guests().context("the nodes are not guests")?;
    guests.guest(node)?.shell(&format!("set -e; . /devices.sh; {lines}")).map(drop)
}

/// Moves the group to `node` if necessary, and waits until it serves and a standby is ready.
fn ensure_owner(scene: &mut Scene, node: usize) -> Result<()> {
    let owner = scene.wait_for_single_owner(TIMEOUT)?;
    if owner != node {
        scene.system.planned_move(&scene.lab, owner, node)?;
        scene.wait_for_other_owner(owner, SERVED_NS, TIMEOUT)?;
        ensure!(scene.wait_for_single_owner(TIMEOUT)? == node);
    }
    Ok(())
}

/// Waits until the output of `baton status` on a node contains `expected`.
fn wait_for_status(scene: &mut Scene, node: usize, expected: &str) -> Result<()> {
    let Scene { system, lab, .. } = scene;
    let guests = system.guests().context("the nodes are not guests")?;
    let mut last = String::new();
    let result = wait::until(TIMEOUT, expected, || {
        last = guests.command(lab, node, &["status"])?;
        // Long lines are wrapped and indented.
        Ok(last.replace("\n  ", " ").contains(expected))
    });
    result.with_context(|| format!("the status is:\n{last}"))
}

/// Waits until a node receives heartbeats from `address`.
fn wait_for_link(scene: &mut Scene, node: usize, address: &str) -> Result<()> {
    let Scene { system, lab, .. } = scene;
    let guests = system.guests().context("the nodes are not guests")?;
    wait::until(TIMEOUT, &format!("heartbeats from {address}"), || {
        // An agent that has just started does not respond yet.
        let Ok(status) = guests.command(lab, node, &["status", "--json"]) else { return Ok(false) };
        let status: Value = serde_json::from_str(&status)?;
        let links = status["voters"].as_array().into_iter().flatten().filter_map(|voter| voter["links"].as_array());
        Ok(links.flatten().any(|link| link["address"] == address && link["up"] == true))
    })
}

/// Waits until a node's agent has exited, and restarts it as systemd would.
fn restart_after_exit(scene: &mut Scene, node: usize) -> Result<()> {
    let guests = scene.system.guests().context("the nodes are not guests")?;
    wait::until(TIMEOUT, "the agent to exit", || Ok(!guests.agent_is_running(node)?))?;
    scene.system.start(&scene.lab)
}
