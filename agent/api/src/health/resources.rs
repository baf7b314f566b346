//! The state of resources, health checks and HAProxy backends on each node.

use std::collections::BTreeMap;

use super::Level;
use crate::status::{GroupStatus, StatusReport};
use baton_placement::Ineligibility;
use baton_types::ids::Role;

use baton_telemetry::run::{
    ResourceClass::{Check, Proxy},
    ResourceState, RunState,
};

/// One resource or check on all nodes that have reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceHealth {
    /// `group/name`.
    pub path: String,
    /// The kind of resource, `weighted check`, or `backends` for the readiness of HAProxy.
    pub kind: String,
    /// The level and the state, by node.
    pub states: BTreeMap<String, (Level, &'static str)>,
}

impl ResourceHealth {
    /// The level and the state on a node, or a dash if the node has not reported one.
    pub fn state_on(&self, node: &str) -> (Level, &'static str) {
        self.states.get(node).copied().unwrap_or((Level::Ok, "-"))
    }

    fn level(&self) -> Level {
        self.states.values().map(|(level, _)| *level).max().unwrap_or(Level::Ok)
    }
}

/// Resources as rows and nodes as columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceTable {
    pub nodes: Vec<String>,
    /// The resources, by group and in start order.
    pub rows: Vec<ResourceHealth>,
    /// The number of rows that were omitted.
    pub omitted: usize,
}

impl ResourceTable {
    /// The resources of all groups. If there are more than `limit`, only those with a problem are
    /// included.
    pub fn for_cluster(status: &StatusReport, limit: usize) -> Self {
        let mut rows: Vec<_> = status.groups.iter().flat_map(|group| rows(status, group)).collect();
        let all = rows.len();
        if all > limit {
            rows.retain(|row| row.level() > Level::Ok);
            rows.truncate(limit);
        }
        Self { nodes: nodes(status), omitted: all - rows.len(), rows }
    }

    /// The resources of one group.
    pub fn for_group(status: &StatusReport, group: &GroupStatus) -> Self {
        Self { nodes: nodes(status), rows: rows(status, group), omitted: 0 }
    }
}

fn nodes(status: &StatusReport) -> Vec<String> {
    status.voters.iter().filter(|v| v.role == Role::Node && v.votes).map(|v| v.name.clone()).collect()
}

fn rows(status: &StatusReport, group: &GroupStatus) -> Vec<ResourceHealth> {
    let mut rows: Vec<ResourceHealth> = Vec::new();
    let mut set = |name: &str, kind: &str, node: &str, state| {
        let path = format!("{}/{name}", group.name);
        let at = rows.iter().position(|row| row.path == path && row.kind == kind).unwrap_or_else(|| {
            rows.push(ResourceHealth { path, kind: kind.to_owned(), states: BTreeMap::new() });
            rows.len() - 1
        });
        rows[at].states.insert(node.to_owned(), state);
    };
    for run in &group.runs {
        for resource in &run.run.resources {
            set(&resource.name, &resource.kind, &run.node, resource_state(group, &run.node, resource));
            if resource.class() == Proxy {
                let unready =
                    group.has_obstacle(&run.node, Ineligibility::Unready) && group.cut_off(&run.node).is_none();
                let state = if unready { (Level::Degraded, "not ready") } else { (Level::Ok, "ready") };
                set(&resource.name, "backends", &run.node, state);
            }
        }
    }
    for name in &group.weighted_checks {
        set(name, "weighted check", &status.node, (Level::Ok, "passing"));
    }
    for check in &group.checks {
        set(&check.name, "weighted check", &status.node, (Level::Degraded, "failing"));
    }
    for (node, checks) in &group.failing_checks {
        for name in checks.iter().filter(|name| !group.node_checks.contains(name)) {
            set(name, "weighted check", node, (Level::Degraded, "failing"));
        }
    }
    rows
}

/// The combined result of the checks that decide whether a node is eligible, unless one is known to
/// fail.
fn node_check_state(group: &GroupStatus, node: &str) -> &'static str {
    if group.has_obstacle(node, Ineligibility::NotPrimary) {
        "not primary"
    } else if [Ineligibility::StartingOrStopping, Ineligibility::NoReport, Ineligibility::CheckFailed]
        .iter()
        .any(|o| group.has_obstacle(node, *o))
    {
        "unknown"
    } else {
        "passing"
    }
}

/// The level and the state of one of a group's resources on a node.
pub fn resource_state(group: &GroupStatus, node: &str, resource: &ResourceState) -> (Level, &'static str) {
    let owns = group.owner.as_deref() == Some(node);
    let failure = if !resource.optional && (owns || group.owner.is_none()) { Level::Down } else { Level::Degraded };
    // A check that decides eligibility keeps running while it fails.
    let named = group.failing_checks.get(node).is_some_and(|checks| checks.contains(&resource.name));
    match (resource.class(), resource.state) {
        (_, RunState::Unmanaged) => (Level::Degraded, "unmanaged"),
        (Check, RunState::Failed) => (failure, "failing"),
        (Check, _) if named && group.has_obstacle(node, Ineligibility::CheckFailed) => (failure, "failing"),
        // A check that decides eligibility also runs where the group is stopped. Its result is
        // in the node's obstacles.
        (Check, RunState::Stopped) if group.node_checks.contains(&resource.name) => {
            (Level::Ok, node_check_state(group, node))
        }
        (Check, RunState::Running | RunState::Replica) => (Level::Ok, "passing"),
        // A proxy runs on every node. "Stopped" only means that the group is not started on this
        // one.
        (Proxy, RunState::Stopped)
            if !owns && group.has_obstacle(node, Ineligibility::Unready) && group.cut_off(node).is_none() =>
        {
            (Level::Degraded, "not ready")
        }
        (Proxy, RunState::Stopped) if !owns => (Level::Ok, "running (standby)"),
        (_, state @ (RunState::Failed | RunState::Blocked)) => (failure, state.as_str()),
        (_, state @ (RunState::Starting | RunState::Stopping)) => (Level::Degraded, state.as_str()),
        (_, state) => (Level::Ok, state.as_str()),
    }
}
