//! Tests nodes with two client-facing interfaces, of which one goes down.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    stall::repeat_if_stalled,
    trial::Fault,
    wait,
};

use super::{
    TIMEOUT, default_agents, fail_over, membership::assert_hitless, scene, wait_for_warning, wait_until_serving,
};

/// A group on the second interface.
const INNER: &str = "[[group]]\nname = \"inner\"\n[[group.vip]]\naddress = \"198.51.100.10/24\"\ndevice = \"front1\"\n";

fn owner_of_inner(scene: &Scene) -> Result<Option<usize>> {
    let status = Baton::status(&scene.lab, &scene.lab.nodes[0])?.context("the agent does not respond")?;
    let group = status["groups"].as_array().into_iter().flatten().find(|group| group["name"] == "inner");
    Ok(group.and_then(|group| scene.lab.nodes.iter().position(|node| group["owner"] == node.name.as_str())))
}

fn with_second_interface(settings: &str, further_groups: &str) -> Result<Scene> {
    let mut scene = scene("fronts", default_agents().with_group_settings(settings))?;
    scene.wait_until_steady(TIMEOUT)?;
    scene.system.stop()?;
    let nodes = scene.lab.nodes.clone();
    for node in &nodes {
        node.ns.ip("link add front1 type veth peer name cable\nlink set front1 up\nlink set cable up\n")?;
    }
    Baton::edit(&scene.lab, |_, text| text.replace("[\"front0\"]", "[\"front0\", \"front1\"]") + further_groups)?;
    scene.system.start(&scene.lab)?;
    Ok(scene)
}

#[test]
fn failure_of_an_unused_interface_does_not_affect_a_group() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = with_second_interface("fronts = \"own\"", INNER)?;
        let nodes = scene.lab.nodes.clone();
        let owner = scene.wait_until_steady(TIMEOUT)?;
        wait::until_some(TIMEOUT, "an owner of the inner group", || owner_of_inner(&scene))?;
        let epoch = scene.system.failover_count(&scene.lab)?;

        assert_hitless(&mut scene, "the failure of the second interface", |scene| {
            nodes.iter().try_for_each(|node| node.ns.ip("link set cable down\n"))?;
            nodes.iter().try_for_each(|node| wait_for_warning(scene, node, "interface front1 is down"))?;
            wait::until(TIMEOUT, "the inner group to have no owner", || Ok(owner_of_inner(scene)?.is_none()))
        })?;
        ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the owner changed");
        Baton::move_group(&scene.lab, &nodes[owner], GROUP, &nodes[1 - owner].name, &["--no-wait"])?;
        wait_until_serving(&scene, 1 - owner)?;

        nodes.iter().try_for_each(|node| node.ns.ip("link set cable up\n"))?;
        fail_over(&mut scene, Fault::ClientLinkDown).map(drop)
    })
}

#[test]
fn a_network_that_fails_on_all_nodes_does_not_stop_a_group_on_another_one() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let mut scene = with_second_interface("", "")?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let epoch = scene.system.failover_count(&scene.lab)?;
        let nodes = [1 - owner, owner].map(|node| scene.lab.nodes[node].clone());

        assert_hitless(&mut scene, "the failure of the second network", |scene| {
            nodes.iter().try_for_each(|node| node.ns.ip("link set cable down\n"))?;
            wait_for_warning(scene, &nodes[1], &format!("interface front1 is down on {}", nodes[1].name))?;
            thread::sleep(Duration::from_secs(2));
            Ok(())
        })?;
        ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the owner changed");
        // The standby is no worse than the owner, so an operator may still move the group.
        Baton::command(&scene.lab, &nodes[1], &["move", GROUP, &nodes[0].name, "--no-wait"])?;
        wait_until_serving(&scene, 1 - owner)
    })
}

#[test]
fn a_node_without_its_second_network_gives_way_and_still_takes_over() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = with_second_interface("", "")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    scene.lab.nodes[owner].ns.ip("link set cable down\n")?;
    wait_until_serving(&scene, 1 - owner)?;
    scene.system.kill(1 - owner)?;
    wait_until_serving(&scene, owner)
}
