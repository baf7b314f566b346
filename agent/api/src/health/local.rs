//! The problems that only the reporting member can see. Its agent applies the same rules without a
//! status, and publishes the results, so that all members give the same verdict.

use super::{GroupState, groups, members::member_problem};
pub use super::{groups::GroupOnNode, traffic::dropped_traffic};
use crate::status::{FenceDeviceStatus, LinkStatus, Liveness, ProbeStatus, StatusReport, VipStatus, VoterStatus};
use baton_types::{
    health::{Condition, Declaration, Subject, catalog},
    ids::Role,
};

pub fn findings(status: &StatusReport) -> Vec<Condition> {
    let node = &status.node;
    let mut found = status.findings.clone();
    found.extend(lease(status));
    found.extend(status.interfaces.iter().filter(|it| !it.up).map(|it| interface_down(node, &it.device)));
    for peer in status.voters.iter().filter(|member| !member.me && member.liveness == Liveness::Alive) {
        found.extend(backplane(node, &peer.name, &peer.links));
    }
    for group in &status.groups {
        for run in group.runs.iter().filter(|run| run.node == *node) {
            found.extend(groups::resource_problems(group, run));
        }
        if group.serving_here {
            let served = ServedGroup {
                name: &group.name,
                state: status.state_of(group),
                vips: &group.vips,
                without_link: group.vips.iter().find(|vip| status.link_is_down(group, vip)),
                probe: group.probe.as_ref(),
            };
            found.extend(vips(node, &served));
        }
    }
    if let Some(pair) = &status.pair {
        found.extend(pair.tie_breaker_problems(node).map(|problem| problem.on(node)));
    }
    found.extend(status.fence_devices.iter().filter_map(|device| FenceDeviceStatus::problem(device, node)));
    found.extend(dropped_traffic(node, &status.refused, status.voters.iter().any(VoterStatus::is_unreachable)));
    found
}

pub fn interface_down(node: &str, device: &str) -> Condition {
    let problem = member_problem(node, &catalog::INTERFACE_DOWN, format!("interface {device} is down on {node}"));
    problem.item(device).next(format!("Check the cable, the switch port and `ip link show {device}`"))
}

pub fn lease_not_enforced(node: &str) -> Condition {
    let cause = format!("the lease is not enforced in the kernel, so {node} keeps serving if its agent hangs");
    let next = format!("Run `baton doctor` on {node}. Without `unenforced_lease`, nftables can replace eBPF");
    member_problem(node, &catalog::LEASE_NOT_ENFORCED, cause).next(next)
}

fn lease(status: &StatusReport) -> Vec<Condition> {
    let node = &status.node;
    let mut found = Vec::new();
    if status.role == Role::Node && !status.lease.enforced {
        found.push(lease_not_enforced(node));
    }
    if status.lease.disturbed > 0 {
        let times = match status.lease.disturbed {
            1 => "once".to_owned(),
            count => format!("{count} times"),
        };
        let cause = format!(
            "the lease expired {times} since the agent started, because {node} stalled or heartbeats were lost"
        );
        let next = "See the agent log for the cause; `baton doctor` suggests a longer lease";
        found.push(member_problem(node, &catalog::LEASE_EXPIRED, cause).next(next));
    }
    found
}

/// The problems of the links from `node` to a peer that is online. Their item is the number of the
/// link, which is the same on all members.
pub fn backplane(node: &str, name: &str, links: &[LinkStatus]) -> Vec<Condition> {
    let mut found = Vec::new();
    if let Some(first) = links.iter().position(|link| !link.up) {
        let down: Vec<&str> = links.iter().filter(|link| !link.up).map(|link| &*link.device).collect();
        let cause = format!(
            "backplane links to {name} down: {} of {} ({}), as seen from {node}",
            down.len(),
            links.len(),
            down.join(", ")
        );
        let problem = member_problem(name, &catalog::BACKPLANE_DOWN, cause).on(node).item(first.to_string());
        found.push(problem.next("Check the cables, switches and firewalls"));
    }
    for (number, link) in links.iter().enumerate() {
        if link.up
            && let Some(fault) = &link.fault
        {
            let cause = format!("backplane link {} to {name} {fault}, as seen from {node}", link.device);
            let problem = member_problem(name, &catalog::BACKPLANE_DEGRADED, cause).on(node).item(number.to_string());
            found.push(problem.next("Check its cables, its switch ports and its other traffic"));
        }
    }
    found
}

/// A group whose gate is open on this node.
pub struct ServedGroup<'a> {
    pub name: &'a str,
    pub state: GroupState,
    pub vips: &'a [VipStatus],
    pub without_link: Option<&'a VipStatus>,
    pub probe: Option<&'a ProbeStatus>,
}

pub fn vips(node: &str, group: &ServedGroup<'_>) -> Vec<Condition> {
    let name = group.name;
    let problem = |what: &Declaration, cause: String| what.about(Subject::Group(name.to_owned()), cause).on(node);
    let mut found = Vec::new();
    if let Some(vip) = group.without_link {
        let cause = format!("clients cannot reach {name} because {} is down on {node}", vip.device);
        found.push(problem(&catalog::VIP_LINK_DOWN, cause).next(format!("Run `baton explain {name}`")));
    }
    if let Some(probe) = &group.probe
        && !probe.problems.is_empty()
    {
        let cause = format!("clients may not reach {name}: {} reports that {}", probe.by, probe.problems.join("; "));
        found.push(problem(&catalog::VIP_UNANSWERED, cause).next("Check the switch ports and VLANs of both machines"));
    }
    // A group adds its VIPs after its other resources have started.
    let has_started = matches!(group.state, GroupState::Serving | GroupState::Unreachable);
    for vip in group.vips {
        let address = &vip.address;
        if has_started && vip.is_missing() {
            let cause = format!("VIP {address} is missing from {} on {node}", vip.device);
            let next = "If this persists, check whether a network manager removes it";
            found.push(problem(&catalog::VIP_MISSING, cause).item(address).next(next));
        }
        if let (Some(others), None) = (&vip.waits_for, &vip.claimed_by) {
            let cause = format!(
                "VIP {address} of {name} is not served yet, because a node with a different configuration may serve it"
            );
            found.push(problem(&catalog::VIP_WITHHELD, cause).item(address).next(how_to_agree(node, others)));
        }
        if let Some(claim) = &vip.claimed_by {
            let mut cause = format!("address conflict: MAC address {} also claims VIP {address}", claim.mac);
            if claim.is_previous_owner {
                cause += "; it is the previous owner, and no gate blocks it";
            } else if vip.waits_for.is_some() {
                cause += "; Baton does not serve this new VIP until it is free";
            }
            let next = "Find that machine and remove the address from it";
            found.push(problem(&catalog::ADDRESS_CONFLICT, cause).item(address).next(next));
        }
    }
    found
}

fn how_to_agree(node: &str, others: &[String]) -> String {
    if others.is_empty() {
        return format!("Run `baton reload` on {node}");
    }
    format!(
        "Sync baton.toml to {} and run `baton reload` there. If a node is permanently lost, remove it with \
         `baton member remove NAME`",
        others.join(" and ")
    )
}
