//! HAProxy is killed on the owner: the other node takes the group, and every client is served again.

use std::{collections::BTreeSet, io, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    load::{
        http::{self, Load},
        line::Line,
        proxy,
        record::Kind,
        stage::{Proxied, Stage, at_vips},
    },
    lock::Exclusive,
    topology::{Lab, Spec},
    wait,
};
use baton_netlink::sockets::Sockets;
use rustix::process::{Signal, kill_process};

use super::{LIMIT, agents, desk, with_haproxy};

/// The ports of clients that use them again.
const PORTS: std::ops::Range<u16> = 20_000..20_020;

#[test]
fn a_killed_haproxy_makes_the_other_node_serve() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut stage = with_haproxy("haproxy-dies")?;
    let owner = stage.steady(LIMIT)?;
    let spec = http::Spec::usual(at_vips(proxy::PORT)[0]).scaled(0.2);
    let load = Load::start(&stage.client()?, spec.clone())?;
    load.ready(&spec, LIMIT)?;
    let killed = clock::now();
    kill_process(proxy::worker(&stage.lab, &stage.lab.nodes[owner])?, Signal::KILL)?;
    wait::until(LIMIT, "the other node to answer", || {
        thread::sleep(Duration::from_millis(20));
        Ok(load.report(killed, clock::now())?.nodes(Kind::Fresh).contains(&(1 - owner)))
    })?;
    // A second in which nothing fails any more: all clients are back.
    wait::until(LIMIT, "the clients to be served without a failure", || {
        thread::sleep(Duration::from_secs(1));
        let now = clock::now();
        let recent = load.report(now - 1_000_000_000, now)?;
        Ok(recent.failed == 0 && recent.nodes(Kind::Kept).into_iter().eq([1 - owner]))
    })?;
    let report = load.report(killed, clock::now())?;
    eprintln!("{report}");
    ensure!(report.lost() >= spec.kept as u64, "connections to a dead process survived? {report}");
    forgive(&stage)?;
    // It was started anew where it died, and is ready to take over again.
    ensure!(stage.steady(LIMIT)? == 1 - owner);
    Ok(())
}

/// Kills the owner's HAProxy, and waits until the other node has the group and nothing of it is left where it was.
fn kill(stage: &mut Stage) -> Result<()> {
    let owner = stage.steady(LIMIT)?;
    kill_process(proxy::worker(&stage.lab, &stage.lab.nodes[owner])?, Signal::KILL)?;
    wait::until(LIMIT, "the other node to own the group", || {
        thread::sleep(Duration::from_millis(20));
        Ok(stage.system.owner(&stage.lab)? == Some(1 - owner))
    })?;
    let ns = stage.lab.nodes[owner].ns.clone();
    wait::until(LIMIT, "the connections of the dead process to be gone", || {
        thread::sleep(Duration::from_millis(20));
        let vips: BTreeSet<_> = Lab::vips().into_iter().collect();
        Ok(ns.run(move || Sockets::open()?.alive(&vips))?? == 0)
    })?;
    forgive(stage)
}

/// The node that gave the group up would refuse it for half a minute.
fn forgive(stage: &Stage) -> Result<()> {
    Baton::command(&stage.lab, desk(stage)?, &["group", "cleanup", GROUP]).map(drop)
}

/// The gate holds what the kernel sends when a process dies, so its sockets wait for an answer for minutes. Once the group is back,
/// one that is left would answer for a client's next connection from the same port.
#[test]
fn clients_that_use_a_port_again_are_reset_as_well() -> Result<()> {
    let _one = Exclusive::take()?;
    let agents = agents().with_haproxy("restarts = 1000\nrestart_window = \"10s\"");
    let mut stage = Stage::new(Spec::usual("haproxy-again"), Box::new(agents), Proxied::BySystem)?;
    let client = stage.client()?;
    for death in 1..=3 {
        stage.steady(LIMIT)?;
        let mut lines = Vec::new();
        for target in at_vips(proxy::PORT) {
            for port in PORTS {
                let mut line = Line::open_from(&client, port, target)?;
                line.ask()?;
                lines.push(line);
            }
        }
        kill(&mut stage).with_context(|| format!("death {death}"))?;
        for line in &mut lines {
            let error = line.ask().err().context("a connection to a dead process goes on")?;
            let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
            let silent = matches!(kind, None | Some(io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut));
            ensure!(!silent, "death {death}: nobody answers: {error:#}");
        }
    }
    Ok(())
}
