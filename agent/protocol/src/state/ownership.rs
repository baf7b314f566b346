//! Applies releases, assignments and the steps of a planned move (docs/internals/safety.md, rules 6
//! and 7).

use super::{Effect, Movement, State, admin_flags, storage};
use crate::{
    entry::{AbortReason, Cause, DrainSummary, MoveReason},
    ids::{Epoch, GroupId, Incarnation, Index, Role, VoterId},
    mutations::{Mutation, Mutations},
    refusal::Refusal,
};

/// The fields of a `Diverted` entry that describe the move.
#[derive(Clone, Copy, Debug)]
pub(super) struct Diversion {
    pub movement: Index,
    pub from_incarnation: Incarnation,
    pub steers: bool,
}

pub(super) fn release(
    state: &mut State,
    index: Index,
    id: &GroupId,
    epoch: Epoch,
    (node, incarnation): (VoterId, Incarnation),
    reason: Cause,
    grace: bool,
) -> Result<Vec<Effect>, Refusal> {
    state.check_incarnation(node, incarnation)?;
    let g = state.group_mut(id, epoch)?;
    if g.owner != Some(node) {
        return Err(Refusal::OtherOwner(id.clone()));
    }
    g.owner = None;
    g.last_owner = grace.then_some(node);
    g.movement = None;
    g.cause = reason;
    g.reason = MoveReason::default();
    g.since = index;
    admin_flags::wait_for_maintenance(state, id, node);
    Ok(vec![Effect::Owner { group: id.clone(), epoch, from: Some(node), to: None, cause: reason }])
}

pub(super) fn assign(
    state: &mut State,
    index: Index,
    id: &GroupId,
    epoch: Epoch,
    to: VoterId,
    cause: Cause,
) -> Result<Vec<Effect>, Refusal> {
    state.check_is_node(to)?;
    let g = state.group(id, epoch)?;
    if g.owner.is_some() {
        return Err(Refusal::OtherOwner(id.clone()));
    }
    if g.movement.is_some() {
        return Err(Refusal::OtherMovement(id.clone()));
    }
    state.check_assignable(id, to)?;
    state.waiting.remove(id);
    let g = state.group_mut(id, epoch)?;
    Ok(vec![g.hand_over(id, index, Some(to), cause)])
}

pub(super) fn prepare(
    state: &mut State,
    index: Index,
    id: &GroupId,
    epoch: Epoch,
    (to, to_incarnation): (VoterId, Incarnation),
    reason: MoveReason,
    forced: bool,
) -> Result<Vec<Effect>, Refusal> {
    state.check_is_node(to)?;
    state.check_incarnation(to, to_incarnation)?;
    let g = state.group(id, epoch)?;
    let from = g.owner.filter(|from| *from != to).ok_or_else(|| Refusal::OtherOwner(id.clone()))?;
    if g.movement.is_some() {
        return Err(Refusal::OtherMovement(id.clone()));
    }
    state.check_assignable(id, to)?;
    // At most two nodes may have flows. During a drain, the group may move only back to the
    // draining node.
    if g.drain.is_some_and(|node| node != to) {
        return Err(Refusal::Draining(id.clone()));
    }
    let from_incarnation = state.incarnation(from).ok_or(Refusal::UnknownVoter(from))?;
    let (ready, steers) = (false, false);
    let movement = Movement { id: index, from, to, from_incarnation, to_incarnation, ready, steers, forced, reason };
    let g = state.group_mut(id, epoch)?;
    g.movement = Some(movement);
    let ended = g.grace.take_if(|node| *node != to).map(|node| Effect::Drained(id.clone(), node, None));
    Ok(ended.into_iter().chain([Effect::Moving(id.clone())]).collect())
}

pub(super) fn ready(
    state: &mut State,
    id: &GroupId,
    epoch: Epoch,
    movement: Index,
    to_incarnation: Incarnation,
    steers: bool,
) -> Result<Vec<Effect>, Refusal> {
    let m = state.movement(id, epoch, movement)?;
    state.check_incarnation(m.to, to_incarnation)?;
    if m.to_incarnation != to_incarnation {
        return Err(Refusal::StaleIncarnation(m.to));
    }
    state.group_mut(id, epoch)?.movement = Some(Movement { ready: true, steers, ..m });
    Ok(vec![Effect::Moving(id.clone())])
}

pub(super) fn diverted(
    state: &mut State,
    index: Index,
    id: &GroupId,
    epoch: Epoch,
    diversion: Diversion,
    mutations: Mutations,
) -> Result<Vec<Effect>, Refusal> {
    let Diversion { movement, from_incarnation, steers } = diversion;
    if mutations.has(Mutation::SkipMoveCheck) {
        return diverted_unchecked(state, index, id);
    }
    let m = state.movement(id, epoch, movement)?;
    if !m.ready {
        return Err(Refusal::NotReady(id.clone()));
    }
    state.check_incarnation(m.from, from_incarnation)?;
    if m.from_incarnation != from_incarnation {
        return Err(Refusal::StaleIncarnation(m.from));
    }
    if state.must_stop(id) {
        return Err(Refusal::StoppedOrInMaintenance(id.clone()));
    }
    // The cause is derived from the state, so that every replica records the same one.
    let standby = state.voters.get(&m.from).is_some_and(|v| v.standby);
    let cause = if standby { Cause::Standby } else { Cause::Request };
    let g = state.group_mut(id, epoch)?;
    g.movement = None;
    let effect = g.hand_over(id, index, Some(m.to), cause);
    g.reason = m.reason;
    g.drain = if steers && m.steers { Some(m.from) } else { None };
    storage::forget_claims(state, id);
    Ok(vec![effect])
}

pub(super) fn drained(
    state: &mut State,
    id: &GroupId,
    epoch: Epoch,
    node: VoterId,
    summary: Option<DrainSummary>,
) -> Result<Vec<Effect>, Refusal> {
    let g = state.group_mut(id, epoch)?;
    if g.draining() != Some(node) {
        return Err(Refusal::Draining(id.clone()));
    }
    g.forget_flows(node);
    Ok(vec![Effect::Drained(id.clone(), node, summary)])
}

pub(super) fn grant_grace(
    state: &mut State,
    id: &GroupId,
    epoch: Epoch,
    node: VoterId,
) -> Result<Vec<Effect>, Refusal> {
    let g = state.group_mut(id, epoch)?;
    if g.owner.is_none_or(|owner| owner == node) || g.draining().is_some() || g.movement.is_some() {
        return Err(Refusal::Draining(id.clone()));
    }
    g.grace = Some(node);
    Ok(Vec::new())
}

/// Implements the mutation `skip_move_check`. Another node gets the group, regardless of the
/// state of the move.
fn diverted_unchecked(state: &mut State, index: Index, id: &GroupId) -> Result<Vec<Effect>, Refusal> {
    let nodes: Vec<VoterId> = state.voters.iter().filter(|(_, v)| v.role == Role::Node).map(|(v, _)| *v).collect();
    let g = state.groups.get_mut(id).ok_or_else(|| Refusal::UnknownGroup(id.clone()))?;
    let to = g.movement.map(|m| m.to).or_else(|| nodes.into_iter().find(|n| g.owner != Some(*n)));
    g.movement = None;
    Ok(vec![g.hand_over(id, index, to, Cause::Request)])
}

pub(super) fn abandon(
    state: &mut State,
    id: &GroupId,
    epoch: Epoch,
    movement: Index,
    why: AbortReason,
) -> Result<Vec<Effect>, Refusal> {
    let m = state.movement(id, epoch, movement)?;
    state.group_mut(id, epoch)?.movement = None;
    Ok(vec![Effect::Abandoned(id.clone(), m.to, why)])
}
