//! Tests that a failed health check causes an immediate failover, and that the node recovers
//! automatically.

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
};

use super::{TIMEOUT, default_agents, scene, wait_until_serving};

/// The nodes share one filesystem, so the check fails on a node that has an interface named `sick`.
/// The start of another lab's agents can keep it from running for longer than the default timeout.
const CHECK: &str = r#"
[[group.resource]]
name = "alive"
kind = "check"
command = ["/bin/sh", "-c", "! grep -q sick /proc/net/dev"]
interval = "100ms"
timeout = "10s"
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

#[test]
fn a_switchover_probes_its_target_without_failing_the_check() -> Result<()> {
    let _lock = Exclusive::take()?;
    let rare_check = format!("{}scope = \"node\"\n", CHECK.replace("100ms", "60s"));
    let mut scene = scene("health-target", default_agents().with_resources(&rare_check))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let from = scene.lab.nodes[owner].clone();
    let to = scene.lab.nodes[1 - owner].clone();
    to.ns.ip("link add name sick type bridge\n")?;
    for command in [&["move", GROUP][..], &["standby", &from.name], &["ban", GROUP, &from.name]] {
        let result = Baton::command(&scene.lab, &from, command);
        ensure!(result.is_err() && format!("{result:?}").contains("a check fails there (web/alive"), "{result:?}");
    }
    wait_until_serving(&scene, owner)?;

    // More than `fall` probes have failed, but the node does not have to wait for `rise`.
    to.ns.ip("link delete sick\n")?;
    Baton::command(&scene.lab, &from, &["move", GROUP, "--no-drain"])?;
    wait_until_serving(&scene, 1 - owner)
}

#[test]
fn a_move_without_a_target_skips_a_standby_that_fails_its_probe() -> Result<()> {
    let _lock = Exclusive::take()?;
    let rare_check = format!("{}scope = \"node\"\n", CHECK.replace("100ms", "60s"));
    let spec = Spec { nodes: 3, arbiter: false, ..Spec::standard("health-skip") };
    let mut scene = Scene::new(spec, Box::new(default_agents().with_resources(&rare_check)))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let nodes = &scene.lab.nodes;
    let mut standbys = [(owner + 1) % 3, (owner + 2) % 3];
    let plan = Baton::command(&scene.lab, &nodes[owner], &["move", GROUP, "--dry-run"])?;
    if plan.contains(&format!("would move to {}", nodes[standbys[1]].name)) {
        standbys.reverse();
    }
    let [best, other] = standbys;
    nodes[best].ns.ip("link add name sick type bridge\n")?;
    Baton::command(&scene.lab, &nodes[owner], &["move", GROUP, "--no-drain"])?;
    wait_until_serving(&scene, other)
}
