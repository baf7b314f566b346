//! Kills the agent of a node that owns many groups, and measures the time until all of them run on
//! the other node.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::Nanos;
use baton_lab::{
    baton::{Baton, Profile},
    scene::Scene,
    topology::{Lab, Spec},
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(120);
/// The value of `starts_at_once` in the lab.
pub const MAX_CONCURRENT_STARTS: u16 = 16;
/// A service that takes 500 ms to start. It logs its node, its group, and the times in nanoseconds
/// at which the start began and ended.
const SERVICE: &str = r#"#!/bin/sh
D=$(dirname "$0")
run=$D/run-$BATON_NODE-$BATON_GROUP
case $1 in
monitor) [ -e "$run" ] || exit 7;;
start) began=$(date +%s%N); sleep 0.5; : >"$run"; echo "$BATON_NODE $BATON_GROUP $began $(date +%s%N)" >>"$D/starts";;
stop) rm -f "$run";;
esac
"#;

/// The measurements of one failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failover {
    /// The time from the kill to the end of the last start.
    pub total: Nanos,
    /// The duration of the slowest start.
    pub slowest: Nanos,
    /// The number of batches that the limit on concurrent starts requires.
    pub batches: u64,
}

impl Failover {
    /// Returns the total time, divided by the time that all batches would take if each were as slow
    /// as the slowest start.
    pub fn ratio(&self) -> f64 {
        self.total as f64 / (self.slowest * self.batches) as f64
    }
}

/// Kills the owner of all groups `count` times, and measures each failover.
pub fn run(groups: u16, count: u32) -> Result<Vec<Failover>> {
    if count == 0 {
        return Ok(Vec::new());
    }
    let names: Vec<String> = (1..=groups).map(|n| format!("\"g{n:03}\"")).collect();
    let sections = format!(
        "[[group]]\nnames = [{}]\nprefer = {{ lb1 = 100 }}\n[[group.resource]]\nname = \"service\"\nkind = \"script\"\n\
         command = \"{{lab}}/service\"\nmonitor_interval = \"1h\"\n",
        names.join(", ")
    );
    let agents = Baton::new(Profile::named("default")?).with_groups(&sections).with_script("service", SERVICE);
    let mut scene = Scene::builder(Spec::standard("stack"))?.without_probe().start(Box::new(agents))?;
    let Scene { system: agents, lab, .. } = &mut scene;
    let starts = lab.dir().path().join("starts");
    let groups = usize::from(groups);
    let mut owner = 0;
    wait::until(TIMEOUT, "all groups to run on one node", || {
        Ok(read_start_times(&starts, &lab.nodes[owner].name).len() == groups && agents.ready(lab)?)
    })?;
    let mut failovers = Vec::new();
    for _ in 0..count {
        wait::until(TIMEOUT, "the other node to be ready for all groups", || all_groups_have_standby(lab, groups))?;
        fs::write(&starts, "")?;
        let killed = now()?;
        agents.kill(owner)?;
        owner = 1 - owner;
        let name = &lab.nodes[owner].name;
        wait::until(TIMEOUT, "all groups to run on the other node", || {
            Ok(read_start_times(&starts, name).len() == groups)
        })?;
        let took = read_start_times(&starts, name);
        let last = took.iter().map(|(_, ended)| *ended).max().context("no group has started")?;
        let slowest = took.iter().map(|(began, ended)| ended - began).max().context("no group has started")?;
        ensure!(last > killed, "the clock was set back");
        failovers.push(Failover {
            total: last - killed,
            slowest,
            batches: groups.div_ceil(MAX_CONCURRENT_STARTS.into()) as u64,
        });
        agents.start(lab)?;
        wait::until(TIMEOUT, "the killed agent to restart", || agents.ready(lab))?;
    }
    Ok(failovers)
}

/// Returns the wall-clock time, because the service script has no other clock.
fn now() -> Result<Nanos> {
    Ok(u64::try_from(std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_nanos())?)
}

/// Returns the times at which each start on `node` began and ended.
fn read_start_times(starts: &Path, node: &str) -> Vec<(Nanos, Nanos)> {
    let text = fs::read_to_string(starts).unwrap_or_default();
    let one = |line: &str| {
        let mut fields = line.split(' ');
        let (here, _group) = (fields.next()? == node, fields.next()?);
        let times = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        here.then_some(times)
    };
    text.lines().filter_map(one).collect()
}

/// Returns whether every group could fail over immediately.
fn all_groups_have_standby(lab: &Lab, groups: usize) -> Result<bool> {
    let Some(status) = Baton::status(lab, lab.arbiter.as_ref().context("the lab has no arbiter")?)? else {
        return Ok(false);
    };
    let all = status["groups"].as_array().context("the status has no groups")?;
    let ready = all.iter().filter(|group| group["candidates"].as_array().is_some_and(|c| !c.is_empty()));
    Ok(ready.count() > groups)
}
