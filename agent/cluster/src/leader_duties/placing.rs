//! Executes the placement plan by assigning and moving groups.

use std::collections::BTreeMap;

use super::{AutomaticMoves, CHECK_MOVE_DELAY, LeaderDuties, moves, propose_prepare};
use crate::{
    context::Context,
    entry::{Entry, MoveReason},
    ids::{GroupId, Nanos, VoterId},
    placement::{
        self, PlacementReason,
        input::{Failback, PinReason},
    },
    rounds::STARTUP_GRACE,
    settings::{GroupSettings, MIGRATIONS_PER_NODE_MAX},
    state::GroupState,
    step_output::StepOutput,
};

impl LeaderDuties {
    /// Proposes the steps of the plan that wait for nothing. Groups without an owner are assigned.
    /// Groups that must leave their node, or may fail back, begin to move.
    pub(super) fn place(&mut self, ctx: &Context<'_>, rounds_open: bool, out: &mut StepOutput<'_>) {
        let after = |automatic_moves: &AutomaticMoves, id: &GroupId| {
            let failback = ctx.settings.group(id).filter(|group| group.failback);
            automatic_moves.delay(ctx.now, id, failback.map_or(CHECK_MOVE_DELAY, |group| group.failback_after))
        };
        let is_due = |id: &GroupId, since: Nanos| ctx.now >= since.saturating_add(after(&self.automatic_moves, id));
        let due = |id: &GroupId| self.better.get(id).filter(|(_, since)| is_due(id, *since));
        let failback = |group: &GroupSettings| Failback::Due(due(&group.id).map(|(node, _)| *node));
        let input =
            placement::plan_input(ctx, None, |id, group| self.pin_reason(ctx, rounds_open, id, group, out), failback);
        let plan = placement::plan(&input);
        let mut load = self.load(ctx);
        let mut leaving = migrations_by_source(ctx);
        for step in &plan.steps {
            let Some(group) = ctx.state.groups.get(&step.group).filter(|_| step.waits.is_empty()) else {
                continue;
            };
            match (step.from, step.to) {
                (None, Some(to)) => propose_assign(ctx, &step.group, group, to, &mut load, out),
                (Some(from), Some(to)) => {
                    let migrates = migrates_live(ctx, &step.group);
                    let before = leaving.entry(from).or_default();
                    if !migrates || *before < MIGRATIONS_PER_NODE_MAX {
                        *before += usize::from(migrates);
                        let reason =
                            plan.places.get(&step.group).map_or(MoveReason::Unspecified, |place| reason(&place.why));
                        propose_prepare(ctx, &step.group, group, to, reason, out);
                    }
                }
                // The owner releases the group by itself.
                (_, None) => {}
            }
        }
        self.better.retain(|id, _| plan.better.contains_key(id) || moves(ctx, id));
        for (id, node) in plan.better {
            let after = after(&self.automatic_moves, &id);
            let (known, since) = self.better.entry(id).or_insert((node, ctx.now));
            if *known != node {
                (*known, *since) = (node, ctx.now);
            }
            out.wake_at(since.saturating_add(after));
        }
    }

    /// Returns why a group that has an owner is not moved automatically now.
    fn pin_reason(
        &self,
        ctx: &Context<'_>,
        rounds_open: bool,
        id: &GroupId,
        group: &GroupState,
        out: &mut StepOutput<'_>,
    ) -> Option<PinReason> {
        let owner = group.owner.filter(|_| group.movement.is_none())?;
        if rounds_open {
            return Some(PinReason::Round);
        }
        if let Some(until) = self.paused_until(ctx, id) {
            out.wake_at(until);
            return Some(PinReason::Paused);
        }
        if !ctx.is_reachable(owner) {
            return Some(PinReason::OwnerUnreachable);
        }
        // The group waits until its last move has drained.
        group.drain.map(PinReason::Draining)
    }
}

fn migrates_live(ctx: &Context<'_>, id: &GroupId) -> bool {
    ctx.settings.group(id).is_some_and(|group| group.migrates_live)
}

/// Returns the number of live migrations in progress from each node.
fn migrations_by_source(ctx: &Context<'_>) -> BTreeMap<VoterId, usize> {
    let mut leaving = BTreeMap::new();
    let groups = ctx.state.groups.iter().filter(|(id, _)| migrates_live(ctx, id));
    for movement in groups.filter_map(|(_, group)| group.movement) {
        *leaving.entry(movement.from).or_default() += 1;
    }
    leaving
}

fn propose_assign(
    ctx: &Context<'_>,
    id: &GroupId,
    group: &GroupState,
    to: VoterId,
    load: &mut BTreeMap<VoterId, usize>,
    out: &mut StepOutput<'_>,
) {
    let Some(settings) = ctx.settings.group(id) else {
        return;
    };
    let settled = ctx.detector.start + STARTUP_GRACE;
    if ctx.now < settled && placement::awaits_better(ctx, settings, to, load) {
        out.wake_at(settled);
        return;
    }
    *load.entry(to).or_default() += 1;
    out.propose(Entry::Assign { group: id.clone(), epoch: group.epoch, to, cause: group.cause });
}

/// Returns the reason to record for a move that the plan contains.
fn reason(why: &PlacementReason) -> MoveReason {
    match why {
        PlacementReason::Failback { .. } => MoveReason::Failback,
        PlacementReason::Checks { .. } => MoveReason::Checks,
        PlacementReason::Requested => MoveReason::Requested,
        _ => MoveReason::Constraints,
    }
}
