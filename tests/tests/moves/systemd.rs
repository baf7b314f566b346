//! Runs the shipped HAProxy example under the shipped systemd unit, with HAProxy managed by systemd
//! or by the agent.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    booted::Booted,
    load::{Proxied, at_vips, proxy, server},
    lock::Exclusive,
    managed::Managed,
    scene::Scene,
    topology::{Spec, VIP4, VIP6},
    wait,
};

use super::{TIMEOUT, agents, keepalive::move_back_and_forth, move_to};

const SHIPPED: &str = include_str!("../../../config/haproxy-pair.cfg");

/// Returns the shipped configuration with the lab's addresses, a local backend server and shorter
/// timeouts.
fn configuration() -> Result<String> {
    let replacements = [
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
    for (shipped, here) in replacements {
        ensure!(text.contains(shipped), "the example no longer contains \"{shipped}\"");
        text = text.replace(shipped, &here);
    }
    Ok(text)
}

/// Waits until both HAProxy instances have finished their initial synchronization, which a move
/// requires.
fn wait_for_stick_tables(scene: &Scene) -> Result<()> {
    /// The flags of a `peers` section for the local and the remote synchronization.
    const FINISHED: u32 = 0x3;
    for node in &scene.lab.nodes {
        let socket = Booted::of(&scene.lab, node)?.root().join("run/haproxy/admin.sock");
        wait::until(TIMEOUT, "the stick tables to be synchronized", || {
            let peers = proxy::query(&socket, "show peers")?;
            let flags = peers.split_whitespace().find_map(|field| field.strip_prefix("flags=0x"));
            Ok(u32::from_str_radix(flags.context("HAProxy has no peers")?, 16)? & FINISHED == FINISHED)
        })?;
    }
    Ok(())
}

/// Checks that moves lose nothing, and that the group fails over when HAProxy is killed.
fn assert_moves_and_fails_over(name: &str, managed: &str) -> Result<()> {
    let _lock = Exclusive::take()?;
    let group = format!("[[group.haproxy]]\nconfig = \"/etc/haproxy/haproxy.cfg\"\nmanaged = \"{managed}\"\n");
    let mut machines =
        Managed::new(agents().with_resources(&group)).with_file("/etc/haproxy/haproxy.cfg", &configuration()?);
    if managed == "systemd" {
        machines = machines.with_enabled("haproxy");
    }
    let mut scene = Scene::builder(Spec::standard(name))?.with_load(Proxied::BySystem).start(Box::new(machines))?;
    let other = 1 - scene.wait_until_steady(TIMEOUT)?;
    wait_for_stick_tables(&scene)?;
    move_to(&scene, other)?;
    scene.wait_until_steady(TIMEOUT)?;
    move_back_and_forth(&mut scene, at_vips(proxy::PORT)[0], 2)?;

    let owner = scene.wait_until_steady(TIMEOUT)?;
    let booted = Booted::of(&scene.lab, &scene.lab.nodes[owner])?;
    let worker = proxy::worker_at(&booted.root().join("run/haproxy/admin.sock"))?;
    booted.run(&["kill", "-KILL", &worker.as_raw_nonzero().to_string()])?;
    wait::until(TIMEOUT, "the other node to own the group", || {
        std::thread::sleep(Duration::from_millis(20));
        Ok(scene.system.owner(&scene.lab)? == Some(1 - owner))
    })?;
    // HAProxy was restarted, so the old owner could take the group back.
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
    Ok(())
}

// Support: services, real: HAProxy 2.6
// Tested: Switchovers under load and a crash, as a systemd unit.
#[test]
fn haproxy_managed_by_systemd_moves_and_fails_over() -> Result<()> {
    assert_moves_and_fails_over("unit-haproxy", "systemd")
}

#[test]
fn haproxy_managed_by_the_agent_moves_and_fails_over() -> Result<()> {
    assert_moves_and_fails_over("unit-haproxy-own", "process")
}
