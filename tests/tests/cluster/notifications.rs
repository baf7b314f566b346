//! Tests that notify commands run once per state change on each node, through a move, a reload and
//! a shutdown.

use std::{collections::BTreeSet, fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    wait,
};

use super::{TIMEOUT, default_agents, take_log};

const SCRIPT: &str = "#!/bin/sh\necho \"$BATON_NODE: $*, $BATON_STATE, $CRM_alert_task\" >>\"$(dirname \"$0\")/log\"\n";

const NOTIFY: &str = r#"
[[group.notify]]
name = "log"
command = "{lab}/changed"
arguments = "keepalived"
[[group.vip]]
address = "fe80::ba70/64"
device = "front0"
"#;

/// A link-local VIP.
const ROUTER: &str = "fe80::ba70";

struct Fixture {
    scene: Scene,
    log: PathBuf,
}

impl Fixture {
    fn node(&self, node: usize) -> &str {
        &self.scene.lab.nodes[node].name
    }

    /// Waits until the notify commands have logged these lines, and returns all that they have logged.
    fn take_notifications(&self, lines: &[(usize, &str, &str, &str)]) -> Result<Vec<String>> {
        let line = |(node, keepalived_state, state, task): &(usize, &str, &str, &str)| {
            format!("{}: INSTANCE {GROUP} {keepalived_state} 100, {state}, {task}", self.node(*node))
        };
        let expected: BTreeSet<String> = lines.iter().map(line).collect();
        wait::until(TIMEOUT, &format!("{expected:?} in the log"), || {
            let text = fs::read_to_string(&self.log).unwrap_or_default();
            Ok(expected.iter().all(|line| text.contains(line)))
        })?;
        take_log(&self.log)
    }

    fn expect_notifications(&self, lines: &[(usize, &str, &str, &str)]) -> Result<()> {
        let log = self.take_notifications(lines)?;
        ensure!(log.len() == lines.len(), "duplicate or unexpected notifications: {log:?}");
        Ok(())
    }
}

#[test]
fn each_node_notifies_of_each_state_once() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = default_agents().with_resources(NOTIFY).with_script("changed", SCRIPT);
    let mut scene = Scene::new(Spec::standard("notified"), Box::new(agents))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let other = 1 - owner;
    let log = scene.lab.dir().path().join("log");
    let mut fixture = Fixture { scene, log };
    let start = [(owner, "MASTER", "owner", "start"), (other, "BACKUP", "standby", "stop")];
    let mut log = fixture.take_notifications(&start)?;
    // The owner is a standby until the first assignment reaches it, and may have notified that.
    if let Some(first) = log.iter().position(|line| line.starts_with(fixture.node(owner)))
        && log[first].contains("BACKUP")
    {
        log.remove(first);
    }
    ensure!(log.len() == start.len(), "duplicate or unexpected notifications: {log:?}");
    let machine = &fixture.scene.lab.nodes[owner];
    Baton::move_group(&fixture.scene.lab, machine, GROUP, fixture.node(other), &[])?;
    fixture.expect_notifications(&[(other, "MASTER", "owner", "start"), (owner, "BACKUP", "standby", "stop")])?;
    // The link-local VIP moves with the group.
    for (node, there) in [(owner, false), (other, true)] {
        let shown =
            fixture.scene.lab.nodes[node].ns.command("ip").args(["-6", "address", "show", "front0"]).output()?;
        let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
        ensure!(shown.contains(ROUTER) == there, "{shown}");
    }
    // The new agent knows the last notified state, so only the shutdown adds a notification.
    Baton::command(&fixture.scene.lab, machine, &["restart"])?;
    fixture.scene.system.process(owner).context("the agent is not running")?.terminate(TIMEOUT)?;
    fixture.expect_notifications(&[(owner, "STOP", "stop", "stop")])
}
