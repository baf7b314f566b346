//! Applies the entries about replica sets (docs/internals/safety.md, rule 14).

use super::{Effect, State, storage::check_tenure};
use crate::{
    entry::AbortReason,
    ids::{GroupId, Index, VoterId},
    refusal::Refusal,
    replication::{EXTERNAL, ReplicaSet, ReplicationEntry},
};

impl State {
    pub fn replica_set(&self, group: &GroupId, resource: &str) -> Option<&ReplicaSet> {
        self.replication.get(group)?.get(resource)
    }

    pub fn replica_sets(&self, group: &GroupId) -> impl Iterator<Item = &ReplicaSet> {
        self.replication.get(group).into_iter().flat_map(|sets| sets.values())
    }

    /// Whether the group has a database that no node has served yet. A node that passes it on has not failed.
    pub fn awaits_first_primary(&self, group: &GroupId) -> bool {
        self.replication.contains_key(group) && self.replica_sets(group).all(|set| set.primary.is_none())
    }

    /// Whether the node owns the group, and cannot show that it has every confirmed write.
    pub fn is_unproven(&self, group: &GroupId, node: VoterId) -> bool {
        self.groups.get(group).is_some_and(|state| state.owner == Some(node))
            && self.replica_sets(group).any(|set| set.unproven == Some(node))
    }
}

pub(super) fn apply(
    state: &mut State,
    index: Index,
    group: &GroupId,
    what: &ReplicationEntry,
) -> Result<Vec<Effect>, Refusal> {
    let before: Vec<(VoterId, bool)> = state.voters.keys().map(|node| (*node, state.outdated(group, *node))).collect();
    let is_first = !state.replication.contains_key(group);
    match what {
        ReplicationEntry::Write { by, resource, set } => {
            check_tenure(state, group, by)?;
            if state.replica_set(group, resource).map_or(0, |known| known.version) != set.version {
                return Err(Refusal::OtherChange);
            }
            state
                .replication
                .entry(group.clone())
                .or_default()
                .insert(resource.clone(), ReplicaSet { version: index, ..*set.clone() });
        }
        ReplicationEntry::Accept(node) => {
            if state.groups.get(group).is_some_and(|state| state.owner.is_some()) && !state.is_unproven(group, *node) {
                return Err(Refusal::OtherOwner(group.clone()));
            }
            for (resource, set) in state.replication.get_mut(group).into_iter().flatten() {
                // The group must go to the node that the operator has chosen, unless another manager decides.
                if resource != EXTERNAL {
                    set.current.clear();
                }
                set.current.insert(*node);
                set.version = index;
                set.approved = Some(*node);
                set.unproven = None;
            }
        }
        ReplicationEntry::Forget(resource) => {
            state.replication.get_mut(group).and_then(|sets| sets.remove(resource));
            state.replication.retain(|_, sets| !sets.is_empty());
            return Ok(Vec::new());
        }
    }
    let mut effects = Vec::new();
    for (node, was_outdated) in before {
        let is_outdated = state.outdated(group, node);
        if !is_first && is_outdated != was_outdated {
            effects.push(Effect::Outdated(group.clone(), node, is_outdated));
        }
    }
    let target = state.groups.get(group).and_then(|state| state.movement).map(|movement| movement.to);
    if let Some(to) = target.filter(|to| state.outdated(group, *to))
        && let Some(moving) = state.groups.get_mut(group)
    {
        moving.movement = None;
        effects.push(Effect::Abandoned(group.clone(), to, AbortReason::Ineligible));
    }
    Ok(effects)
}

/// Records that a node's machine has left with its data. The new version rejects an entry in flight
/// that still lists the node.
pub(super) fn forget_node(state: &mut State, node: VoterId) {
    for set in state.replication.values_mut().flat_map(|sets| sets.values_mut()) {
        set.version = state.applied;
        set.current.remove(&node);
        set.approved.take_if(|approved| *approved == node);
    }
}
