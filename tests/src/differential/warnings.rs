//! What the status must and may warn about, and whether its advice ends a warning.

use std::{
    collections::BTreeMap,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow};
use baton_api::{health::Health, status::StatusReport};
use baton_host::clock;
use serde::Deserialize;

use super::{
    Rule,
    balancers::Balancers,
    commands::Cluster,
    files::{File, Node, Process},
    schedule::{Condition, World},
    site::Proxy,
};
use crate::baton::{STATUS_REQUEST, parse_status, send_request};

/// How long the status may lag behind the truth.
pub const TRUE_WITHIN: Duration = Duration::from_secs(5);
/// How long a cluster may take to become whole again after a repair.
const RECOVERY: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The commands that repair something, as opposed to those that only show it.
const REPAIRS: [&str; 6] = [
    "baton online",
    "baton unban",
    "baton maintenance off",
    "baton group cleanup",
    "baton resource reload",
    "baton config apply",
];

/// A problem as `baton status --json` has it.
#[derive(Clone, Debug, Deserialize)]
pub struct Problem {
    pub code: String,
    severity: String,
    pub cause: String,
    next: Option<String>,
}

impl Problem {
    pub fn is_warning(&self) -> bool {
        self.severity != "info"
    }

    /// Returns the command that is recommended to end the problem.
    pub fn advice(&self) -> Option<String> {
        let text = format!("{} {}", self.cause, self.next.as_deref().unwrap_or_default());
        let mut quoted = text.split('`').skip(1).step_by(2);
        quoted.find(|command| REPAIRS.iter().any(|repair| command.starts_with(repair))).map(str::to_owned)
    }
}

/// What a member reports.
#[derive(Clone, Debug)]
pub struct Report {
    pub problems: Vec<Problem>,
    /// The owner of each group that is said to be served.
    pub owners: BTreeMap<String, String>,
    pub incarnation: u64,
}

/// Returns what `baton status` would show on the machine with this root directory.
pub fn report(root: &Path) -> Result<Report> {
    let status = parse_status(&send_request(&root.join("run/baton/control.sock"), STATUS_REQUEST)?)?;
    let health = serde_json::to_value(Health::evaluate(&StatusReport::deserialize(&status)?))?;
    let groups = status["groups"].as_array().context("the status has no groups")?;
    let owner = |(number, group): (usize, &serde_json::Value)| {
        let owner = group["owner"].as_str().filter(|_| health["groups"][number]["state"] == "serving")?;
        Some((group["name"].as_str()?.to_owned(), owner.to_owned()))
    };
    Ok(Report {
        problems: Vec::deserialize(&health["problems"])?,
        owners: groups.iter().enumerate().filter_map(owner).collect(),
        incarnation: status["incarnation"].as_u64().unwrap_or_default(),
    })
}

pub fn problems(balancers: &Balancers, member: usize) -> Result<Vec<Problem>> {
    Ok(report(&balancers.root_link(member))?.problems)
}

/// The codes of the problems that follow from what the run has done.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    pub allowed: Vec<&'static str>,
    /// The nodes must report one code of each list.
    pub required: Vec<&'static [&'static str]>,
}

impl Expected {
    pub fn of(world: World, proxy: Proxy, nodes: &[Node; 2], managed: [Option<u32>; 4]) -> Self {
        let (required, allowed): (&[&str], &[&str]) = match world.condition {
            None => (&[], &[]),
            Some(Condition::StandbyMode(_)) => (&["standby_mode"], &["no_standby"]),
            Some(Condition::Ban) => (&["banned"], &["no_standby"]),
            Some(Condition::Maintenance) => (&["maintenance"], &["no_standby"]),
            Some(Condition::StandbyOff) => {
                (&["running_alone", "agent_stopped", "member_unreachable"], &["no_standby", "no_spare_vote"])
            }
            Some(Condition::DeadLink(_)) => (&["backplane_down"], &["last_link", "backplane_degraded"]),
            Some(Condition::SlowDisk(_)) => (&[], &["slow_disk"]),
            Some(Condition::FullDisk(_)) => (&[], &["data_directory", "raft_log_disk"]),
        };
        let mut expected = Self { allowed: [required, allowed].concat(), required: Vec::new() };
        expected.required.extend(Some(required).filter(|codes| !codes.is_empty()));
        if world.has_dead_backend {
            expected.required.push(&["service_degraded"]);
        }
        let is_edited = |node: &Node| managed.iter().zip(node.written).any(|(it, own)| it.is_some_and(|it| it != own));
        if nodes.iter().any(is_edited) {
            expected.allowed.push("managed_file_changed");
        }
        if proxy == Proxy::Haproxy {
            expected.include_processes(nodes, world);
        }
        expected
    }

    fn include_processes(&mut self, nodes: &[Node; 2], world: World) {
        let is_stale = |node: &Node, process: &Process| {
            [File::Configuration, File::Certificate]
                .iter()
                .any(|file| process.loaded[*file as usize] != node.written[*file as usize])
        };
        if nodes.iter().any(|node| node.processes.iter().any(|process| process.loaded != node.written)) {
            self.allowed.push("resource_warning");
        }
        let is_surely_stale = |node: &Node| node.processes.iter().all(|process| is_stale(node, process));
        if nodes.iter().any(is_surely_stale) && world.condition != Some(Condition::StandbyOff) {
            self.required.push(&["resource_warning"]);
        }
        let changes = |process: &Process| (process.has_added_server, process.runtime_certificate);
        let [first, second] = nodes.each_ref().map(|node| &node.processes);
        if first.iter().any(|one| second.iter().any(|other| changes(one) != changes(other))) {
            self.allowed.push("runtime_state_differs");
            // A target that lacks the only server of a backend is worse than the owner.
            self.allowed.extend(["not_ready", "no_standby"]);
        }
    }

    pub fn explains(&self, problem: &Problem) -> bool {
        !problem.is_warning() || self.allowed.contains(&&*problem.code)
    }
}

/// A statement of one member that is not true.
enum Untruth {
    Warning(Problem),
    Other(String),
}

fn find_untruth(cluster: &Cluster) -> Option<(usize, Untruth)> {
    let Cluster { balancers, expected, .. } = cluster;
    let find = |member: usize| {
        let report = match report(&balancers.root_link(member)) {
            Ok(report) => report,
            Err(error) => return Some(Untruth::Other(format!("{error:#}"))),
        };
        if let Some(problem) = report.problems.iter().find(|problem| !expected.explains(problem)) {
            return Some(Untruth::Warning(problem.clone()));
        }
        let is_reported = |codes: &[&str]| report.problems.iter().any(|problem| codes.contains(&&*problem.code));
        if let Some(codes) = expected.required.iter().find(|codes| !is_reported(codes)) {
            return Some(Untruth::Other(format!("none of {codes:?} is in {:?}", report.problems)));
        }
        let groups = balancers.site.groups().iter().zip(&balancers.clients);
        let servers: BTreeMap<String, String> = groups
            .filter_map(|((group, _), clients)| {
                Some(((*group).to_owned(), balancers.name(clients.server()?).to_owned()))
            })
            .collect();
        if report.owners != servers || servers.len() < balancers.clients.len() {
            return Some(Untruth::Other(format!("{:?} are said to serve, but {servers:?} do", report.owners)));
        }
        let owner_takes_over = format!("{} takes over", servers.values().next()?);
        let is_confused = |problem: &&Problem| servers.len() == 1 && problem.cause.contains(&owner_takes_over);
        report.problems.iter().find(is_confused).cloned().map(Untruth::Warning)
    };
    balancers.running().into_iter().find_map(|member| Some((member, find(member)?)))
}

/// Waits until every member tells the truth. In a recovery, follows the advice of a warning that stays.
pub fn await_truth(cluster: &mut Cluster) -> Result<()> {
    let (from, mut began) = (clock::now(), Instant::now());
    let mut patience = if cluster.is_recovering { RECOVERY } else { TRUE_WITHIN };
    let mut followed = Vec::new();
    while let Some((member, untruth)) = find_untruth(cluster) {
        let stalls = Duration::from_nanos(cluster.balancers.machines.scene.stall.worst(from, clock::now()));
        let advice = match &untruth {
            Untruth::Warning(problem) => problem.advice(),
            Untruth::Other(_) => None,
        };
        let was_followed = advice.as_ref().is_some_and(|command| followed.contains(command));
        if was_followed {
            patience = TRUE_WITHIN;
        } else if let Some(command) = advice.filter(|_| cluster.is_recovering && began.elapsed() > TRUE_WITHIN) {
            cluster.attempt(member, &command)?;
            followed.push(command);
            began = Instant::now();
        }
        if began.elapsed() > patience + stalls {
            let rule = if was_followed { Rule::Advice } else { Rule::Status };
            let what = match untruth {
                Untruth::Warning(problem) => format!("{problem:?}"),
                Untruth::Other(text) => text,
            };
            return Err(anyhow!("after {patience:?}, on {}: {what}", cluster.balancers.name(member)).context(rule));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Checks that a command which has just succeeded has left no warning.
pub fn ensure_none_left(cluster: &Cluster) -> Result<()> {
    for member in cluster.balancers.running() {
        let problems = problems(&cluster.balancers, member).context(Rule::Status)?;
        if let Some(problem) = problems.iter().find(|problem| !cluster.expected.explains(problem)) {
            return Err(
                anyhow!("the command has left {problem:?} on {}", cluster.balancers.name(member)).context(Rule::Status)
            );
        }
    }
    Ok(())
}
