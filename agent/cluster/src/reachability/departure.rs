//! Decides when an owner that clients cannot reach gives up its group.
//!
//! While another node is better off, the owner passes through the [`Phase`]s in order. It starts over
//! if its own finding changes, and stays as soon as no node is better off.

use std::{collections::BTreeMap, time::Duration};

use super::{Finding, Verdict};
use crate::{
    admin::validation::validate_request,
    backoff::Backoff,
    entry::{Entry, MoveReason},
    ids::{Epoch, GroupId, VoterId},
    leader_duties::moves::prepare_entry,
    message::AdminRequest,
    mutations::Mutation,
    placement,
    state::GroupState,
    step::{context::Context, output::StepOutput},
    time::Instant,
};

/// How long another node must have been better off. The owner's report makes the other nodes repeat
/// their tests, so a fault that affects them too is known by then.
const DELAY: Duration = Duration::from_millis(350);
/// The same for a group with storage or a database, whose move costs more than a brief outage.
const STATEFUL_DELAY: Duration = Duration::from_millis(2_500);
/// The same while clients are still served. A routing daemon restarts within this time.
const STALE_ROUTE_DELAY: Duration = Duration::from_secs(30);
/// How long the next owner must have been reachable, if this node has to leave the group repeatedly.
/// This slows a group down that alternates between faulty nodes, but never delays a move to a sound one.
const DAMPING: Backoff<Duration> = Backoff { first: DELAY, longest: Duration::from_secs(10) };
const DAMPING_RESET_AFTER: Duration = Duration::from_secs(30);
/// How long a planned move is tried before the group is released instead.
const MOVE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) enum Departure {
    /// The node can still send to its clients, so their connections drain.
    Move(Box<Entry>),
    Release,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Staying,
    /// The delay is running.
    Waiting,
    /// A planned move is tried.
    Moving,
    /// A planned move is impossible, or has not succeeded in time.
    Releasing,
}

/// A fault of this owner that another node does not have.
#[derive(Clone, Copy, Debug)]
struct Reason {
    epoch: Epoch,
    finding: Finding,
    better_node: VoterId,
    is_stateful: bool,
    heartbeat_interval: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
enum Plan {
    #[default]
    Stay,
    Leave {
        epoch: Epoch,
        finding: Finding,
        at: Instant,
    },
}

#[derive(Clone, Copy, Debug)]
struct LastDeparture {
    epoch: Epoch,
    at: Instant,
    /// The [`DAMPING`] of a departure that follows soon.
    damping: Duration,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct DepartureTimer {
    plan: Plan,
    last: Option<LastDeparture>,
    /// When each other node was last seen to be unreachable for clients.
    cut_off_at: BTreeMap<VoterId, Instant>,
}

impl DepartureTimer {
    /// `running` is the group while it runs on this node.
    pub(crate) fn step(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        running: Option<&GroupState>,
        out: &mut StepOutput<'_>,
    ) -> Option<Departure> {
        let now = Instant::from_nanos(ctx.now);
        // Only the damping needs these times, so a node that has not left recently saves the work.
        if !self.damping(now).is_zero() {
            for node in ctx.others().filter(|node| ctx.is_cut_off(id, *node)) {
                self.cut_off_at.insert(node, now);
            }
        }
        let reason = running.and_then(|group| reason_to_leave(ctx, id, group));
        self.observe(now, reason);
        if let Plan::Leave { at, .. } = self.plan {
            out.wake_at(at.as_nanos());
            out.wake_at((at + MOVE_TIMEOUT).as_nanos());
        }

        let group = running?;
        let reason = reason?;
        let phase = self.phase(now);
        if matches!(phase, Phase::Staying | Phase::Waiting) || group.movement.is_some() {
            return None;
        }
        self.record_departure(now, group.epoch);

        let request = AdminRequest::Move { group: id.clone(), to: reason.better_node, force: false };
        if phase == Phase::Moving && validate_request(ctx, &request).is_ok() {
            let entry = prepare_entry(ctx, id, group, reason.better_node, MoveReason::Unreachable, true)?;
            return Some(Departure::Move(entry.into()));
        }
        if reason.finding == Finding::StaleRoute {
            // Clients are still served, and a release would reset their connections.
            return None;
        }
        Some(Departure::Release)
    }

    fn observe(&mut self, now: Instant, reason: Option<Reason>) {
        let Some(reason) = reason else {
            self.plan = Plan::Stay;
            return;
        };
        if reason.finding == Finding::StaleRoute && self.phase(now) == Phase::Releasing {
            // This group is never released, so the planned move is tried again after another delay.
            self.plan = Plan::Stay;
        }
        match self.plan {
            Plan::Leave { epoch, finding, .. } if epoch == reason.epoch && finding == reason.finding => {}
            _ => {
                let at = now + self.delay(now, reason);
                self.plan = Plan::Leave { epoch: reason.epoch, finding: reason.finding, at };
            }
        }
    }

    fn phase(&self, now: Instant) -> Phase {
        match self.plan {
            Plan::Stay => Phase::Staying,
            Plan::Leave { at, .. } if now < at => Phase::Waiting,
            // Connections cannot drain through an interface that passes nothing.
            Plan::Leave { finding: Finding::Silent, .. } => Phase::Releasing,
            Plan::Leave { at, .. } if now < at + MOVE_TIMEOUT => Phase::Moving,
            Plan::Leave { .. } => Phase::Releasing,
        }
    }

    fn delay(&self, now: Instant, reason: Reason) -> Duration {
        let least = match reason.finding {
            Finding::StaleRoute => STALE_ROUTE_DELAY,
            _ if reason.is_stateful => STATEFUL_DELAY,
            _ => DELAY,
        };
        let damping_left = match self.cut_off_at.get(&reason.better_node) {
            Some(at) => self.damping(now).saturating_sub(now.since(*at)),
            None => Duration::ZERO,
        };
        // The other nodes need three intervals to notice that heartbeats are missing.
        least.max(damping_left) + 3 * reason.heartbeat_interval
    }

    fn damping(&self, now: Instant) -> Duration {
        match self.last {
            Some(last) if now < last.at + DAMPING_RESET_AFTER => last.damping,
            _ => Duration::ZERO,
        }
    }

    /// Increases the damping, once for each epoch.
    fn record_departure(&mut self, now: Instant, epoch: Epoch) {
        if self.last.is_some_and(|last| last.epoch == epoch) {
            return;
        }
        self.last = Some(LastDeparture { epoch, at: now, damping: DAMPING.after(self.damping(now)) });
    }
}

fn reason_to_leave(ctx: &Context<'_>, id: &GroupId, group: &GroupState) -> Option<Reason> {
    let own = ctx.evidence(id, ctx.me())?;
    let is_about_other_epoch = own.epoch.is_some_and(|epoch| epoch != group.epoch);
    if is_about_other_epoch || !ctx.holds_lease(ctx.me()) || ctx.settings.mutations.has(Mutation::StayCutOff) {
        return None;
    }
    let better_node = best_alternative(ctx, id, group, own.finding)?;
    if ctx.state.stay_reason(id).is_some() {
        // An operator holds the group in place, for example with maintenance mode.
        return None;
    }
    let settings = ctx.settings.group(id)?;
    Some(Reason {
        epoch: group.epoch,
        finding: own.finding,
        better_node,
        is_stateful: settings.storage || !settings.replicated.is_empty(),
        heartbeat_interval: Duration::from_nanos(ctx.interval_ns()),
    })
}

/// Returns the eligible node at which clients would do best, if they would do better than here.
fn best_alternative(ctx: &Context<'_>, id: &GroupId, group: &GroupState, own: Finding) -> Option<VoterId> {
    if own == Finding::NotDelivered && ctx.others().any(|node| ctx.finding(id, node) == Finding::FailedBefore) {
        // One move has not helped, so the diagnosis is wrong.
        return None;
    }
    let settings = ctx.settings.group(id)?;
    let skips_comparison = own == Finding::Silent && ctx.settings.mutations.has(Mutation::LeaveUncompared);
    ctx.others()
        .filter(|node| is_better_off(own, ctx.finding(id, *node), group.drain == Some(*node)) || skips_comparison)
        .filter(|node| placement::is_eligible(ctx, settings, *node))
        .filter(|node| placement::violated_constraints(ctx, settings, *node).is_empty())
        // The previous owner comes first, because it still has connections.
        .max_by_key(|node| (group.draining() == Some(*node), ctx.finding(id, *node).verdict(), settings.score(*node)))
}

/// Whether a standby with the finding `other` is better off than an owner with the finding `own`.
fn is_better_off(own: Finding, other: Finding, other_is_draining: bool) -> bool {
    match (own, other) {
        // A fault that may have been repaired is better than one that is certain.
        (Finding::Silent | Finding::NoRoute, Finding::FailedBefore) => true,
        // Clients may still reach this owner, so the other node needs positive evidence.
        (Finding::Silent | Finding::StaleRoute, _) => other.verdict() == Verdict::Reachable,
        // The previous owner still has the address, even if it cannot call the provider either.
        (Finding::NotDelivered, Finding::ProviderFails) => other_is_draining,
        (Finding::NoRoute | Finding::NotDelivered, _) => other.verdict() != Verdict::Unreachable,
        // No other finding moves a group, not even a failed probe.
        _ => false,
    }
}

#[cfg(test)]
mod tests;
