//! Explains the placement of a group and suggests remedies, for `baton explain`.
//!
//! The reasons come from the plan that the leader would compute for the same state
//! (docs/concepts/placement.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    health::{GroupState, Health, Problem, ProblemKind, Subject},
    plan_input::{ConfigSource, world},
    remedy::{self, Remedy},
    status::{GroupStatus, Liveness, StatusReport},
};
use baton_config::{ClusterConfig, Group, duration};
use baton_host::supervisor::Supervisor;
use baton_placement::{Ineligibility, PlacementReason, obstacles_to_move, plan, text};
use baton_telemetry::record::describe_cause;
use baton_types::ids::{Epoch, GroupId, VoterId};

#[cfg(test)]
mod tests;

/// The explanation of one group's placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    pub group: String,
    pub epoch: Epoch,
    pub owner: Option<String>,
    /// The group's state in the health model; `None` from agents older than 0.2.0.
    #[serde(default)]
    pub state: Option<GroupState>,
    /// One sentence that states where the group is and why.
    #[serde(rename = "place")]
    pub placement: String,
    /// Every member, with its score and its obstacles.
    pub nodes: Vec<Candidate>,
    /// Related problems, and operations that are in progress.
    pub notes: Vec<String>,
    /// The commands to run next; empty if no action is needed.
    pub next: Vec<Remedy>,
}

/// One member as a possible owner of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub node: String,
    /// The configured score, adjusted by weighted checks.
    pub score: i64,
    /// The reasons why the member is not eligible; empty if it is.
    #[serde(rename = "against")]
    pub obstacles: Vec<String>,
}

impl Explanation {
    /// The state and the placement of the group, as one sentence.
    pub fn headline(&self) -> String {
        let state = self.state.map_or_else(String::new, |state| format!(". State: {}", state.as_str()));
        format!("{}{state}.", self.placement)
    }
}

impl Candidate {
    /// Whether the member is eligible, as shown in the column ELIGIBLE.
    pub fn eligibility(&self, owner: Option<&str>) -> String {
        let against = self.obstacles.join("; ");
        match (owner == Some(&*self.node), against.is_empty()) {
            (true, true) => "yes (owner)".to_owned(),
            (true, false) => format!("owner, but {against}"),
            (false, true) => "yes".to_owned(),
            (false, false) => format!("no: {against}"),
        }
    }
}

/// Explains the placement of a group. Returns `None` if the status or the configuration does not
/// contain it.
pub fn explain(shared: &ClusterConfig, status: &StatusReport, name: &str) -> Option<Explanation> {
    let id = GroupId::new(name);
    let (group, group_status) = (shared.groups.get(&id)?, status.group(name)?);
    let names = |id: VoterId| shared.name_of(id).to_string();
    let world = world(shared, Some(status), ConfigSource::Running);
    let plan = plan(&world);
    let place = plan.places.get(&id)?;
    let owner = world.groups.get(&id)?.owner;
    let against = |node: VoterId| -> Vec<String> {
        let own = world.groups[&id].ineligible.get(&node).into_iter().flatten();
        let own = own.map(|why| match group_status.unready.get(&names(node)) {
            Some(detail) if matches!(why, Ineligibility::Unready | Ineligibility::CheckFailed) => {
                format!("{why}: {detail}")
            }
            _ => why.to_string(),
        });
        let constraints = if owner == Some(node) { Vec::new() } else { obstacles_to_move(&world, &id, node) };
        own.chain(constraints.iter().map(|o| o.text(&names))).collect()
    };
    let nodes = shared.voters.values().map(|v| Candidate {
        node: v.name.to_string(),
        score: group.prefer.get(&v.id).copied().map_or(0, i64::from)
            + group_status.check_weights.get(&*v.name).copied().unwrap_or(0),
        obstacles: against(v.id),
    });
    let nodes: Vec<Candidate> = nodes.collect();
    let health = Health::evaluate(status);
    let mut notes = notes(status, &health, group_status);
    notes.extend(explain_preferred_node(group, group_status, &nodes));
    let next = next(shared, status, group_status, &world.groups[&id].ineligible, &place.why);
    let mut place = describe_placement(status, group_status, place.node.map(names).as_deref(), &place.why, &names);
    if let Some(trial) = status.trial() {
        place = format!("This is a trial, so {} is in charge. In Baton's plan, {place}", trial.old_daemon);
    }
    let (group, epoch) = (name.to_owned(), group_status.epoch);
    let state = health.group(name).map(|group| group.state);
    Some(Explanation { group, epoch, owner: group_status.owner.clone(), state, placement: place, nodes, notes, next })
}

/// Describes where the group is, how it got there, and whether it will stay.
fn describe_placement(
    status: &StatusReport,
    group: &GroupStatus,
    planned: Option<&str>,
    why: &PlacementReason,
    names: text::Names<'_>,
) -> String {
    let name = &group.name;
    let Some(owner) = &group.owner else {
        return match planned {
            _ if !status.quorum => format!("{name} has no owner, and none can be assigned without a quorum"),
            Some(node) => format!("{name} has no owner and is about to start on {node} ({})", why.text(names)),
            None if matches!(why, PlacementReason::Nowhere(_)) => {
                format!("{name} has no owner because no node is eligible")
            }
            None => format!("{name} has no owner ({})", why.text(names)),
        };
    };
    let reason = group
        .cause
        .map_or_else(String::new, |c| format!(" (placed there because {})", describe_cause(c, group.reason)));
    let plan = match planned {
        _ if !status.quorum => " and cannot move without a quorum".to_owned(),
        Some(_) if *why == PlacementReason::Kept => String::new(),
        Some(node) if node == owner => format!(" and stays there ({})", why.text(names)),
        Some(node) => format!(" and will move to {node} ({})", why.text(names)),
        None => format!(" and will be stopped ({})", why.text(names)),
    };
    format!("{name} is on {owner}{reason}{plan}")
}

/// The group's owner, if it is unreachable or hung.
fn failed_owner<'a>(status: &'a StatusReport, group: &GroupStatus) -> Option<&'a crate::status::VoterStatus> {
    status.voters.iter().find(|voter| group.owner.as_ref() == Some(&voter.name) && voter.liveness != Liveness::Alive)
}

/// The problems that concern the group, and what is in progress.
fn notes(status: &StatusReport, health: &Health, group: &GroupStatus) -> Vec<String> {
    let of_cluster = |problem: &&Problem| match problem.kind {
        ProblemKind::NoQuorum | ProblemKind::NoLeader | ProblemKind::PeerMissing => true,
        kind => kind == ProblemKind::Operator && problem.subject == Subject::Cluster,
    };
    // The first sentence and the table of members already explain a missing owner.
    let is_new = |problem: &&Problem| problem.kind != ProblemKind::NotServed || group.owner.is_some();
    let own = health.problems_of(&group.name).filter(|problem| !of_cluster(problem)).filter(is_new);
    let problems = health.all_problems().filter(of_cluster).chain(own);
    let mut notes: Vec<String> = problems.map(|problem| problem.cause.clone()).collect();
    let risks = status.risks.iter().filter(|risk| risk.groups.contains(&group.name));
    notes.extend(risks.map(|risk| risk.problem().cause));
    let suspected = status.voters.iter().filter(|v| v.suspected);
    notes.extend(suspected.map(|v| format!("the members are voting on whether {} has failed", v.name)));
    notes.extend(group.moving_to.iter().map(|to| format!("a move to {to} is in progress")));
    notes.extend(group.draining_on.iter().map(|on| {
        if group.has_obstacle(on, Ineligibility::Unreachable) {
            format!("{on} is unreachable; its connections are held for the grace period, in case it has only paused")
        } else {
            format!(
                "connections are still draining on {on}; the group cannot move to a third node until they have closed"
            )
        }
    }));
    notes
}

/// Explains why the group stays on its owner although another node has a higher score.
fn explain_preferred_node(group: &Group, group_status: &GroupStatus, nodes: &[Candidate]) -> Option<String> {
    let owner = nodes.iter().find(|n| Some(&n.node) == group_status.owner.as_ref())?;
    let best = nodes.iter().filter(|n| n.obstacles.is_empty()).max_by_key(|n| n.score)?;
    let lead = best.score - owner.score;
    let why = match group.failback {
        _ if lead <= 0 || group_status.returns_to.is_some() => return None,
        false => "but `failback` is disabled".to_owned(),
        true if lead <= i64::from(group.stickiness) => {
            format!("which does not exceed the stickiness of {}", group.stickiness)
        }
        true if group_status.fails_back_to.is_none() => return None,
        true => format!("so the group fails back after {}", duration::show(group.failback_delay_ns)),
    };
    Some(format!("{} scores {lead} more than {}, {why}", best.node, owner.node))
}

/// Returns the commands to run, most urgent first.
fn next(
    shared: &ClusterConfig,
    status: &StatusReport,
    group: &GroupStatus,
    against: &std::collections::BTreeMap<VoterId, Vec<Ineligibility>>,
    why: &PlacementReason,
) -> Vec<Remedy> {
    let name = &group.name;
    let mut next = Vec::new();
    if let Some(pair) = status.pair.as_ref().filter(|pair| pair.is_waiting(&status.node)) {
        let forget = if pair.may_fence || pair.blocked_by.is_some() { "" } else { " --forget" };
        let confirm = format!("baton fence confirm {}{forget}", pair.other);
        next.push(Remedy::on(&status.node, confirm, "only if you have verified that the machine is off"));
    }
    if !status.quorum || failed_owner(status, group).is_some() {
        let missing = status.voters.iter().filter(|v| v.votes && v.liveness != Liveness::Alive);
        next.extend(missing.filter_map(|v| {
            remedy::for_obstacle(
                if v.liveness == Liveness::Hung { Ineligibility::Hung } else { Ineligibility::Unreachable },
                &v.name,
                name,
            )
        }));
        return next;
    }
    if status.stopped {
        next.push(Remedy::on_any_member("baton cluster start", "starts all groups"));
    }
    if group.stopped {
        next.push(Remedy::on_any_member(format!("baton group start {name}"), "starts the group"));
    }
    if status.maintenance {
        next.push(Remedy::on_any_member("baton maintenance off", "ends maintenance"));
    }
    if group.maintenance {
        next.push(Remedy::on_any_member(format!("baton maintenance off --group {name}"), "ends maintenance"));
    }
    if let Some(fence) = &group.fence {
        let node = &fence.node;
        next.push(Remedy::on(
            node,
            Supervisor::current().start_command(),
            "lets the agent stop the remaining resources",
        ));
        let confirm = format!("baton fence confirm {node} --group {name}");
        next.push(Remedy::on_any_member(confirm, "only if you have verified that the machine is off"));
    }
    if let Some((node, _)) = group.blocked().next() {
        next.push(Remedy::on(node, format!("baton group show {name}"), "shows which resource cannot be stopped"));
        next.push(Remedy::on_any_member(
            format!("baton group cleanup {name}"),
            "retries the stop; fix the cause first",
        ));
    }
    match why {
        PlacementReason::After(other) | PlacementReason::NotWith(other, _) | PlacementReason::Evicted(other) => {
            next.push(Remedy::on_any_member(
                format!("baton explain {other}"),
                format!("the placement of {name} depends on {other}"),
            ));
        }
        _ => {}
    }
    // The group has no owner or no standby, so suggest a remedy for the obstacles of each node.
    if next.is_empty() && group.candidates.is_empty() {
        let possible = |node: &VoterId| shared.groups.get(&GroupId::new(name)).is_some_and(|g| g.nodes.contains(node));
        let others = against
            .iter()
            .filter(|(node, _)| possible(node) && group.owner.as_deref() != Some(&*shared.name_of(**node)));
        let remedies = others.flat_map(|(node, why)| {
            why.iter().filter_map(move |w| remedy::for_obstacle(*w, &shared.name_of(*node), name))
        });
        next.extend(remedies);
    }
    let mut seen_texts = BTreeSet::new();
    next.retain(|remedy| seen_texts.insert(remedy.text()));
    next
}
