//! The status of groups: their placement, resources, checks and planned moves.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ProbeStatus, VipStatus};
use baton_placement::Ineligibility;
use baton_protocol::{
    entry::{Cause, DrainSummary, MoveReason},
    reachability::{Finding, Verdict},
    service::Service,
};
use baton_telemetry::run::{AnnouncementProblem, GroupRun};
use baton_types::{
    ids::{Epoch, Nanos},
    time::WallTime,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupStatus {
    pub name: String,
    /// The owner according to the Raft log.
    pub owner: Option<String>,
    pub epoch: Epoch,
    /// The agent's verdict, which [`super::StatusReport::state_of`] reads. Earlier versions send none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Service>,
    /// For how long the present owner has had the group, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ns: Option<Nanos>,
    /// The cause of the last change of owner; `None` if the group has never had one.
    pub cause: Option<Cause>,
    /// The reason for the last planned move, if the Raft log records one.
    #[serde(default, skip_serializing_if = "MoveReason::is_unspecified")]
    pub reason: MoveReason,
    /// The target of a planned move that is in progress.
    pub moving_to: Option<String>,
    /// The node that still serves flows from before the last change of owner.
    #[serde(default)]
    pub draining_on: Option<String>,
    /// The last planned move that this agent saw.
    #[serde(default)]
    pub last_move: Option<MoveStatus>,
    /// Whether the gate on this node passes the group's packets.
    pub serving_here: bool,
    /// The reason why this node does or does not serve the group, for the operator.
    pub why: String,
    /// The node that must be fenced before the owner starts the group.
    #[serde(default)]
    pub fence: Option<FenceStatus>,
    /// The nodes whose storage replica is missing writes.
    #[serde(default)]
    pub outdated: Vec<String>,
    /// The resources that have a primary on the owner, and a replica on each other node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicated: Vec<String>,
    /// Whether an operator stopped the group.
    #[serde(default)]
    pub stopped: bool,
    /// Whether an operator put the group itself into maintenance.
    #[serde(default)]
    pub maintenance: bool,
    /// The nodes from which the group is banned, each with the expiry time of the ban, if any.
    #[serde(default)]
    pub bans: BTreeMap<String, Option<WallTime>>,
    /// The node to which the group returns after a temporary move, and when.
    #[serde(default)]
    #[serde(rename = "lent")]
    pub returns_to: Option<(String, WallTime)>,
    /// The node to which the group will move when its failback delay has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails_back_to: Option<String>,
    /// The resources that an operator has set to unmanaged.
    #[serde(default)]
    pub unmanaged: Vec<String>,
    /// The resource states on each node that has reported them.
    #[serde(default)]
    pub runs: Vec<NodeRun>,
    /// The amount, usually negative, that weighted checks add to the score of each node.
    #[serde(default)]
    #[serde(rename = "weighed")]
    pub check_weights: BTreeMap<String, i64>,
    /// The health checks that run on every node and decide whether it is eligible.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_checks: Vec<String>,
    /// The names of the weighted checks that run on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub weighted_checks: Vec<String>,
    /// The weighted checks that are failing on this node.
    #[serde(default)]
    pub checks: Vec<CheckStatus>,
    /// The names of the weighted checks and node checks that fail, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failing_checks: BTreeMap<String, Vec<String>>,
    /// The weighted checks that are flapping, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub flapping: BTreeMap<String, String>,
    /// The last reachability probe of the VIPs; `None` if this node does not serve the group or no
    /// member has probed.
    #[serde(default)]
    #[serde(rename = "seen")]
    pub probe: Option<ProbeStatus>,
    /// Whether clients can reach each of the group's nodes that is online.
    #[serde(default)]
    pub reachability: BTreeMap<String, ReachabilityStatus>,
    pub vips: Vec<VipStatus>,
    /// For a group that is announced over BGP, the number of further changes of owner for which the
    /// new owner's route has a shorter AS path than the previous one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare_ranks: Option<u8>,
    /// The eligible nodes other than the owner.
    pub candidates: Vec<String>,
    /// The nodes that are worse than the owner but work, so that only a failover or a forced move chooses them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs_force: Vec<String>,
    /// The reasons why each of the other members is not eligible.
    #[serde(default)]
    #[serde(rename = "against")]
    pub obstacles: BTreeMap<String, Vec<Ineligibility>>,
    /// The reasons that other nodes report for the group's resources not being ready.
    #[serde(default)]
    pub unready: BTreeMap<String, String>,
}

impl GroupStatus {
    /// The nodes on which the group cannot be stopped, each with the reason.
    pub fn blocked(&self) -> impl Iterator<Item = (&str, &str)> {
        self.runs.iter().filter_map(|r| Some((&*r.node, r.run.blocked.as_deref()?)))
    }

    /// The announcement that the owner cannot confirm or verify, if the owner has reported one.
    pub fn announcement_problem(&self) -> Option<&AnnouncementProblem> {
        self.runs.iter().find(|run| Some(&run.node) == self.owner.as_ref())?.run.announcement.as_ref()
    }

    /// The evidence that clients cannot reach a node, if there is any.
    pub fn cut_off(&self, node: &str) -> Option<&ReachabilityStatus> {
        self.reachability.get(node).filter(|found| found.state == Verdict::Unreachable)
    }

    /// Short remarks to show next to the group's state.
    pub fn remarks(&self) -> Vec<String> {
        let mut found: Vec<String> = self.blocked().map(|(node, _)| format!("blocked on {node}")).collect();
        found.extend(self.fence.iter().map(|fence| format!("waiting until {} is fenced", fence.node)));
        found.extend(self.moving_to.iter().map(|node| format!("moving to {node}")));
        found.extend(self.draining_on.iter().map(|node| {
            if self.has_obstacle(node, Ineligibility::Unreachable) {
                format!("holding the connections of {node}")
            } else {
                format!("draining on {node}")
            }
        }));
        found.extend(self.fails_back_to.iter().map(|node| format!("will fail back to {node}")));
        if self.maintenance {
            found.push("maintenance".to_owned());
        }
        found.extend(self.unmanaged.iter().map(|resource| format!("{resource} unmanaged")));
        found
    }

    pub fn has_obstacle(&self, node: &str, obstacle: Ineligibility) -> bool {
        self.obstacles.get(node).is_some_and(|obstacles| obstacles.contains(&obstacle))
    }

    /// Adds the resource states of nodes for which the report has none.
    pub fn add_runs(&mut self, mut runs: Vec<NodeRun>) {
        runs.retain(|new| self.runs.iter().all(|known| known.node != new.node));
        runs.sort_by(|a, b| a.node.cmp(&b.node));
        self.runs.extend(runs);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReachabilityStatus {
    pub state: Verdict,
    pub finding: Finding,
    pub reason: String,
}

/// A weighted check that is failing on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStatus {
    pub name: String,
    /// The amount by which the node's score is reduced.
    pub weight: i64,
    /// The reason for the failure.
    pub why: String,
}

/// A group's resources on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRun {
    pub node: String,
    #[serde(flatten)]
    pub run: GroupRun,
}

/// A node that lost a group and may still write to its storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceStatus {
    pub node: String,
    /// The epoch in which the node owned the group.
    pub epoch: Epoch,
    /// How long this node has waited for the fence, if it is the one that waits.
    pub waits_ns: Option<Nanos>,
    /// The result of this node's last fencing attempt, if any.
    pub why: Option<String>,
}

/// A planned move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The previous owner; `None` until the owner has changed.
    pub from: Option<String>,
    /// The target.
    pub to: String,
    /// The epoch that the move began, or would have begun.
    pub epoch: Epoch,
    /// The start time, on the reporting member's `CLOCK_BOOTTIME`. It distinguishes an aborted move
    /// from the next attempt, which has the same epoch.
    #[serde(default)]
    pub began_ns: Nanos,
    pub stage: MoveStage,
    /// Whether open connections are preserved.
    pub steers: bool,
    /// The time from the start until the target was ready; 0 until then.
    pub prepared_ns: Nanos,
    /// The time from the target being ready until the change of owner; 0 until then.
    pub moved_ns: Nanos,
    /// The result of the drain, once the old owner has reported it.
    pub drained: Option<DrainSummary>,
    /// The reason why the move was aborted, if the Raft log records one.
    #[serde(default)]
    #[serde(rename = "given_up")]
    pub abort_reason: Option<String>,
}

/// The progress of a planned move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    /// The target is preparing.
    Preparing,
    /// The target is ready.
    Ready,
    /// The owner has changed, and open connections are draining.
    Draining,
    /// The move is complete.
    Done,
    /// The move was aborted before the owner changed.
    Abandoned,
}
