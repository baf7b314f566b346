//! Why a group is where it is, or why it is nowhere, and what to do about it: `baton explain`.
//!
//! The reasons are those of the plan that the leader would make of the same state (docs/concepts/placement.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    health::{GroupState, Health, Kind, Problem, Subject},
    remedy::{self, Remedy},
    status::{GroupStatus, Life, StatusReport},
    world::{Origin, world},
};
use baton_cluster::{
    ids::{Epoch, GroupId, VoterId},
    placement::{Unfit, Why, against_order, plan, text},
};
use baton_config::{Group, Shared, duration};
use baton_telemetry::record::cause_sentence;

#[cfg(test)]
mod tests;

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The group.
    pub group: String,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its owner.
    pub owner: Option<String>,
    /// Its state in the health model; `None` from agents older than 0.2.0.
    #[serde(default)]
    pub state: Option<GroupState>,
    /// Where it is and why, in one sentence.
    pub place: String,
    /// Every voter with its score and what stands against it.
    pub nodes: Vec<Candidate>,
    /// What else is under way or in the way.
    pub notes: Vec<String>,
    /// What to type next; empty if nothing needs to be done.
    pub next: Vec<Remedy>,
}

/// One voter's chance to have the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// Its name.
    pub node: String,
    /// Its score by the configuration, and by checks that weigh.
    pub score: i64,
    /// All that stands against it; empty: it could have the group, or has it.
    pub against: Vec<String>,
}

impl Explanation {
    /// The state and the placement of the group, as one sentence.
    pub fn headline(&self) -> String {
        let state = self.state.map_or_else(String::new, |state| format!(". State: {}", state.as_str()));
        format!("{}{state}.", self.place)
    }
}

impl Candidate {
    /// Whether the member is eligible, as shown in the column ELIGIBLE.
    pub fn eligibility(&self, owner: Option<&str>) -> String {
        let against = self.against.join("; ");
        match (owner == Some(&*self.node), against.is_empty()) {
            (true, true) => "yes (owner)".to_owned(),
            (true, false) => format!("owner, but {against}"),
            (false, true) => "yes".to_owned(),
            (false, false) => format!("no: {against}"),
        }
    }
}

/// Explains a group of the status; `None` where the status or the configuration does not have it.
pub fn explain(shared: &Shared, status: &StatusReport, name: &str) -> Option<Explanation> {
    let id = GroupId::new(name);
    let (group, seen) = (shared.groups.get(&id)?, status.group(name)?);
    let names = |id: VoterId| shared.name_of(id).to_string();
    let world = world(shared, Some(status), Origin::Running);
    let plan = plan(&world);
    let place = plan.places.get(&id)?;
    let owner = world.groups.get(&id)?.owner;
    let against = |node: VoterId| -> Vec<String> {
        let own = world.groups[&id].against.get(&node).into_iter().flatten();
        let own = own.map(|why| match seen.unready.get(&names(node)) {
            Some(detail) if matches!(why, Unfit::Unready | Unfit::CheckFailed) => format!("{why}: {detail}"),
            _ => why.to_string(),
        });
        let bound = if owner == Some(node) { Vec::new() } else { against_order(&world, &id, node) };
        own.chain(bound.iter().map(|o| o.text(&names))).collect()
    };
    let nodes = shared.voters.values().map(|v| Candidate {
        node: v.name.to_string(),
        score: group.prefer.get(&v.id).copied().map_or(0, i64::from) + seen.weighed.get(&*v.name).copied().unwrap_or(0),
        against: against(v.id),
    });
    let nodes: Vec<Candidate> = nodes.collect();
    let health = Health::of(status);
    let mut notes = notes(status, &health, seen);
    notes.extend(better(group, seen, &nodes));
    let next = next(shared, status, seen, &world.groups[&id].against, &place.why);
    let place = sentence(status, seen, place.node.map(names).as_deref(), &place.why, &names);
    let (group, epoch) = (name.to_owned(), seen.epoch);
    let state = health.group(name).map(|group| group.state);
    Some(Explanation { group, epoch, owner: seen.owner.clone(), state, place, nodes, notes, next })
}

/// Where the group is, how it got there, and whether it stays.
fn sentence(
    status: &StatusReport,
    group: &GroupStatus,
    planned: Option<&str>,
    why: &Why,
    names: text::Names<'_>,
) -> String {
    let name = &group.name;
    let Some(owner) = &group.owner else {
        return match planned {
            _ if !status.quorum => format!("{name} has no owner, and none can be assigned without a quorum"),
            Some(node) => format!("{name} has no owner and is about to start on {node} ({})", why.text(names)),
            None if matches!(why, Why::Nowhere(_)) => format!("{name} has no owner because no node is eligible"),
            None => format!("{name} has no owner ({})", why.text(names)),
        };
    };
    let came = group.cause.map_or_else(String::new, |c| format!(" (reason: {})", cause_sentence(c, group.reason)));
    let plan = match planned {
        _ if !status.quorum => " and cannot move without a quorum".to_owned(),
        Some(_) if *why == Why::Kept => String::new(),
        Some(node) if node == owner => format!(" and stays there ({})", why.text(names)),
        Some(node) => format!(" and will move to {node} ({})", why.text(names)),
        None => format!(" and will be stopped ({})", why.text(names)),
    };
    format!("{name} is on {owner}{came}{plan}")
}

/// The group's owner, if it is unreachable or hung.
fn failed_owner<'a>(status: &'a StatusReport, group: &GroupStatus) -> Option<&'a crate::status::VoterStatus> {
    status.voters.iter().find(|voter| group.owner.as_ref() == Some(&voter.name) && voter.life != Life::Alive)
}

/// The problems that concern the group, and what is in progress.
fn notes(status: &StatusReport, health: &Health, group: &GroupStatus) -> Vec<String> {
    let of_cluster = |problem: &&Problem| match problem.kind {
        Kind::NoQuorum | Kind::NoLeader | Kind::PeerMissing => true,
        kind => kind == Kind::Operator && problem.subject == Subject::Cluster,
    };
    // The first sentence and the table of members already explain a missing owner.
    let is_new = |problem: &&Problem| problem.kind != Kind::NotServed || group.owner.is_some();
    let own = health.problems_of(&group.name).filter(|problem| !of_cluster(problem)).filter(is_new);
    let problems = health.problems.iter().filter(of_cluster).chain(own);
    let mut notes: Vec<String> = problems.map(|problem| problem.cause.clone()).collect();
    let risks = status.risks.iter().filter(|risk| risk.groups.contains(&group.name));
    notes.extend(risks.map(|risk| risk.problem().cause));
    let doubted = status.voters.iter().filter(|v| v.doubted);
    notes.extend(doubted.map(|v| format!("the members are voting on whether {} has failed", v.name)));
    notes.extend(group.moving_to.iter().map(|to| format!("a move to {to} is in progress")));
    notes.extend(group.draining_on.iter().map(|on| {
        format!("connections are still draining on {on}; the group cannot move to a third node until they have closed")
    }));
    notes
}

/// Why the group stays although another node is preferred.
fn better(group: &Group, seen: &GroupStatus, nodes: &[Candidate]) -> Option<String> {
    let owner = nodes.iter().find(|n| Some(&n.node) == seen.owner.as_ref())?;
    let best = nodes.iter().filter(|n| n.against.is_empty()).max_by_key(|n| n.score)?;
    let lead = best.score - owner.score;
    let why = match group.failback {
        _ if lead <= 0 || seen.lent.is_some() => return None,
        false => "but `failback` is disabled".to_owned(),
        true if lead <= i64::from(group.stickiness) => {
            format!("which does not exceed the stickiness of {}", group.stickiness)
        }
        true => format!("so the group fails back after {}", duration::show(group.failback_delay_ns)),
    };
    Some(format!("{} scores {lead} more than {}, {why}", best.node, owner.node))
}

/// What to type, the most urgent first.
fn next(
    shared: &Shared,
    status: &StatusReport,
    group: &GroupStatus,
    against: &std::collections::BTreeMap<VoterId, Vec<Unfit>>,
    why: &Why,
) -> Vec<Remedy> {
    let name = &group.name;
    let mut next = Vec::new();
    if let Some(pair) = status.pair.as_ref().filter(|pair| pair.is_waiting(&status.node)) {
        let forget = if pair.may_fence || pair.blocked_by.is_some() { "" } else { " --forget" };
        let confirm = format!("baton fence confirm {}{forget}", pair.other);
        next.push(Remedy::on(&status.node, confirm, "only if you have verified that the machine is off"));
    }
    if !status.quorum || failed_owner(status, group).is_some() {
        let missing = status.voters.iter().filter(|v| v.votes && v.life != Life::Alive);
        next.extend(missing.filter_map(|v| {
            remedy::of(if v.life == Life::Wedged { Unfit::Wedged } else { Unfit::Silent }, &v.name, name)
        }));
        return next;
    }
    if status.stopped {
        next.push(Remedy::anywhere("baton cluster start", "starts all groups"));
    }
    if group.stopped {
        next.push(Remedy::anywhere(format!("baton group start {name}"), "starts the group"));
    }
    if status.maintenance {
        next.push(Remedy::anywhere("baton maintenance off", "ends maintenance"));
    }
    if group.maintenance {
        next.push(Remedy::anywhere(format!("baton maintenance off --group {name}"), "ends maintenance"));
    }
    if let Some(fence) = &group.fence {
        let node = &fence.node;
        next.push(Remedy::on(node, "systemctl start baton", "lets the agent stop the remaining resources"));
        let confirm = format!("baton fence confirm {node} --group {name}");
        next.push(Remedy::anywhere(confirm, "only if you have verified that the machine is off"));
    }
    if let Some((node, _)) = group.blocked().next() {
        next.push(Remedy::on(node, format!("baton group show {name}"), "shows which resource cannot be stopped"));
        next.push(Remedy::anywhere(format!("baton group cleanup {name}"), "retries the stop; fix the cause first"));
    }
    match why {
        Why::After(other) | Why::NotWith(other, _) | Why::Ousted(other) => {
            next.push(Remedy::anywhere(
                format!("baton explain {other}"),
                format!("the placement of {name} depends on {other}"),
            ));
        }
        _ => {}
    }
    // Nobody has it, or nobody could take it over: each node's own reasons.
    if next.is_empty() && group.candidates.is_empty() {
        let possible = |node: &VoterId| shared.groups.get(&GroupId::new(name)).is_some_and(|g| g.nodes.contains(node));
        let others = against
            .iter()
            .filter(|(node, _)| possible(node) && group.owner.as_deref() != Some(&*shared.name_of(**node)));
        let remedies =
            others.flat_map(|(node, why)| why.iter().filter_map(move |w| remedy::of(*w, &shared.name_of(*node), name)));
        next.extend(remedies);
    }
    let mut told = BTreeSet::new();
    next.retain(|remedy| told.insert(remedy.text()));
    next
}
