//! Hypothetical changes to the planner's input, for `baton plan` and the tests.

use super::{
    Ineligibility,
    input::{Failback, PlanInput},
};
use crate::ids::{GroupId, VoterId};

impl PlanInput {
    /// Simulates the failure of a node. Its groups lose their owner, and moves to it are canceled.
    pub fn lose(&mut self, node: VoterId) {
        for group in self.groups.values_mut() {
            if group.owner == Some(node) {
                group.owner = None;
                group.running = false;
                group.requested_node = group.target.take();
            }
            group.target = group.target.filter(|to| *to != node);
            group.requested_node = group.requested_node.filter(|to| *to != node);
            rule_out(group.ineligible.entry(node).or_default(), Ineligibility::Unreachable);
        }
    }

    /// Simulates putting a node into standby mode.
    pub fn put_on_standby(&mut self, node: VoterId) {
        if let Some(n) = self.nodes.get_mut(&node) {
            n.standby = true;
        }
        for group in self.groups.values_mut() {
            rule_out(group.ineligible.entry(node).or_default(), Ineligibility::Standby);
        }
    }

    /// Simulates a requested move. [`super::obstacles_to_move`] checks whether the move is allowed.
    pub fn request_move(&mut self, group: &GroupId, to: VoterId) {
        if let Some(group) = self.groups.get_mut(group) {
            group.requested_node = Some(to);
            // Otherwise, the group would fail back in the same plan.
            group.failback = Failback::Off;
        }
    }

    /// Returns the input as it is after all steps of `plan`.
    #[must_use]
    pub fn after(&self, plan: &super::Plan) -> Self {
        let mut world = self.clone();
        for (id, group) in &mut world.groups {
            group.owner = plan.places.get(id).and_then(|p| p.node);
            group.target = None;
            group.requested_node = None;
            group.running = group.owner.is_some();
        }
        let owners: Vec<VoterId> = world.groups.values().filter_map(|g| g.owner).collect();
        for (id, node) in &mut world.nodes {
            node.load = owners.iter().filter(|o| *o == id).count();
        }
        world
    }
}

fn rule_out(against: &mut Vec<Ineligibility>, why: Ineligibility) {
    if !against.contains(&why) {
        against.push(why);
    }
}
