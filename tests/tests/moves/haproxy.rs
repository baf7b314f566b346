//! Tests a crash of HAProxy on the owner: the group fails over, and every client is served again.

use std::{io, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    load::{
        Proxied, at_vips,
        http::{self, Load},
        proxy,
        record::Kind,
        session::HttpSession,
    },
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Spec},
    wait,
};
use baton_netlink::sock_diag::TcpSockets;
use rustix::process::{Signal, kill_process};

use super::{TIMEOUT, admin_host, agents, with_haproxy};

/// The source ports that clients reuse.
const PORTS: std::ops::Range<u16> = 20_000..20_020;

#[test]
fn a_killed_haproxy_makes_the_other_node_serve() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = with_haproxy("haproxy-dies")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let spec = http::Spec::standard(at_vips(proxy::PORT)[0]).scaled(0.2);
    let load = Load::start(&scene.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    let killed = clock::now();
    kill_process(proxy::worker(&scene.lab, &scene.lab.nodes[owner])?, Signal::KILL)?;
    wait::until(TIMEOUT, "the other node to answer", || {
        thread::sleep(Duration::from_millis(20));
        Ok(load.report(killed, clock::now())?.nodes(Kind::New).contains(&(1 - owner)))
    })?;
    // All clients have recovered once a full second passes without failures.
    wait::until(TIMEOUT, "the clients to be served without a failure", || {
        thread::sleep(Duration::from_secs(1));
        let now = clock::now();
        let recent = load.report(now - 1_000_000_000, now)?;
        Ok(recent.failed == 0 && recent.nodes(Kind::Persistent).into_iter().eq([1 - owner]))
    })?;
    let report = load.report(killed, clock::now())?;
    eprintln!("{report}");
    ensure!(report.lost() >= spec.persistent as u64, "connections to the dead process survived: {report}");
    clear_failures(&scene)?;
    // HAProxy was restarted on the old owner, which is ready to take over again.
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
    Ok(())
}

/// Kills the owner's HAProxy, and waits until the group has failed over and the old connections are
/// gone.
fn kill(scene: &mut Scene) -> Result<()> {
    let owner = scene.wait_until_steady(TIMEOUT)?;
    kill_process(proxy::worker(&scene.lab, &scene.lab.nodes[owner])?, Signal::KILL)?;
    wait::until(TIMEOUT, "the other node to own the group", || {
        thread::sleep(Duration::from_millis(20));
        Ok(scene.system.owner(&scene.lab)? == Some(1 - owner))
    })?;
    let ns = scene.lab.nodes[owner].ns.clone();
    wait::until(TIMEOUT, "the connections of the dead process to be gone", || {
        thread::sleep(Duration::from_millis(20));
        let counts = ns.run(|| TcpSockets::open()?.count_by_address())??;
        Ok(!Lab::vips().iter().any(|vip| counts.contains_key(vip)))
    })?;
    clear_failures(scene)
}

/// Clears the failure. Otherwise the old owner would refuse the group for 30 s.
fn clear_failures(scene: &Scene) -> Result<()> {
    Baton::command(&scene.lab, admin_host(scene)?, &["group", "cleanup", GROUP]).map(drop)
}

/// The gate drops the packets that the kernel sends for a dead process, so its sockets linger for
/// minutes. When the group returns, a leftover socket would intercept the client's next connection
/// from the same port.
#[test]
fn clients_that_reuse_a_port_are_also_reset() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = agents().with_haproxy("restarts = 1000\nrestart_window = \"10s\"");
    let mut scene =
        Scene::builder(Spec::standard("haproxy-again"))?.with_load(Proxied::BySystem).start(Box::new(agents))?;
    let client = scene.client()?;
    for crash in 1..=3 {
        scene.wait_until_steady(TIMEOUT)?;
        let mut lines = Vec::new();
        for target in at_vips(proxy::PORT) {
            for port in PORTS {
                let mut line = HttpSession::open_from(&client, port, target)?;
                line.request()?;
                lines.push(line);
            }
        }
        kill(&mut scene).with_context(|| format!("crash {crash}"))?;
        for line in &mut lines {
            let error = line.request().err().context("a connection to the dead process still works")?;
            let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
            let timed_out = matches!(kind, None | Some(io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut));
            ensure!(!timed_out, "crash {crash}: the connection was not reset: {error:#}");
        }
    }
    Ok(())
}
