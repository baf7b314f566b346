//! Derives the inputs of the network tie-breaker and of the rivalry from the core's context.

use std::{cmp::Reverse, time::Duration};

use crate::{
    adaptation::Limits,
    health::eligibility::{Ineligibility, obstacles},
    ids::{Index, MILLISECOND, Nanos, VoterId},
    mutations::Mutation,
    pair::{
        LocalStatus, ThirdVote, TwoNode,
        duty::reaches_third_member,
        network::{Assurance, LogAccess, Partner, Situation, Stance, Terms},
        rivalry::{Claim, Encounter},
    },
    state::MembershipPhase,
    step::context::Context,
    time::HardwareInstant,
    view::PeerView,
};

/// The time that the channel gets to connect after the heartbeats have resumed.
const RECONNECT_TIME: Nanos = 1_500 * MILLISECOND;
/// A node serves nothing for a moment during every start and restart of a group.
const UNFIT_TIME: Nanos = 1_000 * MILLISECOND;

impl TwoNode {
    pub(super) fn situation(&self, ctx: &Context<'_>, other: VoterId, local: LocalStatus) -> Situation {
        let peer = ctx.peer(other).copied().unwrap_or_default();
        let configured = ctx.settings.timing.lease_ns;
        // Before its barrier, this node may not have applied a lease that its previous agent agreed to.
        let may_have_adapted = ctx.settings.timing.is_adaptive && !ctx.started();
        let assumed = if may_have_adapted { Limits::NETWORK_PAIR.ceiling } else { configured };
        let longest_lease = Duration::from_nanos(assumed.max(ctx.state.longest_lease_ns()));
        let has_inherited_lease = !ctx.started() && ctx.holds_lease(ctx.me());
        let owns_groups =
            if has_inherited_lease { !ctx.settings.adopted.is_empty() } else { ctx.state.owns_any(ctx.me()) };
        let is_unfit = self.unfit_since.is_some_and(|since| ctx.view.disk_hangs || ctx.now >= since + UNFIT_TIME);
        Situation {
            now: HardwareInstant::from_nanos(ctx.now.saturating_add_signed(-ctx.view.clock_lead)),
            boot_time: ctx.now,
            clock_gain: Duration::from_nanos(ctx.view.clock_gain),
            lease: Duration::from_nanos(if ctx.started() { ctx.own_lease_ns() } else { configured }),
            longest_lease,
            me: ctx.me(),
            other,
            partner: partner(ctx, other, &peer, longest_lease),
            last_seen: peer.arrived_at(),
            rest: ctx.view.rest,
            declaration: peer.current_declaration().filter(|_| !is_silent(ctx, other) && !ctx.is_hung(other)),
            acknowledged: peer.lease_basis,
            partner_is_alone: peer.is_alone,
            partner_is_old: peer.is_old_network_partner(),
            partner_lacks_target: ctx.report(other).is_some_and(|report| report.cannot_fence & ctx.me().bit() != 0),
            is_alone: self.continues_alone(ctx),
            owns_groups,
            last_delivery: ctx.view.last_delivery,
            is_unfit,
            log: if self.rivalry.has_lost() { LogAccess::Overruled } else { log_access(ctx, other, &peer) },
            is_leaving: local.left,
            has_inherited_lease,
        }
    }
}

fn is_silent(ctx: &Context<'_>, other: VoterId) -> bool {
    let is_heard_since_start = ctx.peer(other).is_some_and(|peer| peer.last_seen >= ctx.detector.start);
    if is_heard_since_start { ctx.now >= ctx.heartbeat_timeout_at(other) } else { !ctx.is_reachable(other) }
}

pub(super) fn is_gone(ctx: &Context<'_>, other: VoterId) -> bool {
    let declaration = ctx.peer(other).and_then(|peer| peer.declaration);
    is_silent(ctx, other) || ctx.is_hung(other) || declaration.is_some_and(|it| it.stance == Stance::Withdrawn)
}

/// Whether waiting ends the partner's lease. A partner with another configuration, or with a third
/// member, has other ways to a lease.
pub(super) fn is_bound_by_limit(ctx: &Context<'_>, other: VoterId) -> bool {
    let has_unlimited_lease = ctx.peer(other).is_some_and(|peer| peer.holds_lease && !peer.limits_lease);
    if has_unlimited_lease || ctx.view.tie_breaker.third != ThirdVote::TieBreaker {
        return false;
    }
    // An entry that is not applied yet may let a third member count for the lease.
    let third_cannot_count = ctx.state.keeps_own_lease() && ctx.view.raft.log_index <= ctx.state.applied;
    // A member that is being added would later acknowledge both nodes, even if it is unreachable now.
    let phase = ctx.state.change.changing_voter().map(|(_, phase)| phase);
    let is_growing = matches!(phase, Some(MembershipPhase::Admitted | MembershipPhase::Joining));
    third_cannot_count || !(is_growing || reaches_third_member(ctx, other))
}

pub(super) fn encounter(ctx: &Context<'_>, other: VoterId) -> Option<Encounter> {
    let peer = ctx.peer(other)?;
    if is_silent(ctx, other) || ctx.is_hung(other) {
        return None;
    }
    let report = ctx.reports.get(&other).filter(|it| it.incarnation == peer.incarnation && !ctx.disconnected(other));
    let is_rejected = report.is_some_and(|report| report.rejects_log);
    if !peer.is_alone || !(ctx.view.tie_breaker.mine || is_rejected) {
        return None;
    }
    let own_changes = ctx.own_changes();
    let their_changes = report.and_then(|report| report.changes);
    let is_old = peer.is_old_network_partner();
    Some(Encounter {
        mine: Claim {
            is_new_cluster: ctx.view.tie_breaker.rejects_log,
            changes: own_changes.filter(|_| !is_old),
            holds_lease: ctx.holds_lease(ctx.me()),
            term: ctx.view.raft.term,
            id: Reverse(ctx.me()),
        },
        theirs: Claim {
            is_new_cluster: is_rejected,
            changes: their_changes,
            holds_lease: peer.holds_lease,
            term: peer.term,
            id: Reverse(other),
        },
        is_complete: is_old || is_rejected || (own_changes.is_some() && their_changes.is_some()),
        owns_groups: ctx.state.owns_any(ctx.me()),
    })
}

/// `needs_partner` says that this node can commit nothing by itself, not even after a takeover.
pub(super) fn cannot_serve(ctx: &Context<'_>, local: LocalStatus, needs_partner: bool) -> bool {
    if !ctx.started() {
        (needs_partner && local.has_unserved_group) || (ctx.view.disk_hangs && !ctx.holds_lease(ctx.me()))
    } else if ctx.state.owns_any(ctx.me()) {
        local.has_unserved_group
    } else {
        !could_run_any_group(ctx)
    }
}

fn could_run_any_group(ctx: &Context<'_>) -> bool {
    use Ineligibility::{NoLease, NoReport, Restarting, StartingOrStopping, Unready};
    let ends_with_takeover =
        |it: &Ineligibility| matches!(it, NoLease | NoReport | Restarting | StartingOrStopping | Unready);
    ctx.settings.groups.iter().any(|group| obstacles(ctx, group, ctx.me()).iter().all(ends_with_takeover))
}

fn log_access(ctx: &Context<'_>, other: VoterId, peer: &PeerView) -> LogAccess {
    let has_settled = ctx.now >= ctx.detector.history(other).resumed_at.max(ctx.detector.start) + RECONNECT_TIME;
    if ctx.view.disk_hangs {
        LogAccess::DiskHangs
    } else if is_silent(ctx, other) || (has_settled && (peer.cannot_reach_me || ctx.disconnected(other))) {
        LogAccess::Separate
    } else {
        LogAccess::Shared
    }
}

fn partner(ctx: &Context<'_>, other: VoterId, peer: &PeerView, lease: Duration) -> Partner {
    if is_gone(ctx, other) {
        // Only an infinite floor makes it certain that the kernel sends no further acknowledgment.
        if peer.floor != Index::MAX {
            return Partner::Missing;
        }
        return Partner::Gone { is_silent: is_silent(ctx, other), assurance: assurance(ctx, other, peer, lease) };
    }
    let has_started = peer.leader.is_some() && ctx.state.incarnation(other) == Some(peer.incarnation);
    // Before its own barrier, this node's state may not show the partner's.
    if has_started || !ctx.started() || peer.cannot_reach_me || peer.is_alone {
        Partner::Present
    } else {
        Partner::Starting
    }
}

fn assurance(ctx: &Context<'_>, other: VoterId, peer: &PeerView, lease: Duration) -> Assurance {
    // Before this agent started, nothing listened for beacons.
    if peer.last_seen < ctx.detector.start {
        return Assurance::UNKNOWN;
    }
    if let Some(mut declaration) = peer.declaration {
        if ctx.mutated(Mutation::IgnoreProbeTime) {
            declaration.terms = Terms::default();
        }
        return declaration.assurance(lease, peer.is_alone);
    }
    // An earlier version has no extension once it has been acknowledged for a while.
    let Some(barrier_at) = ctx.detector.barrier_at else { return Assurance::UNKNOWN };
    let acknowledged_since = barrier_at.max(ctx.detector.history(other).resumed_at);
    let is_paired = ctx.view.tie_breaker.alone.is_none() && !peer.is_alone && !peer.cannot_reach_me;
    let is_acknowledged = peer.last_acknowledged >= acknowledged_since + ctx.hold_ns();
    if is_paired && is_acknowledged { Assurance::of_old_version(lease) } else { Assurance::UNKNOWN }
}
