//! The planner's input: nodes with their capacity, and groups with their owners, scores and
//! constraints. The leader builds it from its view, `baton plan` from a status, and the golden
//! tests from files.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::Ineligibility;
use crate::ids::{GroupId, VoterId};
pub use baton_types::placement::{Amount, Constraints, NodeCapacity};

/// Everything that a plan depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanInput {
    /// All voters, including arbiters.
    pub nodes: BTreeMap<VoterId, Node>,
    pub groups: BTreeMap<GroupId, Group>,
}

// Hypothetical changes, for `baton plan` and the tests.
impl PlanInput {
    /// Treats a node as ready for these groups, as a forced move does.
    pub fn accept_degraded(&mut self, node: VoterId, groups: &[GroupId]) {
        for id in groups {
            if let Some(obstacles) = self.groups.get_mut(id).and_then(|group| group.ineligible.get_mut(&node)) {
                obstacles.retain(|obstacle| *obstacle != Ineligibility::Unready);
            }
        }
    }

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
        let mut input = self.clone();
        for (id, group) in &mut input.groups {
            group.owner = plan.places.get(id).and_then(|p| p.node);
            group.target = None;
            group.requested_node = None;
            group.running = group.owner.is_some();
        }
        let owners: Vec<VoterId> = input.groups.values().filter_map(|g| g.owner).collect();
        for (id, node) in &mut input.nodes {
            node.load = owners.iter().filter(|o| *o == id).count();
        }
        input
    }
}

fn rule_out(against: &mut Vec<Ineligibility>, why: Ineligibility) {
    if !against.contains(&why) {
        against.push(why);
    }
}

/// The planner's view of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Whether the node is in standby mode, and should own nothing.
    pub standby: bool,
    /// Whether the node's configuration differs from the cluster's, which makes it the last choice.
    pub configuration_differs: bool,
    pub capacity: NodeCapacity,
    /// The number of groups that the node owns.
    pub load: usize,
}

/// The planner's view of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub owner: Option<VoterId>,
    /// The target of the planned move in progress.
    pub target: Option<VoterId>,
    /// Whether the group's resources are running on its owner.
    pub running: bool,
    /// Why each node is not eligible, based on the node's own state. A missing node may not run the
    /// group. This is filled in only if the group has no owner or might move.
    pub ineligible: BTreeMap<VoterId, Vec<Ineligibility>>,
    /// The nodes that may share the fault for which the group leaves its owner, while another is known not to.
    pub doubtful: BTreeSet<VoterId>,
    /// The score of each node. A missing node has 0.
    pub scores: BTreeMap<VoterId, i64>,
    /// What weighted checks add to each node's score, which is usually negative. A missing node has 0.
    pub checks: BTreeMap<VoterId, i64>,
    /// The promotion score from OCF agents for each node. It decides only among nodes with the same
    /// score.
    pub promotion: BTreeMap<VoterId, i64>,
    /// By how much a better node's score must exceed that of the current node.
    pub stickiness: i64,
    /// Whether the group moves to a better node automatically.
    pub failback: Failback,
    /// Whether only weighted checks make a node better, and preferences do not.
    pub by_checks: bool,
    pub constraints: Constraints,
    /// Why the group must be left unchanged.
    pub pin: Option<PinReason>,
    /// The node that an operator requested, or the target of a move that the owner's failure
    /// interrupted.
    pub requested_node: Option<VoterId>,
}

/// Whether a group fails back to a better node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Failback {
    #[default]
    Off,
    /// Only to a node that has been better for long enough. The given node has.
    Due(Option<VoterId>),
    /// Immediately.
    Now,
}

/// Why the planner leaves a group unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PinReason {
    /// An operator has stopped the group, so it must have no owner.
    Stopped,
    /// The group, its node or the cluster is in maintenance.
    Maintenance,
    /// The group failed to stop on its node.
    Blocked,
    /// Connections from the group's last move are still draining on this node. The group may move
    /// only there.
    Draining(VoterId),
    /// A move of the group has just been aborted.
    Paused,
    /// A round is in progress.
    Round,
    #[serde(rename = "unheard")]
    OwnerUnreachable,
    /// The group is not in the log yet.
    Unknown,
}
