//! The shipped HAProxy example on machines that run the agent by the shipped unit: HAProxy is Debian's service, or the agent's own.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::{
    booted::Booted,
    load::{
        proxy, server,
        stage::{Proxied, Stage, at_vips},
    },
    lock::Exclusive,
    managed::Managed,
    topology::{Spec, VIP4, VIP6},
    wait,
};

use super::{LIMIT, agents, keepalive::to_and_fro, move_to};

const SHIPPED: &str = include_str!("../../../config/haproxy-pair.cfg");

/// The shipped configuration with the lab's addresses, a server on the node itself, and shorter times.
fn configuration() -> Result<String> {
    let places = [
        ("192.0.2.10:80", format!("{VIP4}:{}", proxy::PORT)),
        ("[2001:db8:0:1::10]:80", format!("[{VIP6}]:{}", proxy::PORT)),
        ("10.0.0.1:", "10.77.0.1:".to_owned()),
        ("10.0.0.2:", "10.77.0.2:".to_owned()),
        ("server app1 10.2.0.11:8080", format!("server app1 127.0.0.1:{}", server::PORT)),
        ("    server app2 10.2.0.12:8080\n", String::new()),
        ("close-spread-time 30s", "close-spread-time 6s".to_owned()),
        ("http-keep-alive 10s", "http-keep-alive 2s".to_owned()),
    ];
    let mut text = SHIPPED.to_owned();
    for (shipped, here) in places {
        ensure!(text.contains(shipped), "the example has no \"{shipped}\" any more");
        text = text.replace(shipped, &here);
    }
    Ok(text)
}

/// Moves lose nothing; then HAProxy is killed, and the group goes to the other node.
fn is_handed_over_and_replaced(name: &str, managed: &str) -> Result<()> {
    let _one = Exclusive::take()?;
    let group = format!("[[group.haproxy]]\nconfig = \"/etc/haproxy/haproxy.cfg\"\nmanaged = \"{managed}\"\n");
    let mut machines =
        Managed::new(agents().with_resources(&group)).with_file("/etc/haproxy/haproxy.cfg", &configuration()?);
    if managed == "systemd" {
        machines = machines.with_enabled("haproxy");
    }
    let mut stage = Stage::new(Spec::usual(name), Box::new(machines), Proxied::BySystem)?;
    let other = 1 - stage.steady(LIMIT)?;
    // HAProxys that have both just started take a while until their stick tables are in step: the order is refused for that, and
    // given again.
    move_to(&stage, other)?;
    stage.steady(LIMIT)?;
    to_and_fro(&mut stage, at_vips(proxy::PORT)[0], 2)?;

    let owner = stage.steady(LIMIT)?;
    let booted = Booted::of(&stage.lab, &stage.lab.nodes[owner])?;
    let worker = proxy::worker_at(&booted.root().join("run/haproxy/admin.sock"))?;
    booted.run(&["kill", "-KILL", &worker.as_raw_nonzero().to_string()])?;
    wait::until(LIMIT, "the other node to own the group", || {
        std::thread::sleep(Duration::from_millis(20));
        Ok(stage.system.owner(&stage.lab)? == Some(1 - owner))
    })?;
    // Somebody has started it again: the node could take the group back.
    ensure!(stage.steady(LIMIT)? == 1 - owner);
    Ok(())
}

#[test]
fn a_haproxy_of_systemds_is_handed_over_and_replaced() -> Result<()> {
    is_handed_over_and_replaced("unit-haproxy", "systemd")
}

#[test]
fn a_haproxy_of_the_agents_is_handed_over_and_replaced() -> Result<()> {
    is_handed_over_and_replaced("unit-haproxy-own", "process")
}
