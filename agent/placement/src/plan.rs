//! The placement plan: where each group should run and why, and the ordered steps to get there
//! (docs/concepts/placement.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{
    Ineligibility,
    input::{Amount, NodeCapacity, PinReason, PlanInput},
    relations::Relations,
    working_plan::{Exclusions, WorkingPlan},
};
use crate::ids::{GroupId, VoterId};

/// The maximum number of cycles that the planner breaks. It then returns a plan with the remaining
/// cycles, because the leader is waiting.
const BLOCKED_MOVES_MAX: usize = 64;

/// The target placement of all groups, and the steps to reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Plan {
    pub places: BTreeMap<GroupId, Placement>,
    /// Each step may be taken as soon as it waits for nothing.
    pub steps: Vec<Step>,
    /// The groups that will move to a better node once that node has been better for long enough.
    #[serde(skip)]
    pub better: BTreeMap<GroupId, BetterNode>,
}

/// A node on which a running group would score higher than on its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BetterNode {
    pub node: VoterId,
    /// Whether the owner has a fault that this node does not share. Otherwise the move is a failback.
    pub is_escape: bool,
}

/// The target placement of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Placement {
    /// `None` if the group should not run.
    pub node: Option<VoterId>,
    pub why: PlacementReason,
}

/// Why a group has its target placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementReason {
    /// The group is on the node, and nothing requires it to leave.
    Kept,
    /// The group is being moved to the node.
    Moving,
    /// The node was requested for the group.
    #[serde(rename = "ordered")]
    Requested,
    /// The node is the best of the eligible ones.
    Chosen {
        /// The total score of the group and of the groups colocated with it.
        score: i64,
    },
    /// The group fails back to its preferred node.
    #[serde(rename = "back")]
    Failback {
        /// The total score of the group and of the groups colocated with it.
        score: i64,
    },
    /// Weighted checks favor the node over the current owner.
    Checks {
        /// The difference between the weights on the two nodes.
        lead: i64,
    },
    /// The group is colocated with the given group.
    Follows(GroupId),
    /// The group is left unchanged.
    #[serde(rename = "halted")]
    Pinned(PinReason),
    /// The group should leave its node, but no other node can take it.
    NowhereElse(BTreeMap<VoterId, Vec<Obstacle>>),
    /// No node can take the group.
    Nowhere(BTreeMap<VoterId, Vec<Obstacle>>),
    /// The group must leave its node to the given group, and no other node can take it.
    #[serde(rename = "ousted")]
    Evicted(GroupId),
    /// The group cannot be colocated with the given group.
    NotWith(GroupId, Vec<Obstacle>),
    /// The group depends on the given group, which is not running and has no node.
    After(GroupId),
}

/// Why a group cannot be on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The node is not eligible.
    #[serde(rename = "unfit")]
    Ineligible(Ineligibility),
    /// The node runs the given group, which this group must be kept apart from.
    Apart(GroupId),
    /// The node does not run the given group, which this group must be colocated with.
    Without(GroupId),
    /// The node does not have enough capacity.
    #[serde(rename = "room")]
    NoCapacity {
        /// What the group needs.
        needs: Amount,
        /// What is already in use.
        used: Amount,
        /// The node's total capacity.
        room: NodeCapacity,
    },
    /// The group starts only while the given group is running.
    After(GroupId),
    /// The group is left unchanged.
    #[serde(rename = "halted")]
    Pinned(PinReason),
    /// The group must be stopped before it can be placed.
    Stopping,
    /// The groups that must leave the node are waiting for this group to move first.
    #[serde(rename = "circle")]
    Cycle,
    /// The given group, which is colocated with this one, cannot move with it.
    #[serde(rename = "left")]
    DependentBlocked(GroupId, Vec<Obstacle>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    pub group: GroupId,
    /// The current node, or `None` for a start.
    pub from: Option<VoterId>,
    /// The target node, or `None` for a stop.
    pub to: Option<VoterId>,
    /// The conditions that must hold first.
    pub waits: Vec<Wait>,
}

/// What a step waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Wait {
    /// The given group is running.
    Runs(GroupId),
    /// The given group is on the target node.
    Partner(GroupId),
    /// The given group has left the target node.
    Leaves(GroupId),
    /// The target node has enough capacity.
    #[serde(rename = "room")]
    Capacity,
}

/// Computes a plan. The result is deterministic. Planning again after all steps yields no further
/// steps, unless a group was stopped or failed back, or can give way only then.
pub fn plan(input: &PlanInput) -> Plan {
    let relations = Relations::of(input);
    let mut excluded = Exclusions::default();
    let (at, why, better, order) = loop {
        let mut working_plan = WorkingPlan::new(input, &relations, &excluded);
        working_plan.settle();
        if let Some(bundle) = working_plan.futile_displacement() {
            excluded.displacing.insert(bundle);
            continue;
        }
        let WorkingPlan { at, why, better, .. } = working_plan;
        let (order, stuck) = feasible_order(input, &relations, &at);
        // Break the cycle by blocking one move. Prefer a group that moves only for a better score,
        // and then one that is not bound by colocation.
        let for_score = |m: usize| matches!(why[m], PlacementReason::Failback { .. } | PlacementReason::Checks { .. });
        let movers = stuck.iter().rev().filter(|m| relations.groups[**m].owner.is_some());
        let yields = movers.min_by_key(|m| (!for_score(**m), !relations.with[**m].is_empty()));
        match yields.and_then(|m| Some((*m, at[*m]?))) {
            Some(blocked) if excluded.moves.len() < BLOCKED_MOVES_MAX && excluded.moves.insert(blocked) => {}
            _ => break (at, why, better, order),
        }
    };
    let steps = steps(input, &relations, &at, order);
    let places = relations.ids.iter().zip(at).zip(why);
    let places = places.map(|((id, node), why)| ((*id).clone(), Placement { node, why })).collect();
    Plan { places, steps, better }
}

/// Returns the constraints that prevent a requested move. The node's own eligibility is not
/// checked.
pub fn obstacles_to_move(input: &PlanInput, group: &GroupId, to: VoterId) -> Vec<Obstacle> {
    let relations = Relations::of(input);
    match relations.ids.binary_search(&group) {
        Ok(group) => WorkingPlan::new(input, &relations, &Exclusions::default()).obstacles_to_move(group, to),
        Err(_) => Vec::new(),
    }
}

/// Returns the steps from the current placement to the target placement.
fn steps(input: &PlanInput, relations: &Relations<'_>, at: &[Option<VoterId>], order: Vec<NextMove>) -> Vec<Step> {
    let mut there: Vec<BTreeSet<VoterId>> =
        relations.groups.iter().map(|g| g.owner.into_iter().chain(g.target).collect()).collect();
    let mut used: BTreeMap<VoterId, Amount> = BTreeMap::new();
    for (group, nodes) in relations.groups.iter().zip(&there) {
        for node in nodes {
            let used = used.entry(*node).or_default();
            *used = used.plus(group.constraints.needs);
        }
    }
    let stops = changing(relations, at).filter(|m| at[*m].is_none());
    let stop = |m: usize| Step {
        group: relations.ids[m].clone(),
        from: relations.groups[m].owner,
        to: None,
        waits: Vec::new(),
    };
    let mut steps: Vec<Step> = stops.map(stop).collect();
    // Groups stop in reverse order.
    steps.reverse();
    // These groups are running, or will run without another group making way. A `prefer_after`
    // waits only for such a group.
    let is_left_alone =
        |m: &usize| matches!(relations.groups[*m].pin, Some(PinReason::Maintenance | PinReason::Blocked));
    let staying =
        (0..at.len()).filter(|m| at[*m].is_some() && relations.groups[*m].owner == at[*m] && !is_left_alone(m));
    let mut coming: BTreeSet<&GroupId> = staying.map(|m| relations.ids[m]).collect();
    for NextMove { group: m, before_dependencies_move } in order {
        let (group, Some(to)) = (relations.groups[m], at[m]) else {
            continue;
        };
        let needs = group.constraints.needs;
        let name = |g: &usize| relations.ids[*g].clone();
        let stays = |a: usize| {
            relations.groups[a].target.is_none() && (before_dependencies_move || relations.groups[a].owner == at[a])
        };
        let first = relations.after[m].iter().filter(|a| !relations.groups[**a].running || !stays(**a));
        let mut waits: Vec<Wait> = first.map(|a| Wait::Runs(name(a))).collect();
        let starts_too =
            |a: &&usize| group.owner.is_none() && !relations.groups[**a].running && coming.contains(relations.ids[**a]);
        waits.extend(relations.prefer_after[m].iter().filter(starts_too).map(|a| Wait::Runs(name(a))));
        let partners =
            relations.with[m].iter().filter(|p| relations.leads(**p, m) && relations.groups[**p].owner != Some(to));
        waits.extend(partners.map(|p| Wait::Partner(name(p))));
        waits.extend(relations.apart[m].iter().filter(|o| there[**o].contains(&to)).map(|o| Wait::Leaves(name(o))));
        let capacity = input.nodes.get(&to).map(|n| n.capacity).unwrap_or_default();
        if !capacity.fits(used.get(&to).copied().unwrap_or_default(), needs) {
            waits.push(Wait::Capacity);
        }
        if waits.iter().all(|wait| matches!(wait, Wait::Runs(other) | Wait::Partner(other) if coming.contains(other))) {
            coming.insert(relations.ids[m]);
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

/// Returns the groups that must start, move or stop, in placement order.
fn changing<'a>(relations: &'a Relations<'_>, at: &'a [Option<VoterId>]) -> impl Iterator<Item = usize> + 'a {
    relations.sequence().filter(|m| relations.groups[*m].target.is_none() && relations.groups[*m].owner != at[*m])
}

/// A group that starts or moves.
struct NextMove {
    group: usize,
    /// Whether the group moves while its dependencies still run on their old nodes, and move later.
    before_dependencies_move: bool,
}

/// Orders the groups that start or move, so that each one finds enough capacity and no
/// anti-colocated group once the earlier ones are done. The placement order is kept where possible.
///
/// A group moves after its dependencies have moved. If a dependency needs the capacity of this very
/// group, both would wait forever, so it is then enough that the dependency is running. Groups that
/// still wait for each other come last, and are also returned separately.
fn feasible_order(input: &PlanInput, relations: &Relations<'_>, at: &[Option<VoterId>]) -> (Vec<NextMove>, Vec<usize>) {
    // Stops and moves that are already in progress complete first.
    let mut now: Vec<Option<VoterId>> =
        relations.groups.iter().zip(at).map(|(g, at)| at.and_then(|_| g.target.or(g.owner))).collect();
    let mut used: BTreeMap<VoterId, Amount> = BTreeMap::new();
    for (group, node) in relations.groups.iter().zip(&now) {
        if let Some(node) = node {
            let used = used.entry(*node).or_default();
            *used = used.plus(group.constraints.needs);
        }
    }
    let mut rest: Vec<usize> = changing(relations, at).filter(|m| at[*m].is_some()).collect();
    let mut order = Vec::with_capacity(rest.len());
    let mut before_dependencies_move = false;
    loop {
        let before = rest.len();
        rest.retain(|m| {
            let Some(to) = at[*m] else {
                return false;
            };
            let needs = relations.groups[*m].constraints.needs;
            let capacity = input.nodes.get(&to).map(|n| n.capacity).unwrap_or_default();
            let ready = capacity.fits(used.get(&to).copied().unwrap_or_default(), needs)
                && relations.apart[*m].iter().all(|o| now[*o] != Some(to))
                && relations.with[*m].iter().all(|p| !relations.leads(*p, *m) || now[*p] == Some(to))
                && relations.after[*m]
                    .iter()
                    .all(|a| now[*a] == at[*a] || (before_dependencies_move && relations.groups[*a].running));
            if ready {
                if let Some(used) = now[*m].and_then(|from| used.get_mut(&from)) {
                    *used = used.minus(needs);
                }
                let used = used.entry(to).or_default();
                *used = used.plus(needs);
                now[*m] = Some(to);
                // One early move may be all that the others were waiting for.
                order.push(NextMove {
                    group: *m,
                    before_dependencies_move: std::mem::take(&mut before_dependencies_move),
                });
            }
            !ready
        });
        let stuck = rest.len() == before;
        if rest.is_empty() || (stuck && before_dependencies_move) {
            break;
        }
        before_dependencies_move = stuck;
    }
    order.extend(rest.iter().map(|group| NextMove { group: *group, before_dependencies_move: false }));
    (order, rest)
}
