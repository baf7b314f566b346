//! What the next failure would stop: found before it happens, from a status, by the code that places groups.
//!
//! Three things can be missing: a voter, or the disk under its log, so that one more death ends the majority; a node for a group, so that its owner's death
//! leaves it nowhere; a backplane link, so that the last one connects everybody. It runs in the servers, not on the core's thread.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::{
    health::{self, Kind, Problem, Subject},
    remedy,
    status::{Life, LinkStatus, StatusReport, VoterStatus},
    world::{Origin, world},
};
use baton_cluster::{
    ids::{GroupId, Role, VoterId},
    placement::{Unfit, Why, plan, world::Halt},
    timing::majority,
};
use baton_config::{Fence, Shared};

#[cfg(test)]
mod tests;

/// One failure that would be one too many.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Risk {
    /// The machine or the link whose failure it is.
    pub failure: String,
    /// The groups that it would stop, or leave limping.
    pub groups: Vec<String>,
    /// What would become of them.
    pub then: Outcome,
    /// Why, in words.
    pub why: String,
    /// What to do now, in words; empty where only another configuration helps.
    pub next: String,
}

/// What becomes of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Nobody serves it.
    Stops,
    /// Another node takes it, where it is not ready.
    Limps,
}

impl Risk {
    /// The risk as a problem of the health model.
    pub(crate) fn problem(&self) -> Problem {
        /// The number of groups that are listed by name.
        const NAMED: usize = 4;
        let Self { failure, groups, then, why, next } = self;
        let verb = match then {
            Outcome::Stops => "stop",
            Outcome::Limps => "degrade",
        };
        let cause = format!("a failure of {failure} would {verb} {}: {why}", health::list(groups, NAMED));
        Problem::new(Kind::AtRisk, Subject::Cluster, cause).next(next)
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.problem(), f)
    }
}

/// Adds the risks to a status, and a warning for each.
pub fn add(shared: &Shared, status: &mut StatusReport) {
    status.risks = risks(shared, status);
    // What may still be prevented comes first.
    status.warnings.splice(0..0, status.risks.iter().map(ToString::to_string));
}

/// What the next failure would stop. Nothing, where that has happened already: without a quorum, or of groups without an owner.
pub fn risks(shared: &Shared, status: &StatusReport) -> Vec<Risk> {
    let owned: Vec<String> = status.groups.iter().filter(|g| g.owner.is_some()).map(|g| g.name.clone()).collect();
    // Of two machines one is enough, once the other is fenced.
    let need = if status.pair.is_some() { 1 } else { majority(status.voting()) };
    let (all, alive) = (status.voting(), status.alive());
    // A standby that is cut off from the others may know no leader, although the owner still serves.
    if alive < need || owned.is_empty() {
        return Vec::new();
    }
    if alive == need {
        let living = status.voters.iter().filter(|v| v.votes && v.life == Life::Alive).map(|v| &*v.name);
        return vec![Risk {
            failure: living.collect::<Vec<_>>().join(" or "),
            groups: owned,
            then: Outcome::Stops,
            why: format!("{alive} of {all} members online, {need} required"),
            next: bring_back(status),
        }];
    }
    let owners: BTreeSet<&str> = status.groups.iter().filter_map(|g| g.owner.as_deref()).collect();
    let of = |owner: &str| match undecided(status, owner, need).or_else(|| unfenceable(shared, status, owner)) {
        Some(risk) => vec![risk],
        None => deaths(shared, status, owner),
    };
    let mut found: Vec<Risk> = owners.into_iter().flat_map(of).collect();
    found.extend(last_link(status, need).map(|(failure, why, next)| Risk {
        failure,
        groups: owned,
        then: Outcome::Stops,
        why,
        next,
    }));
    found
}

/// Whether a voter can take part in a conclusion: one whose log waits for its disk is heard, and agrees to nothing.
fn agrees(v: &VoterStatus) -> bool {
    v.votes && v.life == Life::Alive && !v.disk_hangs
}

/// The death of an owner that leaves too few to agree who takes over. That of any other voter stops nothing: the kernel of one whose disk
/// hangs goes on acknowledging, and the owner keeps its lease.
fn undecided(status: &StatusReport, owner: &str, need: usize) -> Option<Risk> {
    let survivors = || status.voters.iter().filter(|v| agrees(v) && v.name != owner);
    // One survivor must lead, and reach enough of the others.
    let reached = |leader| survivors().filter(|v| connected(leader, v)).count();
    let able = survivors().map(reached).max().unwrap_or(0);
    let groups = status.groups.iter().filter(|g| g.owner.as_deref() == Some(owner)).map(|g| g.name.clone());
    (able < need).then(|| Risk {
        failure: owner.to_owned(),
        groups: groups.collect(),
        then: Outcome::Stops,
        why: format!("only {able} of {} members could vote for the failover, {need} required", status.voting()),
        next: bring_back(status),
    })
}

/// Whether two voters can exchange messages, according to both.
fn connected(one: &VoterStatus, other: &VoterStatus) -> bool {
    !one.cannot_reach.contains(&other.name) && !other.cannot_reach.contains(&one.name)
}

/// The groups whose failover needs a fence of the owner that no other node could carry out.
fn unfenceable(shared: &Shared, status: &StatusReport, owner: &str) -> Option<Risk> {
    let others = || status.voters.iter().filter(|v| v.role == Role::Node && v.life == Life::Alive && v.name != owner);
    let only_device = |name: &str| shared.groups.get(&GroupId::new(name)).is_some_and(|g| g.fence == [Fence::Device]);
    let groups = status.groups.iter().filter(|g| g.owner.as_deref() == Some(owner));
    let groups: Vec<String> =
        groups.filter(|g| status.pair.is_some() || only_device(&g.name)).map(|g| g.name.clone()).collect();
    let names: Vec<&str> = others().map(|v| &*v.name).collect();
    let stuck = !names.is_empty() && others().all(|v| v.cannot_fence.iter().any(|node| node == owner));
    (stuck && !groups.is_empty()).then(|| Risk {
        failure: owner.to_owned(),
        groups,
        then: Outcome::Stops,
        why: format!("{} cannot fence {owner}", names.join(" and ")),
        next: format!("Run `baton status` and `baton fence test` on {}", names.join(" and ")),
    })
}

/// Which voters are missing, and how they come back.
fn bring_back(status: &StatusReport) -> String {
    let missing = status.voters.iter().filter(|v| v.votes && !agrees(v));
    let missing: Vec<String> = missing
        .map(|v| {
            if v.life == Life::Alive {
                return format!("Fix the disk of {0} (`baton status` on {0} shows details)", v.name);
            }
            let why = if v.life == Life::Wedged { Unfit::Wedged } else { Unfit::Silent };
            remedy::of(why, &v.name, "")
                .map_or_else(String::new, |r| format!("Bring {} back online ({})", v.name, r.text()))
        })
        .collect();
    let alive = || status.voters.iter().filter(|v| agrees(v));
    let pairs = alive().flat_map(|one| alive().filter(move |other| one.id < other.id).map(move |other| (one, other)));
    let blocked = pairs.filter(|(one, other)| !connected(one, other));
    let blocked =
        blocked.map(|(one, other)| format!("Check the firewall and backplane between {} and {}", one.name, other.name));
    missing.into_iter().chain(blocked).collect::<Vec<_>>().join(". ")
}

/// What the death of an owner would do to its groups, by the plan that would then be made.
fn deaths(shared: &Shared, status: &StatusReport, owner: &str) -> Vec<Risk> {
    let Some(lost) = shared.voter_named(owner).map(|v| v.id) else { return Vec::new() };
    let mut world = world(shared, Some(status), Origin::Running);
    let mine: Vec<GroupId> =
        world.groups.iter().filter(|(_, g)| g.owner == Some(lost)).map(|(id, _)| id.clone()).collect();
    for group in world.groups.values_mut() {
        // The database promotes a replica when its primary dies.
        group.against.values_mut().for_each(|reasons| reasons.retain(|why| *why != Unfit::NotPrimary));
        // A drain ends with its owner's death.
        group.halt = group.halt.filter(|halt| !matches!(halt, Halt::Draining(_)));
    }
    world.lose(lost);
    let names = |id: VoterId| shared.name_of(id).to_string();
    let plan = plan(&world);
    let mut found: Vec<Risk> = Vec::new();
    for id in &mine {
        let Some(place) = plan.places.get(id) else { continue };
        let against = &world.groups[id].against;
        let (then, why, next) = match place.node {
            None => {
                let mut why = place.why.clone();
                if let Why::Nowhere(nodes) = &mut why {
                    nodes.remove(&lost);
                }
                // Of whom the configuration rules out nothing else matters.
                let ruled_out = |why: &[Unfit]| why.contains(&Unfit::Arbiter) || why.contains(&Unfit::NotAllowed);
                let others = against.iter().filter(|(node, why)| **node != lost && !ruled_out(why));
                let next = others.flat_map(|(node, why)| why.iter().map(move |w| (*node, *w)));
                let text = why.text(&names);
                let text = if matches!(why, Why::Nowhere(_)) { no_standby(&text) } else { text };
                (Outcome::Stops, text, remedies(shared, id, next))
            }
            Some(node) if against.get(&node).is_some_and(|w| w.contains(&Unfit::Unready)) => {
                let name = names(node);
                let known = status.group(&id.0);
                let detail = known.and_then(|g| g.unready.get(&name)).map_or("", String::as_str);
                let why = format!("the standby {name} is not ready ({detail})");
                (Outcome::Limps, why, remedies(shared, id, [(node, Unfit::Unready)]))
            }
            Some(_) => continue,
        };
        // What happens to many for one reason is one risk.
        match found.iter_mut().find(|r| r.then == then && r.why == why) {
            Some(risk) => risk.groups.push(id.to_string()),
            None => {
                found.push(Risk { failure: owner.to_owned(), groups: vec![id.to_string()], then, why, next });
            }
        }
    }
    found
}

fn no_standby(reasons: &str) -> String {
    let reasons = if reasons.is_empty() { String::new() } else { format!(" ({reasons})") };
    format!("no other node is eligible{reasons}")
}

/// The commands against all this, in one clause.
fn remedies(shared: &Shared, group: &GroupId, against: impl IntoIterator<Item = (VoterId, Unfit)>) -> String {
    let mut texts: Vec<String> = Vec::new();
    for (node, why) in against {
        let text = remedy::of(why, &shared.name_of(node), &group.0).map(|r| r.text());
        texts.extend(text.filter(|text| !texts.contains(text)));
    }
    if texts.is_empty() { String::new() } else { format!("Run {}", texts.join(", or ")) }
}

/// The backplane link without which this machine would hear no majority, although there are others: what it is, why, and what to do.
fn last_link(status: &StatusReport, need: usize) -> Option<(String, String, String)> {
    let alive = || status.voters.iter().filter(|v| !v.me && v.votes && v.life == Life::Alive);
    let links = alive().map(|v| v.links.len()).max().filter(|links| *links > 1)?;
    let without = |v: &&VoterStatus, link: usize| v.links.iter().enumerate().any(|(n, l)| n != link && l.up);
    let last = (0..links).find(|link| 1 + alive().filter(|v| without(v, *link)).count() < need)?;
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
