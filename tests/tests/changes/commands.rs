//! What scripts and API clients can rely on.

use anyhow::{Context as _, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, topology::Spec};
use serde_json::{Value, json};

use super::{ARBITER, TIMEOUT, agents, member, run, start, wait_for_text};

#[test]
fn a_resent_command_takes_effect_once_and_failures_have_codes() -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, owner) = start(Spec::standard("command-id"), agents())?;
    let (standby, name) = (1 - owner, member(&scene, 1 - owner).name);
    let send = |position, request: &Value| Baton::request(&scene.lab, &member(&scene, position), request);
    let command = json!({ "request": "standby", "node": name, "on": true, "id": "one" });
    ensure!(send(0, &command)?["response"] == "done");
    ensure!(send(0, &json!({ "request": "move", "group": "web", "node": name }))?["code"] == "ineligible");
    run(&scene, 1, &["online", &name])?;
    run(&scene, ARBITER, &["restart"])?;
    for (id, applied) in [("one", true), ("two", false)] {
        ensure!(send(ARBITER, &json!({ "request": "outcome", "command": id }))?["applied"] == applied);
    }
    ensure!(send(ARBITER, &command)?["response"] == "done");
    ensure!(!run(&scene, ARBITER, &["member", "list"])?.contains("standby mode"));

    scene.system.process(standby).context("no agent")?.terminate(TIMEOUT)?;
    run(&scene, ARBITER, &["restart"])?;
    wait_for_text(&scene, ARBITER, &["status"], &format!("the agent on {name} is stopped"))?;
    let cases = [
        (standby, "status", "agent_unreachable"),
        (owner, "explain wbe", "unknown_group"),
        (owner, "events --nonsense", "usage"),
        (owner, "config apply /dev/null", "invalid_configuration"),
    ];
    for (position, line, code) in cases {
        let arguments: Vec<&str> = line.split(' ').chain(["--json"]).collect();
        let output = Baton::build_command(&scene.lab, &member(&scene, position), &arguments)?.output()?;
        ensure!(
            !output.status.success() && serde_json::from_slice::<Value>(&output.stdout)?["code"] == code,
            "{output:?}"
        );
    }
    Ok(())
}
