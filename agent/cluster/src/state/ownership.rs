//! Applies releases, assignments and the steps of a planned move (docs/internals/safety.md, rules 6
//! and 7).

use super::{Effect, GroupState, Movement, State};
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

impl State {
    pub(super) fn release(
        &mut self,
        index: Index,
        id: &GroupId,
        epoch: Epoch,
        node: VoterId,
        incarnation: Incarnation,
        reason: Cause,
    ) -> Result<Vec<Effect>, Refusal> {
        self.check_incarnation(node, incarnation)?;
        let g = self.group_mut(id, epoch)?;
        if g.owner != Some(node) {
            return Err(Refusal::OtherOwner(id.clone()));
        }
        g.owner = None;
        g.movement = None;
        g.cause = reason;
        g.reason = MoveReason::default();
        g.since = index;
        self.wait_for_maintenance(id, node);
        Ok(vec![Effect::Owner { group: id.clone(), epoch, from: Some(node), to: None, cause: reason }])
    }

    pub(super) fn assign(
        &mut self,
        index: Index,
        id: &GroupId,
        epoch: Epoch,
        to: VoterId,
        cause: Cause,
    ) -> Result<Vec<Effect>, Refusal> {
        self.check_is_node(to)?;
        let g = self.group(id, epoch)?;
        if g.owner.is_some() {
            return Err(Refusal::OtherOwner(id.clone()));
        }
        if g.movement.is_some() {
            return Err(Refusal::OtherMovement(id.clone()));
        }
        self.check_assignable(id, to)?;
        self.waiting.remove(id);
        let g = self.group_mut(id, epoch)?;
        Ok(vec![g.hand_over(id, index, Some(to), cause)])
    }

    pub(super) fn prepare(
        &mut self,
        index: Index,
        id: &GroupId,
        epoch: Epoch,
        (to, to_incarnation): (VoterId, Incarnation),
        reason: MoveReason,
    ) -> Result<Vec<Effect>, Refusal> {
        self.check_is_node(to)?;
        self.check_incarnation(to, to_incarnation)?;
        let g = self.group(id, epoch)?;
        let from = g.owner.filter(|from| *from != to).ok_or_else(|| Refusal::OtherOwner(id.clone()))?;
        if g.movement.is_some() {
            return Err(Refusal::OtherMovement(id.clone()));
        }
        self.check_assignable(id, to)?;
        // At most two nodes may have flows. During a drain, the group may move only back to the
        // draining node.
        if g.drain.is_some_and(|node| node != to) {
            return Err(Refusal::Draining(id.clone()));
        }
        let from_incarnation = self.incarnation(from).ok_or(Refusal::UnknownVoter(from))?;
        let (ready, steers) = (false, false);
        let movement = Movement { id: index, from, to, from_incarnation, to_incarnation, ready, steers, reason };
        self.group_mut(id, epoch)?.movement = Some(movement);
        Ok(vec![Effect::Moving(id.clone())])
    }

    pub(super) fn ready(
        &mut self,
        id: &GroupId,
        epoch: Epoch,
        movement: Index,
        to_incarnation: Incarnation,
        steers: bool,
    ) -> Result<Vec<Effect>, Refusal> {
        let m = self.movement(id, epoch, movement)?;
        self.check_incarnation(m.to, to_incarnation)?;
        if m.to_incarnation != to_incarnation {
            return Err(Refusal::StaleIncarnation(m.to));
        }
        self.group_mut(id, epoch)?.movement = Some(Movement { ready: true, steers, ..m });
        Ok(vec![Effect::Moving(id.clone())])
    }

    pub(super) fn diverted(
        &mut self,
        index: Index,
        id: &GroupId,
        epoch: Epoch,
        diversion: Diversion,
        mutations: Mutations,
    ) -> Result<Vec<Effect>, Refusal> {
        let Diversion { movement, from_incarnation, steers } = diversion;
        if mutations.has(Mutation::SkipMoveCheck) {
            return self.diverted_unchecked(index, id);
        }
        let m = self.movement(id, epoch, movement)?;
        if !m.ready {
            return Err(Refusal::NotReady(id.clone()));
        }
        self.check_incarnation(m.from, from_incarnation)?;
        if m.from_incarnation != from_incarnation {
            return Err(Refusal::StaleIncarnation(m.from));
        }
        if self.must_stop(id) {
            return Err(Refusal::StoppedOrInMaintenance(id.clone()));
        }
        // The cause is derived from the state, so that every replica records the same one.
        let standby = self.voters.get(&m.from).is_some_and(|v| v.standby);
        let cause = if standby { Cause::Standby } else { Cause::Order };
        let g = self.group_mut(id, epoch)?;
        g.movement = None;
        let effect = g.hand_over(id, index, Some(m.to), cause);
        g.reason = m.reason;
        g.drain = Some(m.from).filter(|_| steers && m.steers);
        self.forget_claims(id);
        Ok(vec![effect])
    }

    pub(super) fn drained(
        &mut self,
        id: &GroupId,
        epoch: Epoch,
        node: VoterId,
        summary: Option<DrainSummary>,
    ) -> Result<Vec<Effect>, Refusal> {
        let g = self.group_mut(id, epoch)?;
        if g.drain != Some(node) {
            return Err(Refusal::Draining(id.clone()));
        }
        g.drain = None;
        Ok(vec![Effect::Drained(id.clone(), node, summary)])
    }

    /// Implements the mutation `skip_move_check`. Another node gets the group, regardless of the
    /// state of the move.
    fn diverted_unchecked(&mut self, index: Index, id: &GroupId) -> Result<Vec<Effect>, Refusal> {
        let nodes: Vec<VoterId> = self.voters.iter().filter(|(_, v)| v.role == Role::Node).map(|(v, _)| *v).collect();
        let g = self.groups.get_mut(id).ok_or_else(|| Refusal::UnknownGroup(id.clone()))?;
        let to = g.movement.map(|m| m.to).or_else(|| nodes.into_iter().find(|n| g.owner != Some(*n)));
        g.movement = None;
        Ok(vec![g.hand_over(id, index, to, Cause::Order)])
    }

    pub(super) fn abandon(
        &mut self,
        id: &GroupId,
        epoch: Epoch,
        movement: Index,
        why: AbortReason,
    ) -> Result<Vec<Effect>, Refusal> {
        let m = self.movement(id, epoch, movement)?;
        self.group_mut(id, epoch)?.movement = None;
        Ok(vec![Effect::Abandoned(id.clone(), m.to, why)])
    }
}

impl GroupState {
    /// Begins a new epoch with another owner or none.
    ///
    /// This also ends a drain. A draining node that regains the group keeps its flows as the owner,
    /// and any other new owner knows only its own flows.
    pub(super) fn hand_over(&mut self, id: &GroupId, index: Index, to: Option<VoterId>, cause: Cause) -> Effect {
        let from = self.owner;
        self.epoch += 1;
        self.owner = to;
        self.cause = cause;
        self.reason = MoveReason::default();
        self.since = index;
        self.drain = None;
        Effect::Owner { group: id.clone(), epoch: self.epoch, from, to, cause }
    }
}
