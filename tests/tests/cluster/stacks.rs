//! Tests groups of ordered resources: start and stop order, failures, and failed stops.
//!
//! The resources are scripts that log their actions to one file for all nodes, and fail on demand.

use std::{fs, path::PathBuf, thread};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
    trial::Fault,
    wait,
};
use serde_json::{Value, json};

use super::{
    QUIET_PERIOD, STEADY_WINDOW, TIMEOUT, default_agents, fail_over, take_log, wait_for_events, wait_until_serving,
};

/// `$D/run-NODE-RESOURCE` exists while the resource runs. The marker `ill-…` makes its monitor
/// fail, `stuck-…` its stop, and `broken-…` its start. With `slow-…`, the stop takes longer than
/// the shutdown timeout of an agent that has only VIPs, and first creates `stopping-…`.
const SCRIPT: &str = r#"#!/bin/sh
D=$(dirname "$0")
me=$BATON_NODE-$BATON_RESOURCE
case $1 in
monitor) [ ! -e "$D/ill-$me" ] || exit 1; [ -e "$D/run-$me" ] || exit 7;;
start) echo "start $BATON_RESOURCE $BATON_NODE" >>"$D/log"; [ ! -e "$D/broken-$me" ] || exit 1; : >"$D/run-$me";;
stop) [ ! -e "$D/stuck-$me" ] || { echo "still in use" >&2; exit 1; }
    [ ! -e "$D/slow-$me" ] || { : >"$D/stopping-$me"; sleep 6; }
    [ ! -e "$D/run-$me" ] || echo "stop $BATON_RESOURCE $BATON_NODE" >>"$D/log"; rm -f "$D/run-$me" "$D/ill-$me";;
esac
"#;

/// Three resources: `left` and `right` depend on `data`, but not on each other.
const STACK: &str = r#"
[[group.resource]]
name = "data"
kind = "script"
command = "{lab}/service"
monitor_interval = "100ms"
[[group.resource]]
name = "left"
kind = "script"
command = "{lab}/service"
monitor_interval = "100ms"
[[group.resource]]
name = "right"
kind = "script"
command = "{lab}/service"
requires = ["data"]
monitor_interval = "100ms"
"#;

/// A cluster whose group is a stack of such scripts.
struct Stack {
    scene: Scene,
    dir: PathBuf,
}

impl Stack {
    fn new(name: &str) -> Result<Self> {
        let agents = default_agents()
            .with_group_settings("migration_threshold = 2\n")
            .with_resources(STACK)
            .with_script("service", SCRIPT);
        let scene = Scene::new(Spec::standard(name), Box::new(agents))?;
        let dir = scene.lab.dir().path().to_owned();
        Ok(Self { scene, dir })
    }

    fn node(&self, node: usize) -> String {
        self.scene.lab.nodes[node].name.clone()
    }

    /// Returns the actions since the last call.
    fn log(&self) -> Result<Vec<String>> {
        take_log(&self.dir.join("log"))
    }

    fn marker(&self, kind: &str, node: usize, resource: &str) -> PathBuf {
        self.dir.join(format!("{kind}-{}-{resource}", self.node(node)))
    }

    fn set(&self, kind: &str, node: usize, resource: &str) -> Result<()> {
        Ok(fs::write(self.marker(kind, node, resource), "")?)
    }

    /// Returns a resource's status on a node, or the state of the whole group if `resource` is
    /// empty.
    fn resource_status(&self, node: usize, resource: &str) -> Result<Value> {
        let status =
            Baton::status(&self.scene.lab, &self.scene.lab.nodes[node])?.context("the agent does not respond")?;
        let groups = status["groups"].as_array().context("the status has no groups")?;
        let group = groups.iter().find(|g| g["name"] == GROUP).context("the group is missing from the status")?;
        let runs = group["runs"].as_array().context("the group has no runs field")?;
        let name = self.node(node);
        let run = runs.iter().find(|r| r["node"] == name.as_str()).unwrap_or(&Value::Null);
        if resource.is_empty() {
            return Ok(run.clone());
        }
        let Some(resources) = run["resources"].as_array() else { return Ok(Value::Null) };
        resources
            .iter()
            .find(|r| r["name"] == resource)
            .cloned()
            .context("the resource is missing from the node's status")
    }

    fn wait_until_serving(&self, node: usize) -> Result<()> {
        wait_until_serving(&self.scene, node)
    }
}

/// Returns whether `log` is a complete start or stop on `node`, with `left` and `right` in either
/// order.
fn is_complete_sequence(log: &[String], action: &str, node: &str) -> bool {
    let line = |resource: &str| format!("{action} {resource} {node}");
    let (first, last) = if action == "start" { (0, 1) } else { (2, 0) };
    let mut both = log.get(last..last + 2).unwrap_or_default().to_vec();
    both.sort();
    log.len() == 3 && log[first] == line("data") && both == [line("left"), line("right")]
}

#[test]
fn a_stack_moves_in_order_and_never_runs_twice() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("stack-moves")?;
    let mut owner = stack.scene.wait_until_steady(TIMEOUT)?;
    ensure!(is_complete_sequence(&stack.log()?, "start", &stack.node(owner)));
    for _ in 0..3 {
        let (from, to) = (stack.node(owner), stack.node(1 - owner));
        let output = Baton::move_group(&stack.scene.lab, &stack.scene.lab.nodes[owner], GROUP, &to, &[])?;
        owner = 1 - owner;
        // The command returns only when all resources run on the target.
        let log = stack.log()?;
        ensure!(output.contains(&format!("is running on {to}")), "{output}");
        stack.wait_until_serving(owner)?;
        ensure!(
            log.len() == 6
                && is_complete_sequence(&log[..3], "stop", &from)
                && is_complete_sequence(&log[3..], "start", &to),
            "{log:?}"
        );
    }
    Ok(())
}

#[test]
fn leftover_resources_are_stopped_when_a_crashed_node_returns() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("stack-dies")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    stack.log()?;
    // The trial restarts the agent when it repairs the fault.
    fail_over(&mut stack.scene, Fault::Kill)?;
    let (dead, other) = (stack.node(owner), stack.node(1 - owner));
    wait::until(TIMEOUT, "the leftover resources to stop", || Ok(!stack.marker("run", owner, "data").exists()))?;
    let log = stack.log()?;
    ensure!(
        is_complete_sequence(&log[..3], "start", &other) && is_complete_sequence(&log[3..], "stop", &dead),
        "{log:?}"
    );
    Ok(())
}

#[test]
fn first_failure_restarts_in_place_and_second_fails_over() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("stack-fails")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    let (here, there) = (stack.node(owner), stack.node(1 - owner));
    let epoch = stack.scene.system.failover_count(&stack.scene.lab)?;
    stack.log()?;
    stack.set("ill", owner, "left")?;
    wait::until(TIMEOUT, "the failure to be counted", || {
        let left = stack.resource_status(owner, "left")?;
        Ok(left["failures"] == 1 && left["state"] == "running")
    })?;
    let again = [format!("stop left {here}"), format!("start left {here}")];
    let log = stack.log()?;
    ensure!(log == again, "healthy resources were restarted: {log:?}");
    ensure!(stack.scene.system.failover_count(&stack.scene.lab)? == epoch, "a single failure moved the group");
    ensure!(stack.resource_status(owner, "left")?["last_error"].as_str().is_some_and(|e| e.contains("left")));
    let failed = format!("{GROUP}/left failed on {here} (monitor): ");
    let again = format!("{GROUP}/left was restarted on {here}: failure 1 of 2 before failover");
    wait_for_events(&stack.scene, owner, &[&failed, &again])?;

    stack.set("ill", owner, "left")?;
    stack.wait_until_serving(1 - owner)?;
    let log = stack.log()?;
    ensure!(
        log.len() == 6
            && is_complete_sequence(&log[..3], "stop", &here)
            && is_complete_sequence(&log[3..], "start", &there),
        "{log:?}"
    );
    Ok(())
}

#[test]
fn a_group_that_cannot_be_stopped_is_blocked_and_started_nowhere_else() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("stack-blocked")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    let (here, there) = (stack.node(owner), stack.node(1 - owner));
    stack.log()?;
    stack.set("stuck", owner, "data")?;
    let machine = stack.scene.lab.nodes[owner].clone();
    Baton::move_group(&stack.scene.lab, &machine, GROUP, &there, &["--no-wait"])?;
    wait::until(TIMEOUT, "the group to be blocked", || {
        Ok(stack.resource_status(owner, "")?["blocked"]
            .as_str()
            .is_some_and(|reason| reason.contains("data") && reason.contains("still in use")))
    })?;
    ensure!(stack.resource_status(owner, "data")?["state"] == "blocked");
    // The error is visible on every member.
    let arbiter = stack.scene.lab.arbiter.clone().context("the lab has no arbiter")?;
    let shown = Baton::command(&stack.scene.lab, &arbiter, &["group", "show", GROUP])?;
    ensure!(shown.contains(&format!("On {here}:")) && shown.contains("still in use"), "{shown}");
    let blocked = format!("{GROUP} is BLOCKED on {here}: ");
    wait_for_events(
        &stack.scene,
        owner,
        &[&format!("{GROUP}/data "), "(stop): ", "still in use", &blocked, "group cleanup"],
    )?;
    thread::sleep(QUIET_PERIOD);
    let log = stack.log()?;
    ensure!(log.iter().all(|line| line.starts_with("stop") && line.ends_with(&here)), "{log:?}");
    ensure!(log.len() == 2, "each dependent resource should stop once: {log:?}");

    fs::remove_file(stack.marker("stuck", owner, "data"))?;
    // If the move was aborted in the meantime, the group restarts on the old owner.
    wait::until(TIMEOUT, "a node to serve", || Ok(stack.scene.probe.steady_owner(STEADY_WINDOW).is_some()))?;
    ensure!(stack.resource_status(owner, "")?["blocked"].is_null());
    wait_for_events(&stack.scene, owner, &[&format!("{GROUP} is no longer blocked on {here}")])?;
    Ok(())
}

#[test]
fn graceful_shutdown_waits_for_resources_to_stop() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("stack-ends")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    let (here, there) = (stack.node(owner), stack.node(1 - owner));
    stack.log()?;
    stack.set("slow", owner, "data")?;
    let agent = stack.scene.system.process(owner).context("the owner's agent is not running")?;
    let status = agent.terminate(TIMEOUT)?;
    ensure!(status.success(), "the agent did not exit cleanly: {status}\n{}", stack.scene.system.logs());
    stack.wait_until_serving(1 - owner)?;
    let log = stack.log()?;
    ensure!(
        log.len() == 6
            && is_complete_sequence(&log[..3], "stop", &here)
            && is_complete_sequence(&log[3..], "start", &there),
        "{log:?}"
    );
    Ok(())
}

#[test]
fn failed_start_moves_the_group_to_another_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("stack-broken")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    let (here, there) = (stack.node(owner), stack.node(1 - owner));
    stack.log()?;
    stack.set("broken", 1 - owner, "right")?;
    let machine = stack.scene.lab.nodes[owner].clone();
    let moved = |stack: &Stack| Baton::command(&stack.scene.lab, &machine, &["move", GROUP, &there]);
    let error = moved(&stack).err().context("the move reported success")?.to_string();
    ensure!(
        error.contains(&format!("was moved to {there} but did not stay there: ")) && error.contains("right: "),
        "{error}"
    );
    ensure!(stack.resource_status(1 - owner, "right")?["failures"] == 2);
    stack.wait_until_serving(owner)?;
    let log = stack.log()?;
    ensure!(is_complete_sequence(&log[..3], "stop", &here), "{log:?}");
    ensure!(is_complete_sequence(&log[log.len() - 3..], "start", &here), "{log:?}");
    let last_there =
        log.iter().rposition(|line| line.ends_with(&there)).context("no start was attempted on the target")?;
    ensure!(last_there < log.len() - 3, "the group restarted before it had stopped on the target: {log:?}");

    // The node refuses the group and gives the reason, until an operator clears the failure.
    let error = moved(&stack).err().context("the failed node accepted the group again")?.to_string();
    ensure!(error.contains(&format!("cannot move {GROUP} to {there}: ")) && error.contains("(right: "), "{error}");
    ensure!(error.contains(&format!("`baton group cleanup {GROUP}`")), "{error}");
    fs::remove_file(stack.marker("broken", 1 - owner, "right"))?;
    Baton::command(&stack.scene.lab, &machine, &["group", "cleanup", GROUP])?;
    moved(&stack)?;
    Ok(())
}

#[test]
fn a_reload_that_would_leave_a_resource_running_is_refused() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("stack-renamed")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    let node = stack.node(owner);
    ensure!(is_complete_sequence(&stack.log()?, "start", &node));
    let lab = &stack.scene.lab;
    let machines: Vec<_> = lab.voters().cloned().collect();
    let command = |words: &[&str]| Baton::command(lab, &lab.nodes[owner], words);
    Baton::edit(lab, |_, text| text.replace("name = \"right\"", "name = \"other\""))?;
    let error = command(&["restart"]).err().context("the reload would leave a resource running")?.to_string();
    ensure!(
        error.contains("right (script) is running on this node") && error.contains("`baton group stop "),
        "{error}"
    );
    ensure!(stack.log()?.is_empty());

    command(&["group", "stop", GROUP])?;
    for machine in &machines {
        Baton::command(lab, machine, &["restart", "--within", "60s"])?;
    }
    command(&["group", "start", GROUP])?;
    stack.scene.wait_until_steady(TIMEOUT)?;
    let log = stack.log()?;
    ensure!(is_complete_sequence(&log[..3], "stop", &node), "{log:?}");
    ensure!(log.len() == 6 && log[3..].iter().any(|line| line.starts_with("start other ")), "{log:?}");
    Ok(())
}

#[test]
fn a_repeated_restart_has_no_second_effect_on_any_member_or_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("restart-once")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    let lab = &stack.scene.lab;
    let restart = |node: usize| {
        let request = json!({"request": "restart_resource", "group": GROUP, "resource": "right", "id": "once"});
        let response = Baton::request(lab, &lab.nodes[node], &request)?;
        ensure!(response["response"] == "done", "{response}");
        Ok(())
    };
    stack.log()?;
    for node in [owner, 1 - owner, owner] {
        restart(node)?;
    }
    let log = stack.log()?;
    ensure!(log == ["stop", "start"].map(|action| format!("{action} right {}", stack.node(owner))), "{log:?}");
    let outcome = Baton::request(lab, &lab.nodes[owner], &json!({"request": "outcome", "command": "once"}))?;
    ensure!(outcome["applied"] == true, "{outcome}");

    Baton::move_group(lab, &lab.nodes[owner], GROUP, &stack.node(1 - owner), &[])?;
    stack.wait_until_serving(1 - owner)?;
    stack.log()?;
    restart(1 - owner)?;
    ensure!(stack.log()?.is_empty(), "the new owner has restarted the resource");
    Ok(())
}

#[test]
fn a_restart_outlasts_a_reload_of_the_agent_that_received_the_command() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut stack = Stack::new("restart-resent")?;
    let owner = stack.scene.wait_until_steady(TIMEOUT)?;
    let lab = &stack.scene.lab;
    let standby = &lab.nodes[1 - owner];
    stack.log()?;
    stack.set("slow", owner, "right")?;
    let mut command = Baton::build_command(lab, standby, &["resource", "restart", GROUP, "right"])?.spawn()?;
    wait::until(TIMEOUT, "the stop to begin", || Ok(stack.marker("stopping", owner, "right").exists()))?;
    fs::remove_file(stack.marker("slow", owner, "right"))?;
    let response = Baton::request(lab, standby, &json!({"request": "restart", "within_ns": 20_000_000_000_u64}))?;
    ensure!(response["response"] == "done", "{response}");
    ensure!(command.wait()?.success(), "the command has failed");
    let log = stack.log()?;
    ensure!(log == ["stop", "start"].map(|action| format!("{action} right {}", stack.node(owner))), "{log:?}");
    Ok(())
}
