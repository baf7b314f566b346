//! The problems of members that follow from their heartbeats, their reports and the cluster state.

use super::problem::detail;
use crate::status::{Liveness, StatusReport, VoterStatus};
use baton_host::supervisor::Supervisor;
use baton_types::{
    health::{Condition, Declaration, Subject, catalog},
    ids::Role,
};

pub(super) fn member_problem(name: &str, what: &Declaration, cause: String) -> Condition {
    what.about(Subject::Member(name.to_owned()), cause).on(name)
}

pub(super) fn problems(status: &StatusReport) -> Vec<Condition> {
    let mut found = Vec::new();
    for member in &status.voters {
        let name = &member.name;
        if !member.votes {
            let cause = format!("{name} is in the configuration but is not a member");
            let next = format!(
                "If it was removed, delete its [[voter]] section and run `baton reload`. To add it, run \
                 `baton member add {name}`"
            );
            found.push(member_problem(name, &catalog::NOT_A_MEMBER, cause).next(next));
            // A removed machine is expected to be off.
            if member.is_unreachable() {
                continue;
            }
        }
        if member.liveness == Liveness::Alive {
            found.extend(faults(status, member));
            found.extend(partitions(status, member));
        } else {
            found.push(absence(member));
        }
        found.extend(operator_requests(member));
        // A risk is listed under the first obstacle, and a mismatch is the least likely cause.
        found.extend(mismatch(member));
    }
    found
}

fn absence(member: &VoterStatus) -> Condition {
    let name = &member.name;
    if member.liveness == Liveness::Hung {
        let next = format!("Save its agent log, then run `{}` on {name}", Supervisor::current().restart_command());
        return member_problem(name, &catalog::AGENT_HUNG, format!("the agent on {name} is hung")).next(next);
    }
    if member.stopped {
        let next = format!("Run `{}` on {name}", Supervisor::current().start_command());
        return member_problem(name, &catalog::AGENT_STOPPED, format!("the agent on {name} is stopped")).next(next);
    }
    let since = if member.liveness == Liveness::NeverSeen { " (not seen since this agent started)" } else { "" };
    let cause = format!("{name} is unreachable{since}{}", detail(member.connect_error.as_ref()));
    let next = format!("Check the machine, its backplane, and `{}` on {name}", Supervisor::current().status_command());
    member_problem(name, &catalog::MEMBER_UNREACHABLE, cause).next(next)
}

/// The faults of a member that is online.
fn faults(status: &StatusReport, member: &VoterStatus) -> Vec<Condition> {
    let name = &member.name;
    let mut found = Vec::new();
    if let Some(error) = member.connect_error.as_ref().filter(|_| !member.reloading) {
        let cause = format!("{name} sends heartbeats but is not connected: {error}");
        found.push(member_problem(name, &catalog::MEMBER_DISCONNECTED, cause));
    }
    if member.disk_hangs {
        let cause = format!("the disk of {name} does not respond, so {name} cannot vote for a failover or move");
        found.push(member_problem(name, &catalog::DISK_HUNG, cause).next(format!("Check `dmesg` on {name}")));
    }
    let lacks_lease =
        if *name == status.node { !status.lease.held } else { member.votes && member.holds_lease == Some(false) };
    if member.role == Role::Node && lacks_lease {
        let cause = format!("{name} holds no lease, so it drops all VIP traffic");
        found.push(member_problem(name, &catalog::NO_LEASE, cause).next("If this persists, check its backplane"));
    }
    let has_named_interface = status.conditions.iter().any(|it| it.is(&catalog::INTERFACE_DOWN) && it.is_on(name));
    if member.interfaces_up == Some(false) && !member.me && !has_named_interface {
        let problem = member_problem(name, &catalog::INTERFACE_DOWN, format!("an interface is down on {name}"));
        found.push(problem.next(format!("Check `ip -brief link` on {name}")));
    }
    found
}

/// The members with a higher ID that are online too, and have no contact with `member`.
fn partitions(status: &StatusReport, member: &VoterStatus) -> Vec<Condition> {
    let mut found = Vec::new();
    for other in status.voters.iter().filter(|other| other.id > member.id && other.liveness == Liveness::Alive) {
        let is_reconnecting = member.reloading || other.reloading;
        if member.votes && other.votes && !member.is_connected_to(other) && !is_reconnecting {
            let cause = format!("{} and {} cannot reach each other", member.name, other.name);
            let problem = member_problem(&member.name, &catalog::MEMBERS_PARTITIONED, cause).on(&other.name);
            found.push(problem.next("Check the firewall and the backplane between them"));
        }
    }
    found
}

/// Whether a problem only shows that the members make a change one at a time. One that cannot do so reports that.
pub(super) fn is_due_to_change(status: &StatusReport, problem: &Condition) -> bool {
    let (code, mut members) = (&*problem.code, status.voters.iter());
    if [catalog::CONFIGURATION_MISMATCH.code, catalog::RUNTIME_STATE_DIFFERS.code].contains(&code) {
        members.any(|member| member.installing && member.liveness == Liveness::Alive)
    } else {
        [catalog::NO_FORWARDING.code, catalog::NOT_READY.code].contains(&code) && !status.can_compare_nodes()
    }
}

fn mismatch(member: &VoterStatus) -> Option<Condition> {
    // The last digest of an unreachable member differs after every change of the file, and proves
    // nothing.
    if member.me || member.same_configuration != Some(false) || member.is_unreachable() {
        return None;
    }
    let keys =
        if member.differs_in.is_empty() { String::new() } else { format!(" ({})", member.differs_in.join("; ")) };
    let next = "Sync baton.toml except for [this], then run `baton reload`. A node that differs from the \
                majority is the last choice for a failover";
    let cause = format!("configuration mismatch with {}{keys}", member.name);
    Some(member_problem(&member.name, &catalog::CONFIGURATION_MISMATCH, cause).next(next))
}

fn operator_requests(member: &VoterStatus) -> Vec<Condition> {
    let name = &member.name;
    let mut found = Vec::new();
    if member.liveness != Liveness::Alive && member.kept_off {
        let problem = member_problem(name, &catalog::KEPT_OFF, format!("{name} was powered off by an operator"));
        found.push(problem.next(format!("Run `baton fence on {name}` to power it on")));
    }
    if member.maintenance {
        let cause = format!("{name} is in maintenance, so no group moves from or to it");
        let next = format!("Run `baton maintenance off --node {name}` when the work is done");
        found.push(member_problem(name, &catalog::MAINTENANCE, cause).next(next));
    }
    if member.standby {
        let cause = format!("{name} is in standby mode and cannot run groups");
        let next = format!("Run `baton online {name}` when the work is done");
        found.push(member_problem(name, &catalog::STANDBY_MODE, cause).next(next));
    }
    found
}
