//! Predicts which groups one more failure would stop, by running the placement code on a status
//! report.
//!
//! Three kinds of redundancy can be missing:
//! - a voter or its disk, so that one more failure loses the majority;
//! - a standby node, so that a group has nowhere to go if its owner fails;
//! - a backplane link, so that all members depend on the last one.
//!
//! This code runs in the servers, not on the core thread.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::{
    health,
    plan_input::{ConfigSource, world},
    remedy,
    status::{LinkStatus, Liveness, StatusReport, VoterStatus},
};
use baton_config::{ClusterConfig, Fence};
use baton_placement::{Ineligibility, PlacementReason, input::PinReason, plan};
use baton_types::{
    health::{Condition, Subject, catalog},
    ids::{GroupId, Role, VoterId},
};

#[cfg(test)]
mod tests;

/// A single failure that the cluster could not tolerate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Risk {
    /// The member or link that would fail.
    pub failure: String,
    /// The groups that the failure would stop or degrade.
    pub groups: Vec<String>,
    #[serde(rename = "then")]
    pub outcome: Outcome,
    /// The reason, for the operator.
    pub why: String,
    /// The next step; empty if only a configuration change helps.
    pub next: String,
    #[serde(default)]
    pub lacks: Shortage,
    /// The members whose present state causes the risk.
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// The kind of redundancy that is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shortage {
    Vote,
    Fence,
    Link,
    #[default]
    #[serde(other)]
    Standby,
}

/// The effect of a failure on a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// No node would serve the group.
    Stops,
    /// The group would fail over to a node on which it is not ready.
    #[serde(rename = "limps")]
    Degrades,
}

impl Risk {
    /// The risk as a problem of the health model.
    pub(crate) fn problem(&self) -> Condition {
        /// The number of groups that are listed by name.
        const LISTED_MAX: usize = 4;
        let Self { failure, groups, outcome: then, why, next, lacks, nodes } = self;
        let verb = match then {
            Outcome::Stops => "stop",
            Outcome::Degrades => "degrade",
        };
        let cause = format!("a failure of {failure} would {verb} {}: {why}", health::join_names(groups, LISTED_MAX));
        let declaration = match lacks {
            Shortage::Vote => &catalog::NO_SPARE_VOTE,
            Shortage::Fence => &catalog::CANNOT_FENCE,
            Shortage::Link => &catalog::LAST_LINK,
            Shortage::Standby => &catalog::NO_STANDBY,
        };
        let condition = declaration.about(Subject::Cluster, cause).next(next);
        Condition { nodes: nodes.clone(), item: groups.first().cloned(), ..condition }
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.problem(), f)
    }
}

/// Returns the risks of the cluster. Existing outages, such as a lost quorum or a group without an
/// owner, are not risks.
pub fn risks(shared: &ClusterConfig, status: &StatusReport) -> Vec<Risk> {
    let owned: Vec<String> = status.groups.iter().filter(|g| g.owner.is_some()).map(|g| g.name.clone()).collect();
    // In a two-node cluster, one node is enough once it has fenced the other.
    let required = if status.pair.is_some() { 1 } else { status.votes().required() };
    let (all, alive) = (status.voter_count(), status.online_count());
    // A standby that is cut off from the others may know no leader, although the owner still
    // serves.
    if alive < required || owned.is_empty() {
        return Vec::new();
    }
    if alive == required {
        let online = status.voters.iter().filter(|v| v.votes && v.liveness == Liveness::Alive).map(|v| &*v.name);
        return vec![Risk {
            failure: online.collect::<Vec<_>>().join(" or "),
            groups: owned,
            outcome: Outcome::Stops,
            why: format!("{alive} of {all} members online, {required} required"),
            next: recovery_steps(status),
            lacks: Shortage::Vote,
            nodes: impaired_voters(status),
        }];
    }
    let owners: BTreeSet<&str> = status.groups.iter().filter_map(|g| g.owner.as_deref()).collect();
    let of = |owner: &str| match no_majority_without(status, owner, required)
        .or_else(|| unfenceable_owner(shared, status, owner))
    {
        Some(risk) => vec![risk],
        None => owner_failure_risks(shared, status, owner),
    };
    let mut found: Vec<Risk> = owners.into_iter().flat_map(of).collect();
    found.extend(last_working_link(status, required).map(|(failure, why, next)| Risk {
        failure,
        groups: owned,
        outcome: Outcome::Stops,
        why,
        next,
        lacks: Shortage::Link,
        nodes: Vec::new(),
    }));
    found
}

/// Returns whether a voter can take part in a conclusion. A voter with a hung disk is reachable,
/// but cannot commit anything.
fn can_vote(v: &VoterStatus) -> bool {
    v.votes && v.liveness == Liveness::Alive && !v.disk_hangs
}

/// Returns a risk if the failure of `owner` would leave too few voters to decide on a failover.
///
/// The failure of any other voter stops nothing. The kernel of a voter with a hung disk keeps
/// acknowledging heartbeats, so the owner keeps its lease.
fn no_majority_without(status: &StatusReport, owner: &str, required: usize) -> Option<Risk> {
    let survivors = || status.voters.iter().filter(|v| can_vote(v) && v.name != owner);
    // One survivor must lead, and reach enough of the others.
    let reached = |leader| survivors().filter(|v| v.is_connected_to(leader)).count();
    let voters = survivors().map(reached).max().unwrap_or(0);
    let groups = status.groups.iter().filter(|g| g.owner.as_deref() == Some(owner)).map(|g| g.name.clone());
    (voters < required).then(|| Risk {
        failure: owner.to_owned(),
        groups: groups.collect(),
        outcome: Outcome::Stops,
        why: format!(
            "only {voters} of {} members could vote for the failover, {required} required",
            status.voter_count()
        ),
        next: recovery_steps(status),
        lacks: Shortage::Vote,
        nodes: impaired_voters(status),
    })
}

/// Returns the voters that cannot vote, or have no contact with another one that can.
fn impaired_voters(status: &StatusReport) -> Vec<String> {
    let is_cut_off = |voter: &VoterStatus| status.voters.iter().any(|it| can_vote(it) && !voter.is_connected_to(it));
    let impaired = status.voters.iter().filter(|voter| voter.votes && (!can_vote(voter) || is_cut_off(voter)));
    impaired.map(|voter| voter.name.clone()).collect()
}

/// Returns a risk for the groups whose failover requires fencing `owner`, if no other node can
/// fence it.
fn unfenceable_owner(shared: &ClusterConfig, status: &StatusReport, owner: &str) -> Option<Risk> {
    let others =
        || status.voters.iter().filter(|v| v.role == Role::Node && v.liveness == Liveness::Alive && v.name != owner);
    let only_device = |name: &str| shared.groups.get(&GroupId::new(name)).is_some_and(|g| g.fence == [Fence::Device]);
    let groups = status.groups.iter().filter(|g| g.owner.as_deref() == Some(owner));
    let groups: Vec<String> =
        groups.filter(|g| status.pair.is_some() || only_device(&g.name)).map(|g| g.name.clone()).collect();
    let names: Vec<&str> = others().map(|v| &*v.name).collect();
    let stuck = !names.is_empty() && others().all(|v| v.cannot_fence.iter().any(|node| node == owner));
    let (names, uses_network) =
        (names.join(" and "), status.pair.as_ref().is_some_and(|pair| pair.network_tie_breaker));
    (stuck && !groups.is_empty()).then(|| Risk {
        failure: owner.to_owned(),
        groups,
        outcome: Outcome::Stops,
        lacks: Shortage::Fence,
        nodes: others().map(|v| v.name.clone()).collect(),
        why: if uses_network {
            format!("no probe target answers {names}")
        } else {
            format!("{names} cannot fence {owner}")
        },
        next: format!("Run `baton status`{} on {names}", if uses_network { "" } else { " and `baton fence test`" }),
    })
}

/// Describes how to restore each missing voter and each broken connection.
fn recovery_steps(status: &StatusReport) -> String {
    let missing = status.voters.iter().filter(|v| v.votes && !can_vote(v));
    let missing: Vec<String> = missing
        .map(|v| {
            if v.liveness == Liveness::Alive {
                return format!("Fix the disk of {0} (`baton status` on {0} shows details)", v.name);
            }
            let why = if v.liveness == Liveness::Hung { Ineligibility::Hung } else { Ineligibility::Unreachable };
            remedy::for_obstacle(why, &v.name, "")
                .map_or_else(String::new, |r| format!("Bring {} back online ({})", v.name, r.text()))
        })
        .collect();
    let alive = || status.voters.iter().filter(|v| can_vote(v));
    let pairs = alive().flat_map(|one| alive().filter(move |other| one.id < other.id).map(move |other| (one, other)));
    let blocked = pairs.filter(|(one, other)| !one.is_connected_to(other));
    let blocked =
        blocked.map(|(one, other)| format!("Check the firewall and backplane between {} and {}", one.name, other.name));
    missing.into_iter().chain(blocked).collect::<Vec<_>>().join(". ")
}

/// Returns the risks from a failure of `owner`, according to the plan that would then be computed.
fn owner_failure_risks(shared: &ClusterConfig, status: &StatusReport, owner: &str) -> Vec<Risk> {
    let Some(lost) = shared.voter_named(owner).map(|v| v.id) else { return Vec::new() };
    let mut world = world(shared, Some(status), ConfigSource::Running);
    let owned: Vec<GroupId> =
        world.groups.iter().filter(|(_, g)| g.owner == Some(lost)).map(|(id, _)| id.clone()).collect();
    for group in world.groups.values_mut() {
        // The database promotes a replica when its primary dies.
        group.ineligible.values_mut().for_each(|reasons| reasons.retain(|why| *why != Ineligibility::NotPrimary));
        // A drain ends when the owner fails.
        group.pin = group.pin.filter(|halt| !matches!(halt, PinReason::Draining(_)));
    }
    world.lose(lost);
    let names = |id: VoterId| shared.name_of(id).to_string();
    let plan = plan(&world);
    let mut found: Vec<Risk> = Vec::new();
    for id in &owned {
        let Some(place) = plan.places.get(id) else { continue };
        let against = &world.groups[id].ineligible;
        let (then, why, next) = match place.node {
            None => {
                let mut why = place.why.clone();
                if let PlacementReason::Nowhere(nodes) = &mut why {
                    nodes.remove(&lost);
                }
                // Nodes that the configuration excludes need no remedy.
                let ruled_out = |why: &[Ineligibility]| {
                    why.contains(&Ineligibility::Arbiter) || why.contains(&Ineligibility::NotAllowed)
                };
                let others = against.iter().filter(|(node, why)| **node != lost && !ruled_out(why));
                let next = others.flat_map(|(node, why)| why.iter().map(move |w| (*node, *w)));
                let text = why.text(&names);
                let text = if matches!(why, PlacementReason::Nowhere(_)) { no_standby(&text) } else { text };
                (Outcome::Stops, text, remedies(shared, id, next))
            }
            Some(node) if against.get(&node).is_some_and(|w| w.contains(&Ineligibility::Unready)) => {
                let name = names(node);
                let known = status.group(&id.0);
                let detail = known.and_then(|g| g.unready.get(&name)).map_or("", String::as_str);
                let why = format!("the standby {name} is not ready ({detail})");
                (Outcome::Degrades, why, remedies(shared, id, [(node, Ineligibility::Unready)]))
            }
            Some(node) if world.groups[id].checks.get(&node).is_some_and(|score| *score < 0) => {
                let why = format!("a weighted check fails on the standby {}", names(node));
                (Outcome::Degrades, why, format!("Run `baton group show {id}`"))
            }
            Some(_) => continue,
        };
        // Groups with the same outcome and reason share one risk.
        match found.iter_mut().find(|r| r.outcome == then && r.why == why) {
            Some(risk) => risk.groups.push(id.to_string()),
            None => {
                let nodes = match (place.node, &place.why) {
                    (Some(successor), _) => vec![names(successor)],
                    (None, PlacementReason::Pinned(_)) => vec![owner.to_owned()],
                    (None, _) => {
                        shared.groups[id].nodes.iter().copied().filter(|node| *node != lost).map(names).collect()
                    }
                };
                found.push(Risk {
                    failure: owner.to_owned(),
                    groups: vec![id.to_string()],
                    outcome: then,
                    why,
                    next,
                    lacks: Shortage::Standby,
                    nodes,
                });
            }
        }
    }
    found
}

fn no_standby(reasons: &str) -> String {
    let reasons = if reasons.is_empty() { String::new() } else { format!(" ({reasons})") };
    format!("no other node is eligible{reasons}")
}

/// Joins the remedies for these obstacles into one sentence.
fn remedies(
    shared: &ClusterConfig,
    group: &GroupId,
    against: impl IntoIterator<Item = (VoterId, Ineligibility)>,
) -> String {
    let mut texts: Vec<String> = Vec::new();
    for (node, why) in against {
        let text = remedy::for_obstacle(why, &shared.name_of(node), &group.0).map(|r| r.text());
        texts.extend(text.filter(|text| !texts.contains(text)));
    }
    if texts.is_empty() { String::new() } else { format!("Run {}", texts.join(", or ")) }
}

/// Finds a backplane link without which this member would lose the majority, although other links
/// are configured. Returns its name, the reason and the next step.
fn last_working_link(status: &StatusReport, required: usize) -> Option<(String, String, String)> {
    let alive = || status.voters.iter().filter(|v| !v.me && v.votes && v.liveness == Liveness::Alive);
    let links = alive().map(|v| v.links.len()).max().filter(|links| *links > 1)?;
    let without = |v: &&VoterStatus, link: usize| v.links.iter().enumerate().any(|(n, l)| n != link && l.up);
    let last = (0..links).find(|link| 1 + alive().filter(|v| without(v, *link)).count() < required)?;
    let cut: Vec<&str> = alive().filter(|v| !without(v, last)).map(|v| &*v.name).collect();
    let device = |link: &LinkStatus| link.device.clone();
    let of = |number: usize| alive().find_map(|v| v.links.get(number)).map(device).unwrap_or_default();
    let down: Vec<String> = (0..links).filter(|n| *n != last).map(of).collect();
    Some((
        format!("backplane link {}", of(last)),
        format!("it is the last working link between {} and {}", status.node, cut.join(", ")),
        format!("Check {} on {} (`ip -brief link`) and the switch", down.join(", "), status.node),
    ))
}
