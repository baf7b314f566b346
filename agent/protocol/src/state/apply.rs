//! Dispatches each entry, and applies those that form the cluster and start its voters.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Effect, GroupState, MembershipPhase, State, VoterState, admin_flags, attributes, commands, conclusion, directives,
    ownership, storage, tie_breaker, voters,
};
use crate::{
    entry::{Entry, VotersEntry},
    ids::{GroupId, Incarnation, Index, Nanos, Role, VoterId},
    mutations::{Mutation, Mutations},
    refusal::Refusal,
};

pub(super) fn apply(
    state: &mut State,
    index: Index,
    entry: &Entry,
    mutations: Mutations,
) -> Result<Vec<Effect>, Refusal> {
    state.applied = index;
    match entry {
        Entry::Configure { voters, groups, lease_ns } => configure(state, voters, groups, *lease_ns),
        Entry::Barrier { voter, .. }
            if state.change.changing_voter() == Some((*voter, MembershipPhase::Retiring))
                && !mutations.has(Mutation::StartWhileRetiring) =>
        {
            Err(Refusal::ChangeOpen)
        }
        Entry::Barrier { voter, incarnation } => barrier(state, index, *voter, *incarnation),
        Entry::Conclude { node, last, promised, verdict } => {
            conclusion::apply(state, index, *node, *last, promised, verdict, mutations)
        }
        Entry::Release { group, epoch, node, incarnation, reason, grace } => {
            let effects = ownership::release(state, index, group, *epoch, (*node, *incarnation), *reason, *grace)?;
            storage::forget_claims(state, group);
            Ok(effects)
        }
        Entry::ReleaseTo { group, epoch, node, incarnation, reason, to, grace } => {
            let mut effects = ownership::release(state, index, group, *epoch, (*node, *incarnation), *reason, *grace)?;
            storage::forget_claims(state, group);
            // An admin flag that was set after the successor was chosen may forbid the
            // assignment. The group then has no owner for now.
            effects.extend(ownership::assign(state, index, group, *epoch, *to, *reason).unwrap_or_default());
            Ok(effects)
        }
        Entry::Assign { group, epoch, to, cause } => ownership::assign(state, index, group, *epoch, *to, *cause),
        Entry::Prepare { group, epoch, to, to_incarnation, reason, forced } => {
            ownership::prepare(state, index, group, *epoch, (*to, *to_incarnation), *reason, *forced)
        }
        Entry::Ready { group, epoch, movement, to_incarnation, steers } => {
            ownership::ready(state, group, *epoch, *movement, *to_incarnation, *steers)
        }
        Entry::Diverted { group, epoch, movement, from_incarnation, steers } => {
            let (movement, from_incarnation, steers) = (*movement, *from_incarnation, *steers);
            let diversion = ownership::Diversion { movement, from_incarnation, steers };
            ownership::diverted(state, index, group, *epoch, diversion, mutations)
        }
        Entry::Drained { group, epoch, node, summary } => ownership::drained(state, group, *epoch, *node, *summary),
        Entry::Grace { group, epoch, node } => ownership::grant_grace(state, group, *epoch, *node),
        Entry::Abandon { group, epoch, movement, why } => ownership::abandon(state, group, *epoch, *movement, *why),
        Entry::Command { id, attempt, entry } => commands::apply(state, index, (id, *attempt), entry, mutations),
        Entry::ResourceCommand { id, progress } => {
            state.commands.record_progress(index, id, *progress);
            Ok(Vec::new())
        }
        Entry::Standby { node, on } => standby(state, *node, *on),
        Entry::AdminFlag { what, on } => admin_flags::apply(state, what, *on),
        Entry::Directive(what) => directives::apply(state, what),
        Entry::Replication { group, what } => super::replication::apply(state, index, group, what),
        Entry::Attribute(what) => attributes::apply(state, what),
        Entry::Revision(what) => state.revisions.apply(what),
        Entry::Storage { group, what } => storage::apply(state, index, group, what, mutations),
        Entry::Voters { last, what, reason } => {
            let effects = voters::apply(state, index, *last, *what, mutations)?;
            if let VotersEntry::Lease(_) = what {
                state.lease_reason = *reason;
            }
            state.revisions.joining.retain(|member| !state.voters.contains_key(member));
            Ok(effects)
        }
        Entry::TieBreaker(what) => tie_breaker::apply(state, index, *what),
    }
}

fn configure(
    state: &mut State,
    voters: &[(VoterId, Role)],
    groups: &[GroupId],
    lease_ns: Nanos,
) -> Result<Vec<Effect>, Refusal> {
    let named: BTreeMap<VoterId, Role> = voters.iter().copied().collect();
    let valid = |v: &VoterId| (1..=VoterId::MAX).contains(&v.0);
    if named.is_empty() || named.len() != voters.len() || !named.keys().all(valid) {
        return Err(Refusal::VotersInvalid);
    }
    let mut effects = Vec::new();
    if state.voters.is_empty() {
        let fresh = |role| VoterState { role, incarnation: 0, barrier: 0, concluded: 0, standby: false };
        state.voters = named.into_iter().map(|(v, role)| (v, fresh(role))).collect();
        state.lease_ns = lease_ns;
        effects.push(Effect::Formed);
    } else if !state.voters.iter().map(|(v, s)| (*v, s.role)).eq(named) {
        return Err(Refusal::VotersDiffer);
    } else if state.lease_ns != lease_ns {
        return Err(Refusal::LeaseDiffers);
    }
    let wanted: BTreeSet<&GroupId> = groups.iter().collect();
    let gone: Vec<GroupId> = state
        .groups
        .iter()
        .filter(|(id, g)| g.owner.is_none() && !wanted.contains(id))
        .map(|(id, _)| id.clone())
        .collect();
    for id in gone {
        if let Some(g) = state.groups.remove(&id) {
            state.retired.insert(id.clone(), g.epoch);
        }
        admin_flags::forget_group(state, &id);
        storage::forget_group(state, &id);
        state.directives.forget_group(&id);
        effects.push(Effect::Removed(id));
    }
    for id in wanted {
        if !state.groups.contains_key(id) {
            let epoch = state.retired.remove(id).unwrap_or(0);
            state.groups.insert(id.clone(), GroupState::new(epoch));
            effects.push(Effect::Created(id.clone()));
        }
    }
    Ok(effects)
}

fn barrier(state: &mut State, index: Index, voter: VoterId, incarnation: Incarnation) -> Result<Vec<Effect>, Refusal> {
    let v = state.voters.get_mut(&voter).ok_or(Refusal::UnknownVoter(voter))?;
    if incarnation <= v.incarnation {
        return Err(Refusal::StaleIncarnation(voter));
    }
    v.incarnation = incarnation;
    v.barrier = index;
    Ok(vec![Effect::Started(voter, incarnation)])
}

fn standby(state: &mut State, node: VoterId, on: bool) -> Result<Vec<Effect>, Refusal> {
    state.check_is_node(node)?;
    let v = state.voters.get_mut(&node).ok_or(Refusal::UnknownVoter(node))?;
    v.standby = on;
    Ok(vec![Effect::Standby(node, on)])
}
