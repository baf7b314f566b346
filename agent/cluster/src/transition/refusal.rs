//! When this node refuses a group: after a failure, while the group stops, and after a move for which it
//! was not ready.

use super::local::{LocalGroup, Stage};
use crate::{
    backoff::Backoff,
    command::ReceiveFailure,
    ids::{GroupId, Index, MILLISECOND, Nanos, Role, VoterId},
    placement,
    step::{context::Context, output::StepOutput},
};

/// The delay after the first failure, which doubles with each further one.
const BACKOFF: Backoff<Nanos> = Backoff { first: 1_000 * MILLISECOND, longest: 300_000 * MILLISECOND };

/// How long a node refuses a group whose resources were not ready for a planned move.
const RECEIVE_EXPIRES: Nanos = 2_000 * MILLISECOND;
/// A stateless group that takes longer to stop is better off on another node.
const BRIEF_STOP: Nanos = 1_000 * MILLISECOND;

impl LocalGroup {
    pub(super) fn refuses(&self, now: Nanos) -> bool {
        now < self.refused_until || matches!(self.stage, Stage::Unknown | Stage::Stopping(_))
    }

    /// Whether the only reason for a refusal is that a stateless group is removing its addresses. If this
    /// node gets the group meanwhile, the start waits for the stop (rule 8).
    pub(super) fn is_briefly_stopping(&self, ctx: &Context<'_>, id: &GroupId) -> bool {
        // Epoch 0 includes the first stop of an agent, which waits for the standby instances.
        matches!(self.stage, Stage::Stopping(epoch) if epoch != 0)
            && ctx.now >= self.refused_until
            && self.stopping_since.is_none_or(|since| ctx.now < since + BRIEF_STOP)
            && ctx.settings.may_run(id)
            && !ctx.stops_first(id)
    }

    /// See [`super::Transitions::receive_failed`].
    pub(super) fn refuse_move(&mut self, now: Nanos, movement: Index, failure: ReceiveFailure) {
        let until = now.saturating_add(RECEIVE_EXPIRES);
        match self.stage {
            Stage::Receiving { movement: current, .. } if current == movement => self.refused_until = until,
            // The leader has already aborted the move, but the reason for the delay is still useful.
            Stage::Stopping(_) | Stage::Stopped | Stage::Draining { .. } => {}
            _ => return,
        }
        self.receive_failure = Some((until, failure));
    }

    /// Stops refusing a group that has failed here, if no other node can take it and the backoff has
    /// passed. A service that may fail again is better than none.
    pub(super) fn end_refusal_if_retry_is_due(&mut self, ctx: &Context<'_>, id: &GroupId, out: &mut StepOutput<'_>) {
        if let Some(failures) = self.failed
            && ctx.now < self.refused_until
            && placement::seeks_node(ctx, id)
            && !has_eligible_peer(ctx, id)
        {
            let retry_at = failures.delay_ends_at(BACKOFF);
            out.wake_at(retry_at);
            if ctx.now >= retry_at {
                self.refused_until = ctx.now;
            }
        }
        out.wake_at(self.refused_until);
    }
}

/// Whether another node can take the group now.
pub(super) fn has_eligible_peer(ctx: &Context<'_>, id: &GroupId) -> bool {
    let Some(settings) = ctx.settings.group(id) else { return false };
    let nodes = ctx.state.voters.iter().filter(|(_, voter)| voter.role == Role::Node);
    let mut others = nodes.map(|(node, _)| *node).filter(|node: &VoterId| *node != ctx.me());
    others.any(|node| placement::is_eligible(ctx, settings, node))
}
