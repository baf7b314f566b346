//! Tests that a node with a mismatched configuration keeps its groups, is reported, and is given no
//! new ones.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Machine,
    wait,
};
use serde_json::Value;

use super::{TIMEOUT, default_agents, scene, wait_until_serving};

const SAME: &str = "[[group]]\n";
const OTHER: &str = "[[group]]\nstickiness = 77\n";

/// Edits the configuration of one machine and reloads its agent.
fn edit_and_reload(scene: &Scene, machine: &Machine, before: &str, now: &str) -> Result<()> {
    Baton::edit_one(&scene.lab, machine, before, now)?;
    Baton::command(&scene.lab, machine, crate::PATIENT_RESTART).map(drop)
}

#[test]
fn node_with_a_mismatched_configuration_keeps_its_group_but_gets_no_new_one() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("differing", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, other) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let epoch = scene.system.failover_count(&scene.lab)?;
    edit_and_reload(&scene, &node, SAME, OTHER)?;

    wait::until(TIMEOUT, "the mismatch to be reported", || {
        let Some(status) = Baton::status(&scene.lab, &other)? else { return Ok(false) };
        let about = format!("configuration mismatch with {} (", node.name);
        let warnings = status["warnings"].as_array().context("the status has no warnings field")?;
        // The name of the differing key arrives slightly later.
        Ok(warnings.iter().filter_map(Value::as_str).any(|w| w.starts_with(&about) && w.contains("stickiness")))
    })?;
    wait_until_serving(&scene, owner)?;
    ensure!(scene.system.failover_count(&scene.lab)? == epoch, "the group moved");

    // The group can move away from the node, but not back.
    Baton::command(&scene.lab, &other, &["move", GROUP, &other.name])?;
    wait_until_serving(&scene, 1 - owner)?;
    let refused = Baton::command(&scene.lab, &other, &["move", GROUP, &node.name]);
    let message = refused.err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(message.contains("configuration"), "the move was accepted, or the reason is missing: {message:?}");

    edit_and_reload(&scene, &node, OTHER, SAME)?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
    Baton::command(&scene.lab, &other, &["move", GROUP, &node.name])?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner);
    Ok(())
}
