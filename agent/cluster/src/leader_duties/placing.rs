//! Executes the placement plan by assigning and moving groups, and names successors in releases.

use std::collections::BTreeMap;

use super::{
    automatic_moves::AutomaticMoves,
    moves::{MoveSupervisor, propose_drained, propose_prepare},
};
use crate::{
    entry::{Cause, Entry, MoveReason},
    failover::rounds::STARTUP_GRACE,
    ids::{Epoch, GroupId, Nanos, VoterId},
    placement::{
        self, Constraints, PlacementReason, Plan,
        input::{Failback, PinReason},
    },
    protocol::Protocol,
    settings::{GroupSettings, MIGRATIONS_PER_NODE_MAX},
    state::GroupState,
    step::{context::Context, output::StepOutput},
    time::Instant,
};

#[derive(Clone, Debug, Default)]
pub(super) struct Placer {
    automatic_moves: AutomaticMoves,
    /// The successors named in releases that are not applied yet, each with the released epoch.
    /// They count as owners when other groups are placed.
    pending_successors: BTreeMap<GroupId, (Epoch, VoterId)>,
}

impl Placer {
    pub(super) fn record_owner_change(&mut self, now: Nanos, group: &GroupId, reason: MoveReason) {
        self.automatic_moves.record_owner_change(Instant::from_nanos(now), group, reason);
    }

    /// Discards what only a leader needs.
    pub(super) fn reset(&mut self) {
        self.automatic_moves.reset();
        self.pending_successors.clear();
    }

    pub(super) fn step(
        &mut self,
        ctx: &Context<'_>,
        moves: &MoveSupervisor,
        rounds_open: bool,
        out: &mut StepOutput<'_>,
    ) {
        if placement::needs_plan(ctx) {
            self.place(ctx, moves, rounds_open, out);
        } else {
            // No node is better now, so the time for which one was better must not count later.
            self.automatic_moves.observe(ctx, &BTreeMap::new());
        }
    }

    /// Proposes the steps of the plan that wait for nothing. Groups without an owner are assigned.
    /// Groups that must leave their node, or may fail back, begin to move.
    fn place(&mut self, ctx: &Context<'_>, moves: &MoveSupervisor, rounds_open: bool, out: &mut StepOutput<'_>) {
        let failback =
            |group: &GroupSettings| Failback::Due(self.automatic_moves.due(ctx, &group.id).map(|to| to.node));
        let input =
            placement::plan_input(ctx, None, |id, group| pin_reason(ctx, moves, rounds_open, id, group, out), failback);
        let plan = placement::plan(&input);
        let mut load = self.load(ctx);
        let mut leaving = migrations_by_source(ctx);
        for step in &plan.steps {
            let Some(group) = ctx.state.groups.get(&step.group) else { continue };
            if !step.waits.is_empty() {
                continue;
            }
            match (step.from, step.to) {
                (None, Some(to)) => propose_assign(ctx, &step.group, group, to, &mut load, out),
                (Some(from), Some(to)) => {
                    let migrates = migrates_live(ctx, &step.group);
                    let before = leaving.entry(from).or_default();
                    if !migrates || *before < MIGRATIONS_PER_NODE_MAX {
                        *before += usize::from(migrates);
                        let reason = move_reason(ctx, &plan, &step.group, from);
                        propose_prepare(ctx, &step.group, group, to, reason, out);
                    }
                }
                // The owner releases the group by itself.
                (_, None) => {}
            }
        }
        self.automatic_moves.observe(ctx, &plan.better);
        for id in plan.better.keys() {
            if let Some(due_at) = self.automatic_moves.due_at(ctx, id) {
                out.wake_at(due_at.as_nanos());
            }
            self.end_drain_that_blocks_escape(ctx, id, out);
        }
    }

    /// A group cannot move to a third node while it drains. New clients matter more than the
    /// remaining connections, so an escape ends the drain.
    fn end_drain_that_blocks_escape(&self, ctx: &Context<'_>, id: &GroupId, out: &mut StepOutput<'_>) {
        let Some(better) = self.automatic_moves.due(ctx, id) else { return };
        let Some(group) = ctx.state.groups.get(id) else { return };
        let Some(draining) = group.drain else { return };
        let may_move = ctx.state.stay_reason(id).is_none() && !ctx.is_cut_off(id, better.node);
        if better.is_escape && may_move && draining != better.node {
            propose_drained(id, group, draining, out);
        }
    }

    /// Returns how many groups each voter owns or is about to own.
    fn load(&mut self, ctx: &Context<'_>) -> BTreeMap<VoterId, usize> {
        let groups = &ctx.state.groups;
        self.pending_successors
            .retain(|id, (epoch, _)| groups.get(id).is_some_and(|g| g.epoch == *epoch && g.owner.is_some()));
        let mut load = placement::load(ctx);
        self.pending_successors.values().for_each(|(_, node)| *load.entry(*node).or_default() += 1);
        load
    }

    /// Names the next owner in a release, if this machine is the leader and would assign the group
    /// as soon as it is released.
    pub(super) fn add_successor(&mut self, ctx: &Context<'_>, entry: Entry) -> Entry {
        let Entry::Release { group, epoch, node, incarnation, reason, grace } = &entry else {
            return entry;
        };
        let known = ctx.state.groups.get(group).is_some_and(|g| g.epoch == *epoch && g.owner == Some(*node));
        let supported =
            ctx.state.voters.keys().all(|v| ctx.report(*v).is_some_and(|r| r.protocol >= Protocol::RELEASED));
        if !ctx.leads() || !ctx.started() || !known || !supported {
            return entry;
        }
        self.pending_successors.remove(group);
        let Some(to) = self.successor(ctx, group, *node, *reason) else {
            return entry;
        };
        self.pending_successors.insert(group.clone(), (*epoch, to));
        Entry::ReleaseTo {
            group: group.clone(),
            epoch: *epoch,
            node: *node,
            incarnation: *incarnation,
            reason: *reason,
            to,
            grace: *grace,
        }
    }

    /// Chooses the next owner of a group that is being released. A group with constraints gets none
    /// here and is placed after its release, because several releases may be in flight.
    fn successor(&mut self, ctx: &Context<'_>, id: &GroupId, owner: VoterId, cause: Cause) -> Option<VoterId> {
        let settings = ctx.settings.group(id).filter(|g| g.constraints == Constraints::default())?;
        let load = self.load(ctx);
        let others = |other: &GroupId, _: &GroupState| (other != id).then_some(PinReason::Round);
        let mut input = placement::plan_input(ctx, Some(owner), others, |_| Failback::Off);
        for (node, planned) in &mut input.nodes {
            planned.load = load.get(node).copied().unwrap_or(0);
        }
        let step = placement::plan(&input).steps.into_iter().find(|s| s.group == *id && s.waits.is_empty())?;
        let settled = ctx.now >= ctx.detector.start + STARTUP_GRACE || interrupts_service(cause);
        step.to.filter(|to| settled || !placement::awaits_better(ctx, settings, *to, &load))
    }
}

/// Returns why a group that has an owner is not moved automatically now.
fn pin_reason(
    ctx: &Context<'_>,
    moves: &MoveSupervisor,
    rounds_open: bool,
    id: &GroupId,
    group: &GroupState,
    out: &mut StepOutput<'_>,
) -> Option<PinReason> {
    let owner = group.owner?;
    if group.movement.is_some() {
        return None;
    }
    if rounds_open {
        return Some(PinReason::Round);
    }
    if let Some(until) = moves.paused_until(ctx, id) {
        out.wake_at(until);
        return Some(PinReason::Paused);
    }
    if !ctx.is_reachable(owner) {
        return Some(PinReason::OwnerUnreachable);
    }
    // The group waits until its last move has drained.
    group.drain.map(PinReason::Draining)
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

/// Whether a group had been running until it lost its owner. It then waits for no better node, even if the leader has
/// just started.
const fn interrupts_service(cause: Cause) -> bool {
    !matches!(cause, Cause::Initial | Cause::Restart)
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
    let has_just_lost_owner =
        interrupts_service(group.cause) && ctx.state.voters.get(&ctx.me()).is_some_and(|me| group.since > me.barrier);
    if ctx.now < settled && !has_just_lost_owner && placement::awaits_better(ctx, settings, to, load) {
        out.wake_at(settled);
        return;
    }
    *load.entry(to).or_default() += 1;
    out.propose(Entry::Assign { group: id.clone(), epoch: group.epoch, to, cause: group.cause });
}

/// Returns the reason to record for a move that the plan contains.
fn move_reason(ctx: &Context<'_>, plan: &Plan, id: &GroupId, from: VoterId) -> MoveReason {
    let Some(place) = plan.places.get(id) else { return MoveReason::Unspecified };
    let is_escape = plan.better.get(id).is_some_and(|better| better.is_escape);
    match place.why {
        PlacementReason::Checks { .. } if is_escape && ctx.is_last_choice(id, from) => MoveReason::Impaired,
        PlacementReason::Checks { .. } if is_escape => MoveReason::Checks,
        PlacementReason::Checks { .. } | PlacementReason::Failback { .. } => MoveReason::Failback,
        PlacementReason::Requested => MoveReason::Requested,
        _ => MoveReason::Constraints,
    }
}
