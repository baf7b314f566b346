//! Tests failures during a drain. Afterward there is one owner, new connections are served, and
//! connections that cannot continue are reset instead of hanging.

use std::{
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    ensure_safe,
    load::{at_vips, server, session::HttpSession},
    lock::Exclusive,
    netns::NetNs,
    scene::Scene,
    wait,
};

use super::{TIMEOUT, divert_to, draining_on, move_to, stale_neighbor::pin_neighbor_entries, without_haproxy};

/// The number of long-lived connections to each node.
const CONNECTIONS: usize = 10;

fn targets() -> [SocketAddr; 2] {
    at_vips(server::PORT)
}

/// Opens connections over IPv4 and IPv6 alternately, and checks that `node` serves each one.
fn open_connections(client: &NetNs, node: usize) -> Result<Vec<HttpSession>> {
    let open = |n: usize| {
        let mut line = HttpSession::open(client, targets()[n % 2])?;
        let by = line.request()?.by;
        ensure!(by == node, "node {by} answered instead of {node}");
        Ok(line)
    };
    (0..CONNECTIONS).map(open).collect()
}

fn assert_served_by(lines: &mut [HttpSession], node: usize) -> Result<()> {
    for (n, line) in lines.iter_mut().enumerate() {
        let by = line.request().with_context(|| format!("connection {n}"))?.by;
        ensure!(by == node, "connection {n}: node {by} answered instead of {node}");
    }
    Ok(())
}

/// Checks that every connection is reset. A hanging connection would cost its client a full
/// timeout.
fn assert_reset(lines: &mut [HttpSession]) -> Result<()> {
    for (n, line) in lines.iter_mut().enumerate() {
        let Err(error) = line.request() else { anyhow::bail!("connection {n} is still served") };
        let cause = error.root_cause().downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        let reset_errors = [std::io::ErrorKind::ConnectionReset, std::io::ErrorKind::BrokenPipe];
        ensure!(cause.is_some_and(|kind| reset_errors.contains(&kind)), "connection {n} was not reset: {error:#}");
    }
    Ok(())
}

/// Starts a drain. Returns the scene, the old owner, and connections to the old and the new owner.
fn start_drain(name: &str) -> Result<(Scene, usize, Vec<HttpSession>, Vec<HttpSession>)> {
    let mut scene = without_haproxy(name, 20)?;
    let old = scene.wait_until_steady(TIMEOUT)?;
    let client = scene.client()?;
    let mut on_old = open_connections(&client, old)?;
    divert_to(&scene, 1 - old)?;
    let mut on_new = open_connections(&client, 1 - old)?;
    assert_served_by(&mut on_old, old)?;
    assert_served_by(&mut on_new, 1 - old)?;
    ensure!(draining_on(&scene)? == Some(old), "no node is draining");
    Ok((scene, old, on_old, on_new))
}

/// Waits until `node` serves new connections.
fn wait_until_served_by(scene: &Scene, node: usize) -> Result<()> {
    let client = scene.client()?;
    let responder = || -> Result<usize> { Ok(HttpSession::open(&client, targets()[0])?.request()?.by) };
    wait::until(TIMEOUT, "new connections to be answered", || Ok(responder().is_ok_and(|by| by == node)))
}

#[test]
fn crash_of_the_old_owner_resets_its_connections() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, old, mut on_old, mut on_new) = start_drain("old-dies")?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    scene.lab.network_faults().cut_off(&scene.lab.nodes[old].name, &scene.lab.networks())?;
    assert_reset(&mut on_old)?;
    assert_served_by(&mut on_new, 1 - old)?;
    wait_until_served_by(&scene, 1 - old)?;
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group changed its owner");
    scene.lab.network_faults().heal()?;
    // The old owner returns as a standby, and the drain is over.
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - old);
    assert_served_by(&mut on_new, 1 - old)?;
    Ok(())
}

#[test]
fn crash_of_the_new_owner_keeps_the_draining_connections() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, old, mut on_old, on_new) = start_drain("new-dies")?;
    scene.lab.network_faults().cut_off(&scene.lab.nodes[1 - old].name, &scene.lab.networks())?;
    wait_until_served_by(&scene, old)?;
    // The connections to the old owner continue. Those to the new owner are lost with it.
    assert_served_by(&mut on_old, old)?;
    drop(on_new);
    scene.lab.network_faults().heal()?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == old);
    assert_served_by(&mut on_old, old)?;
    Ok(())
}

#[test]
fn gate_blocks_the_new_owner_after_its_agent_is_killed() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("new-killed", 2)?;
    let old = scene.wait_until_steady(TIMEOUT)?;
    move_to(&scene, 1 - old)?;
    wait_until_served_by(&scene, 1 - old)?;
    scene.system.kill(1 - old)?;
    wait_until_served_by(&scene, old)?;
    // That machine still has the VIPs and its servers, so only the gate keeps it from serving.
    pin_neighbor_entries(&scene, Some(1 - old))?;
    for target in targets() {
        let connected = scene.client()?.run(move || TcpStream::connect_timeout(&target, Duration::from_millis(500)))?;
        ensure_safe!(connected.is_err(), "a node without a lease accepted a connection to {target}");
    }
    Ok(())
}

#[test]
fn backplane_failure_during_a_drain_keeps_the_new_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, old, on_old, mut on_new) = start_drain("backplane-dies")?;
    let names = [scene.lab.nodes[0].name.clone(), scene.lab.nodes[1].name.clone()];
    scene.lab.network_faults().cut_between(&names[0], &names[1], &scene.lab.backplanes())?;
    // Both nodes still reach the arbiter, so the new owner keeps the group. The connections to the
    // old owner are unreachable.
    std::thread::sleep(Duration::from_secs(4));
    wait_until_served_by(&scene, 1 - old)?;
    assert_served_by(&mut on_new, 1 - old)?;
    drop(on_old);
    scene.lab.network_faults().heal()?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - old);
    Ok(())
}
