//! The plan: where each group shall be and why, and the steps to there in the order in which they may be taken (docs/concepts/placement.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{
    Unfit,
    relations::Relations,
    working_plan::WorkingPlan,
    world::{Amount, Halt, Room, World},
};
use crate::ids::{GroupId, VoterId};

/// After so many circles a plan is made with those that are left: the leader waits for it.
const CLOSED_MAX: usize = 64;

/// Where everything shall be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// Every group.
    pub places: BTreeMap<GroupId, Place>,
    /// What is to be done for it. Each step may be taken as soon as nothing is left that it waits for.
    pub steps: Vec<Step>,
    /// Groups that would go back by themselves, and to where, once that node has been better for long enough.
    #[serde(skip)]
    pub better: BTreeMap<GroupId, VoterId>,
}

/// Where one group shall be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Place {
    /// The node; `None`: nowhere.
    pub node: Option<VoterId>,
    /// Why.
    pub why: Why,
}

/// Why a group shall be where it shall be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Why {
    /// It is there, and nothing asks it to leave.
    Kept,
    /// It is being moved there.
    Moving,
    /// It was asked for there.
    Ordered,
    /// Of all nodes that can take it this one is the best.
    Chosen {
        /// The scores of it and of those that follow it.
        score: i64,
    },
    /// It goes back to the node that it prefers.
    Back {
        /// The scores of it and of those that follow it.
        score: i64,
    },
    /// Checks speak against the node that it leaves.
    Checks {
        /// By so much more than against this one.
        lead: i64,
    },
    /// It is where this group is.
    Follows(GroupId),
    /// It is left alone.
    Halted(Halt),
    /// It ought to leave, and no other node can take it.
    NowhereElse(BTreeMap<VoterId, Vec<Obstacle>>),
    /// No node can take it.
    Nowhere(BTreeMap<VoterId, Vec<Obstacle>>),
    /// It has to leave its node to this group, and no other node can take it.
    Ousted(GroupId),
    /// It cannot be where this group is.
    NotWith(GroupId, Vec<Obstacle>),
    /// This group does not run, and has no node where it could.
    After(GroupId),
}

/// Why a group cannot be on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The node is not fit for it.
    Unfit(Unfit),
    /// A group from which it must keep away is there.
    Apart(GroupId),
    /// A group that it must be with is not.
    Without(GroupId),
    /// The node has not enough room.
    Room {
        /// What the group needs.
        needs: Amount,
        /// What is in use already.
        used: Amount,
        /// What there is in all.
        room: Room,
    },
    /// It is started only while this group runs.
    After(GroupId),
    /// It is left alone.
    Halted(Halt),
    /// It has to be stopped before it can be anywhere.
    Stopping,
    /// The groups that make way for it there wait for its leaving.
    Circle,
    /// This group, which follows it, cannot come along.
    Left(GroupId, Vec<Obstacle>),
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    /// The group.
    pub group: GroupId,
    /// Where it is; `None`: nowhere.
    pub from: Option<VoterId>,
    /// Where it goes; `None`: it is stopped.
    pub to: Option<VoterId>,
    /// What must be true before.
    pub waits: Vec<Wait>,
}

/// What a step waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Wait {
    /// This group runs.
    Runs(GroupId),
    /// This group is on the same node.
    Partner(GroupId),
    /// This group has left the node.
    Leaves(GroupId),
    /// The node has room.
    Room,
}

/// Makes a plan. The same world gives the same plan; the world after it an empty one, unless a group was stopped or went back.
pub fn plan(world: &World) -> Plan {
    let net = Relations::of(world);
    let mut closed = BTreeSet::new();
    let (at, why, better, order) = loop {
        let mut working_plan = WorkingPlan::new(world, &net, &closed);
        working_plan.settle();
        let WorkingPlan { at, why, better, .. } = working_plan;
        let (order, stuck) = possible_order(world, &net, &at);
        // One goes elsewhere or stays: before all others whoever moves only for a better score, then whoever is free to choose a node.
        let for_score = |m: usize| matches!(why[m], Why::Back { .. } | Why::Checks { .. });
        let movers = stuck.iter().rev().filter(|m| net.groups[**m].owner.is_some());
        let yields = movers.min_by_key(|m| (!for_score(**m), !net.with[**m].is_empty()));
        match yields.and_then(|m| Some((*m, at[*m]?))) {
            Some(way) if closed.len() < CLOSED_MAX && closed.insert(way) => {}
            _ => break (at, why, better, order),
        }
    };
    let steps = steps(world, &net, &at, order);
    let places = net.ids.iter().zip(at).zip(why);
    let places = places.map(|((id, node), why)| ((*id).clone(), Place { node, why })).collect();
    Plan { places, steps, better }
}

/// What stands against moving a group to a node by order, beside how the node itself is.
pub fn against_order(world: &World, group: &GroupId, to: VoterId) -> Vec<Obstacle> {
    let net = Relations::of(world);
    match net.ids.binary_search(&group) {
        Ok(group) => WorkingPlan::new(world, &net, &BTreeSet::new()).against_order(group, to),
        Err(_) => Vec::new(),
    }
}

/// The way from where the groups are to where they shall be.
fn steps(world: &World, net: &Relations<'_>, at: &[Option<VoterId>], order: Vec<Next>) -> Vec<Step> {
    let mut there: Vec<BTreeSet<VoterId>> =
        net.groups.iter().map(|g| g.owner.into_iter().chain(g.target).collect()).collect();
    let mut used: BTreeMap<VoterId, Amount> = BTreeMap::new();
    for (group, nodes) in net.groups.iter().zip(&there) {
        for node in nodes {
            let used = used.entry(*node).or_default();
            *used = used.plus(group.constraints.needs);
        }
    }
    let stops = changing(net, at).filter(|m| at[*m].is_none());
    let stop = |m: usize| Step { group: net.ids[m].clone(), from: net.groups[m].owner, to: None, waits: Vec::new() };
    let mut steps: Vec<Step> = stops.map(stop).collect();
    // Whoever came last goes first.
    steps.reverse();
    // The groups that run, or will without anybody making way for them. Only for such a start waits of its own accord.
    let is_left_alone = |m: &usize| matches!(net.groups[*m].halt, Some(Halt::Maintenance | Halt::Blocked));
    let staying = (0..at.len()).filter(|m| at[*m].is_some() && net.groups[*m].owner == at[*m] && !is_left_alone(m));
    let mut coming: BTreeSet<&GroupId> = staying.map(|m| net.ids[m]).collect();
    for Next { group: m, hasty } in order {
        let (group, Some(to)) = (net.groups[m], at[m]) else {
            continue;
        };
        let needs = group.constraints.needs;
        let name = |g: &usize| net.ids[*g].clone();
        let stays = |a: usize| net.groups[a].target.is_none() && (hasty || net.groups[a].owner == at[a]);
        let first = net.after[m].iter().filter(|a| !net.groups[**a].running || !stays(**a));
        let mut waits: Vec<Wait> = first.map(|a| Wait::Runs(name(a))).collect();
        let starts_too =
            |a: &&usize| group.owner.is_none() && !net.groups[**a].running && coming.contains(net.ids[**a]);
        waits.extend(net.prefer_after[m].iter().filter(starts_too).map(|a| Wait::Runs(name(a))));
        let partners = net.with[m].iter().filter(|p| net.leads(**p, m) && net.groups[**p].owner != Some(to));
        waits.extend(partners.map(|p| Wait::Partner(name(p))));
        waits.extend(net.apart[m].iter().filter(|o| there[**o].contains(&to)).map(|o| Wait::Leaves(name(o))));
        let room = world.nodes.get(&to).map(|n| n.room).unwrap_or_default();
        if !room.holds(used.get(&to).copied().unwrap_or_default(), needs) {
            waits.push(Wait::Room);
        }
        if waits.iter().all(|wait| matches!(wait, Wait::Runs(other) | Wait::Partner(other) if coming.contains(other))) {
            coming.insert(net.ids[m]);
        }
        if waits.is_empty() {
            there[m].insert(to);
            let used = used.entry(to).or_default();
            *used = used.plus(needs);
        }
        steps.push(Step { group: name(&m), from: group.owner, to: Some(to), waits });
    }
    steps
}

/// The groups that are to start, move or stop, in the order of placement.
fn changing<'a>(net: &'a Relations<'_>, at: &'a [Option<VoterId>]) -> impl Iterator<Item = usize> + 'a {
    net.sequence().filter(|m| net.groups[*m].target.is_none() && net.groups[*m].owner != at[*m])
}

/// A group whose turn it is to start or move.
struct Next {
    group: usize,
    /// It goes while those that it comes after still run where they are, and shall move later.
    hasty: bool,
}

/// The groups that start or move, in an order in which each finds what it needs once those before it are done: room, and nobody
/// from whom it must keep apart. They come in the order of placement, which is kept where nothing speaks against it.
///
/// A group goes after the move of one that it comes after. Where that one waits for the room of this very group, both would wait for
/// ever: then it is enough that the other runs. Groups that wait for one another all the same are last, and given once more beside it.
fn possible_order(world: &World, net: &Relations<'_>, at: &[Option<VoterId>]) -> (Vec<Next>, Vec<usize>) {
    // What is stopped, and what moves already, is done first.
    let mut now: Vec<Option<VoterId>> =
        net.groups.iter().zip(at).map(|(g, at)| at.and_then(|_| g.target.or(g.owner))).collect();
    let mut used: BTreeMap<VoterId, Amount> = BTreeMap::new();
    for (group, node) in net.groups.iter().zip(&now) {
        if let Some(node) = node {
            let used = used.entry(*node).or_default();
            *used = used.plus(group.constraints.needs);
        }
    }
    let mut rest: Vec<usize> = changing(net, at).filter(|m| at[*m].is_some()).collect();
    let mut order = Vec::with_capacity(rest.len());
    let mut hasty = false;
    loop {
        let before = rest.len();
        rest.retain(|m| {
            let Some(to) = at[*m] else {
                return false;
            };
            let needs = net.groups[*m].constraints.needs;
            let room = world.nodes.get(&to).map(|n| n.room).unwrap_or_default();
            let ready = room.holds(used.get(&to).copied().unwrap_or_default(), needs)
                && net.apart[*m].iter().all(|o| now[*o] != Some(to))
                && net.with[*m].iter().all(|p| !net.leads(*p, *m) || now[*p] == Some(to))
                && net.after[*m].iter().all(|a| now[*a] == at[*a] || (hasty && net.groups[*a].running));
            if ready {
                if let Some(used) = now[*m].and_then(|from| used.get_mut(&from)) {
                    *used = used.minus(needs);
                }
                let used = used.entry(to).or_default();
                *used = used.plus(needs);
                now[*m] = Some(to);
                // One that goes in haste may be all that the others waited for.
                order.push(Next { group: *m, hasty: std::mem::take(&mut hasty) });
            }
            !ready
        });
        let stuck = rest.len() == before;
        if rest.is_empty() || (stuck && hasty) {
            break;
        }
        hasty = stuck;
    }
    order.extend(rest.iter().map(|group| Next { group: *group, hasty: false }));
    (order, rest)
}
