//! The `fronts` key of `[[group]]`: which client interfaces of a node must be up for the group to
//! run there.

use serde::Serialize;

use crate::model::Group;
use baton_types::ids::VoterId;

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
    /// Returns whether the group is affected when this interface of `node` is down.
    pub fn needs_interface(&self, node: VoterId, interface: &str) -> bool {
        self.required_interfaces.is_all() || self.uses_interface(node, interface)
    }

    /// Returns whether a VIP or a route of the group is on this interface of `node`.
    pub fn uses_interface(&self, node: VoterId, interface: &str) -> bool {
        let devices =
            self.vips.iter().map(|vip| &vip.interface).chain(self.routes.iter().map(|route| &route.interface));
        devices.filter_map(|by_node| by_node.get(&node)).any(|device| device == interface)
    }
}
