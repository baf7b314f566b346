//! The admin flags: maintenance, stopped groups and unmanaged resources (docs/internals/safety.md,
//! "Admin flags").
//!
//! A flag only forbids entries that give a group to a node. It never affects a rule that closes a
//! gate.

use std::fmt;

use super::{Effect, State};
use crate::{
    entry::{AdminFlag, Scope},
    ids::{GroupId, VoterId},
    refusal::Refusal,
};

/// Why a group stays on its node, or without an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StayReason {
    /// An operator has stopped the group.
    Stopped,
    /// An operator has stopped the whole cluster.
    ClusterStopped,
    /// The cluster is in maintenance.
    Cluster,
    /// The group is in maintenance.
    Group,
    /// The group's current or last owner is in maintenance.
    Owner(VoterId),
}

impl fmt::Display for StayReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped => f.write_str("the group was stopped by an operator"),
            Self::ClusterStopped => f.write_str("the cluster was stopped by an operator"),
            Self::Cluster => f.write_str("the cluster is in maintenance"),
            Self::Group => f.write_str("the group is in maintenance"),
            Self::Owner(node) => write!(f, "{} is in maintenance", node.name()),
        }
    }
}

pub(super) fn apply(state: &mut State, what: &AdminFlag, on: bool) -> Result<Vec<Effect>, Refusal> {
    match what {
        AdminFlag::Maintenance(Scope::Cluster) => {}
        AdminFlag::Maintenance(Scope::Node(node)) => state.check_is_node(*node)?,
        AdminFlag::Maintenance(Scope::Group(group)) | AdminFlag::Stopped(group) | AdminFlag::Unmanaged(group, _) => {
            if !state.groups.contains_key(group) {
                return Err(Refusal::UnknownGroup(group.clone()));
            }
        }
    }
    if let (AdminFlag::Maintenance(Scope::Node(node)), false) = (what, on) {
        state.waiting.retain(|_, of| of != node);
    }
    let changed = if on { state.admin_flags.insert(what.clone()) } else { state.admin_flags.remove(what) };
    Ok(if changed { vec![Effect::AdminFlagChanged(what.clone(), on)] } else { Vec::new() })
}

/// Records that the group has lost its owner. If that node is in maintenance, the group waits
/// until the maintenance ends.
pub(super) fn wait_for_maintenance(state: &mut State, group: &GroupId, node: VoterId) {
    if state.in_maintenance(node) {
        state.waiting.insert(group.clone(), node);
    }
}

/// Removes the flags of a removed group.
pub(super) fn forget_group(state: &mut State, group: &GroupId) {
    state.admin_flags.retain(|flag| flag.group() != Some(group));
    state.waiting.remove(group);
}
