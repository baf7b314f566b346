//! Tests that a failed health check causes an immediate failover, and that the node recovers
//! automatically.

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
};

use super::{TIMEOUT, default_agents, scene, wait_until_serving};

/// The nodes share one filesystem, so the check fails on a node that has an interface named `sick`.
const CHECK: &str = r#"
[[group.resource]]
name = "alive"
kind = "check"
command = ["/bin/sh", "-c", "! grep -q sick /proc/net/dev"]
interval = "100ms"
fall = 2
rise = 2
"#;

fn fails_over_and_recovers(scope: &str) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene =
        scene(&format!("health-{scope}"), default_agents().with_resources(&format!("{CHECK}scope = \"{scope}\"\n")))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let node = scene.lab.nodes[owner].clone();
    node.ns.ip("link add name sick type bridge\n")?;
    wait_until_serving(&scene, 1 - owner)?;
    let events = Baton::command(&scene.lab, &node, &["events", "--local"])?;
    ensure!(!events.contains("was restarted on"), "the check was restarted in place:\n{events}");
    ensure!(Baton::command(&scene.lab, &node, &["move", GROUP, &node.name]).is_err());

    // No `group cleanup` is needed.
    node.ns.ip("link delete sick\n")?;
    Baton::move_group(&scene.lab, &node, GROUP, &node.name, &[])?;
    wait_until_serving(&scene, owner)
}

#[test]
fn a_failed_check_of_the_group_fails_over_and_recovers() -> Result<()> {
    fails_over_and_recovers("group")
}

#[test]
fn a_failed_check_of_the_node_fails_over_and_recovers() -> Result<()> {
    fails_over_and_recovers("node")
}
