//! Connects the [network tie-breaker](super::network) and the [rivalry](super::rivalry) to the core.

use std::{cmp::Reverse, time::Duration};

use super::{
    FenceAttempt, LeaseLimit, PairCommand, ThirdVote, TwoNode,
    duty::reaches_third_member,
    hold,
    network::{Partner, Situation, Takeover},
    now,
    rivalry::{Claim, Encounter, Overlap, Verdict},
};
use crate::{
    command::{ClusterEvent, Command},
    failover::grace,
    ids::{Index, VoterId},
    step::{context::Context, output::StepOutput},
    time::Instant,
    view::PeerView,
};

/// The reason of the [`Command::Abort`] after which the agent starts again by itself.
pub const REJOIN: &str = "both nodes have run alone; restarting to take the other node's state";

impl TwoNode {
    pub(super) fn step_network(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        let situation = situation(ctx, other);
        let decision = self.network.step(&situation);
        self.limit = Some(self.network.limit(&situation));
        if let Some(wake_at) = decision.wake_at {
            out.wake_at(wake_at.as_nanos());
        }
        out.wake_at_expiry(ctx.heartbeat_timeout_at(other));
        if let Some(number) = decision.probe {
            out.push(Command::Pair(PairCommand::ProbeClientNetwork(number)));
        }

        // The restart helper must keep the lease until this agent can renew it.
        let can_renew = situation.now < self.network.renews_until(&situation);
        self.start.set_awaits_probe(situation.has_inherited_lease && !can_renew && is_gone(ctx, other));

        let tie_breaker = &ctx.view.tie_breaker;
        let is_allowed = matches!(decision.takeover, Takeover::Allowed { .. }) && is_bound_by_limit(ctx, other);
        let is_idle = !tie_breaker.mine && self.fence.attempt() == FenceAttempt::None;
        if is_allowed && is_idle && situation.now >= self.fence.retry_at() {
            let may_be_behind = tie_breaker.alone.is_some();
            self.fence.skip_device(tie_breaker.other_incarnation, may_be_behind);
        }
        self.step_rivalry(ctx, other, out);
    }

    fn step_rivalry(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        if let Some(encounter) = encounter(ctx, other) {
            self.rivalry.on_rival(now(ctx), encounter);
        } else if let Some(overlap) = self.rivalry.on_no_rival(now(ctx)) {
            out.record(match overlap {
                Overlap::Proven => ClusterEvent::SplitBrainEnded(other),
                Overlap::Unknown => ClusterEvent::LogsDiverged(other),
            });
            // Clients may have learned the other node's MAC address.
            for (id, group) in &ctx.state.groups {
                if group.owner == Some(ctx.me()) {
                    out.push(Command::Announce { group: id.clone() });
                }
            }
        }
        match self.rivalry.verdict(now(ctx), Duration::from_nanos(ctx.interval_ns())) {
            Verdict::Stay => {}
            Verdict::WaitUntil(due) => out.wake_at(due.as_nanos()),
            Verdict::Yield => {
                out.push(Command::Pair(PairCommand::Permit(false)));
                out.push(Command::Abort(REJOIN.to_owned()));
            }
        }
    }

    pub(crate) const fn lease_limit(&self) -> Option<LeaseLimit> {
        self.limit
    }

    /// Returns the node whose heartbeats must not be acknowledged.
    pub(crate) fn withheld(&self, ctx: &Context<'_>) -> Option<VoterId> {
        let other = self.limit?.partner;
        let continues_alone = ctx.view.tie_breaker.mine || self.fence.attempt() != FenceAttempt::None;
        if is_gone(ctx, other) || continues_alone { Some(other) } else { None }
    }

    /// Returns the partner's bit if no probe target answers, so that this node could not continue alone.
    pub(crate) fn without_target_mask(&self) -> u16 {
        match (self.limit, self.network.last_result()) {
            (Some(limit), Some(probe)) if !probe.reached_target() => limit.partner.bit(),
            _ => 0,
        }
    }

    /// Whether the other node keeps its connections when this one continues alone (rule 13).
    pub(super) fn grants_grace(&self, ctx: &Context<'_>, other: VoterId) -> bool {
        self.limit.is_some()
            && !self.contact.is_confirmed_off()
            && !grace::groups_of(ctx, other).is_empty()
            && ctx.reports.get(&other).is_some_and(|report| report.routers.is_empty())
    }
}

fn is_gone(ctx: &Context<'_>, other: VoterId) -> bool {
    ctx.now >= ctx.heartbeat_timeout_at(other) || ctx.is_hung(other)
}

/// Whether waiting ends the partner's lease. A partner with another configuration, or with a third
/// member, has other ways to a lease.
fn is_bound_by_limit(ctx: &Context<'_>, other: VoterId) -> bool {
    let has_unlimited_lease = ctx.peer(other).is_some_and(|peer| peer.holds_lease && !peer.limits_lease);
    if has_unlimited_lease || ctx.view.tie_breaker.third != ThirdVote::TieBreaker {
        return false;
    }
    // An entry that is not applied yet may let a third member count for the lease.
    let third_cannot_count = ctx.state.keeps_own_lease() && ctx.view.raft.log_index <= ctx.state.applied;
    third_cannot_count || !reaches_third_member(ctx, other)
}

fn encounter(ctx: &Context<'_>, other: VoterId) -> Option<Encounter> {
    let peer = ctx.peer(other)?;
    let both_are_alone = peer.is_alone && ctx.view.tie_breaker.mine;
    if !both_are_alone || is_gone(ctx, other) {
        return None;
    }
    Some(Encounter {
        mine: Claim { holds_lease: ctx.holds_lease(ctx.me()), term: ctx.view.raft.term, id: Reverse(ctx.me()) },
        theirs: Claim { holds_lease: peer.holds_lease, term: peer.term, id: Reverse(other) },
        owns_groups: ctx.state.owns_any(ctx.me()),
    })
}

fn situation(ctx: &Context<'_>, other: VoterId) -> Situation {
    let peer = ctx.peer(other).copied().unwrap_or_default();
    Situation {
        now: now(ctx),
        lease: Duration::from_nanos(ctx.settings.timing.lease_ns.max(ctx.state.longest_lease_ns())),
        hold: hold(ctx),
        other,
        partner: partner(ctx, other, &peer),
        acknowledged: Instant::from_nanos(peer.lease_basis),
        partner_is_alone: peer.is_alone,
        is_alone: ctx.view.tie_breaker.mine,
        has_inherited_lease: !ctx.started() && ctx.holds_lease(ctx.me()),
    }
}

fn partner(ctx: &Context<'_>, other: VoterId, peer: &PeerView) -> Partner {
    if is_gone(ctx, other) {
        // Only an infinite floor makes it certain that the kernel sends no further acknowledgment.
        if peer.floor != Index::MAX {
            return Partner::Gone { released: None };
        }
        // The previous agent may have acknowledged heartbeats until this one started.
        let released = Instant::from_nanos(peer.last_acknowledged.max(ctx.detector.start));
        return Partner::Gone { released: Some(released) };
    }
    if peer.cannot_reach_me || peer.is_alone || peer.last_seen == 0 {
        return Partner::Heard;
    }
    let acknowledges_me = peer.last_seen <= peer.lease_basis + ctx.hold_ns() / 2;
    let has_started = peer.leader.is_some() && ctx.state.incarnation(other) == Some(peer.incarnation);
    if !acknowledges_me && !has_started {
        return Partner::Starting { seen: Instant::from_nanos(peer.last_seen) };
    }
    let is_acknowledged = peer.gate_index >= peer.floor;
    if ctx.started() && ctx.view.tie_breaker.alone.is_none() && is_acknowledged {
        Partner::Paired
    } else {
        Partner::Heard
    }
}
