//! The state and the problems of each member.

use super::{Problem, ProblemKind, Subject, problem::detail};
use crate::status::{Liveness, StatusReport, VoterStatus};

fn member_problem(member: &VoterStatus, kind: ProblemKind, cause: String) -> Problem {
    Problem::new(kind, Subject::Member(member.name.clone()), cause)
}

pub(super) fn problems(status: &StatusReport) -> Vec<Problem> {
    let mut found = Vec::new();
    let stalled = status.is_stalled();
    for member in &status.voters {
        let name = &member.name;
        if !member.votes {
            let cause = format!("{name} is in the configuration but is not a member");
            let next = format!(
                "If it was removed, delete its [[voter]] section and run `baton reload`. To add it, run \
                 `baton member add {name}`"
            );
            found.push(member_problem(member, ProblemKind::Membership, cause).next(next).info());
            // A removed machine is expected to be off.
            if member.is_unreachable() {
                continue;
            }
        }
        if !member.me {
            found.extend(liveness(member, stalled, status.lacks_majority()));
            found.extend(mismatch(member));
            found.extend(network(member));
        }
        if member.maintenance {
            let cause = format!("{name} is in maintenance, so no group moves from or to it");
            let next = format!("Run `baton maintenance off --node {name}` when the work is done");
            found.push(member_problem(member, ProblemKind::Operator, cause).next(next));
        }
        if member.standby {
            let cause = format!("{name} is in standby mode and cannot run groups");
            let next = format!("Run `baton online {name}` when the work is done");
            found.push(member_problem(member, ProblemKind::Operator, cause).next(next));
        }
    }
    found
}

fn liveness(member: &VoterStatus, stalled: bool, no_quorum: bool) -> Vec<Problem> {
    let (name, why) = (&member.name, detail(member.connect_error.as_ref()));
    let mut found = Vec::new();
    match member.liveness {
        Liveness::Unreachable | Liveness::NeverSeen if member.stopped => {
            let problem =
                member_problem(member, ProblemKind::MemberUnreachable, format!("the agent on {name} is stopped"));
            found.push(problem.next(format!("Run `systemctl start baton` on {name}")).critical_if(no_quorum));
        }
        Liveness::Unreachable | Liveness::NeverSeen => {
            let since =
                if member.liveness == Liveness::Unreachable { "" } else { " (not seen since this agent started)" };
            let problem =
                member_problem(member, ProblemKind::MemberUnreachable, format!("{name} is unreachable{since}{why}"));
            let next = format!("Check the machine, its backplane, and `systemctl status baton` on {name}");
            found.push(problem.next(next).critical_if(no_quorum).redundant_if(stalled && why.is_empty()));
        }
        Liveness::Hung => {
            let next = format!("Save its agent log, then run `systemctl restart baton` on {name}");
            found.push(
                member_problem(member, ProblemKind::MemberHung, format!("the agent on {name} is hung")).next(next),
            );
        }
        Liveness::Alive => {
            if member.connect_error.is_some() {
                let cause = format!("{name} sends heartbeats but is not connected{why}");
                found.push(member_problem(member, ProblemKind::MemberUnreachable, cause));
            }
            if member.disk_hangs {
                let cause =
                    format!("the disk of {name} does not respond, so {name} cannot vote for a failover or move");
                found.push(
                    member_problem(member, ProblemKind::MemberHung, cause).next(format!("Check `dmesg` on {name}")),
                );
            }
        }
    }
    if member.liveness != Liveness::Alive && member.kept_off {
        let problem = member_problem(member, ProblemKind::Operator, format!("{name} was powered off by an operator"));
        found.push(problem.next(format!("Run `baton fence on {name}` to power it on")));
    }
    found
}

fn mismatch(member: &VoterStatus) -> Option<Problem> {
    // The last digest of an unreachable member differs after every change of the file, and proves
    // nothing.
    if member.same_configuration != Some(false) || member.is_unreachable() {
        return None;
    }
    let keys =
        if member.differs_in.is_empty() { String::new() } else { format!(" ({})", member.differs_in.join("; ")) };
    let next = "Sync baton.toml except for [this], then run `systemctl reload baton`. A node that differs from the \
                majority is the last choice for a failover";
    let cause = format!("configuration mismatch with {}{keys}", member.name);
    Some(member_problem(member, ProblemKind::ConfigurationMismatch, cause).next(next))
}

fn network(member: &VoterStatus) -> Vec<Problem> {
    let name = &member.name;
    let mut found = Vec::new();
    if member.liveness == Liveness::Alive && member.interfaces_up == Some(false) {
        let cause = format!("an interface is down on {name}, so it cannot run the groups that need it");
        found.push(
            member_problem(member, ProblemKind::InterfaceDown, cause).next(format!("Check `ip -brief link` on {name}")),
        );
    }
    let down: Vec<&str> = member.links.iter().filter(|link| !link.up).map(|link| &*link.device).collect();
    if member.liveness == Liveness::Alive && !down.is_empty() {
        let cause =
            format!("backplane links to {name} down: {} of {} ({})", down.len(), member.links.len(), down.join(", "));
        found.push(
            member_problem(member, ProblemKind::Backplane, cause).next("Check the cables, switches and firewalls"),
        );
    }
    found.extend(member.links.iter().filter(|link| link.up).filter_map(|link| {
        let cause = format!("backplane link {} to {name} {}", link.device, link.fault.as_ref()?);
        Some(
            member_problem(member, ProblemKind::Backplane, cause)
                .next("Check its cables, its switch ports and its other traffic"),
        )
    }));
    found
}
