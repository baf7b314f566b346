//! Applies the conclusion of a round (docs/internals/safety.md, rule 4).

use std::collections::{BTreeMap, BTreeSet};

use super::{Effect, State, admin_flags, storage};
use crate::{
    entry::{AbortReason, Verdict},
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
    let mut effects = Vec::new();
    if let Verdict::Lost { moves, cause, grace } = verdict {
        check_promises(state, node, promised, mutations)?;
        let moves = check_moves(state, node, moves)?;
        effects.push(Effect::Concluded { node, lost: true });
        // The proposer may not have known about an admin flag or an outdated replica. Such a
        // group is left without an owner.
        let unassignable: BTreeSet<&GroupId> = moves
            .iter()
            .filter(|(id, to)| to.is_some_and(|to| state.check_assignable(id, to).is_err()))
            .map(|(id, _)| *id)
            .collect();
        for (id, to) in moves {
            let to = to.filter(|_| !unassignable.contains(id));
            if let Some(epoch) = state.groups.get(id).filter(|g| g.owner == Some(node)).map(|g| g.epoch) {
                storage::record_unfenced(state, id, node, epoch);
                if to.is_none() {
                    admin_flags::wait_for_maintenance(state, id, node);
                }
            }
            let Some(g) = state.groups.get_mut(id) else {
                continue;
            };
            g.movement = None;
            if g.owner == Some(node) {
                g.last_owner = grace.contains(id).then_some(node);
                effects.push(g.hand_over(id, index, to, *cause));
            } else {
                effects.push(Effect::Abandoned(id.clone(), node, AbortReason::Unreachable));
            }
        }
        for (id, g) in &mut state.groups {
            if grace.contains(id) {
                g.grace = g.drain.take_if(|draining| *draining == node).or(g.grace);
            } else if g.forget_flows(node) {
                effects.push(Effect::Drained(id.clone(), node, None));
            }
        }
    } else {
        effects.push(Effect::Concluded { node, lost: false });
    }
    if let Some(v) = state.voters.get_mut(&node) {
        v.concluded = index;
    }
    Ok(effects)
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
/// its current epoch and a valid new owner.
fn check_moves<'a>(
    state: &State,
    node: VoterId,
    moves: &'a [(GroupId, Epoch, Option<VoterId>)],
) -> Result<BTreeMap<&'a GroupId, Option<VoterId>>, Refusal> {
    let named: BTreeMap<&GroupId, Option<VoterId>> = moves.iter().map(|(g, _, to)| (g, *to)).collect();
    if named.len() != moves.len() || !state.groups_involving(node).map(|(id, _)| id).eq(named.keys().copied()) {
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
