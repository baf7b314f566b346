//! The operators' directives in the replicated state. They affect the choice of nodes, and no rule
//! that closes a gate.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Effect, State};
use crate::{
    entry,
    ids::{GroupId, VoterId},
    refusal::Refusal,
    time::WallTime,
};

/// The directives that are in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directives {
    /// The nodes from which each group is banned, with the expiry. `None` means that the ban lasts
    /// until an operator ends it.
    pub bans: BTreeMap<GroupId, BTreeMap<VoterId, Option<WallTime>>>,
    #[serde(rename = "lent")]
    pub temporary_moves: BTreeMap<GroupId, TemporaryMove>,
    /// Whether the cluster is stopped, so that no group may have an owner.
    #[serde(rename = "halted")]
    pub cluster_stopped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemporaryMove {
    /// The node to which the group returns.
    #[serde(rename = "home")]
    pub origin: VoterId,
    /// When the group returns.
    pub until: WallTime,
}

impl Directives {
    /// Whether there are no directives, in which case an earlier version can read the state.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Removes the directives of a removed group.
    pub(super) fn forget_group(&mut self, group: &GroupId) {
        self.bans.remove(group);
        self.temporary_moves.remove(group);
    }

    /// Removes the bans from, and the returns to, a removed voter.
    pub(super) fn forget_node(&mut self, node: VoterId) {
        self.bans.retain(|_, nodes| {
            nodes.remove(&node);
            !nodes.is_empty()
        });
        self.temporary_moves.retain(|_, temporary| temporary.origin != node);
    }
}

pub(super) fn apply(state: &mut State, what: &entry::Directive) -> Result<Vec<Effect>, Refusal> {
    use entry::Directive::{Ban, BeginTemporaryMove, Clear, EndTemporaryMove, StopCluster, Unban};
    let Some(group) = what.group() else {
        state.directives.cluster_stopped = *what == StopCluster(true);
        return Ok(vec![Effect::Directive(what.clone())]);
    };
    let owner = state.groups.get(group).ok_or_else(|| Refusal::UnknownGroup(group.clone()))?.owner;
    if let Ban { node, .. } = what {
        state.check_is_node(*node)?;
    }
    let Directives { bans, temporary_moves, .. } = &mut state.directives;
    match what {
        Ban { node, until, .. } => {
            bans.entry(group.clone()).or_default().insert(*node, *until);
        }
        Unban { node, .. } => {
            let left = bans.get_mut(group).map(|nodes| {
                nodes.remove(node);
                nodes.len()
            });
            if left == Some(0) {
                bans.remove(group);
            }
        }
        BeginTemporaryMove { until, .. } => {
            let origin = owner.ok_or_else(|| Refusal::OtherOwner(group.clone()))?;
            // After a second temporary move, the group still returns to its first origin.
            let origin = temporary_moves.get(group).map_or(origin, |temporary| temporary.origin);
            temporary_moves.insert(group.clone(), TemporaryMove { origin, until: *until });
        }
        EndTemporaryMove { .. } => {
            temporary_moves.remove(group);
        }
        Clear { .. } => {
            bans.remove(group);
            temporary_moves.remove(group);
        }
        StopCluster(_) => {}
    }
    Ok(vec![Effect::Directive(what.clone())])
}
