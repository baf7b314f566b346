//! What clients see when an agent is stopped, and what the nodes' own programs see of a move.

use std::{
    io::{ErrorKind, Read as _},
    net::TcpStream,
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    load::{line::Line, server, stage::at_vips},
    lock::Exclusive,
    wait,
};
use rustix::process::Signal;

use super::{LIMIT, divert_to, drained, draining_on, move_to, without_haproxy};

#[test]
fn a_stopping_agent_drains_and_then_resets() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut stage = without_haproxy("stop-drain", 60)?;
    let owner = stage.steady(LIMIT)?;
    let (client, targets) = (stage.client()?, at_vips(server::PORT));
    let mut line = Line::open(&client, targets[0])?;
    line.ask()?;
    let silent = client.run(move || targets.map(TcpStream::connect))?;

    stage.system.process(owner).context("the agent runs")?.signal(Signal::TERM)?;
    wait::until(LIMIT, "the drain to begin", || Ok(draining_on(&stage)? == Some(owner)))?;
    ensure!(Line::open(&client, targets[0])?.ask()?.by == 1 - owner);
    ensure!(line.ask()?.by == owner);

    // A second signal ends the wait. Clients that send nothing must learn of it too.
    ensure!(stage.system.process(owner).context("the agent runs")?.terminate(LIMIT)?.success());
    for stream in silent {
        let mut stream = stream?;
        stream.set_read_timeout(Some(LIMIT / 6))?;
        let read = stream.read(&mut [0]).map_err(|error| error.kind());
        ensure!(read == Err(ErrorKind::ConnectionReset), "{read:?}");
    }
    Ok(())
}

#[test]
fn the_nodes_own_connections_survive_a_move() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut stage = without_haproxy("local-clients", 60)?;
    let owner = stage.steady(LIMIT)?;
    ensure!(move_to(&stage, owner)?.contains("already on"));
    let targets = at_vips(server::PORT);
    let mut lines = Vec::new();
    for node in &stage.lab.nodes {
        node.ns.sysctl("net/ipv4/conf/front0/rp_filter", "1")?;
        for target in targets {
            lines.push(Line::open(&node.ns, target)?);
        }
    }
    divert_to(&stage, 1 - owner)?;
    for line in &mut lines {
        ensure!(line.ask()?.by == owner);
    }
    let old_owner = &stage.lab.nodes[owner].ns;
    wait::until(LIMIT, "the old owner's programs to reach the new one", || {
        Ok(Line::open(old_owner, targets[0])?.ask()?.by == 1 - owner)
    })?;

    drop(lines);
    drained(&stage)?;
    for node in &stage.lab.nodes {
        wait::until(LIMIT, "the kernel settings to be restored", || {
            let read = |name| baton_netlink::sysctl::read(&format!("ipv4/conf/front0/{name}")).ok();
            Ok(node.ns.run(move || ["rp_filter", "accept_local"].map(read))? == [Some(1), Some(0)])
        })?;
    }
    Ok(())
}
