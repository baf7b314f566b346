//! The leader's situation as a plan's world.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Unfit, against,
    world::{Amount, Constraints, Failback, Group, Halt, Node, World},
};
use crate::{
    ids::{GroupId, VoterId},
    settings::GroupSettings,
    situation::Situation,
    state::{GroupState, StayReason},
};

/// Whether there is anything to plan: a group without an owner, on a node on standby, that may go back, or whose constraints do
/// not hold. While there is not, which is nearly always, no plan is made.
pub(crate) fn undecided(situation: &Situation<'_>) -> bool {
    let standby = |node: VoterId| situation.state.voters.get(&node).is_some_and(|v| v.standby);
    let leaves = |group: &GroupId, node| standby(node) || situation.state.banned(group, node);
    let place = |g: &GroupState| g.movement.map(|m| m.to).or(g.owner);
    situation.settings.groups.iter().any(|settings| {
        let Some(group) = situation.state.groups.get(&settings.id) else {
            return false;
        };
        let at = |id: &GroupId| situation.state.groups.get(id).and_then(place);
        let here = place(group);
        let bound = &settings.constraints;
        (group.owner.is_none() && situation.state.held(&settings.id).is_none())
            || (group.movement.is_none() && (settings.failback || group.owner.is_some_and(|o| leaves(&settings.id, o))))
            || (group.movement.is_none() && situation.weighed(&settings.id))
            || bound.with.iter().any(|p| situation.state.groups.contains_key(p) && at(p) != here)
            || bound.apart.iter().any(|o| at(o) == here)
    })
}

/// The groups of this node that have no place any more: one that they must be with is elsewhere and they cannot join it, or one
/// from which they must keep apart is here and keeps the node. Their owner gives them up; the leader cannot.
pub(crate) fn belong_nowhere(situation: &Situation<'_>) -> BTreeSet<GroupId> {
    let place = |id: &GroupId| situation.state.groups.get(id).and_then(|g| g.movement.map(|m| m.to).or(g.owner));
    let here = |id: &GroupId| place(id) == Some(situation.me());
    let mine = |id: &GroupId| situation.state.groups.get(id).is_some_and(|g| g.owner == Some(situation.me()));
    let broken = |g: &GroupSettings| {
        let Constraints { with, apart, .. } = &g.constraints;
        let with = with.iter().any(|p| situation.state.groups.contains_key(p) && !here(p));
        let apart = apart.iter().any(|o| here(o) && here(&g.id));
        (mine(&g.id) && with) || apart
    };
    if !situation.settings.groups.iter().any(broken) {
        return BTreeSet::new();
    }
    let plan = super::plan(&gather(situation, None, |_, _| None, |_| Failback::Off));
    let stops = plan.steps.into_iter().filter(|s| s.from == Some(situation.me()) && s.to.is_none());
    stops.map(|s| s.group).collect()
}

/// The world as this machine sees it; without the node `lost`, whose groups need another. `halt` says why a group is to be left
/// alone, `failback` whether one may go back.
pub(crate) fn gather(
    situation: &Situation<'_>,
    lost: Option<VoterId>,
    mut halt: impl FnMut(&GroupId, &GroupState) -> Option<Halt>,
    failback: impl Fn(&GroupSettings) -> Failback,
) -> World {
    let nodes = situation.state.voters.iter().map(|(id, v)| {
        let room = situation.settings.rooms.get(id).copied().unwrap_or_default();
        let differs = situation.report(*id).is_some_and(|report| !report.same_configuration);
        (*id, Node { standby: v.standby, differs, room, load: situation.state.owned(*id) })
    });
    let nodes: BTreeMap<VoterId, Node> = nodes.collect();
    let standby = |node: VoterId| nodes.get(&node).is_some_and(|n| n.standby);
    // Those that others name may have to move for them.
    let bound = situation.settings.groups.iter().flat_map(|g| g.constraints.with.iter().chain(&g.constraints.apart));
    let named: BTreeSet<&GroupId> = bound.collect();
    let groups = situation.settings.groups.iter().filter_map(|settings| {
        let state = situation.state.groups.get(&settings.id)?;
        let movement = state.movement.filter(|m| lost.is_none_or(|l| !m.involves(l)));
        let owner = state.owner.filter(|o| Some(*o) != lost);
        // Of a group that stays anyhow nobody asks where else it could be.
        let bound = &settings.constraints;
        let binds = !bound.with.is_empty() || !bound.apart.is_empty() || named.contains(&settings.id);
        let weighed = situation.weighed(&settings.id);
        let leaves = owner.is_none_or(|o| standby(o) || situation.state.banned(&settings.id, o));
        let open = leaves || settings.failback || weighed || binds;
        let against = |node: &VoterId| {
            let mut against = against(situation, settings, *node);
            if Some(*node) == lost && !against.contains(&Unfit::Silent) {
                against.push(Unfit::Silent);
            }
            (*node, against)
        };
        let group = Group {
            owner,
            target: movement.map(|m| m.to),
            running: owner.is_some() && runs(situation, &settings.id, state),
            against: if open { nodes.keys().map(against).collect() } else { BTreeMap::new() },
            scores: nodes.keys().map(|n| (*n, settings.score(*n))).filter(|(_, s)| *s != 0).collect(),
            checks: nodes.keys().map(|n| (*n, situation.checks(&settings.id, *n))).filter(|(_, s)| *s != 0).collect(),
            promotion: situation.state.attributes.promotions(&settings.id),
            stickiness: i64::from(settings.stickiness),
            failback: if settings.failback || weighed { failback(settings) } else { Failback::Off },
            // One that is lent goes home when its time is over, not before.
            by_checks: !settings.failback || situation.state.standing.lent.contains_key(&settings.id),
            constraints: settings.constraints.clone(),
            halt: situation.state.held(&settings.id).map(halted).or_else(|| halt(&settings.id, state)),
            // A target that was being prepared was asked for by name.
            order: state.movement.filter(|m| owner.is_none() && Some(m.to) != lost).map(|m| m.to),
        };
        Some((settings.id.clone(), group))
    });
    let groups = groups.collect();
    World { nodes, groups }
}

/// What a switch means for a plan.
fn halted(why: StayReason) -> Halt {
    match why {
        StayReason::Stopped | StayReason::Halted => Halt::Stopped,
        StayReason::Cluster | StayReason::Group | StayReason::Owner(_) => Halt::Maintenance,
    }
}

/// Whether the group's resources run on its owner, by the owner's own report.
fn runs(situation: &Situation<'_>, id: &GroupId, state: &GroupState) -> bool {
    let report = state.owner.and_then(|owner| situation.report(owner));
    report.is_some_and(|r| r.running.contains(id))
}

/// What binds a group away from a node that it does not own yet, by the owners in the log.
pub(super) fn bound(situation: &Situation<'_>, group: &GroupSettings, node: VoterId) -> Vec<Unfit> {
    let state = situation.state;
    let on = |id: &GroupId| {
        state.groups.get(id).is_some_and(|g| g.owner == Some(node) || g.movement.is_some_and(|m| m.to == node))
    };
    let Constraints { with, apart, needs, .. } = &group.constraints;
    let mut found = Vec::new();
    if *needs != Amount::ZERO
        && let Some(room) = situation.settings.rooms.get(&node)
    {
        let others = situation.settings.groups.iter().filter(|g| g.id != group.id && on(&g.id));
        let used = others.fold(Amount::ZERO, |sum, g| sum.plus(g.constraints.needs));
        found.extend((!room.holds(used, *needs)).then_some(Unfit::NoRoom));
    }
    let names_it = |g: &&GroupSettings| g.constraints.apart.contains(&group.id) && on(&g.id);
    if apart.iter().any(on) || situation.settings.groups.iter().any(|g| names_it(&g)) {
        found.push(Unfit::Apart);
    }
    if !with.iter().all(on) {
        found.push(Unfit::Without);
    }
    found
}
