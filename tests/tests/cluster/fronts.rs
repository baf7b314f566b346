//! Nodes with two fronts, of which one goes down.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    trial::Fault,
    wait,
};

use super::{LIMIT, fail_over, scene, serves, usual, voters::unnoticed, warned};

/// A group on the second front.
const INNER: &str = "[[group]]\nname = \"inner\"\n[[group.vip]]\naddress = \"198.51.100.10/24\"\ndevice = \"front1\"\n";

fn owner_of_inner(scene: &Scene) -> Result<Option<usize>> {
    let status = Baton::status(&scene.lab, &scene.lab.nodes[0])?.context("the agent gives no answer")?;
    let group = status["groups"].as_array().into_iter().flatten().find(|group| group["name"] == "inner");
    Ok(group.and_then(|group| scene.lab.nodes.iter().position(|node| group["owner"] == node.name.as_str())))
}

#[test]
fn a_front_that_a_group_does_not_need_neither_moves_it_nor_keeps_it_away() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("fronts", usual().placed_by("fronts = \"own\""))?;
    scene.steady(LIMIT)?;
    scene.system.stop()?;
    let nodes = scene.lab.nodes.clone();
    for node in &nodes {
        node.ns.ip("link add front1 type veth peer name cable\nlink set front1 up\nlink set cable up\n")?;
    }
    Baton::edit(&scene.lab, |_, text| text.replace("[\"front0\"]", "[\"front0\", \"front1\"]") + INNER)?;
    scene.system.start(&scene.lab)?;
    let owner = scene.steady(LIMIT)?;
    wait::until_some(LIMIT, "an owner of the inner group", || owner_of_inner(&scene))?;
    let epoch = scene.system.takeovers(&scene.lab)?;

    unnoticed(&mut scene, "the loss of the other front", |scene| {
        nodes.iter().try_for_each(|node| node.ns.ip("link set cable down\n"))?;
        nodes.iter().try_for_each(|node| warned(scene, node, "interface front1 is down"))?;
        wait::until(LIMIT, "the inner group to be nowhere", || Ok(owner_of_inner(scene)?.is_none()))
    })?;
    ensure!(scene.system.takeovers(&scene.lab)? == epoch, "the owner changed");
    Baton::move_group(&scene.lab, &nodes[owner], &[GROUP, &nodes[1 - owner].name, "--no-wait"])?;
    serves(&scene, 1 - owner)?;

    nodes.iter().try_for_each(|node| node.ns.ip("link set cable up\n"))?;
    fail_over(&mut scene, Fault::FrontDown).map(drop)
}
