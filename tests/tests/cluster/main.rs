//! End-to-end tests beyond a single fault in a healthy cluster, which `failover` covers: successive
//! faults, machines without BPF, reloads, systemd, invalid traffic and more.
//!
//! These tests do not measure speed. They wait for conditions with generous timeouts.

mod addresses;
mod admin_flags;
mod attack;
mod cluster_stop;
mod config_mismatch;
mod containers;
mod dashboard;
mod disks;
mod downtime;
mod failover_steps;
mod firewall;
mod forced_gates;
mod group_changes;
mod health;
mod how_to;
mod how_to_coverage;
mod how_to_setups;
mod idle;
mod interfaces;
mod join;
mod keys;
mod libvirt;
mod live_reload;
mod liveness;
mod many_groups;
mod membership;
mod multiple_interfaces;
mod network_pair;
mod networks;
mod notifications;
mod owners;
mod packages;
mod pair;
mod pair_fencing;
mod placement;
mod reachability;
mod reloads;
mod repeated_failovers;
mod restart;
mod risks;
mod roles;
mod sandbox;
mod site;
mod slow_disks;
mod stacks;
mod storage_fencing;
mod subnets;
mod systemd;
mod top;
mod tutorials;
mod versions;
mod wireguard;
mod without_bpf;

use std::{fs, path::Path, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    manual_page as page,
    scene::Scene,
    topology::{Machine, Spec},
    trial::{self, Fault, Outcome, TrialOptions},
    wait,
};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
const MILLISECOND: u64 = 1_000_000;
const STEADY_WINDOW: u64 = 50 * MILLISECOND;
/// How long to wait when showing that nothing happens. Any automatic action would take far less
/// time.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// Beside other labs, an agent can take longer to start than the default timeout allows.
const PATIENT_RESTART: &[&str] = &["restart", "--within", "60s"];

/// Returns agents whose lease outlasts the stalls of a busy machine. With a shorter lease, a
/// stalled CPU would cause a legitimate failover, and most tests assert exactly what moves.
fn default_agents() -> Baton {
    Baton::new(Profile::custom(Duration::from_millis(20), Duration::from_secs(1))).with_drain_timeout(2)
}

/// Returns agents whose lease expires before a killed agent is restarted.
fn short_lease_agents() -> Baton {
    Baton::new(Profile::custom(Duration::from_millis(20), Duration::from_millis(100)))
}

fn scene(name: &str, baton: Baton) -> Result<Scene> {
    Scene::new(Spec::standard(name), Box::new(baton))
}

/// Injects a fault and checks that another node serves afterward, without overlap.
fn fail_over(scene: &mut Scene, fault: Fault) -> Result<Outcome> {
    let outcome = trial::run(scene, fault, TrialOptions { steady_timeout: TIMEOUT, ..TrialOptions::default() })?;
    let after = outcome.after.with_context(|| format!("no node served after `{}`: {outcome:?}", fault.name()))?;
    ensure!(after != outcome.before, "the owner did not change: {outcome:?}");
    Ok(outcome)
}

/// Waits until a node serves.
fn wait_until_serving(scene: &Scene, node: usize) -> Result<()> {
    wait::until(TIMEOUT, "the node to serve", || {
        Ok(scene.probe.steady_owner(STEADY_WINDOW).map(usize::from) == Some(node))
    })
}

/// Checks that a node, and no other, answers nearly all probes that are sent during the next
/// `span`.
fn assert_keeps_serving(scene: &Scene, node: usize, span: Duration) -> Result<()> {
    let from = clock::now();
    thread::sleep(span);
    let to = clock::now();
    // On a busy machine, the last responses may still be in flight.
    wait_until_serving(scene, node)?;
    let report = scene.probe.report(from, to);
    let is_only_responder = scene.probe.first_response_from_other(from, node).is_none();
    if is_only_responder && report.lost * 20 < report.sent {
        return Ok(());
    }
    let stopped = anyhow::anyhow!("node {node} has stopped serving: {report:?}");
    scene.stall.explain((from, to), scene.harmless_stall_ns(), Err(stopped))
}

/// Checks that no node responds on the VIPs during [`QUIET_PERIOD`].
fn assert_not_served(scene: &Scene) -> Result<()> {
    // A lease may have to expire first.
    wait::until(TIMEOUT, "the responses to stop", || {
        let to = clock::now() - STEADY_WINDOW;
        let report = scene.probe.report(to - 300 * MILLISECOND, to);
        Ok(report.sent > 0 && report.lost == report.sent)
    })?;
    let from = clock::now();
    thread::sleep(QUIET_PERIOD);
    let report = scene.probe.report(from, clock::now());
    ensure!(report.sent > 0 && report.lost == report.sent, "a node still responds: {report:?}");
    Ok(())
}

/// Returns the lines that the resources have logged, and empties the log.
fn take_log(log: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(log).context("the resources have logged nothing")?;
    fs::write(log, "")?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Waits until a node's events contain all of `expected`. An event is recorded only when its last
/// phase is known.
fn wait_for_events(scene: &Scene, node: usize, expected: &[&str]) -> Result<()> {
    wait::until(TIMEOUT, &format!("{expected:?} in `baton events`"), || {
        let events = Baton::command(&scene.lab, &scene.lab.nodes[node], &["events", "--local", "--phases"])?;
        Ok(expected.iter().all(|expected| events.contains(expected)))
    })
}

/// Waits until an agent reports a warning that contains `expected`.
fn wait_for_warning(scene: &Scene, machine: &Machine, expected: &str) -> Result<()> {
    wait::until(TIMEOUT, &format!("`{expected}` in the status of {}", machine.name), || {
        // An agent that is still waiting for the other members does not respond.
        let status = Baton::status(&scene.lab, machine).ok().flatten();
        let warnings = status.as_ref().and_then(|s| s["warnings"].as_array());
        Ok(warnings.is_some_and(|all| all.iter().filter_map(Value::as_str).any(|w| w.contains(expected))))
    })
}
