//! Decides when a node of a two-node cluster fences the other and continues alone
//! (docs/internals/safety.md, rule 12).
//!
//! ```text
//! pair ─ contact lost ─► wait ─► fence ─ verified ─► take tie-breaker ─ `alone` applied ─► alone
//!  ▲                      ▲        │                                                         │
//!  │                      └────────┘ failed: retry after a pause                             │
//!  └──────────────── the other node is back and has the whole log: `pair` ◄──────────────────┘
//! ```

use crate::{
    backoff::Backoff,
    command::Command,
    entry::{AdminFlag, Entry, Scope, TieBreakerEntry},
    ids::{Index, MILLISECOND, Nanos, VoterId},
    mutations::Mutation,
    step::{context::Context, output::StepOutput},
};

mod lone_start;
mod network;
mod observations;
#[cfg(test)]
mod tests;
mod turns;
mod types;
mod unfenced;

pub use self::{
    lone_start::LoneStart,
    network::LeaseLimit,
    observations::{ClientProbe, ClientSide},
    types::{ConfirmationRefused, FenceAttempt, PairCommand, PairSettings, PairStatus, ThirdVote, TieBreakerView},
    unfenced::REJOIN,
};
use self::{observations::Observations, turns::Evidence};

/// The first and the longest pause after a failed fence.
const RETRY: Backoff<Nanos> = Backoff { first: 1_000 * MILLISECOND, longest: 30_000 * MILLISECOND };
/// How long the other node must have been healthy before the two are a pair again. The delay grows
/// from the minimum to the maximum if that node is flapping.
const REJOIN_DELAY: Backoff<Nanos> = Backoff { first: 250 * MILLISECOND, longest: 30_000 * MILLISECOND };
/// A pair that lasts this long does not count as flapping.
const STABLE_AFTER: Nanos = 600_000 * MILLISECOND;
/// After this long without contact, the other node is powered on in case it is off. This repeats at
/// the same interval.
const POWER_ON_INTERVAL: Nanos = 15_000 * MILLISECOND;

/// The status of this node's groups.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalStatus {
    /// The agent is shutting down, and nothing runs here any longer.
    pub left: bool,
    /// Writes to a replicated disk are blocked until the other node is known to be gone.
    pub is_frozen: bool,
}

/// The fencing state of one node of a pair.
#[derive(Clone, Debug, Default)]
pub(super) struct TwoNode {
    contact_lost_at: Option<Nanos>,
    /// The newest log entry that was applied at the last step.
    applied: Index,
    attempt: FenceAttempt,
    /// The number of the last attempt, which matches a result to its request.
    number: u64,
    /// Why the last fence failed.
    failed: Option<String>,
    pause: Nanos,
    retry_at: Nanos,
    /// If this node does not have the tie-breaker by this time, it has lost it again.
    tie_breaker_deadline: Nanos,
    permit_at: Nanos,
    observations: Observations,
    /// When the next fence begins, if one is planned.
    fence_at: Option<Nanos>,
    lone_start: LoneStart,
    /// Whether this run of the agent has established that the other node does not run alone.
    may_start: bool,
    /// Whether an operator has confirmed that the other node is off. It must stay off then.
    confirmed_off: bool,
    /// When the other node is powered on, unless it returns first.
    power_on_at: Option<Nanos>,
    healthy_since: Option<Nanos>,
    /// How long the other node must be healthy before it rejoins.
    rejoin_delay: Nanos,
    paired_at: Nanos,
    network: network::NetworkTieBreaker,
    /// Set if the network is the tie-breaker.
    limit: Option<LeaseLimit>,
    /// Since when both nodes have been alone, and when that last ended.
    rival_since: Option<Nanos>,
    split_at: Option<Nanos>,
}

impl TwoNode {
    pub(super) fn status(&self, ctx: &Context<'_>) -> Option<PairStatus> {
        let pair = ctx.pair()?;
        Some(PairStatus {
            other: pair.other,
            alone: ctx.state.alone.map(|alone| (alone.node, alone.left)),
            contact_lost_at: self.contact_lost_at,
            attempt: self.attempt,
            failed: self.failed.clone(),
            may_fence: ctx.view.tie_breaker.may_fence,
            fence_at: self.fence_at,
            may_fence_early: self.may_fence_early(),
            maintenance: in_maintenance(ctx, pair.other),
            client_probe: self.observations.client_probe.or(self.network.last_result),
            uses_network: pair.uses_network,
            split_at: self.split_at,
            lone_start: self.lone_start,
        })
    }

    pub(super) const fn lone_start(&self) -> LoneStart {
        self.lone_start
    }

    pub(super) const fn may_fence_early(&self) -> bool {
        self.observations.expects_proof()
    }

    pub(super) fn on_client_probe(&mut self, now: Nanos, number: u64, probe: ClientProbe) {
        self.observations.on_client_probe(now, number, probe);
        self.network.on_probe(number, probe);
    }

    pub(super) fn on_power_state(&mut self, now: Nanos, number: u64, off: bool) {
        self.observations.on_power_state(now, number, off);
    }

    /// Handles the result of a [`PairCommand::Fence`].
    pub(super) fn on_power_off(&mut self, now: Nanos, number: u64, outcome: Result<(), String>) {
        let FenceAttempt::Fencing(requested, incarnation) = self.attempt else { return };
        if requested != number {
            return;
        }
        match outcome {
            Ok(()) => {
                self.attempt = FenceAttempt::Fenced(number, incarnation, false);
                (self.failed, self.pause) = (None, 0);
            }
            Err(why) => self.fail(now, why),
        }
    }

    /// Handles an operator's confirmation that the other node is off. With `forced`, anything that
    /// it may have written alone since this node was last part of the pair is discarded.
    pub(super) fn on_power_off_confirmed(
        &mut self,
        ctx: &Context<'_>,
        forced: bool,
    ) -> Result<(), ConfirmationRefused> {
        let tie_breaker = &ctx.view.tie_breaker;
        if self.contact_lost_at.is_none() {
            return Err(ConfirmationRefused::Alive);
        }
        if tie_breaker.mine && self.lone_start == LoneStart::Clear {
            return Err(ConfirmationRefused::Alone);
        }
        if self
            .observations
            .client_probe
            .or(self.network.last_result)
            .is_some_and(|probe| probe.vip_answered == Some(true))
        {
            return Err(ConfirmationRefused::Serving);
        }
        let behind = !tie_breaker.may_fence || tie_breaker.alone.is_some();
        if behind && !forced {
            return Err(ConfirmationRefused::Behind);
        }
        (self.confirmed_off, self.may_start) = (true, true);
        if !tie_breaker.mine && !matches!(self.attempt, FenceAttempt::Fenced(..) | FenceAttempt::TakingTieBreaker(..)) {
            self.number += 1;
            self.attempt = FenceAttempt::Fenced(self.number, tie_breaker.other_incarnation, behind);
        }
        Ok(())
    }

    /// Handles the refusal of the tie-breaker, which means that the other node has restarted since
    /// it was fenced.
    pub(super) fn on_tie_breaker_refused(&mut self, now: Nanos, number: u64, why: String) {
        if matches!(self.attempt, FenceAttempt::TakingTieBreaker(taking, _) if taking == number) {
            self.fail(now, why);
        }
    }

    fn fail(&mut self, now: Nanos, why: String) {
        self.attempt = FenceAttempt::None;
        self.failed = Some(why);
        self.pause = RETRY.after(self.pause);
        self.retry_at = now + self.pause;
    }

    pub(super) fn step(&mut self, ctx: &Context<'_>, local: LocalStatus, out: &mut StepOutput<'_>) {
        let Some(pair) = ctx.pair() else { return self.end(ctx, out) };
        let contact = ctx.has_contact(pair.other);
        self.update_permission(ctx, pair.other, local.left && contact, out);
        self.observations.set_contact(contact);
        self.fence_at = None;
        let progressed = std::mem::replace(&mut self.applied, ctx.state.applied) != ctx.state.applied;
        if contact {
            (self.contact_lost_at, self.power_on_at, self.confirmed_off) = (None, None, false);
            (self.failed, self.pause, self.retry_at) = (None, 0, 0);
        } else {
            if progressed {
                // An entry needs both nodes, so the other one was there just now. Both restart
                // their turns.
                self.contact_lost_at = None;
            }
            // It takes a hold to notice the loss.
            self.contact_lost_at.get_or_insert(ctx.now.saturating_sub(ctx.hold_ns()));
        }
        if pair.uses_network {
            self.step_network(ctx, pair.other, out);
        } else if self.check_lone_start(ctx, pair, out) {
            return;
        } else if !ctx.view.tie_breaker.mine && (!contact || ctx.state.owns_any(pair.other)) {
            self.observations.probe_client_network(pair, out);
        }
        if let FenceAttempt::Fenced(number, incarnation, forced) = self.attempt {
            self.may_start = true;
            (self.attempt, self.tie_breaker_deadline) =
                (FenceAttempt::TakingTieBreaker(number, forced), ctx.now + RETRY.first);
            out.push(Command::Pair(PairCommand::TakeTieBreaker(number, incarnation, forced)));
            return;
        }
        let tie_breaker = &ctx.view.tie_breaker;
        if matches!(self.attempt, FenceAttempt::TakingTieBreaker(_, false)) && !tie_breaker.mine {
            out.wake_at(self.tie_breaker_deadline);
            if ctx.now >= self.tie_breaker_deadline {
                // The other node returned before this one was elected. The next loss of contact
                // needs a new fence.
                self.attempt = FenceAttempt::None;
            }
        }
        match ctx.state.alone {
            Some(alone) if alone.node == ctx.me() => self.step_alone(ctx, pair.other, out),
            _ if tie_breaker.mine => {
                // `alone` must be the first entry that is committed without the other node.
                if ctx.leads() && tie_breaker.alone != Some(ctx.me()) {
                    let forced = matches!(self.attempt, FenceAttempt::TakingTieBreaker(_, true));
                    let (node, other, incarnation, grace) =
                        (ctx.me(), pair.other, tie_breaker.other_incarnation, self.grants_grace(ctx, pair.other));
                    out.propose(Entry::TieBreaker(TieBreakerEntry::Alone {
                        node,
                        other,
                        incarnation,
                        left: false,
                        forced,
                        grace,
                    }));
                } else if tie_breaker.third == ThirdVote::Joint {
                    // If the third voter's log is longer, no leader can be elected until the other
                    // node is back.
                    self.power_on_peer_periodically(ctx, out);
                }
            }
            // Until the two are a pair again, this node is a follower and decides nothing.
            Some(_) => self.power_on_peer_periodically(ctx, out),
            None => self.step_paired(ctx, pair, local, out),
        }
    }

    /// Returns whether this node is starting alone and has to wait. See [`LoneStart`].
    fn check_lone_start(&mut self, ctx: &Context<'_>, pair: PairSettings, out: &mut StepOutput<'_>) -> bool {
        let settings = ctx.settings;
        self.may_start |= ctx.started() || !settings.adopted.is_empty();
        if self.may_start || ctx.view.tie_breaker.alone != Some(ctx.me()) {
            self.lone_start = LoneStart::Clear;
            return false;
        }
        let other_leads = ctx.peer(pair.other).is_some_and(|peer| peer.leader == Some(pair.other));
        if self.lone_start == LoneStart::Contested && ctx.is_reachable(pair.other) && other_leads {
            // The next start has no permission, so it asks the other node and then learns its log.
            out.push(Command::Pair(PairCommand::Permit(false)));
            out.push(Command::Abort(
                "the other node continued without this one; the agent must restart to rejoin the cluster".into(),
            ));
            return true;
        }
        self.lone_start =
            if self.contact_lost_at.is_some() { self.lone_start.next(&self.observations) } else { LoneStart::Clear };
        self.may_start = self.lone_start == LoneStart::Clear;
        if !self.may_start {
            self.observations.probe_client_network(pair, out);
            if self.lone_start != LoneStart::Probing {
                self.observations.query_power(pair, out);
            }
        }
        !self.may_start
    }

    /// Forgets the other node. A late result from its fence device is ignored.
    pub(super) fn reset(&mut self) {
        self.observations.discard();
        let observations = std::mem::take(&mut self.observations);
        *self = Self { number: self.number, permit_at: self.permit_at, observations, ..Self::default() };
    }

    /// Ends two-node operation. With a third voter, no node needs a fence to continue without the
    /// other.
    fn end(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        if ctx.settings.pair.is_none() {
            return;
        }
        self.reset();
        if ctx.view.tie_breaker.may_fence {
            self.set_permission(ctx, false, out);
        }
    }

    /// Obtains or drops the permission to fence. The permission means that both nodes have agreed
    /// on the local log since this machine booted.
    fn update_permission(&mut self, ctx: &Context<'_>, other: VoterId, left: bool, out: &mut StepOutput<'_>) {
        let started = ctx.started() || (ctx.mutated(Mutation::PermitUnstarted) && ctx.has_contact(other));
        // A node that stops keeps the permission unless it can tell the other node that it leaves.
        let wanted = started && !left && ctx.state.peer_running_alone(ctx.me()).is_none();
        // A restarted agent keeps the permission of its predecessor.
        if ctx.view.tie_breaker.may_fence == wanted || (!started && !left) {
            return;
        }
        self.set_permission(ctx, wanted, out);
    }

    fn set_permission(&mut self, ctx: &Context<'_>, wanted: bool, out: &mut StepOutput<'_>) {
        if ctx.now >= self.permit_at {
            self.permit_at = ctx.now + RETRY.first;
            out.push(Command::Pair(PairCommand::Permit(wanted)));
        }
        out.wake_at(self.permit_at);
    }

    fn step_alone(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        let fenced = matches!(self.attempt, FenceAttempt::TakingTieBreaker(..));
        if std::mem::take(&mut self.attempt) != FenceAttempt::None
            && fenced
            && !self.confirmed_off
            && self.limit.is_none()
        {
            out.push(Command::Pair(PairCommand::PowerOn));
        }
        if !ctx.leads() || !has_caught_up(ctx, other) {
            self.healthy_since = None;
            return;
        }
        let since = *self.healthy_since.get_or_insert(ctx.now);
        let at = since + self.rejoin_delay.max(REJOIN_DELAY.first);
        out.wake_at(at);
        if ctx.now >= at && ctx.view.tie_breaker.mine && out.propose(Entry::TieBreaker(TieBreakerEntry::Pair)) {
            self.paired_at = ctx.now;
        }
    }

    fn step_paired(&mut self, ctx: &Context<'_>, pair: PairSettings, local: LocalStatus, out: &mut StepOutput<'_>) {
        self.healthy_since = None;
        let tie_breaker = &ctx.view.tie_breaker;
        let Some(since) = self.contact_lost_at else {
            // The other node needs no fence if this one shuts down and has dropped its permission.
            // The entry must be in the other node's log first. If only this node had it, neither
            // could become the leader.
            if local.left && !tie_breaker.may_fence && ctx.view.raft.leader == Some(pair.other) {
                out.propose(leaving(ctx, pair.other));
            }
            return;
        };
        if self.attempt != FenceAttempt::None || tie_breaker.alone.is_some() || local.left || pair.uses_network {
            return;
        }
        if !tie_breaker.may_fence && !ctx.mutated(Mutation::FenceUnpermitted) {
            self.power_on_peer_periodically(ctx, out);
            return;
        }
        // While a third voter joins or leaves, a node that has fenced the other still needs the
        // third vote.
        let third_is_reachable = || ctx.others().any(|v| v != pair.other && ctx.is_reachable(v));
        if tie_breaker.third == ThirdVote::Joint && !third_is_reachable() {
            return;
        }
        if in_maintenance(ctx, pair.other) {
            return;
        }
        // Most losses of contact are over before it is worth running a fence agent.
        let query_at = since.saturating_add(pair.early_ns / 4);
        out.wake_at(query_at);
        if ctx.now >= query_at && !ctx.is_reachable(pair.other) && self.failed.is_none() {
            self.observations.query_power(pair, out);
        }
        let evidence = self.evidence(ctx, pair, local);
        let Some(delay) = turns::delay(pair, ctx.hold_ns(), evidence) else { return };
        // An owner that has responded since the backplane failed may merely be stalled now.
        let answered_at = self.observations.answered_at.filter(|_| !evidence.primary && !evidence.other_is_hung);
        let unanswered_at = answered_at.map_or(0, |at| at.saturating_add(pair.early_ns));
        let at = self.retry_at.max(since.saturating_add(delay)).max(unanswered_at);
        self.fence_at = Some(at);
        out.wake_at(at);
        if ctx.now >= at {
            // If the other node is flapping, it must be healthy for longer each time.
            let steady = ctx.now > self.paired_at.saturating_add(STABLE_AFTER);
            self.rejoin_delay = if steady { REJOIN_DELAY.first } else { REJOIN_DELAY.after(self.rejoin_delay) };
            self.number += 1;
            self.attempt = FenceAttempt::Fencing(self.number, tie_breaker.other_incarnation);
            out.push(Command::Pair(PairCommand::Fence(self.number)));
        }
    }

    fn evidence(&self, ctx: &Context<'_>, pair: PairSettings, local: LocalStatus) -> Evidence {
        let (mine, theirs) = (ctx.state.owned(ctx.me()), ctx.state.owned(pair.other));
        let primary = mine > theirs || (mine == theirs && ctx.me() < pair.other);
        let other_may_be_early = ctx.reports.get(&pair.other).is_none_or(|report| !report.never_fences_early);
        Evidence {
            primary,
            secondary_may_be_early: if primary { other_may_be_early } else { self.may_fence_early() },
            client_probe: self.observations.client_probe,
            other_is_off: self.observations.other_is_off,
            other_is_hung: ctx.is_hung(pair.other),
            settled: ctx.view.raft.log_index <= ctx.state.applied,
            frozen: local.is_frozen,
        }
    }

    /// Powers the other node on at intervals. This node can do nothing until the other is back, and
    /// the other may be off.
    fn power_on_peer_periodically(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        let paused = ctx.pair().is_some_and(|pair| pair.uses_network || in_maintenance(ctx, pair.other));
        if self.contact_lost_at.is_none() || self.confirmed_off || paused {
            return;
        }
        let at = *self.power_on_at.get_or_insert(ctx.now + POWER_ON_INTERVAL);
        out.wake_at(at);
        if ctx.now >= at {
            self.power_on_at = Some(ctx.now + POWER_ON_INTERVAL);
            out.push(Command::Pair(PairCommand::PowerOn));
        }
    }
}

/// Whether the cluster or one of the two nodes is in maintenance. No power is switched
/// automatically then.
fn in_maintenance(ctx: &Context<'_>, other: VoterId) -> bool {
    let scopes = [Scope::Cluster, Scope::Node(ctx.me()), Scope::Node(other)];
    scopes.into_iter().any(|scope| ctx.state.admin_flags.contains(&AdminFlag::Maintenance(scope)))
}

fn leaving(ctx: &Context<'_>, node: VoterId) -> Entry {
    let (other, incarnation) = (ctx.me(), ctx.incarnation());
    Entry::TieBreaker(TieBreakerEntry::Alone { node, other, incarnation, left: true, forced: false, grace: false })
}

/// Whether the other node is back, with its barrier in the log and the whole log on its disk.
fn has_caught_up(ctx: &Context<'_>, other: VoterId) -> bool {
    let begun = ctx.state.incarnation(other);
    let has_whole_log = |p: &super::view::PeerView| {
        Some(p.incarnation) == begun && p.gate_index >= ctx.state.applied && p.log_index >= ctx.view.raft.log_index
    };
    ctx.has_contact(other) && ctx.peer(other).is_some_and(has_whole_log)
}

/// Whether an entry may be proposed now.
///
/// Only barriers and tie-breaker entries may wait in a log that the other node does not receive.
/// Uncommitted entries make the roles uncertain, which delays fencing.
pub(super) fn may_propose(ctx: &Context<'_>, entry: &Entry) -> bool {
    let Some(pair) = ctx.pair() else { return true };
    match entry {
        Entry::Barrier { .. } | Entry::TieBreaker(_) => true,
        _ if ctx.state.alone.is_some_and(|alone| alone.node == ctx.me()) => true,
        _ => !ctx.view.tie_breaker.mine && ctx.has_contact(pair.other),
    }
}
