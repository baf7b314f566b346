//! Tests that `baton reload` adds and removes VIPs, checks and groups in the running agent.

use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
};

use super::{
    QUIET_PERIOD, TIMEOUT, default_agents,
    group_changes::{ADDED_VIP_AND_GROUP, MOVING_VIP, PAIR},
    membership::assert_hitless,
    owners::VipObservers,
    restart::incarnation,
    scene, wait_for_warning, wait_until_serving,
};

/// The nodes share one filesystem, so the check fails on a node that has an interface named `sick`.
const PROBE: &str = r#"
name = "alive"
command = ["/bin/sh", "-c", "! grep -q sick /proc/net/dev"]
interval = "100ms"
"#;

/// Reloads a member, and checks that its process keeps running and that clients notice nothing.
fn reload(scene: &mut Scene, machine: &Machine) -> Result<()> {
    let before = incarnation(scene, machine)?;
    assert_hitless(scene, "a reload", |scene| Baton::command(&scene.lab, machine, &["reload"]).map(drop))?;
    ensure!(incarnation(scene, machine)? == before, "{} was restarted\n{}", machine.name, scene.system.logs());
    Ok(())
}

/// Changes the file of every member, and reloads them with node `last` at the end.
fn apply(scene: &mut Scene, last: usize, change: impl Fn(&str) -> String) -> Result<()> {
    Baton::edit(&scene.lab, |_, text| change(text))?;
    let (arbiter, nodes) = (scene.lab.arbiter.clone().context("the lab has no arbiter")?, scene.lab.nodes.clone());
    [&arbiter, &nodes[1 - last], &nodes[last]].into_iter().try_for_each(|machine| reload(scene, machine))
}

#[test]
fn vips_and_groups_are_added_removed_and_added_again() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let builder = Scene::builder(Spec::standard("live-groups"))?;
        let observers = VipObservers::start(&builder.lab, &["192.0.2.20", "192.0.2.21"])?;
        let mut scene = builder.start(Box::new(default_agents()))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        for _ in 0..2 {
            apply(&mut scene, owner, |text| text.to_owned() + ADDED_VIP_AND_GROUP)?;
            observers.await_owners("the new VIPs to be served", |owners| owners[0] == owner)?;
            apply(&mut scene, owner, |text| text.replace(ADDED_VIP_AND_GROUP, ""))?;
            for node in &scene.lab.nodes {
                let addresses = String::from_utf8(node.ns.command("ip").args(["-o", "address"]).output()?.stdout)?;
                ensure!(!addresses.contains("192.0.2.20/") && !addresses.contains("192.0.2.21/"), "{addresses}");
            }
        }

        // What a reload has added survives a restart of the agent, and fails over.
        apply(&mut scene, owner, |text| text.to_owned() + ADDED_VIP_AND_GROUP)?;
        observers.await_owners("the new VIPs to be served", |owners| owners[0] == owner)?;
        let machine = scene.lab.nodes[owner].clone();
        assert_hitless(&mut scene, "a restart", |scene| {
            Baton::command(&scene.lab, &machine, crate::PATIENT_RESTART).map(drop)
        })?;
        scene.system.kill(owner)?;
        observers.await_owners("the new VIPs to fail over", |owners| owners == [1 - owner; 2])?;
        observers.assert_single_owners(&scene.lab)
    })
}

#[test]
fn a_vip_that_changes_its_group_is_never_served_twice() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let builder = Scene::builder(Spec::standard("live-vip"))?;
        let observers = VipObservers::start(&builder.lab, &["192.0.2.20", "192.0.2.21", "192.0.2.22"])?;
        let agents = default_agents().with_groups(&PAIR.replace("@MOVES", MOVING_VIP));
        let mut scene = builder.start(Box::new(agents))?;
        scene.wait_until_steady(TIMEOUT)?;
        observers.await_owners("each node to serve its own VIPs", |owners| owners == [0, 1, 0])?;

        Baton::edit(&scene.lab, |_, text| text.replacen(MOVING_VIP, "", 1) + MOVING_VIP)?;
        let nodes = scene.lab.nodes.clone();
        reload(&mut scene, &nodes[1])?;
        thread::sleep(QUIET_PERIOD);
        observers.await_owners("the VIPs to stay on their nodes", |owners| owners == [0, 1, 0])?;
        wait_for_warning(&scene, &nodes[1], "of right is not served yet")?;
        reload(&mut scene, &nodes[0])?;
        observers.await_owners("the VIP to follow its group", |owners| owners == [0, 1, 1])?;
        observers.assert_single_owners(&scene.lab)
    })
}

/// Adds a check that fails on the owner later, and then removes it while it fails.
fn check_is_added_and_removed(name: &str, section: &str, settings: &str) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene(name, default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, check) = (scene.lab.nodes[owner].clone(), format!("\n[[group.{section}]]{PROBE}{settings}\n"));
    apply(&mut scene, owner, |text| text.to_owned() + &check)?;
    thread::sleep(QUIET_PERIOD);
    let logs = scene.system.logs();
    ensure!(!logs.contains("service restored"), "adding a check was recorded as an outage:\n{logs}");
    node.ns.ip("link add name sick type bridge\n")?;
    wait_until_serving(&scene, 1 - owner)?;

    apply(&mut scene, 1 - owner, |text| text.replace(&check, ""))?;
    Baton::move_group(&scene.lab, &node, GROUP, &node.name, &[])?;
    thread::sleep(QUIET_PERIOD);
    wait_until_serving(&scene, owner)
}

#[test]
fn a_check_of_the_group_is_added_and_removed() -> Result<()> {
    repeat_if_stalled(|| check_is_added_and_removed("live-check", "resource", "kind = \"check\""))
}

#[test]
fn a_check_of_the_node_is_added_and_removed() -> Result<()> {
    repeat_if_stalled(|| check_is_added_and_removed("live-node", "resource", "kind = \"check\"\nscope = \"node\""))
}

#[test]
fn a_weighted_check_is_added_and_removed() -> Result<()> {
    repeat_if_stalled(|| check_is_added_and_removed("live-track", "track", "weight = 1000"))
}

#[test]
fn other_changes_restart_the_agent_and_an_invalid_file_changes_nothing() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = scene("live-restart", default_agents())?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let node = scene.lab.nodes[owner].clone();
        let (before, file) = (incarnation(&scene, &node)?, Baton::dir(&scene.lab, &node).join("baton.toml"));
        let text = fs::read_to_string(&file)?;

        fs::write(&file, text.clone() + "\n[[group.vip]]\naddress = \"invalid\"\n")?;
        let refused = Baton::command(&scene.lab, &node, &["reload"]).err().context("the reload succeeded")?;
        ensure!(format!("{refused:#}").contains("invalid") && incarnation(&scene, &node)? == before, "{refused:#}");

        fs::write(&file, text.replace("127.0.0.1:9420", "127.0.0.1:9421"))?;
        assert_hitless(&mut scene, "a reload", |scene| Baton::command(&scene.lab, &node, &["reload"]).map(drop))?;
        ensure!(incarnation(&scene, &node)? == before + 1, "the agent was not restarted");
        Ok(())
    })
}
