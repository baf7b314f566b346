//! Builds the planner's input from the context of a step.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Ineligibility,
    input::{Amount, Constraints, Failback, Group, Node, PinReason, PlanInput},
};
use crate::{
    health::eligibility,
    ids::{GroupId, VoterId},
    reachability::Finding,
    settings::GroupSettings,
    state::{GroupState, StayReason},
    step::context::Context,
};

/// Whether there is anything to plan: a group that has no owner, must leave its node, may fail
/// back, or violates a constraint. Usually there is not, and no plan is computed.
pub(crate) fn needs_plan(ctx: &Context<'_>) -> bool {
    let standby = |node: VoterId| ctx.state.voters.get(&node).is_some_and(|v| v.standby);
    let leaves = |group: &GroupId, node| standby(node) || ctx.state.banned(group, node);
    let place = |g: &GroupState| g.movement.map(|m| m.to).or(g.owner);
    ctx.settings.groups.iter().any(|settings| {
        let Some(group) = ctx.state.groups.get(&settings.id) else {
            return false;
        };
        let at = |id: &GroupId| ctx.state.groups.get(id).and_then(place);
        let here = place(group);
        let constraints = &settings.constraints;
        (group.owner.is_none() && ctx.state.stay_reason(&settings.id).is_none())
            || (group.movement.is_none() && (settings.failback || group.owner.is_some_and(|o| leaves(&settings.id, o))))
            || (group.movement.is_none() && ctx.has_weighted_checks(&settings.id))
            || constraints.with.iter().any(|p| ctx.state.groups.contains_key(p) && at(p) != here)
            || constraints.apart.iter().any(|o| at(o) == here)
    })
}

/// Whether a group should run, and has no owner.
pub(crate) fn seeks_node(ctx: &Context<'_>, id: &GroupId) -> bool {
    ctx.state.stay_reason(id).is_none() && ctx.state.groups.get(id).is_some_and(|group| group.owner.is_none())
}

/// Returns the groups on this node that have no valid place. Either they cannot join a group that
/// they must be colocated with, or they must leave the node to a group that they are kept apart
/// from. Only the owner can release them.
pub(crate) fn unplaceable_groups(ctx: &Context<'_>) -> BTreeSet<GroupId> {
    let place = |id: &GroupId| ctx.state.groups.get(id).and_then(|g| g.movement.map(|m| m.to).or(g.owner));
    let here = |id: &GroupId| place(id) == Some(ctx.me());
    let mine = |id: &GroupId| ctx.state.groups.get(id).is_some_and(|g| g.owner == Some(ctx.me()));
    let broken = |g: &GroupSettings| {
        let Constraints { with, apart, .. } = &g.constraints;
        let with = with.iter().any(|p| ctx.state.groups.contains_key(p) && !here(p));
        let apart = apart.iter().any(|o| here(&g.id) && (here(o) || seeks_node(ctx, o)));
        (mine(&g.id) && with) || apart
    };
    if !ctx.settings.groups.iter().any(broken) {
        return BTreeSet::new();
    }
    let plan = super::plan(&plan_input(ctx, None, |_, _| None, |_| Failback::Off));
    let stops = plan.steps.into_iter().filter(|s| s.from == Some(ctx.me()) && s.to.is_none());
    stops.map(|s| s.group).collect()
}

/// Builds the planner's input from this machine's view. The groups of node `lost` count as having
/// no owner. The two closures return why a group must be left alone, and whether it may fail back.
pub(crate) fn plan_input(
    ctx: &Context<'_>,
    lost: Option<VoterId>,
    mut pin: impl FnMut(&GroupId, &GroupState) -> Option<PinReason>,
    failback: impl Fn(&GroupSettings) -> Failback,
) -> PlanInput {
    let nodes = ctx.state.voters.iter().map(|(id, v)| {
        let capacity = ctx.settings.capacities.get(id).copied().unwrap_or_default();
        let differs = ctx.report(*id).is_some_and(|report| !report.same_configuration);
        (*id, Node { standby: v.standby, configuration_differs: differs, capacity, load: ctx.state.owned(*id) })
    });
    let nodes: BTreeMap<VoterId, Node> = nodes.collect();
    let standby = |node: VoterId| nodes.get(&node).is_some_and(|n| n.standby);
    // A group that is named in another group's constraints may have to move for it.
    let constraints = ctx.settings.groups.iter().flat_map(|g| g.constraints.with.iter().chain(&g.constraints.apart));
    let named: BTreeSet<&GroupId> = constraints.collect();
    let groups = ctx.settings.groups.iter().filter_map(|settings| {
        let state = ctx.state.groups.get(&settings.id)?;
        let movement = state.movement.filter(|m| lost.is_none_or(|l| !m.involves(l)));
        let owner = state.owner.filter(|o| Some(*o) != lost);
        // Eligibility is not computed for a group that stays in any case.
        let constraints = &settings.constraints;
        let binds = !constraints.with.is_empty() || !constraints.apart.is_empty() || named.contains(&settings.id);
        let has_weighted_checks = ctx.has_weighted_checks(&settings.id);
        let leaves = owner.is_none_or(|o| standby(o) || ctx.state.banned(&settings.id, o));
        let open = leaves || settings.failback || has_weighted_checks || binds;
        let against = |node: &VoterId| {
            let mut against = eligibility::obstacles(ctx, settings, *node);
            if Some(*node) == lost && !against.contains(&Ineligibility::Unreachable) {
                against.push(Ineligibility::Unreachable);
            }
            (*node, against)
        };
        let doubtful = doubtful_nodes(ctx, settings, state);
        let successor = if owner.is_none() { natural_successor(ctx, &settings.id, state, lost) } else { None };
        let group = Group {
            owner,
            target: movement.map(|m| m.to),
            running: owner.is_some() && runs(ctx, &settings.id, state),
            ineligible: if open { nodes.keys().map(against).collect() } else { BTreeMap::new() },
            scores: nodes.keys().map(|n| (*n, settings.score(*n))).filter(|(_, s)| *s != 0).collect(),
            checks: nodes.keys().map(|n| (*n, ctx.check_weight(&settings.id, *n))).filter(|(_, s)| *s != 0).collect(),
            promotion: ctx.state.attributes.promotions(&settings.id),
            stickiness: i64::from(settings.stickiness),
            failback: if settings.failback || has_weighted_checks { failback(settings) } else { Failback::Off },
            // A temporarily moved group returns only when the move expires.
            by_checks: !settings.failback || ctx.state.directives.temporary_moves.contains_key(&settings.id),
            constraints: settings.constraints.clone(),
            pin: ctx.state.stay_reason(&settings.id).map(pin_reason).or_else(|| pin(&settings.id, state)),
            requested_node: successor.filter(|node| !doubtful.contains(node)),
            doubtful,
        };
        Some((settings.id.clone(), group))
    });
    let groups = groups.collect();
    PlanInput { nodes, groups }
}

pub(crate) fn plan_for_leaving(ctx: &Context<'_>) -> super::Plan {
    let mut state = ctx.state.clone();
    state.voters.entry(ctx.me()).and_modify(|voter| voter.standby = true);
    let pin = |_: &GroupId, group: &GroupState| group.draining().map(PinReason::Draining);
    super::plan(&plan_input(&Context { state: &state, ..*ctx }, None, pin, |_| Failback::Off))
}

/// An owner whose link is silent leaves for the nodes with the best evidence that clients reach them. Returns the
/// other nodes.
fn doubtful_nodes(ctx: &Context<'_>, group: &GroupSettings, state: &GroupState) -> BTreeSet<VoterId> {
    if state.owner.or(state.last_owner).is_none_or(|owner| ctx.finding(&group.id, owner) != Finding::Silent) {
        return BTreeSet::new();
    }
    let verdict = |node: &VoterId| ctx.finding(&group.id, *node).verdict();
    let nodes = ctx.state.voters.keys();
    let best = nodes.clone().filter(|node| eligibility::is_eligible(ctx, group, **node)).map(verdict).max();
    nodes.filter(|node| Some(verdict(node)) < best).copied().collect()
}

/// Returns the node that should take over if it can: the prepared target of a move, or else a node
/// whose connections would otherwise be at risk.
fn natural_successor(ctx: &Context<'_>, id: &GroupId, state: &GroupState, lost: Option<VoterId>) -> Option<VoterId> {
    let candidates = [state.movement.map(|m| m.to), state.grace, state.last_owner];
    let node = candidates.into_iter().flatten().find(|node| Some(*node) != lost)?;
    if ctx.is_cut_off(id, node) || ctx.is_last_choice(id, node) { None } else { Some(node) }
}

/// Converts the effect of an admin flag to the planner's terms.
fn pin_reason(why: StayReason) -> PinReason {
    match why {
        StayReason::Stopped | StayReason::ClusterStopped => PinReason::Stopped,
        StayReason::Cluster | StayReason::Group | StayReason::Owner(_) => PinReason::Maintenance,
    }
}

/// Whether the group's owner reports that the group is running.
fn runs(ctx: &Context<'_>, id: &GroupId, state: &GroupState) -> bool {
    let report = state.owner.and_then(|owner| ctx.report(owner));
    report.is_some_and(|r| r.running.contains(id))
}

/// Returns the constraints that keep a group off a node that does not own it, based on the owners
/// in the log.
pub(crate) fn violated_constraints(ctx: &Context<'_>, group: &GroupSettings, node: VoterId) -> Vec<Ineligibility> {
    let state = ctx.state;
    let on = |id: &GroupId| {
        state.groups.get(id).is_some_and(|g| g.owner == Some(node) || g.movement.is_some_and(|m| m.to == node))
    };
    let Constraints { with, apart, needs, .. } = &group.constraints;
    let mut found = Vec::new();
    if *needs != Amount::ZERO
        && let Some(capacity) = ctx.settings.capacities.get(&node)
    {
        let others = ctx.settings.groups.iter().filter(|g| g.id != group.id && on(&g.id));
        let used = others.fold(Amount::ZERO, |sum, g| sum.plus(g.constraints.needs));
        found.extend((!capacity.fits(used, *needs)).then_some(Ineligibility::NoRoom));
    }
    let names_it = |g: &&GroupSettings| g.constraints.apart.contains(&group.id) && on(&g.id);
    if apart.iter().any(on) || ctx.settings.groups.iter().any(|g| names_it(&g)) {
        found.push(Ineligibility::Apart);
    }
    if !with.iter().all(on) {
        found.push(Ineligibility::Without);
    }
    found
}
