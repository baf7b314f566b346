//! Reads from a status report whether a group is served.
//!
//! The agent includes its verdict. The report of an earlier version has none, so its fields are
//! passed to the function that the agent would have used.

use super::{GroupStatus, Liveness, PairBlocker, StatusReport, VipStatus, VoterStatus};
use baton_placement::Ineligibility;
use baton_protocol::service::{Owner, OwnerFacts, Resources, Service, Situation, assess};

impl StatusReport {
    /// Whether the group is served anywhere in the cluster, and if not, why.
    pub fn state_of(&self, group: &GroupStatus) -> Service {
        // Without an owner to report it, only a query of the other nodes finds a blocked resource.
        let is_blocked_without_owner = group.owner.is_none() && group.blocked().next().is_some();
        match group.state {
            Some(verdict) if !is_blocked_without_owner => verdict,
            _ => assess(&situation(self, group)),
        }
    }

    /// Whether this node holds the lease and has started the group, and no required resource is down.
    pub fn serves_here(&self, group: &GroupStatus) -> bool {
        let has_started = group.runs.iter().any(|run| run.node == self.node && run.run.epoch == Some(group.epoch));
        // A reachability probe may fail because the load balancer has yet to choose this node.
        group.serving_here && has_started && matches!(self.state_of(group), Service::Serving | Service::Unreachable)
    }

    /// A routed VIP does not depend on its own interface, because the node may have another uplink.
    pub(crate) fn link_is_down(&self, group: &GroupStatus, vip: &VipStatus) -> bool {
        group.spare_ranks.is_none() && self.interfaces.iter().any(|front| !front.up && front.device == vip.device)
    }
}

fn situation(status: &StatusReport, group: &GroupStatus) -> Situation {
    Situation {
        must_stop: group.stopped || status.stopped,
        is_blocked: group.blocked().any(|(node, _)| group.owner.as_deref().is_none_or(|owner| owner == node)),
        awaits_fence: group.fence.is_some(),
        owner: match &group.owner {
            None => Owner::Nobody,
            Some(owner) if *owner == status.node => this_owner(status, group),
            Some(owner) => other_owner(status, group, owner),
        },
    }
}

fn this_owner(status: &StatusReport, group: &GroupStatus) -> Owner {
    let mut facts = facts(group, &status.node);
    facts.is_gate_open = group.serving_here;
    facts.is_cut_off |= group.vips.iter().any(|vip| vip.is_missing() || status.link_is_down(group, vip));
    facts.is_cut_off |= group.probe.iter().any(|probe| !probe.problems.is_empty());
    Owner::Observed(facts)
}

fn other_owner(status: &StatusReport, group: &GroupStatus, name: &str) -> Owner {
    let Some(owner) = status.voters.iter().find(|member| member.name == name) else { return Owner::OutOfSight };
    if owner.is_unreachable() {
        return if may_keep_lease(status, owner) { Owner::OutOfSight } else { Owner::WithoutLease };
    }
    if owner.holds_lease == Some(false) {
        return Owner::WithoutLease;
    }
    let facts = facts(group, name);
    // Only the owner knows whether the interface that is down has a VIP of this group.
    let may_lack_link = group.has_obstacle(name, Ineligibility::InterfaceDown) && !facts.is_cut_off;
    if owner.liveness == Liveness::Hung || may_lack_link { Owner::OutOfSight } else { Owner::Observed(facts) }
}

/// Returns what the report of any member shows about an owner that holds its lease.
fn facts(group: &GroupStatus, owner: &str) -> OwnerFacts {
    let run = group.runs.iter().find(|it| it.node == owner).map(|it| &it.run);
    OwnerFacts {
        is_gate_open: true,
        resources: run.map_or(Resources::Running, |run| run.required_resources()),
        check_fails: group.has_obstacle(owner, Ineligibility::CheckFailed),
        is_cut_off: group.cut_off(owner).is_some() || run.is_some_and(|run| run.unconfirmed().is_some()),
    }
}

/// Whether an owner that is unreachable from this member may still hold its lease.
fn may_keep_lease(status: &StatusReport, owner: &VoterStatus) -> bool {
    if let Some(pair) = &status.pair {
        return matches!(pair.blocked_by, Some(PairBlocker::VipAnswered | PairBlocker::CutOff));
    }
    let mut others = status.voters.iter().filter(|v| !v.me && v.votes && v.liveness == Liveness::Alive);
    status.lacks_majority() || others.any(|v| !v.cannot_reach.contains(&owner.name))
}
