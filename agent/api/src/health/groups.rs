//! The problems of each group.

use super::{GroupState, Problem, ProblemKind, Severity, Subject, problem::detail};
use crate::{
    risks::Outcome,
    status::{CheckStatus, GroupStatus, NodeRun, StatusReport, VoterStatus},
};
use baton_cluster::{placement::Ineligibility, reachability::Finding};
use baton_telemetry::{run::RunState, timestamp};

fn group_problem(group: &GroupStatus, kind: ProblemKind, cause: String) -> Problem {
    Problem::new(kind, Subject::Group(group.name.clone()), cause)
}

pub(super) fn problems(status: &StatusReport, group: &GroupStatus) -> Vec<Problem> {
    let state = status.state_of(group);
    let stalled = status.is_stalled();
    let mut found = failures(group, state.is_outage() && !stalled);
    if group.serving_here {
        found.extend(vips(status, group, state == GroupState::Unreachable));
    }
    if let Some(problem) = group.announcement_problem() {
        let (owner, consequence) = (
            group.owner.as_deref().unwrap_or_default(),
            if problem.was_confirmed { "may be unable to fail over" } else { "is not reached yet" },
        );
        let cause = format!("{} {consequence}: on {owner}, {problem}", group.name);
        let next = format!("Baton keeps trying; see the agent's log on {owner}");
        found.push(
            group_problem(group, ProblemKind::Announcement, cause).next(next).critical_if(!problem.was_confirmed),
        );
    }
    let is_explained = found.iter().any(|problem| problem.severity == Severity::Critical);
    found.extend(reachability(group, state, is_explained));
    let explained = stalled || found.iter().any(|problem| problem.severity == Severity::Critical);
    found.extend(service(status, group, state).map(|problem| problem.redundant_if(explained)));
    found.extend(exhausted_ranks(group));
    found.extend(readiness(status, group));
    found.extend(operator_requests(group));
    found
}

fn reachability(group: &GroupStatus, state: GroupState, is_explained: bool) -> impl Iterator<Item = Problem> {
    let name = &group.name;
    group.reachability.keys().filter_map(move |node| {
        let (found, is_owner) = (group.cut_off(node)?, group.owner.as_ref() == Some(node));
        let next = match found.finding {
            Finding::Silent => format!("Check the switch port and the VLAN of {node}"),
            Finding::NoRoute => format!("Check the routing daemon on {node}, and its router"),
            Finding::ProviderFails => format!("Check the cloud credentials and permissions of {node}"),
            Finding::FailedBefore => format!("Fix the cause, then test it with `baton move {name} {node}`"),
            _ => format!("Check the routes and filters between the clients and {node}"),
        };
        let cause = format!("clients of {name} cannot reach {node}: {}", found.reason);
        let problem = group_problem(group, ProblemKind::Unreachable, cause).next(next);
        let is_redundant = if is_owner { is_explained } else { group.has_obstacle(node, Ineligibility::InterfaceDown) };
        Some(problem.critical_if(is_owner && state == GroupState::Unreachable).redundant_if(is_redundant))
    })
}

/// The fact that the group is not served, for when no more specific cause is known.
fn service(status: &StatusReport, group: &GroupStatus, state: GroupState) -> Option<Problem> {
    let name = &group.name;
    let owner = status.voters.iter().find(|v| Some(&v.name) == group.owner.as_ref());
    let node = group.owner.as_deref().unwrap_or_default();
    let cause = match state {
        GroupState::Unknown => {
            let cause = format!("{} cannot verify that {node} serves {name}", status.node);
            return Some(
                group_problem(group, ProblemKind::StateUnknown, cause).next(format!("Run `baton status` on {node}")),
            );
        }
        GroupState::Down if group.owner.is_none() => format!("{name} has no owner: {}", group.why),
        GroupState::Down if node == status.node => format!("{name} is not served: {}", group.why),
        GroupState::Down if owner.is_some_and(VoterStatus::is_unreachable) => {
            format!("{name} is not served: its owner {node} is unreachable, and the failover has not completed")
        }
        GroupState::Down if owner.is_some_and(|owner| owner.holds_lease == Some(true)) => {
            format!("{name} is not served: its owner {node} is releasing or stopping it")
        }
        GroupState::Down => format!("{name} is not served: its owner {node} holds no lease"),
        GroupState::Unreachable => format!("{name} is not served: clients cannot reach it on {node}"),
        GroupState::Blocked => format!("{name} is not served: a resource cannot be stopped"),
        GroupState::Starting => format!("{name} is not served: its resources are not yet running on {node}"),
        GroupState::Failed => format!("{name} is not served: a required resource is not running on {node}"),
        _ => return None,
    };
    Some(
        group_problem(group, ProblemKind::NotServed, cause)
            .next(format!("Run `baton explain {name}`"))
            .critical_if(true),
    )
}

/// Failures that can cause an outage. They are critical if the group is down and they concern its
/// owner, or any node if it has no owner.
fn failures(group: &GroupStatus, outage: bool) -> Vec<Problem> {
    let name = &group.name;
    let critical = |node: &str| outage && group.owner.as_deref().is_none_or(|owner| owner == node);
    let cleanup = format!("Fix the cause, then run `baton group cleanup {name}`");
    let mut found = Vec::new();
    for (node, why) in group.blocked() {
        let problem = group_problem(group, ProblemKind::Blocked, format!("{name} is blocked on {node}: {why}"));
        found.push(problem.next(&cleanup).critical_if(critical(node)));
    }
    if let Some(fence) = &group.fence {
        let (node, why) = (&fence.node, detail(fence.why.as_ref()));
        let cause = format!("{name} cannot start until its previous owner {node} is fenced{why}");
        let next = format!(
            "Start the agent on {node}, or verify that the machine is off and run `baton fence confirm {node}`"
        );
        found.push(group_problem(group, ProblemKind::FencePending, cause).next(next).critical_if(outage));
    }
    for NodeRun { node, run } in &group.runs {
        // A node refuses the group after a failure, although the resource is stopped by then.
        let refuses =
            group.has_obstacle(node, Ineligibility::Refuses) && !group.has_obstacle(node, Ineligibility::CheckFailed);
        let failed = |state, error: bool| state == RunState::Failed || (refuses && error && state == RunState::Stopped);
        for resource in run.resources.iter().filter(|r| failed(r.state, r.last_error.is_some())) {
            let cause = format!("{name}/{} failed on {node}{}", resource.name, detail(resource.last_error.as_ref()));
            let problem = group_problem(group, ProblemKind::ResourceFailed, cause).next(&cleanup);
            found.push(problem.critical_if(critical(node) && !resource.optional));
        }
    }
    let fails = |node: &&String| {
        group.has_obstacle(node, Ineligibility::CheckFailed) && !group.has_obstacle(node, Ineligibility::Unreachable)
    };
    for node in group.obstacles.keys().filter(fails) {
        let cause = format!("a health check of {name} fails on {node}{}", detail(group.unready.get(node)));
        let next = format!("Fix the checked service; {node} is eligible again when the check passes");
        found.push(group_problem(group, ProblemKind::CheckFailed, cause).next(next).critical_if(critical(node)));
    }
    found
}

/// Baton knows neither the routers' topology nor whether they use BFD, so it assumes the worst.
fn exhausted_ranks(group: &GroupStatus) -> Option<Problem> {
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
    Some(group_problem(group, ProblemKind::NoSpareRank, cause).next(next))
}

/// Problems that make a node a worse choice for the group.
fn readiness(status: &StatusReport, group: &GroupStatus) -> Vec<Problem> {
    let name = &group.name;
    let mut found = Vec::new();
    for node in &group.outdated {
        let cause = format!("{node} cannot run {name} until its replica is in sync");
        let next = if group.owner.as_ref().is_some_and(|owner| owner != node) || group.stopped {
            "Check the replication link".to_owned()
        } else {
            format!(
                "Bring back the last owner, or run `baton group accept-loss {name} {node}` to give up the writes that {node} lacks"
            )
        };
        found.push(group_problem(group, ProblemKind::NotReady, cause).next(next));
    }
    let online = |node: &str| status.voters.iter().any(|v| v.name == node && !v.is_unreachable());
    for (node, why) in
        group.unready.iter().filter(|(node, _)| group.has_obstacle(node, Ineligibility::Unready) && online(node))
    {
        let in_risk = status.risks.iter().any(|risk| risk.outcome == Outcome::Degrades && risk.groups.contains(name));
        let problem = group_problem(group, ProblemKind::NotReady, format!("{name} is not ready on {node}: {why}"));
        let redundant = (in_risk && group.owner.as_ref() != Some(node))
            || group.cut_off(node).is_some_and(|found| found.reason == *why);
        found.push(problem.next(format!("Run `baton group show {name}`")).redundant_if(redundant));
    }
    for CheckStatus { name: check, weight, why } in &group.checks {
        let cause = format!("weighted check {name}/{check} fails on {} (score -{weight}): {why}", status.node);
        found.push(group_problem(group, ProblemKind::CheckFailed, cause).next("Fix the checked service"));
    }
    for (node, checks) in &group.flapping {
        let cause = format!("checks of {name} are flapping on {node} ({checks}), so each move is delayed longer");
        found.push(
            group_problem(group, ProblemKind::CheckFailed, cause).next("Fix the checked service, or increase `fall`"),
        );
    }
    found
}

/// Problems of the VIPs of a group that this node serves.
fn vips(status: &StatusReport, group: &GroupStatus, unreachable: bool) -> Vec<Problem> {
    let name = &group.name;
    let problem = |cause: String| group_problem(group, ProblemKind::Vip, cause);
    let mut found = Vec::new();
    if let Some(vip) = group.vips.iter().find(|vip| status.link_is_down(group, vip)) {
        let cause = format!("clients cannot reach {name} because {} is down", vip.device);
        found.push(problem(cause).next(format!("Run `baton explain {name}`")).critical_if(unreachable));
    }
    if let Some(probe) = &group.probe {
        for finding in &probe.problems {
            let cause = format!("clients may not reach {name}: {} reports that {finding}", probe.by);
            let next = "Check the switch ports and VLANs of both machines";
            found.push(problem(cause).next(next).critical_if(unreachable));
        }
    }
    for vip in &group.vips {
        let address = &vip.address;
        if vip.is_missing() {
            let next = "If this persists, check whether a network manager removes it";
            let missing = problem(format!("VIP {address} is missing from {}", vip.device));
            found.push(missing.next(next).critical_if(unreachable));
        }
        if let Some(nodes) = &vip.waits_for {
            let cause = format!(
                "VIP {address} of {name} is not served yet, because a node with a different configuration may serve it"
            );
            found.push(problem(cause).next(match &nodes[..] {
                [] => format!("Run `systemctl reload baton` on {}", status.node),
                nodes => format!(
                    "Sync baton.toml to {} and run `systemctl reload baton` there. If a node is permanently lost, \
                     remove it with `baton member remove NAME`",
                    nodes.join(" and ")
                ),
            }));
        }
        if let Some(claim) = &vip.claimed_by {
            let cause = format!("address conflict: MAC address {} also claims VIP {address}", claim.mac);
            found.push(problem(cause).next("Find that machine and remove the address from it"));
        }
    }
    found
}

fn operator_requests(group: &GroupStatus) -> Vec<Problem> {
    let name = &group.name;
    let problem = |cause: String, next: String| group_problem(group, ProblemKind::Operator, cause).next(next);
    let mut found = Vec::new();
    if group.stopped {
        let next = format!("Run `baton group start {name}` to start it");
        found.push(problem(format!("{name} was stopped by an operator"), next));
    }
    if group.maintenance {
        let next = format!("Run `baton maintenance off --group {name}` when the work is done");
        found.push(problem(format!("{name} is in maintenance, so it is not restarted or failed over"), next));
    }
    for (node, until) in &group.bans {
        let until = until.map_or_else(String::new, |until| format!(" until {}", timestamp::format_minute(until)));
        let next = format!("Run `baton unban {name}` to lift the ban");
        found.push(problem(format!("{name} is banned from {node}{until}"), next).info());
    }
    if let Some((home, until)) = &group.returns_to {
        let next = format!("Run `baton unban {name}` to cancel the return");
        found.push(problem(format!("{name} returns to {home} at {}", timestamp::format_minute(*until)), next).info());
    }
    for resource in &group.unmanaged {
        let next = format!("Run `baton resource manage {name} {resource}` when the work is done");
        found.push(problem(format!("{name}/{resource} is unmanaged, so Baton does not start or stop it"), next));
    }
    found
}
