//! Why a group is where it is, or why it is nowhere, and what to do about it: `baton explain`.
//!
//! The reasons are those of the plan that the leader would make of the same state (docs/concepts/placement.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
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
    let mut notes = notes(status, seen);
    notes.extend(better(group, seen, &nodes));
    let next = next(shared, status, seen, &world.groups[&id].against, &place.why);
    let place = sentence(status, seen, place.node.map(names).as_deref(), &place.why, &names);
    let (group, epoch) = (name.to_owned(), seen.epoch);
    Some(Explanation { group, epoch, owner: seen.owner.clone(), place, nodes, notes, next })
}

/// Where it is, how it came there, and whether it stays.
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
            _ if !status.quorum => format!("{name} is nowhere: there is no quorum to decide about it"),
            Some(node) => format!("{name} is nowhere, and about to start on {node}: {}", why.text(names)),
            None => format!("{name} is nowhere: {}", why.text(names)),
        };
    };
    let came = group.cause.map_or_else(String::new, |c| {
        format!(" since epoch {}, because {}", group.epoch, cause_sentence(c, group.reason))
    });
    let stays = match planned {
        _ if !status.quorum => "nothing moves without a quorum".to_owned(),
        Some(node) if node == owner => why.text(names),
        Some(node) => format!("it goes to {node}: {}", why.text(names)),
        None => format!("it will be stopped: {}", why.text(names)),
    };
    format!("{name} is on {owner}{came}; {stays}")
}

/// The group's owner, if it is unreachable or hung.
fn failed_owner<'a>(status: &'a StatusReport, group: &GroupStatus) -> Option<&'a crate::status::VoterStatus> {
    status.voters.iter().find(|voter| group.owner.as_ref() == Some(&voter.name) && voter.life != Life::Alive)
}

/// What is under way, switched, or waited for.
fn notes(status: &StatusReport, group: &GroupStatus) -> Vec<String> {
    let mut notes = Vec::new();
    if !status.quorum {
        notes.push(format!("{} of {} voters are alive, or none leads", status.alive(), status.voting()));
    }
    if status.maintenance {
        notes.push("the cluster is in maintenance: nothing moves of its own accord".to_owned());
    }
    if let Some(owner) = failed_owner(status, group) {
        notes.push(format!("its owner {} has failed, and the failover has not completed", owner.name));
    }
    notes.extend(status.pair.iter().flat_map(|pair| pair.warnings(&status.node)));
    let doubted = status.voters.iter().filter(|v| v.doubted);
    notes.extend(
        doubted.map(|v| format!("a round about {} is under way: the voters find out whether it is lost", v.name)),
    );
    notes.extend(group.moving_to.iter().map(|to| format!("it is being moved to {to}")));
    notes.extend(group.draining_on.iter().map(|on| {
        format!("connections from before the last move still go to {on}; until they end it can move nowhere else")
    }));
    notes.extend(group.switch_warnings());
    if group.owner.as_ref() == Some(&status.node) && !group.serving_here {
        notes.push(format!("it is not served: {}", group.why));
    }
    notes
}

/// Why it stays although another node is preferred.
fn better(group: &Group, seen: &GroupStatus, nodes: &[Candidate]) -> Option<String> {
    let owner = nodes.iter().find(|n| Some(&n.node) == seen.owner.as_ref())?;
    let best = nodes.iter().filter(|n| n.against.is_empty()).max_by_key(|n| n.score)?;
    let lead = best.score - owner.score;
    let why = match group.failback {
        _ if lead <= 0 || seen.lent.is_some() => return None,
        false => "it stays, because `failback` is off".to_owned(),
        true if lead <= i64::from(group.stickiness) => {
            format!("it stays, because that is not more than the stickiness of {}", group.stickiness)
        }
        true => format!("it goes back once that has been so for {}", duration::show(group.failback_delay_ns)),
    };
    Some(format!("{} is preferred to {} by {lead}: {why}", best.node, owner.node))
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
    if let Some(pair) = status.pair.as_ref().filter(|pair| pair.missed_ns.is_some())
        && (pair.alone.as_ref() != Some(&status.node) || pair.blocked_by.is_some())
    {
        let forget = if pair.may_fence || pair.blocked_by.is_some() { "" } else { " --forget" };
        let confirm = format!("baton fence confirm {}{forget}", pair.other);
        next.push(Remedy::on(&status.node, confirm, "only if you have verified that the machine is off"));
    }
    if !status.quorum || failed_owner(status, group).is_some() {
        let missing = status.voters.iter().filter(|v| v.life != Life::Alive);
        next.extend(missing.filter_map(|v| {
            remedy::of(if v.life == Life::Wedged { Unfit::Wedged } else { Unfit::Silent }, &v.name, name)
        }));
        return next;
    }
    if status.stopped {
        next.push(Remedy::anywhere("baton cluster start", "starts all groups again"));
    }
    if group.stopped {
        next.push(Remedy::anywhere(format!("baton group start {name}"), "starts it again"));
    }
    if status.maintenance {
        next.push(Remedy::anywhere("baton maintenance off", "lets the cluster act again"));
    }
    if group.maintenance {
        next.push(Remedy::anywhere(format!("baton maintenance off --group {name}"), "lets the cluster act again"));
    }
    if let Some(fence) = &group.fence {
        let node = &fence.node;
        next.push(Remedy::on(node, "systemctl start baton", "its agent stops what is left there, and says so"));
        let confirm = format!("baton fence confirm {node} --group {name}");
        next.push(Remedy::anywhere(confirm, "only if that machine is off for certain"));
    }
    if let Some((node, _)) = group.blocked().next() {
        next.push(Remedy::on(node, format!("baton group show {name}"), "shows what could not be stopped, and why"));
        next.push(Remedy::anywhere(format!("baton group cleanup {name}"), "tries again at once, when that is mended"));
    }
    match why {
        Why::After(other) | Why::NotWith(other, _) | Why::Ousted(other) => {
            next.push(Remedy::anywhere(format!("baton explain {other}"), format!("it hangs on {other}")));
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
