//! Tests successive failovers.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, scene::Scene, trial::Fault, wait};
use serde_json::Value;

use super::{TIMEOUT, default_agents, fail_over, scene};

#[test]
fn successive_failovers_succeed_and_are_recorded_once() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("two-deaths", default_agents())?;
    let first = fail_over(&mut scene, Fault::Kill)?;
    // The restarted agent is now a standby, and the new owner has handed over the Raft leadership.
    let owner = scene.wait_until_steady(TIMEOUT)?;
    ensure!(Some(owner) == first.after, "the group failed back automatically");
    for machine in scene.lab.voters() {
        let status = Baton::status(&scene.lab, machine)?.context("an agent does not respond")?;
        ensure!(status["leader"].is_string() && status["leader"] != scene.lab.nodes[owner].name.as_str());
    }
    let second = fail_over(&mut scene, Fault::Kill)?;
    ensure!(second.after == Some(first.before), "{second:?}");
    // Fail over once more, this time by cutting off the whole machine.
    let third = fail_over(&mut scene, Fault::CutOff)?;
    ensure!(third.after == first.after, "{third:?}");
    scene.wait_until_steady(TIMEOUT)?;
    assert_recorded_once(&scene)
}

/// Checks that replaying the Raft log after a restart does not record old failovers again.
fn assert_recorded_once(scene: &Scene) -> Result<()> {
    for machine in &scene.lab.nodes {
        // A failover is recorded only when its last phase is known.
        let text = wait::until_some(TIMEOUT, "a failover record", || {
            let text = Baton::command(&scene.lab, machine, &["events", "--failovers", "--json"])?;
            Ok(text.contains("\"group\":\"").then_some(text))
        })?;
        let mut changes = BTreeSet::new();
        for line in text.lines() {
            let record: Value = serde_json::from_str(line).with_context(|| format!("invalid record: {line}"))?;
            // A round that moved nothing has no group.
            if record["group"].is_string() {
                let change = ["epoch", "from", "to"].map(|key| record[key].to_string());
                ensure!(changes.insert(change), "{} recorded a failover twice:\n{text}", machine.name);
            }
        }
    }
    Ok(())
}
