//! Decides when a node of a two-node cluster fences the other and continues alone
//! (docs/internals/safety.md, rules 12 and 15).
//!
//! ```text
//! pair ─ contact lost ─► wait ─► fence ─ verified ─► take tie-breaker ─ `alone` applied ─► alone
//!  ▲                      ▲        │                                                         │
//!  │                      └────────┘ failed: retry after a pause                             │
//!  └──────────────── the other node is back and has the whole log: `pair` ◄──────────────────┘
//! ```
//!
//! Each step first updates the state machines below with what the node observes. Then [`duty`]
//! decides what the node does, and this file turns that into commands.
//!
//! | Module | Question |
//! | --- | --- |
//! | [`contact`] | Since when is the other node missing, and when is it powered on? |
//! | [`permission`] | May this node fence at all? |
//! | [`lone_start`] | May a node that boots alone start its groups? |
//! | [`turns`] | How long does this node wait before it fences? |
//! | [`fence`] | How far has the attempt to continue alone come? |
//! | [`rejoin`] | When are the two a pair again? |
//! | [`network`] | Without fence devices, when has the other node's lease ended? |
//! | [`rivalry`] | If both nodes are alone, whose log continues? |

use std::time::Duration;

use crate::{
    command::Command,
    entry::{Entry, TieBreakerEntry},
    ids::{Index, Nanos, VoterId},
    step::{context::Context, output::StepOutput},
    time::Instant,
};

pub(crate) mod agreed_lease;
mod contact;
mod duty;
mod fence;
mod lone_start;
mod network;
mod observations;
mod permission;
mod rejoin;
mod reunion;
mod rivalry;
#[cfg(test)]
pub(crate) mod tests;
mod turns;
mod types;
mod unfenced;

use self::{
    contact::Contact,
    duty::{Duty, Facts, Mode, in_maintenance},
    fence::Fence,
    lone_start::StartCheck,
    network::NetworkTieBreaker,
    observations::Observations,
    permission::{Permission, PermissionRequests},
    rejoin::Rejoin,
    rivalry::Rivalry,
    turns::Evidence,
};
pub use self::{
    fence::FenceAttempt,
    lone_start::LoneStart,
    network::{
        Beacon, BootRecord, Caretaker, Declaration, LeaseLimit, Merit, NetworkCommand, NetworkEvent, NetworkStatus,
        PartnerRecord, Records, Responder, Stance, acknowledgment_due, takeover_ns, takeover_time,
    },
    observations::{ClientProbe, ClientSide},
    types::{ConfirmationRefused, PairCommand, PairSettings, PairStatus},
};
pub use baton_protocol::raft::{ThirdVote, TieBreakerView};

/// The status of this node's groups.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalStatus {
    /// The agent is shutting down, and nothing runs here any longer.
    pub left: bool,
    /// Writes to a replicated disk are blocked until the other node is known to be gone.
    pub is_frozen: bool,
    /// This node has closed the gate of a group that the log still gives it.
    pub has_unserved_group: bool,
}

/// The state of one node of a pair.
#[derive(Clone, Debug, Default)]
pub(super) struct TwoNode {
    /// The newest log entry that was applied at the last step.
    applied: Index,
    contact: Contact,
    observations: Observations,
    permission: PermissionRequests,
    start: StartCheck,
    fence: Fence,
    /// When the next fence begins, if the last step has planned one.
    fence_at: Option<Instant>,
    rejoin: Rejoin,
    network: NetworkTieBreaker,
    /// Set if the network is the tie-breaker.
    limit: Option<LeaseLimit>,
    network_status: Option<NetworkStatus>,
    /// Since when this node has been unable to serve what it owns, or anything at all.
    unfit_since: Option<Nanos>,
    /// Since when this node's heartbeats have waived its right to take over.
    waived_at: Option<Nanos>,
    /// Whether a node that boots alone must not start its groups yet, because its partner may be serving them.
    pub(super) delays_barrier: bool,
    rivalry: Rivalry,
    reunion: reunion::Reunion,
}

impl TwoNode {
    pub(super) fn new(pair: Option<PairSettings>) -> Self {
        let records = pair.and_then(|pair| pair.network).unwrap_or_default();
        Self { network: NetworkTieBreaker::restore(records), ..Self::default() }
    }

    pub(super) fn step(&mut self, ctx: &Context<'_>, local: LocalStatus, out: &mut StepOutput<'_>) {
        let Some(pair) = ctx.pair() else { return self.end(ctx, out) };
        self.fence_at = None;
        self.observe_contact(ctx, pair.other);
        self.permission.request(ctx, Permission::wanted(ctx, pair.other, local.left), out);

        if pair.uses_network() {
            self.step_network(ctx, pair.other, local, out);
        } else {
            self.start.observe(lone_start::Facts::of(ctx, pair.other), &self.observations);
            if self.start.state() != LoneStart::Clear {
                return self.wait_before_start(pair, out);
            }
            let needs_probes = self.contact.is_lost() || ctx.state.owns_any(pair.other);
            if needs_probes && !ctx.view.tie_breaker.mine {
                self.observations.probe_client_network(pair, out);
            }
        }

        if let Some(command) = self.fence.take_tie_breaker(now(ctx)) {
            self.start.pass();
            out.push(Command::Pair(command));
            // The next view shows whether this node has the vote.
            return;
        }
        if !ctx.view.tie_breaker.mine {
            self.fence.on_tie_breaker_missing(now(ctx));
            if let Some(deadline) = self.fence.tie_breaker_deadline() {
                out.wake_at(deadline.as_nanos());
            }
        }

        let facts = Facts::of(ctx, pair, local, self.contact, self.fence.attempt());
        if facts.mode == Mode::Paired {
            self.rejoin.on_peer_not_ready();
        }
        match facts.duty() {
            Duty::Wait(_) => {}
            Duty::Leave if self.is_waiver_pending(ctx, pair.other) => out.wake_at(ctx.now + ctx.interval_ns()),
            Duty::Leave => announce_leaving(ctx, pair.other, out),
            Duty::Fence { lost_at } => self.fence_in_turn(ctx, pair, local, lost_at, out),
            Duty::DeclareAlone => self.declare_alone(ctx, pair.other, out),
            Duty::RunAlone => self.run_alone(ctx, pair.other, out),
            Duty::PowerOnPeer => self.power_on_peer_periodically(ctx, out),
        }
    }

    fn observe_contact(&mut self, ctx: &Context<'_>, other: VoterId) {
        let has_contact = ctx.has_contact(other);
        self.observations.set_contact(has_contact);
        if has_contact {
            self.contact = Contact::Present;
            self.fence.forget_failure();
        } else if !self.contact.is_lost() || self.applied != ctx.state.applied {
            // It takes a hold to notice the loss. A new entry needs both nodes, so it shows that the
            // other one was there just now, and both restart their turns.
            self.contact.on_lost(now(ctx).saturating_sub(hold(ctx)));
        }
        self.applied = ctx.state.applied;
    }

    /// Collects the evidence for which a node that starts alone waits. See [`LoneStart`].
    fn wait_before_start(&mut self, pair: PairSettings, out: &mut StepOutput<'_>) {
        if self.start.is_overruled() {
            // The next start has no permission, so it asks the other node and then learns its log.
            out.push(Command::Pair(PairCommand::Permit(false)));
            out.push(Command::Abort(
                "the other node continued without this one; the agent must restart to rejoin the cluster".into(),
            ));
            return;
        }
        self.observations.probe_client_network(pair, out);
        if self.start.state() != LoneStart::Probing {
            self.observations.query_power(pair, out);
        }
    }

    fn fence_in_turn(
        &mut self,
        ctx: &Context<'_>,
        pair: PairSettings,
        local: LocalStatus,
        lost_at: Instant,
        out: &mut StepOutput<'_>,
    ) {
        // Most losses of contact are over before it is worth running a fence agent.
        let query_at = lost_at + pair.early() / 4;
        out.wake_at(query_at.as_nanos());
        if now(ctx) >= query_at && !ctx.is_reachable(pair.other) && self.fence.failure().is_none() {
            self.observations.query_power(pair, out);
        }

        let evidence = Evidence::of(ctx, pair.other, local, &self.observations);
        let Some(turn) = turns::begins_at(pair, hold(ctx), lost_at, evidence) else { return };
        let due = turn.max(self.fence.retry_at());
        self.fence_at = Some(due);
        out.wake_at(due.as_nanos());
        if now(ctx) >= due {
            self.rejoin.on_fence(now(ctx));
            out.push(Command::Pair(self.fence.begin(ctx.view.tie_breaker.other_incarnation)));
        }
    }

    fn declare_alone(&self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        out.propose(Entry::TieBreaker(TieBreakerEntry::Alone {
            node: ctx.me(),
            other,
            incarnation: ctx.view.tie_breaker.other_incarnation,
            left: false,
            forced: matches!(self.fence.attempt(), FenceAttempt::TakingTieBreaker { forced: true, .. }),
            grace: self.grants_grace(ctx, other),
        }));
    }

    fn run_alone(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        let has_just_taken_over = matches!(self.fence.attempt(), FenceAttempt::TakingTieBreaker { .. });
        let has_fence_devices = self.limit.is_none();
        if has_just_taken_over && has_fence_devices && !self.contact.is_confirmed_off() {
            out.push(Command::Pair(PairCommand::PowerOn));
        }
        self.fence.on_alone();

        if ctx.leads() && is_back(ctx, other) {
            self.rejoin.on_peer_ready(now(ctx));
        } else {
            self.rejoin.on_peer_not_ready();
        }
        let Some(due) = self.rejoin.due() else { return };
        if !out.wait_until(due.as_nanos()) || !ctx.view.tie_breaker.mine {
            return;
        }
        if !has_whole_log(ctx, other) {
            // No event announces a new gate index.
            out.wake_at(ctx.now + ctx.interval_ns());
        } else if out.propose(Entry::TieBreaker(TieBreakerEntry::Pair)) {
            self.rejoin.on_paired(now(ctx));
        }
    }

    fn power_on_peer_periodically(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        self.contact.schedule_power_on(now(ctx));
        let Some(due) = self.contact.power_on_at() else { return };
        out.wake_at(due.as_nanos());
        if now(ctx) >= due {
            self.contact.on_powered_on(now(ctx));
            out.push(Command::Pair(PairCommand::PowerOn));
        }
    }

    /// Ends two-node operation. With a third voter, no node needs a fence to continue without the
    /// other.
    fn end(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        if ctx.settings.pair.is_some() {
            self.reset();
            self.permission.request(ctx, Permission::Drop, out);
        }
    }

    /// Forgets the other node. A late result from its fence device is ignored.
    pub(super) fn reset(&mut self) {
        let Self { mut observations, mut fence, permission, .. } = std::mem::take(self);
        observations.discard();
        fence.cancel();
        *self = Self { observations, fence, permission, ..Self::default() };
    }

    pub(super) fn on_client_probe(&mut self, now: Instant, number: u64, probe: ClientProbe) {
        self.observations.on_client_probe(now, number, probe);
    }

    pub(super) fn on_network_event(&mut self, event: NetworkEvent) {
        if self.limit.is_some() {
            self.network.on_event(event);
        }
    }

    pub(super) fn on_power_state(&mut self, now: Instant, number: u64, off: bool) {
        self.observations.on_power_state(now, number, off);
    }

    pub(super) fn on_power_off(&mut self, now: Instant, number: u64, outcome: Result<(), String>) {
        self.fence.on_power_off(now, number, outcome);
    }

    pub(super) fn on_tie_breaker_refused(&mut self, now: Instant, number: u64, why: String) {
        self.fence.on_tie_breaker_refused(now, number, why);
    }

    /// Handles an operator's confirmation that the other node is off. With `forced`, anything that
    /// it may have written alone since this node was last part of the pair is discarded.
    pub(super) fn on_power_off_confirmed(
        &mut self,
        ctx: &Context<'_>,
        forced: bool,
    ) -> Result<(), ConfirmationRefused> {
        if let Some(limit) = self.limit {
            return self.confirm_unfenced(ctx, limit.partner);
        }
        let tie_breaker = &ctx.view.tie_breaker;
        if !self.contact.is_lost() {
            return Err(ConfirmationRefused::Alive);
        }
        if tie_breaker.mine && self.start.state() == LoneStart::Clear {
            return Err(ConfirmationRefused::Alone);
        }
        if self.observations.client_probe.is_some_and(ClientProbe::found_vip) {
            return Err(ConfirmationRefused::Serving);
        }
        let may_be_behind = !tie_breaker.may_fence || tie_breaker.alone.is_some();
        if may_be_behind && !forced {
            return Err(ConfirmationRefused::Behind);
        }
        self.contact.on_confirmed_off();
        self.start.pass();
        if !tie_breaker.mine {
            self.fence.skip_device(tie_breaker.other_incarnation, may_be_behind);
        }
        Ok(())
    }

    pub(super) fn status(&self, ctx: &Context<'_>) -> Option<PairStatus> {
        let pair = ctx.pair()?;
        Some(PairStatus {
            other: pair.other,
            alone: ctx.state.alone.map(|alone| (alone.node, alone.left)),
            contact_lost_at: self.contact.lost_at(),
            attempt: self.fence.attempt(),
            failed: self.fence.failure().map(str::to_owned),
            may_fence: ctx.view.tie_breaker.may_fence,
            fence_at: self.fence_at,
            may_fence_early: self.may_fence_early(),
            maintenance: in_maintenance(ctx, pair.other),
            client_probe: self.observations.client_probe,
            network: pair.network.map(|_| self.network_status.unwrap_or_default()),
            split_at: self.rivalry.split_at,
            diverged_at: self.rivalry.diverged_at,
            lone_start: self.start.state(),
        })
    }

    pub(super) const fn lone_start(&self) -> LoneStart {
        self.start.state()
    }

    pub(super) const fn may_fence_early(&self) -> bool {
        self.observations.expects_proof()
    }
}

const fn now(ctx: &Context<'_>) -> Instant {
    Instant::from_nanos(ctx.now)
}

/// Returns the time that it takes to notice that heartbeats are missing.
fn hold(ctx: &Context<'_>) -> Duration {
    Duration::from_nanos(ctx.hold_ns())
}

fn announce_leaving(ctx: &Context<'_>, survivor: VoterId, out: &mut StepOutput<'_>) {
    out.propose(Entry::TieBreaker(TieBreakerEntry::Alone {
        node: survivor,
        other: ctx.me(),
        incarnation: ctx.incarnation(),
        left: true,
        forced: false,
        grace: false,
    }));
}

/// Whether the other node is in contact, and has its barrier in the log.
fn is_back(ctx: &Context<'_>, other: VoterId) -> bool {
    let Some(peer) = ctx.peer(other) else { return false };
    // The indexes of a node that is alone too are those of another log.
    ctx.has_contact(other) && !peer.is_alone && ctx.state.incarnation(other) == Some(peer.incarnation)
}

/// Every new entry makes this false for a moment, so no delay may depend on it.
fn has_whole_log(ctx: &Context<'_>, other: VoterId) -> bool {
    ctx.peer(other).is_some_and(|it| it.gate_index >= ctx.state.applied && it.log_index >= ctx.view.raft.log_index)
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
