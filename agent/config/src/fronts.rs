//! `fronts` in `[[group]]`: which front devices of a node must be up for a group to be there.

use serde::Serialize;

use super::model::Group;
use baton_cluster::ids::VoterId;

/// The fronts that a group needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fronts {
    /// Every one: a balancer or a router is of no use without its other side.
    #[default]
    All,
    /// Those of its addresses and routes.
    Own,
}

impl Fronts {
    /// The words of the configuration.
    pub(super) const WORDS: [(&'static str, Self); 2] = [("all", Self::All), ("own", Self::Own)];

    /// Whether every front is needed.
    pub fn is_all(&self) -> bool {
        *self == Self::All
    }
}

impl Group {
    /// Whether it leaves a node on which this front is down.
    pub fn needs_front(&self, node: VoterId, front: &str) -> bool {
        let devices = self.vips.iter().map(|vip| &vip.device).chain(self.routes.iter().map(|route| &route.device));
        self.fronts.is_all() || devices.filter_map(|by_node| by_node.get(&node)).any(|device| device == front)
    }
}
