//! Many groups on one node, whose agent is killed: how long the other node takes until all of them run there.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::Nanos;
use baton_lab::{
    baton::{Baton, Profile},
    gates,
    system::System,
    topology::{Lab, Spec},
    wait,
};

const LIMIT: Duration = Duration::from_secs(120);
/// `starts_at_once`, as the agents of a lab have it.
pub const AT_ONCE: u16 = 16;
/// A service that takes half a second to start, and writes down its node, its group, and when its start began and ended (ns).
const SERVICE: &str = r#"#!/bin/sh
D=$(dirname "$0")
run=$D/run-$BATON_NODE-$BATON_GROUP
case $1 in
monitor) [ -e "$run" ] || exit 7;;
start) began=$(date +%s%N); sleep 0.5; : >"$run"; echo "$BATON_NODE $BATON_GROUP $began $(date +%s%N)" >>"$D/starts";;
stop) rm -f "$run";;
esac
"#;

/// One failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failover {
    /// From the kill to the end of the last start.
    pub total: Nanos,
    /// The longest start.
    pub slowest: Nanos,
    /// In how many rounds the groups must start, with so many at once.
    pub rounds: u64,
}

impl Failover {
    /// How much longer it took than all rounds would, were each as slow as the slowest start.
    pub fn ratio(&self) -> f64 {
        self.total as f64 / (self.slowest * self.rounds) as f64
    }
}

/// Kills the owner of all groups so many times; each time the other node takes them.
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
    let lab = Lab::new(Spec::usual("stack"))?;
    let agents = Baton::new(Profile::named("default")?, gates::INSPECT);
    let mut agents = agents.with_groups(&sections).with_program("service", SERVICE);
    agents.start(&lab)?;
    let starts = lab.home().path().join("starts");
    let groups = usize::from(groups);
    let mut owner = 0;
    wait::until(LIMIT, "all groups to run on one node", || {
        Ok(read(&starts, &lab.nodes[owner].name).len() == groups && agents.ready(&lab)?)
    })?;
    let mut failovers = Vec::new();
    for _ in 0..count {
        wait::until(LIMIT, "the other node to be ready for all groups", || spare(&lab, groups))?;
        fs::write(&starts, "")?;
        let killed = now()?;
        agents.kill(owner)?;
        owner = 1 - owner;
        let name = &lab.nodes[owner].name;
        wait::until(LIMIT, "all groups to run on the other node", || Ok(read(&starts, name).len() == groups))?;
        let took = read(&starts, name);
        let last = took.iter().map(|(_, ended)| *ended).max().context("no group has started")?;
        let slowest = took.iter().map(|(began, ended)| ended - began).max().context("no group has started")?;
        ensure!(last > killed, "the clock was set back");
        failovers.push(Failover { total: last - killed, slowest, rounds: groups.div_ceil(AT_ONCE.into()) as u64 });
        agents.start(&lab)?;
        wait::until(LIMIT, "the killed agent to restart", || agents.ready(&lab))?;
    }
    agents.stop()?;
    Ok(failovers)
}

/// The scripts know only this clock.
fn now() -> Result<Nanos> {
    Ok(u64::try_from(std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_nanos())?)
}

/// When the starts on a node began and ended.
fn read(starts: &Path, node: &str) -> Vec<(Nanos, Nanos)> {
    let text = fs::read_to_string(starts).unwrap_or_default();
    let one = |line: &str| {
        let mut words = line.split(' ');
        let (here, _group) = (words.next()? == node, words.next()?);
        let times = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        here.then_some(times)
    };
    text.lines().filter_map(one).collect()
}

/// Whether every group could go to another node at once.
fn spare(lab: &Lab, groups: usize) -> Result<bool> {
    let Some(status) = Baton::status(lab, lab.arbiter.as_ref().context("the lab has no arbiter")?)? else {
        return Ok(false);
    };
    let all = status["groups"].as_array().context("the status has no groups")?;
    let ready = all.iter().filter(|group| group["candidates"].as_array().is_some_and(|c| !c.is_empty()));
    Ok(ready.count() > groups)
}
