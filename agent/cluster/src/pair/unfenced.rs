//! Connects the [network tie-breaker](super::network) to the core, and ends a split brain.

use std::cmp::Reverse;

use super::{
    FenceAttempt, LeaseLimit, LoneStart, PairCommand, ThirdVote, TwoNode,
    network::{Partner, Situation},
};
use crate::{
    command::{ClusterEvent, Command},
    failover::grace,
    ids::{Index, VoterId},
    step::{context::Context, output::StepOutput},
};

/// The reason of the [`Command::Abort`] after which the agent starts again by itself.
pub const REJOIN: &str = "both nodes have run alone; restarting to take the other node's state";

impl TwoNode {
    pub(crate) const fn lease_limit(&self) -> Option<LeaseLimit> {
        self.limit
    }

    /// Returns the node whose heartbeats must not be acknowledged.
    pub(crate) fn withheld(&self, ctx: &Context<'_>) -> Option<VoterId> {
        let other = self.limit?.partner;
        (is_gone(ctx, other) || ctx.view.tie_breaker.mine || self.attempt != FenceAttempt::None).then_some(other)
    }

    /// Returns the partner's bit if no probe target answers, so that this node could not continue alone.
    pub(crate) fn without_target_mask(&self) -> u16 {
        let lacks_target = self.network.last_result.is_some_and(|probe| probe.client_side != super::ClientSide::Proven);
        self.limit.filter(|_| lacks_target).map_or(0, |limit| limit.partner.bit())
    }

    pub(super) fn step_network(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        let (peer, tie_breaker) = (ctx.peer(other).copied().unwrap_or_default(), &ctx.view.tie_breaker);
        let situation = situation(ctx, other);
        let decision = self.network.step(&situation);
        let limit = *self.limit.insert(self.network.limit(&situation));
        out.wake_at(decision.wake_at);
        out.wake_at_expiry(ctx.heartbeat_timeout_at(other));
        if let Some(number) = decision.probe {
            out.push(Command::Pair(PairCommand::ProbeClientNetwork(number)));
        }
        // The restart helper must keep the lease until this agent can renew it.
        let awaits_probe = situation.has_inherited_lease && ctx.now >= limit.until(peer.lease_basis, peer.is_alone);
        self.lone_start = if awaits_probe && is_gone(ctx, other) { LoneStart::Probing } else { LoneStart::Clear };

        // A partner with another configuration, or with a third member, has other ways to a lease.
        let has_third = ctx.others().any(|member| member != other && ctx.is_reachable(member));
        let is_only_pair = tie_breaker.third == ThirdVote::TieBreaker
            && (!has_third || (ctx.state.keeps_own_lease() && ctx.view.raft.log_index <= ctx.state.applied));
        let is_idle = !tie_breaker.mine && self.attempt == FenceAttempt::None && ctx.now >= self.retry_at;
        if decision.may_take_over && is_idle && is_only_pair && (peer.limits_lease || !peer.holds_lease) {
            self.number += 1;
            self.attempt =
                FenceAttempt::Fenced(self.number, tie_breaker.other_incarnation, tie_breaker.alone.is_some());
        }
        self.end_split_brain(ctx, other, out);
    }

    /// If both nodes are alone, one closes its gates and restarts. It sets its log aside only when the
    /// other confirms that it is still alone, so they cannot both do that.
    fn end_split_brain(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        let rival = ctx.peer(other).filter(|peer| peer.is_alone && ctx.view.tie_breaker.mine && !is_gone(ctx, other));
        let Some(rival) = rival else {
            if self.rival_since.take().is_some() {
                self.split_at = Some(ctx.now);
                out.record(ClusterEvent::SplitBrainEnded(other));
                for (id, _) in ctx.state.groups.iter().filter(|(_, group)| group.owner == Some(ctx.me())) {
                    out.push(Command::Announce { group: id.clone() });
                }
            }
            return;
        };
        // The winner must have seen this node's heartbeats too.
        let due = *self.rival_since.get_or_insert(ctx.now) + 3 * ctx.interval_ns();
        out.wake_at(due);
        let is_weaker = (ctx.holds_lease(ctx.me()), ctx.view.raft.term, Reverse(ctx.me()))
            < (rival.holds_lease, rival.term, Reverse(other));
        if is_weaker && ctx.now >= due {
            out.push(Command::Pair(PairCommand::Permit(false)));
            out.push(Command::Abort(REJOIN.to_owned()));
        }
    }

    /// Whether the other node keeps its connections when this one continues alone (rule 13).
    pub(super) fn grants_grace(&self, ctx: &Context<'_>, other: VoterId) -> bool {
        self.limit.is_some()
            && !self.confirmed_off
            && !grace::groups_of(ctx, other).is_empty()
            && ctx.reports.get(&other).is_some_and(|report| report.routers.is_empty())
    }
}

fn is_gone(ctx: &Context<'_>, other: VoterId) -> bool {
    ctx.now >= ctx.heartbeat_timeout_at(other) || ctx.is_hung(other)
}

fn situation(ctx: &Context<'_>, other: VoterId) -> Situation {
    let (peer, tie_breaker) = (ctx.peer(other).copied().unwrap_or_default(), &ctx.view.tie_breaker);
    let partner = if is_gone(ctx, other) {
        Partner::Gone { released: (peer.floor == Index::MAX).then(|| peer.last_acknowledged.max(ctx.detector.start)) }
    } else if peer.cannot_reach_me || peer.is_alone || peer.last_seen == 0 {
        Partner::Heard
    } else if peer.last_seen > peer.lease_basis + ctx.hold_ns() / 2
        && (peer.leader.is_none() || Some(peer.incarnation) != ctx.state.incarnation(other))
    {
        Partner::Starting { seen: peer.last_seen }
    } else if ctx.started() && tie_breaker.alone.is_none() && peer.gate_index >= peer.floor {
        Partner::Paired
    } else {
        Partner::Heard
    };
    Situation {
        now: ctx.now,
        lease: ctx.settings.timing.lease_ns.max(ctx.state.longest_lease_ns()),
        hold: ctx.hold_ns(),
        other,
        partner,
        acknowledged: peer.lease_basis,
        partner_is_alone: peer.is_alone,
        is_alone: tie_breaker.mine,
        has_inherited_lease: !ctx.started() && ctx.holds_lease(ctx.me()),
    }
}
