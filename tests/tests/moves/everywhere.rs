//! Tests a service with `everywhere = true`: a planned move keeps its connections, and a standby
//! restarts it automatically.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    load::{Proxied, proxy},
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Spec},
    wait,
};
use rustix::process::{Pid, Signal, kill_process};

use super::{TIMEOUT, agents, idle::assert_idle_connections_survive_move};

/// HAProxy as a generic daemon with a health check, as in a configuration imported from keepalived.
const RESOURCES: &str = r#"
[[group.resource]]
name = "proxy"
kind = "script"
command = "{lab}/proxy"
everywhere = true
monitor_interval = "200ms"

[[group.resource]]
name = "alive"
kind = "check"
command = ["/bin/true"]
scope = "node"
"#;

/// This is not a `process` resource, because the lab's nodes share their cgroups. The test writes
/// HAProxy's configuration after the lab has started.
const SCRIPT: &str = r#"#!/bin/sh
files=$(dirname "$0")/haproxy-$BATON_NODE
case $1 in
start) until [ -e $files.conf ]; do sleep 0.1; done; haproxy -D -p $files.pid -f $files.conf;;
stop) kill $(cat $files.pid); rm $files.pid;;
monitor) grep -qs '^State:.[^Z]' /proc/$(cat $files.pid || echo none)/status || exit 7;;
esac
"#;

/// Waits for a proxy process other than `before` on a node.
fn proxy_on(lab: &Lab, node: usize, before: Option<Pid>) -> Result<Pid> {
    let running = || Ok(proxy::worker(lab, &lab.nodes[node]).ok().filter(|pid| Some(*pid) != before));
    wait::until_some(TIMEOUT, "the proxy to run", running).with_context(|| format!("on {}", lab.nodes[node].name))
}

#[test]
fn service_running_everywhere_keeps_its_connections_during_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = agents().with_resources(RESOURCES).with_script("proxy", SCRIPT);
    let mut scene = Scene::builder(Spec::standard("everywhere"))?.with_load(Proxied::No).start(Box::new(agents))?;
    for machine in &scene.lab.nodes {
        proxy::configuration(&scene.lab, machine)?;
    }
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (on_owner, killed) = (proxy_on(&scene.lab, owner, None)?, proxy_on(&scene.lab, 1 - owner, None)?);
    kill_process(killed, Signal::KILL)?;
    let on_standby = proxy_on(&scene.lab, 1 - owner, Some(killed))?;

    assert_idle_connections_survive_move(&mut scene, proxy::PORT)?;
    let now = (proxy_on(&scene.lab, owner, None)?, proxy_on(&scene.lab, 1 - owner, None)?);
    ensure!(now == (on_owner, on_standby), "the move has restarted a proxy:\n{}", scene.system.logs());
    Ok(())
}
