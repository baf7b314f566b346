//! Problems of the cluster as a whole and of this member: quorum, lease and interfaces.

use super::{GroupState, Problem, ProblemKind, Subject};
use crate::status::{GroupStatus, Liveness, StatusReport};
use baton_cluster::{ids::Role, timing::majority};

pub(super) fn problems(status: &StatusReport) -> Vec<Problem> {
    let mut found = quorum(status);
    found.extend(lease(status));
    let cluster = |kind, cause: &str| Problem::new(kind, Subject::Cluster, cause);
    if status.voters.iter().any(|v| v.me && v.keys.len() > 1) {
        let problem =
            cluster(ProblemKind::KeyRotation, "a key rotation is in progress, and two cluster keys are accepted");
        found.push(problem.next("Run `baton key list` for the next step").info());
    }
    if status.stopped {
        let problem = cluster(ProblemKind::Operator, "an operator stopped all groups");
        found.push(problem.next("Run `baton cluster start` to start them"));
    }
    if status.maintenance {
        let problem =
            cluster(ProblemKind::Operator, "the cluster is in maintenance, so nothing is restarted or failed over");
        found.push(problem.next("Run `baton maintenance off` when the work is done"));
    }
    for interface in status.interfaces.iter().filter(|interface| !interface.up) {
        let (device, node) = (&interface.device, &status.node);
        let cause = format!("interface {device} is down on {node}");
        let problem = Problem::new(ProblemKind::InterfaceDown, Subject::Member(node.clone()), cause);
        found.push(problem.next(format!("Check the cable, the switch port and `ip link show {device}`")));
    }
    found
}

fn quorum(status: &StatusReport) -> Vec<Problem> {
    let mut found = Vec::new();
    if let Some(pair) = &status.pair {
        let outage = || status.groups.iter().any(|group| status.state_of(group).is_outage());
        let critical = status.is_stalled() && outage();
        found.extend(pair.problems(&status.node).into_iter().map(|problem| problem.critical_if(critical)));
        found.extend(pair.tie_breaker_problems(&status.node));
    } else if status.lacks_majority() {
        found.push(no_quorum(status));
    }
    if found.is_empty() && !status.quorum {
        let cause = "no leader is elected, so groups cannot move or fail over";
        let next = "If this persists, check that the members can connect to each other over TCP";
        found.push(Problem::new(ProblemKind::NoLeader, Subject::Cluster, cause).next(next));
    }
    let all = status.voter_count();
    if status.pair.is_none() && all.is_multiple_of(2) {
        let cause =
            format!("an even number of members ({all}) tolerates no more failures than {}", all.saturating_sub(1));
        found.push(
            Problem::new(ProblemKind::Membership, Subject::Cluster, cause).next("Add or remove an arbiter").info(),
        );
    }
    found
}

fn no_quorum(status: &StatusReport) -> Problem {
    let (all, alive, required, node) =
        (status.voter_count(), status.online_count(), majority(status.voter_count()), &status.node);
    let missing = status.voters.iter().filter(|v| v.votes && v.liveness != Liveness::Alive);
    let missing = missing.map(|v| &*v.name).collect::<Vec<_>>().join(", ");
    // The kernel of a member keeps acknowledging heartbeats after its agent has exited.
    let effect = if status.lease.held && status.groups.iter().any(|g| g.serving_here) {
        format!("{node} keeps serving while the other members' kernels renew its lease, but failover is impossible")
    } else {
        format!("{node} serves no groups, to prevent split brain")
    };
    let cause =
        format!("no quorum: {alive} of {all} members online, {required} required (missing: {missing}); {effect}");
    let start =
        format!("start {} of them (`systemctl start baton`); service then resumes automatically", required - alive);
    // A member that reaches no other member is more often isolated than the only survivor.
    let next = if alive == 1 && all > 2 {
        format!(
            "Run `baton status` on the missing members. If they have a quorum, {node} is isolated: fix its backplane \
             or firewall. Otherwise {start}"
        )
    } else {
        format!("Check the missing members and {start}")
    };
    Problem::new(ProblemKind::NoQuorum, Subject::Cluster, cause).next(next).critical_if(true)
}

fn lease(status: &StatusReport) -> Vec<Problem> {
    let node = &status.node;
    let problem = |cause: String| Problem::new(ProblemKind::Lease, Subject::Member(node.clone()), cause);
    let mut found = Vec::new();
    if status.role == Role::Node && !status.lease.enforced {
        let cause = format!("the lease is not enforced in the kernel, so {node} keeps serving if its agent hangs");
        found.push(problem(cause).next("Check `journalctl -u baton` for the reason why eBPF is unavailable"));
    }
    if status.role == Role::Node && !status.lease.held {
        // The problem of a group that is down on this node already names the lease.
        let down = |g: &GroupStatus| g.owner.as_ref() == Some(node) && status.state_of(g) == GroupState::Down;
        let owns = status.groups.iter().any(down);
        let cause = format!("{node} holds no lease, so it drops all VIP traffic");
        let next = "If this persists, check its backplane";
        found.push(problem(cause).next(next).redundant_if(owns || status.is_stalled()));
    }
    found.extend(super::false_alarms::problem(&status.lease.false_alarms));
    if status.lease.disturbed > 0 {
        let times = match status.lease.disturbed {
            1 => "once".to_owned(),
            count => format!("{count} times"),
        };
        let cause = format!(
            "the lease expired {times} since the agent started, because {node} stalled or heartbeats were lost"
        );
        found.push(
            problem(cause).next("See the agent log for the cause; `baton doctor` suggests a longer lease").info(),
        );
    }
    found
}
