//! Connects the [network tie-breaker](super::network) and the [rivalry](super::rivalry) to the core.

mod readings;

use std::time::Duration;

use self::readings::{cannot_serve, encounter, is_bound_by_limit, is_gone};
use super::{
    ConfirmationRefused, FenceAttempt, LeaseLimit, LocalStatus, NetworkCommand, PairCommand, TwoNode,
    acknowledgment_due, now,
    rivalry::{Overlap, Verdict},
};
use crate::{
    command::{ClusterEvent, Command},
    failover::{detector::track_since, grace},
    ids::VoterId,
    message::Message,
    mutations::Mutation,
    step::{context::Context, output::StepOutput},
    time::nanos,
};

impl TwoNode {
    pub(super) fn step_network(
        &mut self,
        ctx: &Context<'_>,
        other: VoterId,
        local: LocalStatus,
        out: &mut StepOutput<'_>,
    ) {
        self.step_rivalry(ctx, other, out);
        let partner_serves = self.network_status.is_some_and(|it| it.partner_serves || it.blocking_answer.is_some());
        let needs_partner = !self.continues_alone(ctx) && (partner_serves || !is_gone(ctx, other));
        track_since(&mut self.unfit_since, cannot_serve(ctx, local, needs_partner), ctx.now);
        let situation = self.situation(ctx, other, local);
        let decision = self.network.step(&situation);
        self.limit = Some(decision.limit);
        let status = self.network.status(&situation);
        self.network_status = Some(status);
        let reads_beacons = status.beacons_arrive || ctx.peer(other).is_some_and(|peer| peer.declaration.is_some());
        if let Some(wake_at) = decision.wake_at {
            out.wake_at(situation.boot_time_of(wake_at));
        }
        out.wake_at_expiry(ctx.heartbeat_timeout_at(other));
        // The heartbeat thread steps the core when this time is less than an interval away.
        let due =
            acknowledgment_due(nanos(situation.lease), situation.acknowledged, situation.last_seen, situation.rest);
        if due < ctx.now + ctx.interval_ns() {
            out.wake_at(due);
        }
        if ctx.own_lease_ns() < ctx.state.lease_ns && ctx.is_reachable(other) {
            // No event announces the acknowledgment that lets this node use the longer lease.
            out.wake_at(ctx.now + ctx.interval_ns());
        }
        for command in decision.commands {
            // The channel may still work where heartbeats and ARP do not.
            if let NetworkCommand::Beacon(beacon) = command
                && beacon.stance.is_some()
                && reads_beacons
            {
                out.push(Command::Send { to: other, message: Message::Beacon(beacon) });
            }
            out.push(Command::Pair(PairCommand::Network(command)));
        }
        if decision.has_outlasted_rival {
            self.record_rivalry(ctx, other, Overlap::Proven, out);
        }
        if decision.has_met_rival {
            self.reunion.on_rival(ctx.now);
        }
        self.reunion.step(ctx, other, out);

        // The restart helper must keep the lease until this agent can renew it.
        let can_renew = ctx.now < decision.limit.until(situation.acknowledged, situation.partner_is_alone);
        self.start.set_awaits_probe(situation.has_inherited_lease && !can_renew && !situation.partner.is_present());
        let has_listened = out.wait_until(ctx.detector.start + ctx.hold_ns());
        self.delays_barrier = situation.is_alone && !can_renew && (status.partner_serves || !has_listened);

        let is_allowed = decision.may_take_over && (is_bound_by_limit(ctx, other) || self.contact.is_confirmed_off());
        // Only the heartbeat thread renews a lease. A node that took over without it would keep its partner out.
        let could_serve = ctx.view.stalls.current_since.is_none();
        if is_allowed && could_serve && !situation.is_alone && now(ctx) >= self.fence.retry_at() {
            let may_be_behind = ctx.view.tie_breaker.alone.is_some();
            self.fence.skip_device(ctx.view.tie_breaker.other_incarnation, may_be_behind);
        }
        if decision.limit.declaration.waives {
            self.waived_at.get_or_insert(ctx.now);
        }
    }

    fn step_rivalry(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        if ctx.view.tie_breaker.is_contradicted {
            self.rivalry.concede(now(ctx), Duration::from_nanos(ctx.hold_ns()));
        } else if let Some(encounter) = encounter(ctx, other) {
            self.rivalry.on_rival(now(ctx), encounter);
        } else if let Some(overlap) = self.rivalry.on_no_rival(now(ctx)) {
            self.record_rivalry(ctx, other, overlap, out);
        }
        match self.rivalry.decide(now(ctx), Duration::from_nanos(ctx.hold_ns())) {
            Verdict::Stay => {}
            Verdict::WaitUntil(due) => out.wake_at(due.as_nanos()),
            Verdict::Yield => {
                out.push(Command::Pair(PairCommand::Permit(false)));
                out.push(Command::Rejoin);
            }
        }
    }

    fn record_rivalry(&mut self, ctx: &Context<'_>, other: VoterId, overlap: Overlap, out: &mut StepOutput<'_>) {
        if self.rivalry.record(now(ctx), overlap) {
            out.record(match overlap {
                Overlap::Proven => ClusterEvent::SplitBrainEnded(other),
                Overlap::Unknown => ClusterEvent::LogsDiverged(other),
            });
        }
        self.reunion.on_victory();
    }

    /// Lets this node serve without a target and despite answers for its VIPs, until its partner returns.
    pub(super) fn confirm_unfenced(&mut self, ctx: &Context<'_>, other: VoterId) -> Result<(), ConfirmationRefused> {
        let status = self.network_status.unwrap_or_default();
        if !is_gone(ctx, other) {
            return Err(ConfirmationRefused::Alive);
        }
        if status.partner_serves {
            return Err(ConfirmationRefused::SendsBeacons);
        }
        if ctx.view.tie_breaker.mine && ctx.holds_lease(ctx.me()) && !status.lacks_target {
            return Err(ConfirmationRefused::Alone);
        }
        self.contact.on_confirmed_off();
        self.network.confirm();
        Ok(())
    }

    /// Whether a stopping node must wait until its partner has received its waiver.
    pub(super) fn is_waiver_pending(&self, ctx: &Context<'_>, other: VoterId) -> bool {
        let acknowledged = ctx.peer(other).map_or(0, |peer| peer.lease_basis);
        self.network.has_waived() && self.waived_at.is_none_or(|declared| acknowledged <= declared + ctx.interval_ns())
    }

    fn continues_alone(&self, ctx: &Context<'_>) -> bool {
        ctx.view.tie_breaker.mine || self.fence.attempt() != FenceAttempt::None
    }

    /// Whether this node has taken over, although its partner has precedence and may be serving.
    pub(crate) fn is_overruled(&self, ctx: &Context<'_>) -> bool {
        ctx.view.tie_breaker.mine && self.network.gives_way(ctx.now) && !ctx.mutated(Mutation::AssignOverruled)
    }

    pub(crate) fn takeover_time(&self) -> Option<Duration> {
        self.network_status.map(|status| status.takeover_time)
    }

    pub(crate) fn has_slow_targets(&self) -> bool {
        self.network.has_slow_targets()
    }

    pub(crate) const fn lease_limit(&self) -> Option<LeaseLimit> {
        self.limit
    }

    /// Returns the node whose heartbeats must not be acknowledged.
    pub(crate) fn withheld(&self, ctx: &Context<'_>) -> Option<VoterId> {
        let other = self.limit?.partner;
        if is_gone(ctx, other) || self.continues_alone(ctx) { Some(other) } else { None }
    }

    /// Returns the partner's bit if no probe target answers, so that this node could not continue alone.
    pub(crate) fn without_target_mask(&self) -> u16 {
        match (self.limit, self.network_status) {
            (Some(limit), Some(status)) if status.lacks_target => limit.partner.bit(),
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
