//! A node whose configuration differs from the others': it keeps what it has, is reported, and is given nothing new.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Machine,
    wait,
};
use serde_json::Value;

use super::{LIMIT, scene, serves, usual};

const SAME: &str = "[[group]]\n";
const OTHER: &str = "[[group]]\nstickiness = 77\n";

/// Gives one machine another configuration, and restarts its agent.
fn change(scene: &Scene, machine: &Machine, before: &str, now: &str) -> Result<()> {
    Baton::edit_one(&scene.lab, machine, before, now)?;
    Baton::command(&scene.lab, machine, &["restart"]).map(drop)
}

#[test]
fn a_node_with_another_configuration_keeps_its_group_and_is_given_none() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("differing", usual())?;
    let owner = scene.steady(LIMIT)?;
    let (node, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let epoch = scene.system.takeovers(&scene.lab)?;
    change(&scene, &node, SAME, OTHER)?;

    wait::until(LIMIT, "the difference to be told", || {
        let Some(status) = Baton::status(&scene.lab, &other)? else { return Ok(false) };
        let about = format!("configuration mismatch with {} (", node.name);
        let warnings = status["warnings"].as_array().context("the status has warnings")?;
        // Which key it is arrives a little later.
        Ok(warnings.iter().filter_map(Value::as_str).any(|w| w.starts_with(&about) && w.contains("stickiness")))
    })?;
    serves(&scene, owner)?;
    ensure!(scene.system.takeovers(&scene.lab)? == epoch, "the group moved");

    // Away from it the group may go, and not back.
    Baton::command(&scene.lab, &other, &["move", GROUP, &other.name])?;
    serves(&scene, 1 - owner)?;
    let refused = Baton::command(&scene.lab, &other, &["move", GROUP, &node.name]);
    let why = refused.err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(why.contains("configuration"), "it was given the group, or the reason is missing: {why:?}");

    change(&scene, &node, OTHER, SAME)?;
    ensure!(scene.steady(LIMIT)? == 1 - owner);
    Baton::command(&scene.lab, &other, &["move", GROUP, &node.name])?;
    ensure!(scene.steady(LIMIT)? == owner);
    Ok(())
}
