//! The admin flags: maintenance, stopped groups and unmanaged resources (docs/internals/safety.md,
//! "Admin flags").
//!
//! A flag only forbids entries that give a group to a node. It never affects a rule that closes a
//! gate.

use std::{collections::BTreeSet, fmt};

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

impl State {
    /// Whether an operator has stopped the group, so that it must have no owner.
    pub fn stopped(&self, group: &GroupId) -> bool {
        self.is_on(|| AdminFlag::Stopped(group.clone()))
    }

    /// Whether everything of the group must stop on every node, because the group or the cluster is
    /// stopped.
    pub fn must_stop(&self, group: &GroupId) -> bool {
        self.directives.cluster_stopped || self.stopped(group)
    }

    /// Returns why the group is in maintenance, if it is. Nothing of it is then moved, restarted or
    /// stopped automatically.
    pub fn maintenance(&self, group: &GroupId) -> Option<StayReason> {
        let owner = self.groups.get(group).and_then(|g| g.owner).or_else(|| self.waiting.get(group).copied());
        if self.is_on(|| AdminFlag::Maintenance(Scope::Cluster)) {
            Some(StayReason::Cluster)
        } else if self.is_on(|| AdminFlag::Maintenance(Scope::Group(group.clone()))) {
            Some(StayReason::Group)
        } else {
            owner.filter(|node| self.in_maintenance(*node)).map(StayReason::Owner)
        }
    }

    /// Returns why the group must not be given to any node.
    pub fn stay_reason(&self, group: &GroupId) -> Option<StayReason> {
        if self.stopped(group) {
            Some(StayReason::Stopped)
        } else if self.directives.cluster_stopped {
            Some(StayReason::ClusterStopped)
        } else {
            self.maintenance(group)
        }
    }

    /// Whether the node itself is in maintenance, so that nothing is moved to it.
    pub fn in_maintenance(&self, node: VoterId) -> bool {
        self.is_on(|| AdminFlag::Maintenance(Scope::Node(node)))
    }

    /// Returns the group's resources that are neither started nor stopped.
    pub fn unmanaged(&self, group: &GroupId) -> BTreeSet<String> {
        let named = self.admin_flags.iter().filter_map(|flag| match flag {
            AdminFlag::Unmanaged(of, resource) if of == group => Some(resource.clone()),
            _ => None,
        });
        named.collect()
    }

    fn is_on(&self, flag: impl FnOnce() -> AdminFlag) -> bool {
        !self.admin_flags.is_empty() && self.admin_flags.contains(&flag())
    }

    /// Checks that no admin flag forbids giving the group to the node.
    pub(super) fn check_admin_flags(&self, group: &GroupId, to: VoterId) -> Result<(), Refusal> {
        if self.stay_reason(group).is_some() || self.in_maintenance(to) {
            return Err(Refusal::StoppedOrInMaintenance(group.clone()));
        }
        Ok(())
    }

    pub(super) fn apply_admin_flag(&mut self, what: &AdminFlag, on: bool) -> Result<Vec<Effect>, Refusal> {
        match what {
            AdminFlag::Maintenance(Scope::Cluster) => {}
            AdminFlag::Maintenance(Scope::Node(node)) => self.check_is_node(*node)?,
            AdminFlag::Maintenance(Scope::Group(group))
            | AdminFlag::Stopped(group)
            | AdminFlag::Unmanaged(group, _) => {
                if !self.groups.contains_key(group) {
                    return Err(Refusal::UnknownGroup(group.clone()));
                }
            }
        }
        if let (AdminFlag::Maintenance(Scope::Node(node)), false) = (what, on) {
            self.waiting.retain(|_, of| of != node);
        }
        let changed = if on { self.admin_flags.insert(what.clone()) } else { self.admin_flags.remove(what) };
        Ok(if changed { vec![Effect::AdminFlagChanged(what.clone(), on)] } else { Vec::new() })
    }

    /// Records that the group has lost its owner. If that node is in maintenance, the group waits
    /// until the maintenance ends.
    pub(super) fn wait_for_maintenance(&mut self, group: &GroupId, node: VoterId) {
        if self.in_maintenance(node) {
            self.waiting.insert(group.clone(), node);
        }
    }

    /// Removes the flags of a removed group.
    pub(super) fn forget_admin_flags(&mut self, group: &GroupId) {
        self.admin_flags.retain(|flag| flag.group() != Some(group));
        self.waiting.remove(group);
    }
}
