//! Tests planned moves under load, with the real kernel, HAProxy and clients. No connection may
//! break. The `baseline` module shows that the load generator would detect a broken one.
//!
//! These tests do not measure speed; the benchmarks do. They wait for conditions with generous
//! timeouts.

mod balancers;
mod baseline;
mod consecutive;
mod crashes;
mod drain_edge_cases;
mod everywhere;
mod false_alarms;
mod flows;
mod haproxy;
mod idle;
mod interrupted;
mod keepalive;
mod links;
mod nat;
mod pair;
mod rapid;
mod recovery;
mod reloads;
mod router;
mod stale_neighbor;
mod systemd;
mod timing;
mod transfers;

use std::time::Duration;

use anyhow::{Context, Result};
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    load::{Proxied, at_vips, http, proxy},
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns agents whose lease is much longer than the stalls of a busy machine. A node that stalls
/// for longer than its lease has to drop packets.
fn agents() -> Baton {
    Baton::new(Profile::custom(Duration::from_millis(50), Duration::from_millis(1_500)))
}

/// Starts the pair that the README installs, with a group that runs HAProxy.
fn with_haproxy(name: &str) -> Result<Scene> {
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard(name) })?.with_gateway()?;
    builder.with_load(Proxied::BySystem).start(Box::new(agents().network_pair().with_haproxy("")))
}

/// Returns the standard load, split equally between IPv4 and IPv6.
fn dual_stack_load() -> [http::Spec; 2] {
    at_vips(proxy::PORT).map(|target| http::Spec::standard(target).scaled(0.5))
}

/// Starts a cluster without a proxy, in which flows end at the servers' own sockets.
fn without_haproxy(name: &str, drain_seconds: u32) -> Result<Scene> {
    Scene::builder(Spec::standard(name))?
        .with_load(Proxied::No)
        .start(Box::new(agents().with_drain_timeout(drain_seconds)))
}

/// Returns the machine that runs commands. This is the arbiter if there is one, because node failures do
/// not affect it.
fn admin_host(scene: &Scene) -> Result<&Machine> {
    scene.lab.arbiter.as_ref().or(scene.lab.nodes.first()).context("this lab has no members")
}

/// Moves the group and waits for the drain. Returns the output of `baton move`.
fn move_to(scene: &Scene, to: usize) -> Result<String> {
    Baton::move_group(&scene.lab, admin_host(scene)?, GROUP, &scene.lab.nodes[to].name, &[])
}

/// Moves the group without waiting for the drain.
fn divert_to(scene: &Scene, to: usize) -> Result<String> {
    Baton::move_group(&scene.lab, admin_host(scene)?, GROUP, &scene.lab.nodes[to].name, &["--no-drain"])
}

/// Returns the node that is draining, according to the status.
fn draining_on(scene: &Scene) -> Result<Option<usize>> {
    let status = Baton::status(&scene.lab, admin_host(scene)?)?.context("the agent does not respond")?;
    let groups = status["groups"].as_array().context("the status has no groups")?;
    let group = groups.iter().find(|g| g["name"] == GROUP).context("the group is missing from the status")?;
    Ok(group["draining_on"].as_str().and_then(|name| scene.lab.node(name)))
}

fn wait_until_drained(scene: &Scene) -> Result<()> {
    wait::until(TIMEOUT, "the drain to end", || Ok(draining_on(scene)?.is_none()))
}
