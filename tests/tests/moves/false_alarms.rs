//! Tests that a failover costs no connection if the old owner returns, and that clients do not wait
//! for one that cannot.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    interruption,
    load::{
        Proxied, at_vips,
        idle::IdleConnections,
        proxy,
        reconnect::{Activity, Clients},
        server,
    },
    lock::Exclusive,
    pause::PausedMachine,
    scene::Scene,
    topology::{CLIENT_NETWORK, Spec},
    wait,
};
use rustix::process::{Signal, kill_process};

use super::{TIMEOUT, admin_host, draining_on, recovery::wait_for_replica};

/// The grace period outlasts every timeout of a test, so no result depends on the machine's speed.
fn agents() -> Baton {
    let profile = Profile::custom(Duration::from_millis(25), Duration::from_millis(250));
    Baton::new(profile).with_group_settings("connection_grace = \"10m\"")
}

fn start(name: &str, agents: Baton) -> Result<(Scene, usize)> {
    let builder = Scene::builder(Spec::standard(name))?.with_load(Proxied::BySystem);
    let mut scene = builder.start(Box::new(agents.with_haproxy("")))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    Ok((scene, owner))
}

fn wait_for_owner(scene: &Scene, owner: Option<usize>) -> Result<()> {
    let name = owner.map(|node| scene.lab.nodes[node].name.as_str());
    Baton::wait_for_status(&scene.lab, admin_host(scene)?, "the change of owner", |status| {
        status["groups"][0]["owner"].as_str() == name
    })?;
    // Busy clients retransmit meanwhile, which must not make anyone reset them.
    thread::sleep(Duration::from_millis(500));
    Ok(())
}

fn wait_until_ready(scene: &mut Scene) -> Result<()> {
    wait::until(TIMEOUT, "all members to rejoin", || scene.system.ready(&scene.lab))
}

fn pause_until_failover(scene: &mut Scene, owner: usize) -> Result<()> {
    let paused = PausedMachine::new(&scene.lab, &scene.lab.nodes[owner])?;
    wait_for_owner(scene, Some(1 - owner))?;
    paused.resume(&scene.lab)?;
    wait_until_ready(scene)
}

pub fn assert_harmless(scene: &mut Scene, fault: impl FnOnce(&mut Scene) -> Result<()>) -> Result<()> {
    let harm = interruption::measure(scene, proxy::PORT, fault).with_context(|| scene.system.logs())?;
    ensure!(harm.broken == 0, "{harm:?}\n{}", scene.system.logs());
    Ok(())
}

#[test]
fn connections_survive_repeated_pauses_which_every_member_reports() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start("alarm-pause", agents())?;
    assert_harmless(&mut scene, |scene| {
        pause_until_failover(scene, owner)?;
        // Both nodes have connections from here on.
        assert_harmless(scene, |scene| {
            [1 - owner, owner].into_iter().try_for_each(|node| pause_until_failover(scene, node))
        })
    })?;
    for member in scene.lab.voters() {
        wait::until(TIMEOUT, "the status to name the false alarms", || {
            Ok(Baton::command(&scene.lab, member, &["status"]).is_ok_and(|status| status.contains("`lease")))
        })?;
    }
    let returned = format!("({} returned after", scene.lab.nodes[owner].name);
    let events = Baton::command(&scene.lab, admin_host(&scene)?, &["events"])?;
    ensure!(events.lines().any(|line| line.contains("failover web") && line.contains(&returned)), "{events}");
    Ok(())
}

#[test]
fn connections_survive_a_killed_agent_and_a_hung_one() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start("alarm-agent", agents())?;
    for is_killed in [true, false] {
        let owner = scene.wait_until_steady(TIMEOUT)?;
        assert_harmless(&mut scene, |scene| {
            if is_killed {
                scene.system.kill(owner)?
            } else {
                scene.system.hang(&scene.lab, owner)?
            }
            wait_for_owner(scene, Some(1 - owner))?;
            scene.system.start(&scene.lab)
        })?;
    }
    Ok(())
}

#[test]
fn connections_survive_the_loss_of_the_carrier_on_one_node_and_on_all() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start("alarm-carrier", agents())?;
    for is_everywhere in [false, true] {
        let owner = scene.wait_until_steady(TIMEOUT)?;
        assert_harmless(&mut scene, |scene| {
            scene.lab.network_faults().link_down(&scene.lab.nodes[owner].name, CLIENT_NETWORK)?;
            wait_for_owner(scene, Some(1 - owner))?;
            if is_everywhere {
                scene.lab.network_faults().link_down(&scene.lab.nodes[1 - owner].name, CLIENT_NETWORK)?;
                wait_for_owner(scene, None)?;
            }
            scene.lab.network_faults().heal()
        })?;
    }
    Ok(())
}

const CHECK: &str = "[[group.resource]]\nname = \"uplink\"\nkind = \"check\"\nscope = \"node\"\n\
    command = [\"{lab}/check\"]\ninterval = \"200ms\"\ntimeout = \"2s\"\nfall = 1\n";
/// Fails while the file NODE.fail exists, and responds late once for the file NODE.late.
const CHECK_SCRIPT: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
if rm "$BATON_NODE.late" 2>/dev/null; then sleep 3; fi
[ ! -e "$BATON_NODE.fail" ]
"#;

#[test]
fn connections_survive_a_late_check_and_one_that_fails_on_all_nodes() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start("alarm-check", agents().with_resources(CHECK).with_script("check", CHECK_SCRIPT))?;
    let [here, there] =
        [owner, 1 - owner].map(|node| scene.lab.dir().path().join(format!("{}.fail", scene.lab.nodes[node].name)));
    fs::write(here.with_extension("late"), "")?;
    thread::sleep(Duration::from_secs(3));
    let logs = scene.system.logs();
    ensure!(!here.with_extension("late").exists() && !logs.contains("health check failed"), "{logs}");
    assert_harmless(&mut scene, |scene| {
        fs::write(&there, "")?;
        fs::write(&here, "")?;
        wait_for_owner(scene, None)?;
        // The node without the connections recovers first.
        fs::remove_file(&there)?;
        wait_for_owner(scene, Some(1 - owner))?;
        Ok(fs::remove_file(&here)?)
    })
}

#[test]
fn downloads_survive_a_long_loss_of_quorum() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, _) = start("alarm-quorum", agents())?;
    let downloads = Clients::start(&scene.client()?, at_vips(server::PORT).map(|vip| (vip, Activity::Downloading)))?;
    assert_harmless(&mut scene, |scene| {
        let faults = scene.lab.network_faults();
        scene.lab.voters().try_for_each(|member| faults.cut_off(&member.name, &scene.lab.backplanes()))?;
        thread::sleep(Duration::from_secs(11));
        faults.heal()
    })?;
    ensure!(downloads.broken() == 0, "{}", scene.system.logs());
    Ok(())
}

#[test]
fn a_node_that_returns_without_its_sockets_ends_the_grace_period() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start("alarm-reboot", agents())?;
    let clients =
        Clients::start(&scene.client()?, Activity::ESTABLISHED.map(|activity| (at_vips(proxy::PORT)[0], activity)))?;
    wait_for_replica(&scene, 1 - owner, Activity::ESTABLISHED.len())?;
    let machine = scene.lab.nodes[owner].clone();
    let worker = proxy::worker(&scene.lab, &machine)?;
    scene.lab.network_faults().cut_off(&machine.name, &scene.lab.networks())?;
    scene.system.kill(owner)?;
    machine.ns.run_with_input("ss", &["--kill", "--tcp", "state", "connected"], "")?;
    kill_process(worker, Signal::KILL)?;
    wait_for_owner(&scene, Some(1 - owner))?;
    ensure!(clients.broken() == 0, "the new owner has not waited");
    scene.lab.network_faults().heal()?;
    scene.system.start(&scene.lab)?;
    clients.wait_until_recovered(TIMEOUT).with_context(|| scene.system.logs())
}

#[test]
fn kept_connections_outlast_reloads_and_the_drain_timeout_until_their_node_is_put_in_standby() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start("alarm-standby", agents().with_drain_timeout(1))?;
    let mut kept = IdleConnections::open(&scene.client()?, at_vips(proxy::PORT)[0], 2)?;
    pause_until_failover(&mut scene, owner)?;
    for node in [owner, 1 - owner] {
        Baton::command(&scene.lab, &scene.lab.nodes[node], &["reload"])?;
        wait_until_ready(&mut scene)?;
    }
    thread::sleep(Duration::from_secs(2));
    ensure!(kept.exchange("late").is_empty() && draining_on(&scene)? == Some(owner), "{}", scene.system.logs());
    Baton::command(&scene.lab, admin_host(&scene)?, &["standby", &scene.lab.nodes[owner].name])?;
    ensure!(kept.exchange("too late").len() == 2, "the node in standby mode still serves");
    Ok(())
}
