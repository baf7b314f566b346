//! The state and the problems of each member.

use super::{Level, Problem, ProblemKind, Subject, problem::detail};
use crate::status::{Liveness, StatusReport, VoterStatus};

impl VoterStatus {
    /// The member's level, and its state in a word or two.
    pub const fn condition(&self) -> (Level, &'static str) {
        match self.liveness {
            _ if !self.votes => (Level::Degraded, "not a member"),
            Liveness::Unreachable => (Level::Down, "unreachable"),
            Liveness::NeverSeen => (Level::Down, "never seen"),
            Liveness::Wedged => (Level::Down, "hung"),
            Liveness::Alive if self.disk_hangs => (Level::Degraded, "disk hung"),
            Liveness::Alive if self.maintenance => (Level::Degraded, "maintenance"),
            Liveness::Alive if self.standby => (Level::Degraded, "standby mode"),
            Liveness::Alive => (Level::Ok, "online"),
        }
    }

    /// Whether no heartbeats arrive from the member. Its earlier reports are then outdated.
    pub const fn is_unreachable(&self) -> bool {
        matches!(self.liveness, Liveness::Unreachable | Liveness::NeverSeen)
    }

    fn problem(&self, kind: ProblemKind, cause: String) -> Problem {
        Problem::new(kind, Subject::Member(self.name.clone()), cause)
    }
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
            found.push(member.problem(ProblemKind::Membership, cause).next(next).info());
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
            found.push(member.problem(ProblemKind::Operator, cause).next(next));
        }
        if member.standby {
            let cause = format!("{name} is in standby mode and cannot run groups");
            let next = format!("Run `baton online {name}` when the work is done");
            found.push(member.problem(ProblemKind::Operator, cause).next(next));
        }
    }
    found
}

fn liveness(member: &VoterStatus, stalled: bool, no_quorum: bool) -> Vec<Problem> {
    let (name, why) = (&member.name, detail(member.connect_error.as_ref()));
    let mut found = Vec::new();
    match member.liveness {
        Liveness::Unreachable | Liveness::NeverSeen => {
            let since =
                if member.liveness == Liveness::Unreachable { "" } else { " (not seen since this agent started)" };
            let problem = member.problem(ProblemKind::MemberUnreachable, format!("{name} is unreachable{since}{why}"));
            let next = format!("Check the machine, its backplane, and `systemctl status baton` on {name}");
            found.push(problem.next(next).critical_if(no_quorum).redundant_if(stalled && why.is_empty()));
        }
        Liveness::Wedged => {
            let next = format!("Save its agent log, then run `systemctl restart baton` on {name}");
            found.push(member.problem(ProblemKind::MemberHung, format!("the agent on {name} is hung")).next(next));
        }
        Liveness::Alive => {
            if member.connect_error.is_some() {
                let cause = format!("{name} sends heartbeats but is not connected{why}");
                found.push(member.problem(ProblemKind::MemberUnreachable, cause));
            }
            if member.disk_hangs {
                let cause =
                    format!("the disk of {name} does not respond, so {name} cannot vote for a failover or move");
                found.push(member.problem(ProblemKind::MemberHung, cause).next(format!("Check `dmesg` on {name}")));
            }
        }
    }
    if member.liveness != Liveness::Alive && member.kept_off {
        let problem = member.problem(ProblemKind::Operator, format!("{name} was powered off by an operator"));
        found.push(problem.next(format!("Run `baton fence on {name}` to power it on")));
    }
    found
}

fn mismatch(member: &VoterStatus) -> Option<Problem> {
    // The last digest of an unreachable member differs after every change of the file, and proves nothing.
    if member.same_configuration != Some(false) || member.is_unreachable() {
        return None;
    }
    let keys =
        if member.differs_in.is_empty() { String::new() } else { format!(" ({})", member.differs_in.join("; ")) };
    let next = "Sync baton.toml except for [this], then run `systemctl reload baton`. A node that differs from the \
                majority is the last choice for a failover";
    let cause = format!("configuration mismatch with {}{keys}", member.name);
    Some(member.problem(ProblemKind::ConfigurationMismatch, cause).next(next))
}

fn network(member: &VoterStatus) -> Vec<Problem> {
    let name = &member.name;
    let mut found = Vec::new();
    if member.liveness == Liveness::Alive && member.interfaces_up == Some(false) {
        let cause = format!("an interface is down on {name}, so it cannot run the groups that need it");
        found.push(member.problem(ProblemKind::InterfaceDown, cause).next(format!("Check `ip -brief link` on {name}")));
    }
    let down: Vec<&str> = member.links.iter().filter(|link| !link.up).map(|link| &*link.device).collect();
    if member.liveness == Liveness::Alive && !down.is_empty() {
        let cause =
            format!("backplane links to {name} down: {} of {} ({})", down.len(), member.links.len(), down.join(", "));
        found.push(member.problem(ProblemKind::Backplane, cause).next("Check the cables, switches and firewalls"));
    }
    found.extend(member.links.iter().filter(|link| link.up).filter_map(|link| {
        let cause = format!("backplane link {} to {name} {}", link.device, link.fault.as_ref()?);
        Some(
            member
                .problem(ProblemKind::Backplane, cause)
                .next("Check its cables, its switch ports and its other traffic"),
        )
    }));
    found
}
