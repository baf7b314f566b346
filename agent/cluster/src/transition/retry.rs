//! Retries a group that has failed on every node that may run it, with exponential backoff.

use crate::{
    backoff::{Backoff, Occurrences},
    ids::{GroupId, MILLISECOND, Nanos, Role, VoterId},
    placement,
    step::context::Context,
};

/// The delay after the first failure, which doubles with each further one.
const BACKOFF: Backoff<Nanos> = Backoff { first: 1_000 * MILLISECOND, longest: 300_000 * MILLISECOND };

/// Returns when this node should retry a group that has failed here, if no other node can take it.
/// A service that may fail again is better than none.
pub(super) fn retry_at(ctx: &Context<'_>, id: &GroupId, failures: Occurrences) -> Option<Nanos> {
    let is_unowned = ctx.state.groups.get(id).is_some_and(|group| group.owner.is_none());
    (is_unowned && ctx.state.stay_reason(id).is_none() && !has_eligible_peer(ctx, id))
        .then(|| failures.delay_ends_at(BACKOFF))
}

/// Whether another node can take the group now.
pub(super) fn has_eligible_peer(ctx: &Context<'_>, id: &GroupId) -> bool {
    let Some(settings) = ctx.settings.group(id) else { return false };
    let nodes = ctx.state.voters.iter().filter(|(_, voter)| voter.role == Role::Node);
    let mut others = nodes.map(|(node, _)| *node).filter(|node: &VoterId| *node != ctx.me());
    others.any(|node| placement::is_eligible(ctx, settings, node))
}
