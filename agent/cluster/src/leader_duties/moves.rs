//! Supervises planned moves and drains, and ends those that cannot continue.

use std::collections::BTreeMap;

use crate::{
    backoff::Backoff,
    entry::{AbortReason, Entry, MoveReason},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, VoterId},
    settings::PREPARE_TIMEOUT,
    state::{GroupState, Movement},
    step::{context::Context, output::StepOutput},
};

const MOVE_TIMEOUT: Nanos = 2_000 * MILLISECOND;
const QUEUE_WAIT_MAX: Nanos = 30_000 * MILLISECOND;
/// How long a target may refuse the group without giving a reason. It does so while it stops the
/// group, if its drain ends just as a move back begins.
const TARGET_STOP_TIMEOUT: Nanos = 1_000 * MILLISECOND;
/// The pause after an aborted move, which doubles with each further abort.
const MOVE_PAUSE: Backoff<Nanos> = Backoff { first: 1_000 * MILLISECOND, longest: 16_000 * MILLISECOND };
const DRAIN_TIMEOUT: Nanos = 2_000 * MILLISECOND;

#[derive(Clone, Debug, Default)]
pub(super) struct MoveSupervisor {
    /// When the current step of each planned move was first seen.
    moves: BTreeMap<GroupId, MoveProgress>,
    /// When a step of any planned move was last committed.
    advanced_at: Nanos,
    /// The groups whose last planned move was aborted.
    paused: BTreeMap<GroupId, MoveBackoff>,
    /// The groups whose draining node is unreachable, and since when.
    drain_unreachable_since: BTreeMap<GroupId, Nanos>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MoveProgress {
    id: Index,
    ready: bool,
    since: Nanos,
}

/// No automatic move of the group begins before `until`. The next pause in the same epoch is
/// longer, unless no move was attempted for a long time.
#[derive(Clone, Copy, Debug)]
struct MoveBackoff {
    epoch: Epoch,
    until: Nanos,
    length: Nanos,
}

impl MoveBackoff {
    fn is_remembered(&self, now: Nanos) -> bool {
        now < self.until.saturating_add(self.length + 2 * PREPARE_TIMEOUT)
    }
}

impl MoveSupervisor {
    /// Notes the progress of the moves, and starts a pause if an entry aborts one.
    pub(super) fn applied(&mut self, now: Nanos, entry: &Entry) {
        if matches!(entry, Entry::Ready { .. } | Entry::Diverted { .. }) {
            self.advanced_at = now;
        }
        if let Entry::Abandon { group, epoch, .. } = entry {
            let before = self.paused.get(group).filter(|pause| pause.epoch == *epoch);
            let length = MOVE_PAUSE.after(before.map_or(0, |pause| pause.length));
            self.paused.insert(group.clone(), MoveBackoff { epoch: *epoch, until: now.saturating_add(length), length });
        }
    }

    pub(super) fn step(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        for (id, group) in &ctx.state.groups {
            self.end_drain_if_unreachable(ctx, id, group, out);
            if let (Some(_), Some(movement)) = (group.owner, group.movement) {
                self.abort_move_if_stuck(ctx, id, group, &movement, out);
            }
        }
        self.moves.retain(|id, _| is_moving(ctx, id));
        // A failing move may take minutes to be aborted, and its pause must be remembered until
        // then.
        self.paused.retain(|id, pause| is_moving(ctx, id) || pause.is_remembered(ctx.now));
    }

    /// Returns the end of the pause during which the group is not moved automatically.
    pub(super) fn paused_until(&self, ctx: &Context<'_>, id: &GroupId) -> Option<Nanos> {
        self.paused.get(id).map(|pause| pause.until).filter(|until| *until > ctx.now)
    }

    /// Aborts a planned move that cannot continue or has timed out.
    fn abort_move_if_stuck(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        group: &GroupState,
        m: &Movement,
        out: &mut StepOutput<'_>,
    ) {
        let now = MoveProgress { id: m.id, ready: m.ready, since: ctx.now };
        let progress = self.moves.entry(id.clone()).or_insert(now);
        if (progress.id, progress.ready) != (m.id, m.ready) {
            *progress = now;
        }
        // The owner must stop exclusive resources first, which extends the timeout.
        let assignment = ctx.settings.group(id).map_or(0, |group| group.assignment_timeout);
        let timeout = if m.ready { MOVE_TIMEOUT } else { PREPARE_TIMEOUT + assignment };
        // A move that waits behind those of other groups is not stuck.
        let since = progress.since.max(self.advanced_at.min(progress.since + QUEUE_WAIT_MAX));
        let deadline = since + ctx.with_commits(timeout, 2) + ctx.settings.exclusive_stop_timeout(id).unwrap_or(0);
        out.wake_at(deadline);
        let target = ctx.report(m.to);
        out.wake_at(progress.since + TARGET_STOP_TIMEOUT);
        let has_reason = target.is_some_and(|r| r.unready_reason(id).is_some() && !r.degraded.contains(id));
        let may_be_stopping = !m.ready && !has_reason && ctx.now < progress.since + TARGET_STOP_TIMEOUT;
        let why = if ctx.state.incarnation(m.to) != Some(m.to_incarnation)
            || ctx.state.incarnation(m.from) != Some(m.from_incarnation)
            || target.is_some_and(|r| !r.ready)
        {
            AbortReason::Restart
        } else if !ctx.is_reachable(m.to) {
            AbortReason::Unreachable
        } else if target.is_some_and(|r| r.has_interface_down(id)) {
            AbortReason::InterfaceDown
        } else if target.is_some_and(|r| r.refuses(id)) && !may_be_stopping {
            AbortReason::Ineligible
        } else if ctx.now >= deadline {
            AbortReason::TimedOut
        } else {
            return;
        };
        out.propose(Entry::Abandon { group: id.clone(), epoch: group.epoch, movement: m.id, why });
    }

    /// Ends a drain whose node has been unreachable for a long time, because nothing serves its
    /// flows any longer. The owner does this sooner, unless there is none or its version is older.
    fn end_drain_if_unreachable(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        group: &GroupState,
        out: &mut StepOutput<'_>,
    ) {
        let Some(node) = group.draining().filter(|node| !ctx.is_reachable(*node)) else {
            self.drain_unreachable_since.remove(id);
            return;
        };
        let over = *self.drain_unreachable_since.entry(id.clone()).or_insert(ctx.now)
            + DRAIN_TIMEOUT
            + ctx.settings.connection_grace(id);
        out.wake_at(over);
        if ctx.now >= over {
            propose_drained(id, group, node, out);
        }
    }
}

pub(super) fn is_moving(ctx: &Context<'_>, id: &GroupId) -> bool {
    ctx.state.groups.get(id).is_some_and(|group| group.movement.is_some())
}

pub(super) fn propose_drained(id: &GroupId, group: &GroupState, node: VoterId, out: &mut StepOutput<'_>) {
    out.propose(Entry::Drained { group: id.clone(), epoch: group.epoch, node, summary: None });
}

/// Begins a planned move, unless clients cannot reach the target or the state would reject it now.
/// Proposing it repeatedly would keep renewing the voters' Raft leases for this leader, so that no
/// other voter could replace it.
pub(super) fn propose_prepare(
    ctx: &Context<'_>,
    id: &GroupId,
    group: &GroupState,
    to: VoterId,
    reason: MoveReason,
    out: &mut StepOutput<'_>,
) {
    if ctx.is_cut_off(id, to) {
        return;
    }
    // An operator's command to clear the node was checked against the targets when it was given.
    let is_evacuation = group.owner.is_some_and(|owner| {
        ctx.state.banned(id, owner) || ctx.state.voters.get(&owner).is_some_and(|member| member.standby)
    });
    // A degraded target is better than a faulty owner, and than stopping a group that follows another one.
    let forced = is_evacuation || reason.is_fault() || reason == MoveReason::Constraints;
    if !forced && ctx.report(to).is_some_and(|report| report.degraded.contains(id)) {
        return;
    }
    if let Some(entry) = prepare_entry(ctx, id, group, to, reason, forced) {
        out.propose(entry);
    }
}

pub(crate) fn prepare_entry(
    ctx: &Context<'_>,
    id: &GroupId,
    group: &GroupState,
    to: VoterId,
    reason: MoveReason,
    forced: bool,
) -> Option<Entry> {
    ctx.state.check_assignable(id, to).ok()?;
    Some(Entry::Prepare {
        group: id.clone(),
        epoch: group.epoch,
        to,
        to_incarnation: ctx.state.incarnation(to)?,
        reason,
        forced,
    })
}
