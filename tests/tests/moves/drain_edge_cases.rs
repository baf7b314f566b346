//! Tests the drain when an agent is stopped, and connections that originate on the nodes
//! themselves.

use std::{
    io::{ErrorKind, Read as _},
    net::{SocketAddr, TcpStream},
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::Baton,
    load::{at_vips, server, session::HttpSession},
    lock::Exclusive,
    wait,
};
use rustix::process::Signal;

use super::{TIMEOUT, admin_host, divert_to, draining_on, move_to, wait_until_drained, without_haproxy};

#[test]
fn a_stopping_agent_drains_and_then_resets() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("stop-drain", 60)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (client, targets) = (scene.client()?, at_vips(server::PORT));
    let mut line = HttpSession::open(&client, targets[0])?;
    line.request()?;
    let idle_streams = client.run(move || targets.map(TcpStream::connect))?;

    scene.system.process(owner).context("the agent is not running")?.signal(Signal::TERM)?;
    wait::until(TIMEOUT, "the drain to begin", || Ok(draining_on(&scene)? == Some(owner)))?;
    ensure!(HttpSession::open(&client, targets[0])?.request()?.by == 1 - owner);
    ensure!(line.request()?.by == owner);

    // A second signal ends the drain. Idle clients must also receive a reset.
    ensure!(scene.system.process(owner).context("the agent is not running")?.terminate(TIMEOUT)?.success());
    for stream in idle_streams {
        let mut stream = stream?;
        stream.set_read_timeout(Some(TIMEOUT / 6))?;
        let read = stream.read(&mut [0]).map_err(|error| error.kind());
        ensure!(read == Err(ErrorKind::ConnectionReset), "{read:?}");
    }
    Ok(())
}

#[test]
fn a_stopping_agent_moves_a_group_whose_last_client_has_just_left() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("stop-recent", 60)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (client, target) = (scene.client()?, at_vips(server::PORT)[0]);
    // A refused connection leaves no socket behind.
    let closed_port = SocketAddr::new(target.ip(), 9);
    ensure!(client.run(move || TcpStream::connect(closed_port))?.is_err());
    ensure!(scene.system.process(owner).context("the agent is not running")?.terminate(TIMEOUT)?.success());
    ensure!(HttpSession::open(&client, target)?.request()?.by == 1 - owner);
    let events = Baton::command(&scene.lab, admin_host(&scene)?, &["events"])?;
    ensure!(events.contains("the stopping agent on"), "the group has left without a switchover:\n{events}");
    Ok(())
}

#[test]
fn the_nodes_own_connections_survive_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("local-clients", 60)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    ensure!(move_to(&scene, owner)?.contains("already on"));
    let targets = at_vips(server::PORT);
    let mut lines = Vec::new();
    for node in &scene.lab.nodes {
        node.ns.sysctl("net/ipv4/conf/front0/rp_filter", "1")?;
        for target in targets {
            lines.push(HttpSession::open(&node.ns, target)?);
        }
    }
    divert_to(&scene, 1 - owner)?;
    for line in &mut lines {
        ensure!(line.request()?.by == owner);
    }
    let old_owner = &scene.lab.nodes[owner].ns;
    wait::until(TIMEOUT, "local clients on the old owner to reach the new owner", || {
        Ok(HttpSession::open(old_owner, targets[0])?.request()?.by == 1 - owner)
    })?;

    drop(lines);
    wait_until_drained(&scene)?;
    for node in &scene.lab.nodes {
        wait::until(TIMEOUT, "the kernel settings to be restored", || {
            let read = |name| baton_netlink::sysctl::read(&format!("ipv4/conf/front0/{name}")).ok();
            Ok(node.ns.run(move || ["rp_filter", "accept_local"].map(read))? == [Some(1), Some(0)])
        })?;
    }
    Ok(())
}
