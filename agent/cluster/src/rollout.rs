//! Decides what a member does next about revisions, new members and key rotations.
//!
//! Every member runs an [`Engine`]. It is level-triggered like the core: the progress is in the
//! replicated state and in the member's [`Installation`], and every [`Action`] can be repeated. An
//! agent that crashes or restarts therefore loses only its timers. All timers measure elapsed
//! time on this machine. Nothing here opens a gate or extends a lease.
//!
//! The engine decides *when* a member installs or undoes a revision, and [`installer`] decides *how*.

mod discarded;
mod health_gate;
pub mod installer;
mod record;
mod rotation;
#[cfg(test)]
mod tests;
mod types;

use std::time::Duration;

use self::health_gate::{GateStep, HealthGate};
pub use self::{
    discarded::Discarded,
    record::{Contents, Record, StartVerdict, WantedFile},
    types::{Action, Fitness, Installation, RevertCause},
};
use crate::{
    admin::validation::validate_request,
    backoff::Backoff,
    core::Core,
    entry::{Purpose, Revision, RevisionEntry, RolloutPlan},
    ids::{Role, VoterId},
    message::AdminRequest,
    step::context::Context,
    time::Instant,
};
pub use baton_protocol::keys::KeyPhase;

/// How long a member may be down, or without quorum, before the revision counts as the cause.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a failing installation is retried. A reload is refused during a move, for example.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the others wait for a running member, in addition to the time of its health gate.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Backoff<Duration> = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

// The specific causes of a revert must be found before the turn as a whole times out.
const _: () = assert!(ABSENCE_TIMEOUT.as_secs() + INSTALL_TIMEOUT.as_secs() < TURN_TIMEOUT.as_secs());

/// Where a member with a quorum stands with the newest revision.
#[derive(Clone, Debug)]
enum Phase<'a> {
    Reverting(RevertCause),
    /// The revision removes this voter, which must lose its vote before any member installs it.
    RemovingVote(VoterId),
    AwaitingTurn,
    Installing,
    /// The node watches its health. It continues after its own turn, because a group may move to it
    /// in a later one.
    Verifying(&'a RolloutPlan),
    /// The member needs no health gate, and tells the cluster that it has the revision.
    Reporting,
    /// The revision can no longer be reverted, so the member forgets how to undo it.
    Keeping,
    Idle,
}

/// Measures how long a value has been unchanged.
#[derive(Clone, Debug, Default)]
struct Stopwatch<T> {
    value: T,
    /// `None` before the first observation.
    since: Option<Instant>,
}

impl<T: PartialEq> Stopwatch<T> {
    fn observe(&mut self, now: Instant, value: T) {
        if self.since.is_none() || self.value != value {
            *self = Self { value, since: Some(now) };
        }
    }

    fn elapsed(&self, now: Instant) -> Duration {
        now.since(self.since.unwrap_or(now))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Engine {
    has_quorum: Stopwatch<bool>,
    /// The revision to which the remaining fields belong.
    number: u64,
    /// The member that has its turn.
    turn: Stopwatch<Option<VoterId>>,
    /// See [`absent_member`].
    absent: Stopwatch<Option<VoterId>>,
    gate: Option<HealthGate>,
    /// Why the revision has failed on this member. That is final, even if the member recovers.
    failure: Option<RevertCause>,
    retry: Option<Retry>,
}

/// An action that has failed.
#[derive(Clone, Debug)]
struct Retry {
    action: Action,
    since: Instant,
    delay: Duration,
    due: Instant,
}

impl Engine {
    /// Returns what to do now. The driver calls this again after each action and whenever the core
    /// has stepped. `is_current` means that the agent has applied the whole log since its start.
    pub fn next(&mut self, now: Instant, core: &Core, is_current: bool, local: &Installation) -> Option<Action> {
        let ctx = core.context(core.stepped_at());
        self.observe(now, &ctx, is_current);
        let action = if !self.has_quorum.value {
            self.without_quorum(now, local)?
        } else if let Some(action) = self.advance_revision(now, &ctx, local) {
            action
        } else if let Some(action) = admission(&ctx) {
            action
        } else {
            rotation::next(&ctx)?
        };
        if let Action::Revert(cause @ (RevertCause::Unhealthy(..) | RevertCause::CannotInstall(_))) = &action {
            self.failure = Some(cause.clone());
        }
        match &self.retry {
            Some(retry) if retry.action == action && now < retry.due => None,
            _ => Some(action),
        }
    }

    /// Records that the last action has succeeded.
    pub fn on_success(&mut self) {
        self.retry = None;
    }

    /// Records that an action, which began at `began`, has failed.
    pub fn on_failure(&mut self, now: Instant, began: Instant, action: Action) {
        match &mut self.retry {
            Some(retry) if retry.action == action => {
                retry.delay = RETRY.after(retry.delay);
                retry.due = now + retry.delay;
            }
            _ => self.retry = Some(Retry { action, since: began, delay: RETRY.first, due: now + RETRY.first }),
        }
    }

    /// Records the result of [`Action::Verify`].
    pub fn on_fitness(&mut self, now: Instant, fitness: Fitness) {
        if let Some(gate) = &mut self.gate {
            gate.observe(now, fitness);
        }
    }

    /// Returns the action that has been failing for so long that an operator should know.
    pub fn stuck(&self, now: Instant) -> Option<&Action> {
        let retry = self.retry.as_ref()?;
        if now.since(retry.since) >= INSTALL_TIMEOUT { Some(&retry.action) } else { None }
    }

    /// Updates the timers. Without a quorum, the replicated state may be outdated, and is ignored.
    fn observe(&mut self, now: Instant, ctx: &Context<'_>, is_current: bool) {
        let has_quorum = is_current && ctx.quorum().is_held();
        if has_quorum && let Some(newest) = ctx.state.revisions.newest() {
            if self.number != newest.number {
                *self = Self { number: newest.number, ..Self::default() };
            }
            self.turn.observe(now, ctx.state.revisions.queue().next());
            self.absent.observe(now, absent_member(ctx, newest));
        }
        self.has_quorum.observe(now, has_quorum);
    }

    /// An unconfirmed revision may be what has cut this member off, so it returns to its previous files.
    fn without_quorum(&self, now: Instant, local: &Installation) -> Option<Action> {
        let unconfirmed = local.unconfirmed.as_ref()?;
        let must_undo = if local.is_undone() {
            // An undo that was interrupted is completed.
            !local.is_loaded
        } else {
            self.failure.is_some() || self.has_quorum.elapsed(now) >= ABSENCE_TIMEOUT
        };
        if must_undo { Some(Action::Undo(unconfirmed.clone())) } else { None }
    }

    /// Returns the action of the current phase, and runs the health gate in its phase.
    fn advance_revision(&mut self, now: Instant, ctx: &Context<'_>, local: &Installation) -> Option<Action> {
        let me = ctx.me();
        let revisions = &ctx.state.revisions;
        let newest = revisions.newest()?;
        let report = Action::Propose(RevisionEntry::Installed { number: newest.number, member: me });
        match self.phase(now, ctx, newest, local) {
            Phase::Idle | Phase::AwaitingTurn => None,
            Phase::Reverting(cause) => Some(Action::Revert(cause)),
            Phase::RemovingVote(voter) => Some(Action::Command(AdminRequest::Voter { voter, on: false })),
            Phase::Installing => {
                Some(Action::Install { revision: Box::new(newest.clone()), is_supervised: revisions.is_rolling_out() })
            }
            Phase::Verifying(plan) => {
                let has_turn = revisions.pending_for(me).is_some();
                let is_last = revisions.queue().eq([me]);
                let gate = self.gate.get_or_insert_with(|| HealthGate::new(now, plan));
                gate.advance(now);
                match gate.verdict(now, has_turn) {
                    GateStep::Wait => None,
                    GateStep::Verify(since) => Some(Action::Verify { since, whole_cluster: is_last }),
                    GateStep::Passed => Some(report),
                    GateStep::Failed(problem) => Some(Action::Revert(RevertCause::Unhealthy(me, problem))),
                }
            }
            Phase::Reporting => Some(report),
            Phase::Keeping => Some(Action::Keep),
        }
    }

    fn phase<'a>(&self, now: Instant, ctx: &Context<'_>, newest: &'a Revision, local: &Installation) -> Phase<'a> {
        let me = ctx.me();
        let revisions = &ctx.state.revisions;
        if revisions.is_revertible()
            && let Some(cause) = self.reason_to_revert(now, ctx, newest, local)
        {
            return Phase::Reverting(cause);
        }
        if let Some(Purpose::RemoveMember(voter)) = newest.purpose() {
            if voter == me {
                return Phase::Idle;
            }
            if ctx.state.voters.contains_key(&voter) && self.turn.value.is_some() {
                let must_request = first_reachable(ctx) == Some(me) && !ctx.state.is_leaving(voter);
                return if must_request { Phase::RemovingVote(voter) } else { Phase::AwaitingTurn };
            }
        }
        if local.number < newest.number || !local.is_loaded {
            let has_begun = local.number == newest.number;
            return if has_begun || self.may_install(now, ctx, newest) {
                Phase::Installing
            } else {
                Phase::AwaitingTurn
            };
        }
        if let Some(plan) = &newest.plan
            && revisions.is_rolling_out()
            && plan.purpose != Purpose::Forced
            && ctx.settings.role == Role::Node
        {
            Phase::Verifying(plan)
        } else if revisions.pending_for(me).is_some() {
            Phase::Reporting
        } else if local.unconfirmed.is_some() && !revisions.is_revertible() {
            Phase::Keeping
        } else {
            Phase::Idle
        }
    }

    fn may_install(&self, now: Instant, ctx: &Context<'_>, newest: &Revision) -> bool {
        if ctx.state.revisions.is_rolling_out() {
            // The operator has accepted only the absence of those that did not validate. They catch up
            // once the revision has passed everywhere else.
            return self.turn.value == Some(ctx.me()) && self.absent.value.is_none();
        }
        // Nothing may block a revert, so only restarts in place take turns, and not forever.
        if newest.plan.as_ref().is_some_and(|plan| !plan.restarts) {
            return true;
        }
        match first_reachable(ctx) {
            Some(first) if first != ctx.me() => self.turn.elapsed(now) >= ABSENCE_TIMEOUT,
            _ => true,
        }
    }

    fn reason_to_revert(
        &self,
        now: Instant,
        ctx: &Context<'_>,
        newest: &Revision,
        local: &Installation,
    ) -> Option<RevertCause> {
        if self.failure.is_some() {
            return self.failure.clone();
        }
        if local.is_undone() && local.unconfirmed.as_ref().is_some_and(|undone| undone.number == newest.number) {
            return Some(RevertCause::CutOff(ctx.me()));
        }
        let turn_age = self.turn.elapsed(now);
        if let Some(Purpose::RemoveMember(voter)) = newest.purpose() {
            let still_votes = ctx.state.voters.contains_key(&voter) && !ctx.state.is_leaving(voter);
            return if still_votes && turn_age >= ABSENCE_TIMEOUT {
                Some(RevertCause::StillVotes(voter))
            } else {
                None
            };
        }
        let (Some(member), Some(plan)) = (self.turn.value, &newest.plan) else {
            // No turn is supervised. A trial counts from the end of the last turn.
            let trial = Duration::from_nanos(newest.trial_ns()?);
            return if turn_age >= trial { Some(RevertCause::NotConfirmed) } else { None };
        };
        if let Some(absent) = self.absent.value
            && self.absent.elapsed(now) >= ABSENCE_TIMEOUT
        {
            Some(RevertCause::Down(absent))
        } else if matches!(self.stuck(now), Some(Action::Install { .. })) {
            Some(RevertCause::CannotInstall(ctx.me()))
        } else if turn_age >= TURN_TIMEOUT + ctx.settings.reload_timeout() + HealthGate::time_limit(plan) {
            Some(RevertCause::TimedOut(member))
        } else {
            None
        }
    }
}

/// The leader admits an added member as soon as that is possible.
fn admission(ctx: &Context<'_>) -> Option<Action> {
    if !ctx.leads() || ctx.state.revisions.is_rolling_out() {
        return None;
    }
    let mut requests = ctx.state.revisions.joining.iter().map(|voter| AdminRequest::Voter { voter: *voter, on: true });
    requests.find(|request| validate_request(ctx, request).is_ok()).map(Action::Command)
}

/// Returns the first reachable member of those that have yet to install the newest revision.
fn first_reachable(ctx: &Context<'_>) -> Option<VoterId> {
    ctx.state.revisions.queue().find(|member| ctx.is_reachable(*member))
}

/// Returns a member that has gone down since it validated the revision, which may be the cause.
fn absent_member(ctx: &Context<'_>, revision: &Revision) -> Option<VoterId> {
    revision
        .validated_by
        .iter()
        .copied()
        .find(|member| ctx.state.voters.contains_key(member) && !ctx.is_reachable(*member))
}
