//! Decides what a member does next about revisions, new members and key rotations.
//!
//! Every member runs an [`Engine`]. It is level-triggered like the core: the progress is in the
//! replicated state and in the member's [`Installation`], and every [`Action`] can be repeated. An
//! agent that crashes or restarts therefore loses only its timers. All timers measure elapsed
//! time on this machine. Nothing here opens a gate or extends a lease.

mod health_gate;
mod rotation;
mod types;

use self::health_gate::{GateStep, HealthGate};
pub use self::{
    rotation::KeyPhase,
    types::{Action, Fitness, Installation, RevertCause},
};
use crate::{
    admin::validation::validate_request,
    backoff::Backoff,
    core::Core,
    entry::{Purpose, Revision, RevisionEntry},
    ids::{MILLISECOND, Nanos, Role, VoterId},
    message::AdminRequest,
    step::context::Context,
};

const SECOND: Nanos = 1_000 * MILLISECOND;
/// How long a member may be down, or without quorum, before the revision counts as the cause.
const ABSENCE_TIMEOUT: Nanos = 15 * SECOND;
/// How long a failing installation is retried. A reload is refused during a move, for example.
const INSTALL_TIMEOUT: Nanos = 5 * SECOND;
/// How long the others wait for a running member, in addition to the time of its health gate.
const TURN_TIMEOUT: Nanos = 60 * SECOND;
const RETRY: Backoff<Nanos> = Backoff { first: 100 * MILLISECOND, longest: 10 * SECOND };

/// Measures how long a value has been unchanged.
#[derive(Clone, Debug, Default)]
struct Stopwatch<T>(Option<(T, Nanos)>);

impl<T: PartialEq> Stopwatch<T> {
    fn elapsed(&mut self, now: Nanos, value: T) -> Nanos {
        self.0.take_if(|(known, _)| *known != value);
        now.saturating_sub(self.0.get_or_insert((value, now)).1)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Engine {
    quorum: Stopwatch<bool>,
    /// The revision to which the remaining fields belong.
    number: u64,
    /// The member that has its turn, and the one that is down.
    turn: Stopwatch<Option<VoterId>>,
    absence: Stopwatch<Option<VoterId>>,
    gate: Option<HealthGate>,
    failure: Option<RevertCause>,
    retry: Option<Retry>,
}

/// An action that has failed.
#[derive(Clone, Debug)]
struct Retry {
    action: Action,
    since: Nanos,
    delay: Nanos,
    due: Nanos,
}

impl Engine {
    /// Returns what to do now. The driver calls this again after each action and whenever the core
    /// has stepped. `is_current` means that the agent has applied the whole log since its start.
    pub fn next(&mut self, now: Nanos, core: &Core, is_current: bool, local: &Installation) -> Option<Action> {
        let ctx = core.context(core.stepped_at());
        let has_quorum = is_current && ctx.view.raft.leader.is_some() && has_majority(&ctx);
        let unchanged_for = self.quorum.elapsed(now, has_quorum);
        let action = if has_quorum {
            self.revision(now, &ctx, local).or_else(|| admission(&ctx)).or_else(|| rotation::next(&ctx))
        } else {
            let is_undone = local.is_undone() && local.is_loaded;
            let is_due = unchanged_for >= ABSENCE_TIMEOUT || self.failure.is_some() || local.is_undone();
            local.unconfirmed.clone().filter(|_| is_due && !is_undone).map(Action::Undo)
        }?;
        let must_wait = self.retry.as_ref().is_some_and(|retry| retry.action == action && now < retry.due);
        (!must_wait).then_some(action)
    }

    /// Records that an action, which began at `began`, has succeeded or failed.
    pub fn on_result(&mut self, now: Nanos, began: Nanos, action: Action, has_succeeded: bool) {
        let earlier = self.retry.take().filter(|retry| retry.action == action);
        if !has_succeeded {
            let (since, delay) = earlier.map_or((began, 0), |retry| (retry.since, retry.delay));
            let delay = RETRY.after(delay);
            self.retry = Some(Retry { action, since, delay, due: now + delay });
        }
    }

    /// Records the result of [`Action::Verify`].
    pub fn on_fitness(&mut self, now: Nanos, fitness: Fitness) {
        if let Some(gate) = &mut self.gate {
            gate.observe(now, fitness);
        }
    }

    /// Returns the action that has been failing for so long that an operator should know.
    pub fn stuck(&self, now: Nanos) -> Option<&Action> {
        self.retry.as_ref().filter(|retry| now >= retry.since + INSTALL_TIMEOUT).map(|retry| &retry.action)
    }

    fn revision(&mut self, now: Nanos, ctx: &Context<'_>, local: &Installation) -> Option<Action> {
        let (revisions, me) = (&ctx.state.revisions, ctx.me());
        let newest = revisions.newest()?;
        if self.number != newest.number {
            *self = Self { number: newest.number, ..Self::default() };
        }
        let turn_age = self.turn.elapsed(now, revisions.queue().next());
        if revisions.is_revertible()
            && let Some(cause) = self.reason_to_revert(now, ctx, newest, local, turn_age)
        {
            return Some(Action::Revert(cause));
        }
        if let Some(Purpose::RemoveMember(voter)) = newest.purpose() {
            if voter == me {
                return None;
            }
            if ctx.state.voters.contains_key(&voter) && revisions.queue().next().is_some() {
                let is_due = revisions.queue().find(|member| ctx.is_reachable(*member)) == Some(me)
                    && !ctx.state.is_leaving(voter);
                return is_due.then_some(Action::Command(AdminRequest::Voter { voter, on: false }));
            }
        }
        if local.number < newest.number || !local.is_loaded {
            let has_begun = local.number == newest.number;
            let action =
                || Action::Install { revision: Box::new(newest.clone()), is_supervised: revisions.is_rolling_out() };
            return (has_begun || may_install(ctx, newest, turn_age)).then(action);
        }
        let installed = Action::Propose(RevisionEntry::Installed { number: newest.number, member: me });
        let is_pending = revisions.pending_for(me).is_some();
        if let Some(plan) = &newest.plan
            && revisions.is_rolling_out()
            && plan.purpose != Purpose::Forced
            && ctx.settings.role == Role::Node
        {
            // A node that has passed keeps watching, because a group may move to it in a later turn.
            return match self.gate.get_or_insert_with(|| HealthGate::new(now, plan)).step(now, is_pending) {
                GateStep::Wait => None,
                GateStep::Verify(since) => Some(Action::Verify { since, whole_cluster: revisions.queue().eq([me]) }),
                GateStep::Passed => Some(installed),
                GateStep::Failed(problem) => {
                    Some(Action::Revert(self.failure.insert(RevertCause::Unhealthy(me, problem)).clone()))
                }
            };
        }
        if is_pending {
            return Some(installed);
        }
        (local.unconfirmed.is_some() && !revisions.is_revertible()).then_some(Action::Keep)
    }

    fn reason_to_revert(
        &mut self,
        now: Nanos,
        ctx: &Context<'_>,
        newest: &Revision,
        local: &Installation,
        turn_age: Nanos,
    ) -> Option<RevertCause> {
        if self.failure.is_some() {
            return self.failure.clone();
        }
        if local.is_undone() && local.unconfirmed.as_ref().is_some_and(|undone| undone.number == newest.number) {
            return Some(RevertCause::CutOff(ctx.me()));
        }
        if let Some(Purpose::RemoveMember(voter)) = newest.purpose() {
            let still_votes = ctx.state.voters.contains_key(&voter) && !ctx.state.is_leaving(voter);
            return (still_votes && turn_age >= ABSENCE_TIMEOUT).then_some(RevertCause::StillVotes(voter));
        }
        let (Some(member), Some(plan)) = (ctx.state.revisions.queue().next(), &newest.plan) else {
            return newest.trial_ns().is_some_and(|trial| turn_age >= trial).then_some(RevertCause::NotConfirmed);
        };
        let absent = absent_member(ctx, newest);
        if self.absence.elapsed(now, absent) >= ABSENCE_TIMEOUT
            && let Some(absent) = absent
        {
            return Some(RevertCause::Down(absent));
        }
        if matches!(self.stuck(now), Some(Action::Install { .. })) {
            return Some(self.failure.insert(RevertCause::CannotInstall(ctx.me())).clone());
        }
        let limit = TURN_TIMEOUT.saturating_add(plan.health_timeout_ns).saturating_add(plan.settle_ns);
        (turn_age >= limit).then_some(RevertCause::TimedOut(member))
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

fn may_install(ctx: &Context<'_>, newest: &Revision, turn_age: Nanos) -> bool {
    let (revisions, me) = (&ctx.state.revisions, ctx.me());
    if revisions.is_rolling_out() {
        // The operator has accepted only the absence of those that did not validate. They catch up
        // once the revision has passed everywhere else.
        return revisions.queue().next() == Some(me) && absent_member(ctx, newest).is_none();
    }
    // Nothing may block a revert, so only restarts in place take turns, and not forever.
    let restarts = newest.plan.as_ref().is_none_or(|plan| plan.restarts);
    let first = revisions.queue().find(|member| ctx.is_reachable(*member));
    !restarts || first.is_none_or(|first| first == me) || turn_age >= ABSENCE_TIMEOUT
}

/// Returns a member that has gone down since it validated the revision, which may be the cause.
fn absent_member(ctx: &Context<'_>, revision: &Revision) -> Option<VoterId> {
    revision
        .validated_by
        .iter()
        .copied()
        .find(|member| ctx.state.voters.contains_key(member) && !ctx.is_reachable(*member))
}

fn has_majority(ctx: &Context<'_>) -> bool {
    let reachable = ctx.state.voters.keys().filter(|voter| ctx.is_reachable(**voter));
    ctx.state.count_votes(reachable) >= ctx.state.majority()
        || ctx.state.alone.is_some_and(|alone| alone.node == ctx.me())
}
