//! Clusters in less usual states than one fault in a healthy one (see `failover` for those): two faults in a row, machines
//! without BPF, agents that restart, agents under systemd, attackers on the ports, and two owners that a test forces.
//!
//! Nothing here judges speed: conditions are waited for with generous limits.

mod addresses;
mod attack;
mod bare;
mod containers;
mod dashboard;
mod differing;
mod disks;
mod downtime;
mod fenced;
mod firewall;
mod forced;
mod fronts;
mod health;
mod idle;
mod interfaces;
mod joined;
mod keys;
mod libvirt;
mod liveness;
mod many_groups;
mod networks;
mod notified;
mod outlook;
mod owners;
mod packages;
mod pair;
mod pair_fencing;
mod placement;
mod regrouped;
mod reloads;
mod repeats;
mod restart;
mod roles;
mod sandbox;
mod stacks;
mod standing_orders;
mod steps;
mod subnets;
mod switches;
mod tutorials;
mod unit;
mod versions;
mod voters;
mod watched;

use std::{fs, path::Path, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Inspect, Profile},
    gates,
    scene::Scene,
    topology::{Machine, Spec},
    trial::{self, Fault, Outcome, Watch},
    wait,
};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(60);
const MILLISECOND: u64 = 1_000_000;
const SERVED: u64 = 50 * MILLISECOND;
/// Whoever wanted to act of his own accord would have done so many times over.
const STAYS: Duration = Duration::from_secs(3);

/// Agents with a lease that outlasts the stalls of a busy machine: where one processor stands still for longer, the others rightly take over,
/// and most tests say what moves, and when.
fn agents(inspect: Option<Inspect>) -> Baton {
    Baton::new(Profile::custom(Duration::from_millis(20), Duration::from_secs(1)), inspect).draining_for(2)
}

fn usual() -> Baton {
    agents(gates::INSPECT)
}

/// The same with a lease that is over before a killed agent is started again.
fn hasty() -> Baton {
    Baton::new(Profile::custom(Duration::from_millis(20), Duration::from_millis(100)), gates::INSPECT)
}

fn scene(name: &str, baton: Baton) -> Result<Scene> {
    Scene::new(Spec::usual(name), Box::new(baton), MILLISECOND)
}

/// A machine that stood still for longer keeps clients waiting whatever the agents do.
const EXCUSES: u64 = 200 * MILLISECOND;

/// A trial after which another node serves, without overlap.
fn fail_over(scene: &mut Scene, fault: Fault) -> Result<Outcome> {
    let outcome = trial::run(scene, fault, Watch { steady_limit: LIMIT, ..Watch::default() })?;
    let after = outcome.after.with_context(|| format!("nobody served after `{}`: {outcome:?}", fault.name()))?;
    ensure!(after != outcome.before, "the owner did not change: {outcome:?}");
    Ok(outcome)
}

/// Waits until a node serves.
fn serves(scene: &Scene, node: usize) -> Result<()> {
    wait::until(LIMIT, "the node to serve", || Ok(scene.probe.steady_owner(SERVED).map(usize::from) == Some(node)))
}

/// Checks that a node, and no other, answers nearly all probes that are sent during the next `span`.
fn keeps_serving(scene: &Scene, node: usize, span: Duration) -> Result<()> {
    let from = clock::now();
    thread::sleep(span);
    let to = clock::now();
    // On a busy machine, the last answers may still be on their way.
    serves(scene, node)?;
    let report = scene.probe.report(from, to);
    let alone = scene.probe.first_answer_by_another(from, node).is_none();
    ensure!(alone && report.lost * 20 < report.sent, "node {node} has stopped serving: {report:?}");
    Ok(())
}

/// Nobody answers for the VIPs for a while.
fn nobody_answers(scene: &Scene) -> Result<()> {
    // A lease may have to end first.
    wait::until(LIMIT, "the answers to end", || {
        let to = clock::now() - SERVED;
        let report = scene.probe.report(to - 300 * MILLISECOND, to);
        Ok(report.sent > 0 && report.lost == report.sent)
    })?;
    let from = clock::now();
    thread::sleep(STAYS);
    let report = scene.probe.report(from, clock::now());
    ensure!(report.sent > 0 && report.lost == report.sent, "somebody answers: {report:?}");
    Ok(())
}

/// What resources have written to their log since it was taken last.
fn taken(log: &Path) -> Result<Vec<String>> {
    let text = fs::read_to_string(log).context("nothing was asked of the resources")?;
    fs::write(log, "")?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Waits until a node has all of these words on record: what happened is told once its last phase is known.
fn on_record(scene: &Scene, node: usize, words: &[&str]) -> Result<()> {
    wait::until(LIMIT, &format!("{words:?} in `baton events`"), || {
        let events = Baton::command(&scene.lab, &scene.lab.nodes[node], &["events", "--local"])?;
        Ok(words.iter().all(|words| events.contains(words)))
    })
}

/// Waits until an agent warns of this.
fn warned(scene: &Scene, machine: &Machine, words: &str) -> Result<()> {
    wait::until(LIMIT, &format!("`{words}` in the status of {}", machine.name), || {
        // An agent that is still looking for the other voters does not respond.
        let status = Baton::status(&scene.lab, machine).ok().flatten();
        let warnings = status.as_ref().and_then(|s| s["warnings"].as_array());
        Ok(warnings.is_some_and(|all| all.iter().filter_map(Value::as_str).any(|w| w.contains(words))))
    })
}
