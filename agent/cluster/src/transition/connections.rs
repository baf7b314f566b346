//! What happens to this node's connections when it loses a group other than by a planned move
//! (docs/internals/safety.md, rule 13).

use super::refusal::has_eligible_peer;
use crate::{
    command::{DrainKind, GateRole},
    failover::grace,
    ids::{GroupId, VoterId},
    state::GroupState,
    step::context::Context,
};

/// What a release does to the connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OnRelease {
    #[default]
    Reset,
    /// They continue if this node is also the next owner.
    Keep,
    /// They continue under any next owner.
    Grace,
}

/// Decides on a release because of a link or a health check, which may work again in a moment.
pub(super) fn on_impairment(ctx: &Context<'_>, id: &GroupId) -> OnRelease {
    if grace::is_possible(ctx, id, ctx.me()) {
        OnRelease::Grace
    } else if has_eligible_peer(ctx, id) {
        OnRelease::Reset
    } else {
        OnRelease::Keep
    }
}

/// Whether the connections can continue after the log has taken the group from this node.
pub(super) fn survive_loss(me: VoterId, group: &GroupState) -> bool {
    group.grace == Some(me) || group.owner.is_none_or(|owner| owner == me)
}

/// Whether this node may serve connections of a group that it has stopped.
pub(super) fn may_resume(ctx: &Context<'_>, id: &GroupId) -> bool {
    ctx.settings.may_run(id) && !ctx.stops_first(id) && !ctx.state.must_stop(id)
}

/// Returns how this node's drain ends. An operator who wants the node idle bounds it.
pub(super) fn drain_kind(ctx: &Context<'_>, id: &GroupId) -> DrainKind {
    let me = ctx.me();
    let has_grace = ctx.state.groups.get(id).is_some_and(|group| group.grace == Some(me));
    let is_leaving = ctx.state.voters.get(&me).is_none_or(|member| member.standby) || ctx.state.banned(id, me);
    if has_grace && !is_leaving { DrainKind::Unbounded } else { DrainKind::Bounded }
}

/// Whether a gate in this role leaves all connectionless flows to the new owner.
pub(super) fn drains_only_tcp(me: VoterId, group: &GroupState, role: GateRole) -> bool {
    match role {
        GateRole::Owner { .. } => group.grace.is_some(),
        GateRole::Drain { .. } | GateRole::Receive { .. } => group.grace == Some(me),
        GateRole::Closed => false,
    }
}
