//! The driver's part of the operators' switches: what they mean for a group on this node.

use super::Driver;
use crate::executor::AdminMode;
use baton_cluster::{
    entry::{AdminFlag, Scope},
    ids::GroupId,
};

impl Driver {
    /// What operators have switched of a group on this node.
    pub(super) fn mode(&self, group: &GroupId) -> AdminMode {
        let switches = &self.core.state().admin_flags;
        let unmanaged = switches.iter().filter_map(|switch| match switch {
            AdminFlag::Unmanaged(of, resource) if of == group => Some(resource.clone()),
            _ => None,
        });
        AdminMode { maintenance: self.in_maintenance(group), unmanaged: unmanaged.collect() }
    }

    /// Whether nothing of the group is stopped or moved here for a failure.
    pub(super) fn in_maintenance(&self, group: &GroupId) -> bool {
        let switches = &self.core.state().admin_flags;
        let scopes = [Scope::Cluster, Scope::Node(self.me), Scope::Group(group.clone())];
        !switches.is_empty() && scopes.into_iter().any(|scope| switches.contains(&AdminFlag::Maintenance(scope)))
    }

    /// What is in maintenance: the kind of scope, and its name.
    pub(crate) fn maintenances(&self) -> Vec<(&'static str, String)> {
        let scopes = self.core.state().admin_flags.iter().filter_map(|switch| match switch {
            AdminFlag::Maintenance(scope) => Some(scope),
            AdminFlag::Stopped(_) | AdminFlag::Unmanaged(..) => None,
        });
        let named = scopes.map(|scope| match scope {
            Scope::Cluster => ("cluster", String::new()),
            Scope::Node(node) => ("node", self.facts.config.shared.name_of(*node).to_string()),
            Scope::Group(group) => ("group", group.to_string()),
        });
        named.collect()
    }
}
