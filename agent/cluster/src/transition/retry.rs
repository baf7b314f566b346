//! Retries a group that has failed on every node that may run it, with exponential backoff.

use super::local::LocalGroup;
use crate::{
    context::Context,
    ids::{GroupId, MILLISECOND, Nanos, Role, VoterId},
    placement,
    state::GroupState,
    step_output::StepOutput,
};

/// The delay after the first failure, which doubles with each further one.
const BACKOFF_MIN: Nanos = 1_000 * MILLISECOND;
/// The longest delay.
const BACKOFF_MAX: Nanos = 300_000 * MILLISECOND;

impl LocalGroup {
    /// Ends this node's refusal if no other node can take the group. A service that may fail again
    /// is better than none.
    pub(super) fn retry_if_no_alternative(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        group: Option<&GroupState>,
        out: &mut StepOutput<'_>,
    ) {
        let Some(failed) = self.failed.filter(|_| ctx.now < self.refused_until) else { return };
        if group.is_none_or(|g| g.owner.is_some()) || ctx.state.stay_reason(id).is_some() || has_eligible_peer(ctx, id)
        {
            return;
        }
        let over = failed.ends_at(BACKOFF_MIN, BACKOFF_MAX);
        out.wake_at(over);
        if ctx.now >= over {
            self.refused_until = ctx.now;
        }
    }
}

/// Whether another node can take the group now.
fn has_eligible_peer(ctx: &Context<'_>, id: &GroupId) -> bool {
    let Some(settings) = ctx.settings.group(id) else { return false };
    let nodes = ctx.state.voters.iter().filter(|(_, voter)| voter.role == Role::Node);
    let mut others = nodes.map(|(node, _)| *node).filter(|node: &VoterId| *node != ctx.me());
    others.any(|node| placement::is_eligible(ctx, settings, node))
}
