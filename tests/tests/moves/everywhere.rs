//! A service that runs on every node (`everywhere = true`): a planned move keeps its connections, and a standby starts it again by itself.

use anyhow::{Context, Result, ensure};
use baton_lab::{
    load::{
        proxy,
        stage::{Proxied, Stage},
    },
    lock::Exclusive,
    topology::{Lab, Spec},
    wait,
};
use rustix::process::{Pid, Signal, kill_process};

use super::{LIMIT, agents, idle::outlive_a_move};

/// HAProxy as any daemon, and a check of it, as configurations that come from keepalived have.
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

/// Not a `process`: the lab's nodes share their control groups. The test writes HAProxy's files once the lab is there.
const SCRIPT: &str = r#"#!/bin/sh
files=$(dirname "$0")/haproxy-$BATON_NODE
case $1 in
start) until [ -e $files.conf ]; do sleep 0.1; done; haproxy -D -p $files.pid -f $files.conf;;
stop) kill $(cat $files.pid); rm $files.pid;;
monitor) grep -qs '^State:.[^Z]' /proc/$(cat $files.pid || echo none)/status || exit 7;;
esac
"#;

/// The process that serves on a node, once it is another one than `before`.
fn proxy_on(lab: &Lab, node: usize, before: Option<Pid>) -> Result<Pid> {
    let running = || Ok(proxy::worker(lab, &lab.nodes[node]).ok().filter(|pid| Some(*pid) != before));
    wait::until_some(LIMIT, "the proxy to run", running).with_context(|| format!("on {}", lab.nodes[node].name))
}

#[test]
fn a_service_of_all_nodes_keeps_its_connections_in_a_move() -> Result<()> {
    let _one = Exclusive::take()?;
    let agents = agents().with_resources(RESOURCES).with_program("proxy", SCRIPT);
    let mut stage = Stage::new(Spec::usual("everywhere"), Box::new(agents), Proxied::No)?;
    for machine in &stage.lab.nodes {
        proxy::configuration(&stage.lab, machine)?;
    }
    let owner = stage.steady(LIMIT)?;
    let (on_owner, killed) = (proxy_on(&stage.lab, owner, None)?, proxy_on(&stage.lab, 1 - owner, None)?);
    kill_process(killed, Signal::KILL)?;
    let on_standby = proxy_on(&stage.lab, 1 - owner, Some(killed))?;

    outlive_a_move(&mut stage, proxy::PORT)?;
    let now = (proxy_on(&stage.lab, owner, None)?, proxy_on(&stage.lab, 1 - owner, None)?);
    ensure!(now == (on_owner, on_standby), "the move has restarted a proxy:\n{}", stage.system.logs());
    Ok(())
}
