//! The problems of groups that follow from the members' reports and the cluster state.

use super::{GroupState, problem::detail};
use crate::status::{GroupStatus, NodeRun, StatusReport, VoterStatus};
use baton_placement::Ineligibility;
use baton_protocol::reachability::Finding;
use baton_telemetry::{run::RunState, timestamp};
use baton_types::health::{Condition, Declaration, Severity, Subject, catalog};

fn group_problem(group: &GroupStatus, what: &Declaration, cause: String) -> Condition {
    what.about(Subject::Group(group.name.clone()), cause)
}

pub(super) fn problems(status: &StatusReport, group: &GroupStatus) -> Vec<Condition> {
    let mut found = Vec::new();
    // The problems of this node's own resources are among its local findings.
    for run in group.runs.iter().filter(|run| run.node != status.node) {
        found.extend(resource_problems(group, run));
    }
    found.extend(pending_fence(group));
    for member in status.voters.iter().filter(|member| !member.is_unreachable()) {
        found.extend(undescribed_obstacles(status, group, &member.name));
        found.extend(cut_off(group, &member.name));
    }
    found.extend(service(status, group));
    found.extend(exhausted_ranks(group));
    found.extend(group.outdated.iter().map(|node| outdated_replica(group, node)));
    found.extend(operator_requests(group));
    found
}

pub(super) fn resource_problems(group: &GroupStatus, run: &NodeRun) -> Vec<Condition> {
    let is_owner = group.owner.as_ref() == Some(&run.node);
    GroupOnNode { name: &group.name, run, is_owner, refuses: group.has_obstacle(&run.node, Ineligibility::Refuses) }
        .problems()
}

pub struct GroupOnNode<'a> {
    pub name: &'a str,
    pub run: &'a NodeRun,
    pub is_owner: bool,
    /// A node refuses the group after a failure, although the resource is stopped by then.
    pub refuses: bool,
}

impl GroupOnNode<'_> {
    pub fn problems(self) -> Vec<Condition> {
        let Self { name, run: NodeRun { node, run }, is_owner, refuses } = self;
        let cleanup = format!("Fix the cause, then run `baton group cleanup {name}`");
        let mut found = Vec::new();
        if let Some(why) = &run.blocked {
            let cause = format!("{name} is blocked on {node}: {why}");
            found.push(catalog::BLOCKED.about(Subject::Group(name.to_owned()), cause).on(node).next(&cleanup));
        }
        for resource in &run.resources {
            let was_stopped_after_failure =
                refuses && resource.state == RunState::Stopped && resource.last_error.is_some();
            if resource.state == RunState::Failed || was_stopped_after_failure {
                let cause =
                    format!("{name}/{} failed on {node}{}", resource.name, detail(resource.last_error.as_ref()));
                let mut problem = catalog::RESOURCE_FAILED
                    .about(Subject::Group(name.to_owned()), cause)
                    .on(node)
                    .item(&resource.name);
                if resource.optional {
                    problem.severity = Severity::Warning;
                }
                found.push(problem.next(&cleanup));
            }
        }
        if is_owner && let Some(announcement) = &run.announcement {
            let consequence =
                if announcement.was_confirmed { "may be unable to fail over" } else { "is not reached yet" };
            let cause = format!("{name} {consequence}: on {node}, {announcement}");
            let next = format!("Baton keeps trying; see the agent's log on {node}");
            found.push(
                catalog::ANNOUNCEMENT_UNVERIFIED.about(Subject::Group(name.to_owned()), cause).on(node).next(next),
            );
        }
        found
    }
}

fn pending_fence(group: &GroupStatus) -> Option<Condition> {
    let fence = group.fence.as_ref()?;
    let node = &fence.node;
    let cause =
        format!("{} cannot start until its previous owner {node} is fenced{}", group.name, detail(fence.why.as_ref()));
    let next =
        format!("Start the agent on {node}, or verify that the machine is off and run `baton fence confirm {node}`");
    Some(group_problem(group, &catalog::FENCE_PENDING, cause).next(next))
}

/// The obstacles of a node for which it has reported no condition. Older agents report none, a report has
/// room for a limited number, and a shortfall is an obstacle only in comparison with the owner.
fn undescribed_obstacles(status: &StatusReport, group: &GroupStatus, node: &str) -> Vec<Condition> {
    let name = &group.name;
    let mut of_node = status.conditions.iter().filter(|condition| condition.is_on(node));
    if of_node.any(|it| it.always_affects_placement() && it.subject.group().is_none_or(|subject| subject == name)) {
        return Vec::new();
    }
    let reason = group.unready.get(node).map_or("", String::as_str);
    let mut found = Vec::new();
    if group.has_obstacle(node, Ineligibility::CheckFailed) {
        found.push(catalog::check_failed(name, node, reason));
    } else if group.has_obstacle(node, Ineligibility::Unready) && group.cut_off(node).is_none() {
        found.push(catalog::not_ready(name, node, reason));
    }
    if node == status.node {
        for check in &group.checks {
            found.push(catalog::weighted_check_failed(name, node, &check.name, check.weight, &check.why));
        }
    }
    if let Some(checks) = group.flapping.get(node) {
        found.push(catalog::checks_flapping(name, node, checks));
    }
    found
}

fn cut_off(group: &GroupStatus, node: &str) -> Option<Condition> {
    let name = &group.name;
    let evidence = group.cut_off(node)?;
    let next = match evidence.finding {
        Finding::Silent => format!("Check the switch port and the VLAN of {node}"),
        Finding::NoRoute => format!("Check the routing daemon on {node}, and its router"),
        Finding::ProviderFails => format!("Check the cloud credentials and permissions of {node}"),
        Finding::FailedBefore => format!("Fix the cause, then test it with `baton move {name} {node}`"),
        _ => format!("Check the routes and filters between the clients and {node}"),
    };
    let cause = format!("clients of {name} cannot reach {node}: {}", evidence.reason);
    Some(group_problem(group, &catalog::CLIENTS_CUT_OFF, cause).on(node).next(next))
}

/// The fact that the group is not served, or that this member cannot tell.
fn service(status: &StatusReport, group: &GroupStatus) -> Option<Condition> {
    let name = &group.name;
    let state = status.state_of(group);
    if state == GroupState::Unknown {
        let owner = group.owner.as_deref().unwrap_or("any node");
        let cause = format!("{} cannot verify that {owner} serves {name}", status.node);
        let problem = group_problem(group, &catalog::STATE_UNKNOWN, cause).on(owner);
        return Some(problem.next(format!("Run `baton status` on {owner}")));
    }
    if !state.is_outage() {
        return None;
    }
    let cause = match status.voters.iter().find(|member| Some(&member.name) == group.owner.as_ref()) {
        Some(owner) => format!("{name} is not served: {}", describe_outage(group, state, owner)),
        None => format!("{name} has no owner: {}", group.why),
    };
    let mut problem = group_problem(group, &catalog::NOT_SERVED, cause).next(format!("Run `baton explain {name}`"));
    if group.owner.is_none() {
        let without_link = group.obstacles.keys().filter(|node| group.has_obstacle(node, Ineligibility::InterfaceDown));
        problem.nodes.extend(without_link.cloned());
    } else if state == GroupState::Down {
        problem.nodes.extend(group.owner.clone());
    }
    Some(problem)
}

fn describe_outage(group: &GroupStatus, state: GroupState, owner: &VoterStatus) -> String {
    let node = &owner.name;
    match state {
        GroupState::Starting => format!("its resources are not yet running on {node}"),
        GroupState::Failed => format!("a required resource or check has failed on {node}"),
        GroupState::Blocked => format!("a resource cannot be stopped on {node}"),
        GroupState::Fencing => format!("{node} waits for a fence"),
        GroupState::Unreachable => format!("clients do not reach its VIPs on {node}"),
        _ if owner.me => group.why.clone(),
        _ if owner.is_unreachable() => format!("its owner {node} is unreachable, and the failover has not completed"),
        _ if owner.holds_lease == Some(false) => format!("its owner {node} holds no lease"),
        _ => format!("its owner {node} is releasing or stopping it"),
    }
}

/// Baton knows neither the routers' topology nor whether they use BFD, so it assumes the worst.
fn exhausted_ranks(group: &GroupStatus) -> Option<Condition> {
    // Without an owner there is no route, and no rank can be regained.
    if group.spare_ranks != Some(0) || group.owner.is_none() {
        return None;
    }
    let cause = format!(
        "{} has no spare route rank after frequent changes of owner, so in a BGP fabric some clients keep reaching \
         a failed owner until the routers' hold time expires",
        group.name
    );
    let next = "Wait for `settle_time` without moving the group or reloading its owner, or enable BFD";
    Some(group_problem(group, &catalog::NO_SPARE_RANK, cause).next(next))
}

fn outdated_replica(group: &GroupStatus, node: &str) -> Condition {
    let name = &group.name;
    let cause = format!("{node} cannot run {name} until its replica is in sync");
    let next = if group.owner.as_ref().is_some_and(|owner| owner != node) || group.stopped {
        if group.unready.contains_key(node) {
            format!("Run `baton explain {name}` to see why {node} is not ready")
        } else {
            "Check the replication link".to_owned()
        }
    } else {
        format!(
            "Bring back the last owner, or run `baton group accept-loss {name} {node}` to give up the writes that \
             {node} lacks"
        )
    };
    group_problem(group, &catalog::REPLICA_OUTDATED, cause).on(node).next(next)
}

fn operator_requests(group: &GroupStatus) -> Vec<Condition> {
    let name = &group.name;
    let mut found = Vec::new();
    if group.stopped {
        let next = format!("Run `baton group start {name}` to start it");
        found.push(
            group_problem(group, &catalog::GROUP_STOPPED, format!("{name} was stopped by an operator")).next(next),
        );
    }
    if group.maintenance {
        let cause = format!("{name} is in maintenance, so it is not restarted or failed over");
        let next = format!("Run `baton maintenance off --group {name}` when the work is done");
        found.push(group_problem(group, &catalog::MAINTENANCE, cause).next(next));
    }
    for (node, until) in &group.bans {
        let until = until.map_or_else(String::new, |until| format!(" until {}", timestamp::format_minute(until)));
        let cause = format!("{name} is banned from {node}{until}");
        let next = format!("Run `baton unban {name}` to lift the ban");
        found.push(group_problem(group, &catalog::BANNED, cause).on(node).next(next));
    }
    if let Some((home, until)) = &group.returns_to {
        let cause = format!("{name} returns to {home} at {}", timestamp::format_minute(*until));
        let next = format!("Run `baton unban {name}` to cancel the return");
        found.push(group_problem(group, &catalog::TEMPORARY_MOVE, cause).next(next));
    }
    for resource in &group.unmanaged {
        let cause = format!("{name}/{resource} is unmanaged, so Baton does not start or stop it");
        let next = format!("Run `baton resource manage {name} {resource}` when the work is done");
        found.push(group_problem(group, &catalog::UNMANAGED, cause).item(resource).next(next));
    }
    found
}
