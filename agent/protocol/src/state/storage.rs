//! Applies the entries about storage: unfenced nodes, client names and outdated replicas
//! (docs/internals/safety.md, rule 11).
//!
//! These entries give no node a group. They determine when the owner may start the group, and which
//! nodes must not get it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Effect, State, ownership};
use crate::{
    entry::{AbortReason, Cause, FenceProof, StorageEntry, Tenure, Writer},
    ids::{Epoch, GroupId, Index, VoterId},
    mutations::{Mutation, Mutations},
    refusal::Refusal,
};

/// The maximum number of claimed clients per group.
const CLAIMS_MAX: usize = 256;
/// The maximum length of a resource or client name.
const NAME_BYTES_MAX: usize = 256;

/// The replicated state of a group's storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    /// The node that may still write although it has lost the group. No owner starts the group
    /// until this node is fenced, so there is never a second one.
    pub unfenced: Option<Writer>,
    /// The client names of the node that may write, by resource.
    pub claims: BTreeMap<String, String>,
    /// The nodes whose replica is outdated, each with the index of the entry that marked it.
    pub outdated: BTreeMap<VoterId, Index>,
}

/// Records that the owner has lost the group and may still write. If a node is already
/// unfenced, this owner has not started the group, and is not recorded.
pub(super) fn record_unfenced(state: &mut State, group: &GroupId, node: VoterId, epoch: Epoch) {
    if let Some(storage) = state.storage.get_mut(group) {
        storage.unfenced.get_or_insert(Writer { node, epoch });
    }
}

/// Clears the claims after the owner has stopped everything that used the storage. The claims
/// of an unfenced node are kept.
pub(super) fn forget_claims(state: &mut State, group: &GroupId) {
    if let Some(storage) = state.storage.get_mut(group).filter(|s| s.unfenced.is_none()) {
        storage.claims.clear();
    }
}

/// Removes the record of a removed group. A record with an unfenced node or an outdated replica
/// is kept for a later group of the same name.
pub(super) fn forget_group(state: &mut State, group: &GroupId) {
    if state.storage.get(group).is_some_and(|s| s.unfenced.is_none() && s.outdated.is_empty()) {
        state.storage.remove(group);
    }
}

pub(super) fn apply(
    state: &mut State,
    index: Index,
    group: &GroupId,
    what: &StorageEntry,
    mutations: Mutations,
) -> Result<Vec<Effect>, Refusal> {
    match what {
        StorageEntry::NeedsFence { epoch, on } => set_needs_fence(state, group, *epoch, *on),
        StorageEntry::Disown(by) => {
            let effects =
                ownership::release(state, index, group, by.epoch, (by.node, by.incarnation), Cause::Resource, false)?;
            record_unfenced(state, group, by.node, by.epoch);
            Ok(effects)
        }
        StorageEntry::Fenced { writer, by } => fenced(state, group, *writer, by),
        StorageEntry::Claim { by, resource, client, .. } => {
            let storage = writable_storage(state, group, by)?;
            let known = storage.claims.contains_key(resource);
            let fits = resource.len() <= NAME_BYTES_MAX && client.len() <= NAME_BYTES_MAX;
            if !fits || (!known && storage.claims.len() >= CLAIMS_MAX) {
                return Err(Refusal::ClaimTooLarge(group.clone()));
            }
            storage.claims.insert(resource.clone(), client.clone());
            Ok(Vec::new())
        }
        StorageEntry::Outdate { by, replica, .. } => outdate(state, index, group, by, *replica),
        StorageEntry::UpToDate { by, replica, since } => {
            let storage = writable_storage(state, group, by)?;
            if storage.outdated.get(replica) != Some(since) && !mutations.has(Mutation::SkipOutdateIndex) {
                return Err(Refusal::Outdated(group.clone(), *replica));
            }
            storage.outdated.remove(replica);
            Ok(vec![Effect::Outdated(group.clone(), *replica, false)])
        }
        StorageEntry::Accept { replica, since } => {
            // An owner either has the writes, or will learn from its own storage driver that it
            // does not.
            if state.groups.get(group).is_some_and(|g| g.owner.is_some()) {
                return Err(Refusal::OtherOwner(group.clone()));
            }
            let outdated = state.storage.get_mut(group).map(|storage| &mut storage.outdated);
            let outdated = outdated.filter(|outdated| outdated.get(replica) == Some(since));
            outdated.ok_or_else(|| Refusal::Outdated(group.clone(), *replica))?.remove(replica);
            Ok(vec![Effect::Outdated(group.clone(), *replica, false)])
        }
    }
}

fn set_needs_fence(state: &mut State, group: &GroupId, epoch: Epoch, on: bool) -> Result<Vec<Effect>, Refusal> {
    state.group(group, epoch)?;
    if on {
        state.storage.entry(group.clone()).or_default();
    } else {
        state.storage.remove(group);
    }
    Ok(Vec::new())
}

fn fenced(state: &mut State, group: &GroupId, writer: Writer, by: &FenceProof) -> Result<Vec<Effect>, Refusal> {
    match by {
        FenceProof::Owner { by, .. } => {
            check_tenure(state, group, by)?;
            // A node knows more about itself than its fences do, and must use `Itself`.
            if by.node == writer.node {
                return Err(Refusal::OtherOwner(group.clone()));
            }
        }
        FenceProof::Itself(incarnation) | FenceProof::Operator(incarnation) => {
            state.check_incarnation(writer.node, *incarnation)?;
        }
    }
    let storage = state.storage.get_mut(group).filter(|s| s.unfenced == Some(writer));
    let storage = storage.ok_or_else(|| Refusal::OtherWriter(group.clone()))?;
    storage.unfenced = None;
    storage.claims.clear();
    Ok(vec![Effect::Fenced(group.clone(), writer, by.clone())])
}

fn outdate(
    state: &mut State,
    index: Index,
    group: &GroupId,
    by: &Tenure,
    replica: VoterId,
) -> Result<Vec<Effect>, Refusal> {
    state.check_is_node(replica)?;
    if replica == by.node {
        return Err(Refusal::OtherOwner(group.clone()));
    }
    let known = writable_storage(state, group, by)?.outdated.insert(replica, index).is_some();
    let mut effects = Vec::new();
    if !known {
        effects.push(Effect::Outdated(group.clone(), replica, true));
    }
    // A move to that node that is in progress must not complete.
    let movement = state.groups.get_mut(group).and_then(|g| g.movement.take_if(|m| m.to == replica));
    if movement.is_some() {
        effects.push(Effect::Abandoned(group.clone(), replica, AbortReason::Ineligible));
    }
    Ok(effects)
}

/// Checks that `of` describes the group's current owner, incarnation and epoch.
pub(super) fn check_tenure(state: &State, group: &GroupId, of: &Tenure) -> Result<(), Refusal> {
    state.check_incarnation(of.node, of.incarnation)?;
    if state.group(group, of.epoch)?.owner == Some(of.node) { Ok(()) } else { Err(Refusal::OtherOwner(group.clone())) }
}

/// Returns the storage record, if `by` is the current owner and may have started the group.
fn writable_storage<'a>(state: &'a mut State, group: &GroupId, by: &Tenure) -> Result<&'a mut Storage, Refusal> {
    check_tenure(state, group, by)?;
    let storage = state.storage.get_mut(group).filter(|s| s.unfenced.is_none());
    storage.ok_or_else(|| Refusal::OtherWriter(group.clone()))
}
