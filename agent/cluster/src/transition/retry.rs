//! Retries a group that has failed on every node that may run it, with exponential backoff.

use super::local::LocalGroup;
use crate::{
    backoff::Backoff,
    ids::{GroupId, MILLISECOND, Nanos, Role, VoterId},
    placement,
    step::{context::Context, output::StepOutput},
};

/// The delay after the first failure, which doubles with each further one.
const BACKOFF: Backoff<Nanos> = Backoff { first: 1_000 * MILLISECOND, longest: 300_000 * MILLISECOND };

impl LocalGroup {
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
