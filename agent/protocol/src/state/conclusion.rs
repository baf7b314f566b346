//! Applies the conclusion of a round (docs/internals/safety.md, rule 4).

use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, State, admin_flags, storage};
use crate::{
    entry::{AbortReason, Cause, Verdict},
    ids::{Epoch, GroupId, Incarnation, Index, VoterId},
    mutations::{Mutation, Mutations},
    refusal::Refusal,
};

pub(super) fn apply(
    state: &mut State,
    index: Index,
    node: VoterId,
    last: Index,
    promised: &[(VoterId, Incarnation)],
    verdict: &Verdict,
    mutations: Mutations,
) -> Result<Vec<Effect>, Refusal> {
    let concluded = state.concluded(node).ok_or(Refusal::UnknownVoter(node))?;
    if concluded != last && !mutations.has(Mutation::SkipPromiseIndexCheck) {
        return Err(Refusal::OtherRound(node));
    }
    let effects = match verdict {
        Verdict::Alive => vec![Effect::Concluded { node, lost: false }],
        Verdict::Lost { moves, cause, grace, kept } => {
            check_promises(state, node, promised, mutations)?;
            let successors = check_moves(state, node, moves, kept)?;
            if !kept.is_empty() && mutations.has(Mutation::KeepFloor) {
                return Ok(revoke_groups(state, index, node, successors, *cause, grace));
            }
            revoke_groups(state, index, node, successors, *cause, grace)
        }
    };
    if let Some(member) = state.voters.get_mut(&node) {
        member.concluded = index;
    }
    Ok(effects)
}

/// Takes the listed groups, and all moves and drains, from a lost node. It keeps the connections of the groups in
/// `grace`.
fn revoke_groups(
    state: &mut State,
    index: Index,
    node: VoterId,
    mut successors: BTreeMap<&GroupId, Option<VoterId>>,
    cause: Cause,
    grace: &[GroupId],
) -> Vec<Effect> {
    // The proposer may not have known about an admin flag or an outdated replica. Such a group is
    // left without an owner.
    for (id, successor) in &mut successors {
        if successor.is_some_and(|to| state.check_assignable(id, to).is_err()) {
            *successor = None;
        }
    }
    let mut effects = vec![Effect::Concluded { node, lost: true }];
    for (id, successor) in successors {
        if let Some(group) = state.groups.get(id)
            && group.owner == Some(node)
        {
            let epoch = group.epoch;
            storage::record_unfenced(state, id, node, epoch);
            if successor.is_none() {
                admin_flags::wait_for_maintenance(state, id, node);
            }
        }
        let Some(group) = state.groups.get_mut(id) else { continue };
        group.movement = None;
        if group.owner == Some(node) {
            group.last_owner = if grace.contains(id) { Some(node) } else { None };
            effects.push(group.hand_over(id, index, successor, cause));
        } else {
            // The node was only the target of a move.
            effects.push(Effect::Abandoned(id.clone(), node, AbortReason::Unreachable));
        }
    }
    for (id, group) in &mut state.groups {
        if grace.contains(id) {
            group.convert_drain_to_grace(node);
        } else if group.forget_flows(node) {
            effects.push(Effect::Drained(id.clone(), node, None));
        }
    }
    effects
}

/// Checks that the promises come from a majority of the electorate, are distinct, exclude the
/// node itself, and each match the incarnation on record.
fn check_promises(
    state: &State,
    node: VoterId,
    promised: &[(VoterId, Incarnation)],
    mutations: Mutations,
) -> Result<(), Refusal> {
    let mut seen = BTreeSet::new();
    for &(voter, incarnation) in promised {
        let on_record = state.incarnation(voter).ok_or(Refusal::UnknownVoter(voter))?;
        if voter == node || !seen.insert(voter) {
            return Err(Refusal::PromiseNotCounted(voter));
        }
        if (incarnation != on_record || incarnation == 0) && !mutations.has(Mutation::SkipBarrier) {
            return Err(Refusal::StaleIncarnation(voter));
        }
    }
    let promised = state.count_votes(&seen);
    if promised < state.majority() {
        return Err(Refusal::NoMajority { node, promised, needed: state.majority() });
    }
    Ok(())
}

/// Checks that the entry lists exactly the groups that the node owns or is moving, each with
/// its current epoch and a valid new owner. Only a group that is not moving can be kept instead.
fn check_moves<'a>(
    state: &State,
    node: VoterId,
    moves: &'a [(GroupId, Epoch, Option<VoterId>)],
    kept: &[GroupId],
) -> Result<BTreeMap<&'a GroupId, Option<VoterId>>, Refusal> {
    let named: BTreeMap<&GroupId, Option<VoterId>> = moves.iter().map(|(g, _, to)| (g, *to)).collect();
    let taken = state.groups_involving(node).filter(|(id, group)| group.movement.is_some() || !kept.contains(id));
    if named.len() != moves.len() || !taken.map(|(id, _)| id).eq(named.keys().copied()) {
        return Err(Refusal::OtherGroups(node));
    }
    for (id, epoch, to) in moves {
        let g = state.group(id, *epoch)?;
        if g.owner != Some(node) {
            // The group was moving to the node, so its current owner keeps it.
            if g.owner != *to {
                return Err(Refusal::OtherOwner(id.clone()));
            }
        } else if let Some(to) = *to {
            state.check_is_node(to)?;
            if to == node {
                return Err(Refusal::OtherOwner(id.clone()));
            }
        }
    }
    Ok(named)
}
