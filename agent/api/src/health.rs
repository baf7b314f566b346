//! The health model: one verdict, one state per group and a list of problems, computed from a
//! status report.
//!
//! `baton status`, `baton explain`, `baton top`, the status page, the agent's alerts and the
//! metrics all render a [`Health`], so they cannot disagree.

mod causes;
mod cluster;
mod false_alarms;
mod groups;
pub mod local;
mod members;
mod problem;
mod resources;
mod traffic;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::{
    problem::Problem,
    resources::{ResourceHealth, ResourceTable, resource_state},
};
use crate::{
    risks::Outcome,
    status::{GroupStatus, StatusReport},
};
pub use baton_protocol::service::Service as GroupState;
pub use baton_types::health::{ProblemKind, Severity, Subject};

/// The number of groups that the summary lists by name.
const LISTED_MAX: usize = 3;

/// The verdict about the cluster or one of its parts. A worse level compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// All groups are served and nothing needs attention.
    Ok,
    /// There is no outage, but something needs attention.
    Degraded,
    /// A group that should run is not served, or this member has no quorum.
    Down,
}

/// The verdict that a problem implies.
impl From<Severity> for Level {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Info => Self::Ok,
            Severity::Warning => Self::Degraded,
            Severity::Critical => Self::Down,
        }
    }
}

impl Level {
    /// `OK`, `DEGRADED` or `DOWN`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Degraded => "DEGRADED",
            Self::Down => "DOWN",
        }
    }
}

/// The health of the cluster, as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    pub verdict: Level,
    /// The situation in a few short sentences. The causes are in `problems`.
    pub summary: String,
    /// All groups, in the order of the status report.
    pub groups: Vec<GroupHealth>,
    /// The problems, most severe first. A problem that another one causes is listed under that one.
    #[serde(serialize_with = "crate::status::released::serialize_problems")]
    pub problems: Vec<Problem>,
    /// The problems that `accepted_risks` names. They do not affect the verdict.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accepted: Vec<Problem>,
}

/// The health of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GroupHealth {
    pub name: String,
    /// Whether the group is served, and if not, why.
    pub state: GroupState,
    pub verdict: Level,
}

impl Health {
    /// Evaluates a status report.
    pub fn evaluate(status: &StatusReport) -> Self {
        let (accepted, problems): (Vec<_>, Vec<_>) =
            collect(status).into_iter().partition(|problem| status.accepted_risks.contains(&*problem.code));
        let problems = causes::group_by_cause(problems);

        let serious =
            problems.iter().flat_map(Problem::with_consequences).filter(|problem| problem.severity > Severity::Info);
        let at_risk = status.lasting_risks().flat_map(|risk| &risk.groups).map(String::as_str);
        let affected: BTreeSet<&str> = serious.filter_map(|problem| problem.subject.group()).chain(at_risk).collect();
        let evaluate_group = |group: &GroupStatus| {
            let state = status.state_of(group);
            let verdict = match state {
                GroupState::Serving | GroupState::Trial if !affected.contains(&*group.name) => Level::Ok,
                GroupState::Unknown if status.lacks_majority() => Level::Down,
                state if state.is_outage() => Level::Down,
                _ => Level::Degraded,
            };
            GroupHealth { name: group.name.clone(), state, verdict }
        };
        let groups: Vec<GroupHealth> = status.groups.iter().map(evaluate_group).collect();
        let levels = problems.iter().map(|problem| Level::from(problem.severity));
        let verdict = levels.chain(groups.iter().map(|group| group.verdict)).max().unwrap_or(Level::Ok);
        Self { verdict, summary: summary(status, &groups, verdict), groups, problems, accepted }
    }

    pub const fn level(&self) -> Level {
        self.verdict
    }

    /// Every problem, whether it is a cause or a consequence.
    pub fn all_problems(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().flat_map(Problem::with_consequences)
    }

    /// The health of the group with this name.
    pub fn group(&self, name: &str) -> Option<&GroupHealth> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// The groups that should run and are known not to be served.
    pub fn outages(&self) -> impl Iterator<Item = &GroupHealth> {
        self.groups.iter().filter(|group| group.state.is_outage())
    }

    /// The problems of one group, and the critical problems of the cluster if the group is down.
    pub fn problems_of<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a Problem> {
        let down = self.group(group).is_some_and(|group| group.verdict == Level::Down);
        self.all_problems().filter(move |problem| match problem.subject.group() {
            Some(name) => name == group,
            None => down && problem.severity == Severity::Critical,
        })
    }

    /// The groups of the evaluated report, worst first. Within a level, groups with remarks come
    /// first.
    pub fn worst_first<'a>(&self, status: &'a StatusReport) -> Vec<(GroupHealth, &'a GroupStatus)> {
        let mut groups: Vec<_> = self.groups.iter().cloned().zip(&status.groups).collect();
        groups.sort_by_cached_key(|(health, group)| (std::cmp::Reverse(health.verdict), group.remarks().is_empty()));
        groups
    }
}

/// Returns each problem of the cluster once.
fn collect(status: &StatusReport) -> Vec<Problem> {
    let mut reported: Vec<Problem> =
        local::findings(status).into_iter().map(|finding| Problem::reported(finding, &status.node)).collect();
    for published in &status.conditions {
        if !reported.iter().any(|known| known.is_same_as(published)) {
            reported.push(published.clone());
        }
    }
    // All members then list the problems in the same order.
    reported.sort_by(|one, other| one.reported_by.cmp(&other.reported_by));

    let mut derived = cluster::problems(status);
    derived.extend(members::problems(status));
    derived.extend(status.groups.iter().flat_map(|group| groups::problems(status, group)));
    derived.extend(status.lasting_risks().map(crate::risks::Risk::problem));
    derived.retain(|condition| !reported.iter().any(|known| known.is_same_as(condition)));

    let mut problems: Vec<Problem> = derived.into_iter().map(Problem::from).chain(reported).collect();
    problems.retain(|problem| !members::is_due_to_change(status, &problem.condition));
    for problem in &mut problems {
        if problem.severity == Severity::Critical && spares_its_group(status, problem) {
            problem.condition.severity = Severity::Warning;
        }
    }
    problems
}

/// Whether a problem concerns a group, and is not a reason for an outage of that group.
fn spares_its_group(status: &StatusReport, problem: &Problem) -> bool {
    let Some(name) = problem.subject.group() else { return false };
    let Some(group) = status.group(name) else { return true };
    if let Some(owner) = &group.owner
        && !problem.nodes.is_empty()
        && !problem.is_on(owner)
    {
        return true;
    }
    let state = status.state_of(group);
    match problem.kind {
        ProblemKind::Vip | ProblemKind::Unreachable | ProblemKind::Announcement => state != GroupState::Unreachable,
        _ => !state.is_outage(),
    }
}

fn summary(status: &StatusReport, groups: &[GroupHealth], verdict: Level) -> String {
    if let Some(trial) = status.trial() {
        let members = format!("{}/{} members online", status.online_count(), status.voter_count());
        return format!(
            "This is a trial: Baton only observes, and leaves the clients to {}. {members}.",
            trial.old_daemon
        );
    }
    let mut sentences = Vec::new();
    let down: Vec<&str> = groups.iter().filter(|g| g.state.is_outage()).map(|g| &*g.name).collect();
    if !down.is_empty() {
        sentences.push(format!(
            "{} {} not served.",
            join_names(&down, LISTED_MAX),
            if down.len() == 1 { "is" } else { "are" }
        ));
    } else if status.lacks_majority() {
        sentences.push(format!("{} has no quorum.", status.node));
    }
    let count = |states: &[GroupState]| groups.iter().filter(|g| states.contains(&g.state)).count();
    let mut counts = match groups.len() {
        0 => "No groups configured".to_owned(),
        all => format!("{}/{all} groups serving", count(&[GroupState::Serving])),
    };
    let stopped = count(&[GroupState::Stopped, GroupState::Stopping]);
    for (number, what) in [(stopped, "stopped by an operator"), (count(&[GroupState::Unknown]), "unknown")] {
        if number > 0 {
            counts = format!("{counts}, {number} {what}");
        }
    }
    sentences.push(format!("{counts}, {}/{} members online.", status.online_count(), status.voter_count()));
    let stops = status.lasting_risks().filter(|risk| risk.outcome == Outcome::Stops);
    let at_risk: BTreeSet<&str> = stops.flat_map(|risk| &risk.groups).map(String::as_str).collect();
    match verdict {
        Level::Ok if !groups.is_empty() => sentences.push("Tolerates 1 failure.".to_owned()),
        Level::Degraded if !at_risk.is_empty() => {
            let names: Vec<&str> = at_risk.into_iter().collect();
            sentences.push(format!("One more failure would stop {}.", join_names(&names, LISTED_MAX)));
        }
        _ => {}
    }
    sentences.join(" ")
}

/// Joins the first `limit` names and counts the rest: `a, b and 3 more`.
pub fn join_names(names: &[impl AsRef<str>], limit: usize) -> String {
    let shown: Vec<&str> = names.iter().take(limit).map(AsRef::as_ref).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests;
