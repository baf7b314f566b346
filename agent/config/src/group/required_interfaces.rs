//! The `fronts` key of `[[group]]`: which client interfaces of a node must be up for the group to
//! run there.

use serde::Serialize;

use crate::model::Group;
use baton_cluster::ids::VoterId;

/// The client interfaces that a group requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RequiredInterfaces {
    /// All interfaces, because a load balancer or a router is useless without its other side.
    #[default]
    All,
    /// Only the interfaces of the group's VIPs and routes.
    Own,
}

impl RequiredInterfaces {
    pub(crate) const NAMES: [(&'static str, Self); 2] = [("all", Self::All), ("own", Self::Own)];

    pub fn is_all(&self) -> bool {
        *self == Self::All
    }
}

impl Group {
    /// Returns whether the group must leave `node` when this interface is down.
    pub fn needs_interface(&self, node: VoterId, interface: &str) -> bool {
        let devices =
            self.vips.iter().map(|vip| &vip.interface).chain(self.routes.iter().map(|route| &route.interface));
        self.required_interfaces.is_all()
            || devices.filter_map(|by_node| by_node.get(&node)).any(|device| device == interface)
    }
}
