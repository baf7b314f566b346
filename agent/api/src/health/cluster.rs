//! The problems of the cluster as a whole.

use crate::status::{Liveness, StatusReport};
use baton_host::supervisor::Supervisor;
use baton_types::health::{Condition, Subject, catalog};

pub(super) fn problems(status: &StatusReport) -> Vec<Condition> {
    let mut found = quorum(status);
    let is_network_pair = status.pair.as_ref().is_some_and(|pair| pair.network_tie_breaker);
    found.extend(super::false_alarms::problem(&status.lease, status.pair.is_some(), is_network_pair));
    if status.voters.iter().any(|v| v.me && v.keys.len() > 1) {
        let cause = "a key rotation is in progress, and two cluster keys are accepted";
        found.push(catalog::KEY_ROTATION.about(Subject::Cluster, cause).next("Run `baton key list` for the next step"));
    }
    if status.stopped {
        let problem = catalog::CLUSTER_STOPPED.about(Subject::Cluster, "an operator stopped all groups");
        found.push(problem.next("Run `baton cluster start` to start them"));
    }
    if status.maintenance {
        let cause = "the cluster is in maintenance, so nothing is restarted or failed over";
        let next = "Run `baton maintenance off` when the work is done";
        found.push(catalog::MAINTENANCE.about(Subject::Cluster, cause).next(next));
    }
    found
}

fn quorum(status: &StatusReport) -> Vec<Condition> {
    let mut found = Vec::new();
    if let Some(pair) = &status.pair {
        found.extend(pair.problems(&status.node));
    } else if status.lacks_majority() {
        found.push(no_quorum(status));
    }
    // A leader steps aside before it reloads.
    if found.is_empty() && !status.quorum && !status.voters.iter().any(|member| member.reloading) {
        let cause = "no leader is elected, so groups cannot move or fail over";
        let next = "If this persists, check that the members can connect to each other over TCP";
        found.push(catalog::NO_LEADER.about(Subject::Cluster, cause).next(next));
    }
    let all = status.voter_count();
    if status.pair.is_none() && all.is_multiple_of(2) {
        let cause =
            format!("an even number of members ({all}) tolerates no more failures than {}", all.saturating_sub(1));
        found.push(catalog::EVEN_MEMBERS.about(Subject::Cluster, cause).next("Add or remove an arbiter"));
    }
    if let Some(pair) = status.pair.as_ref().filter(|pair| pair.network_tie_breaker) {
        let mut cause =
            "the network is the tie-breaker, so both nodes serve if they reach a probe target but not each \
                     other (split brain)"
                .to_owned();
        let is_ready = pair.alone.is_none() && pair.unreachable_ns.is_none() && !pair.beacons_lost;
        let is_standby = status.groups.iter().any(|group| group.owner.as_ref() != Some(&status.node));
        if let Some(takeover) = pair.takeover_ns.filter(|_| is_ready && is_standby) {
            cause += &format!("; {} takes over after {}", status.node, baton_config::duration::brief(takeover));
        }
        found.push(catalog::NETWORK_TIE_BREAKER.about(Subject::Cluster, cause).next("An arbiter removes this risk"));
    }
    found
}

fn no_quorum(status: &StatusReport) -> Condition {
    let node = &status.node;
    let all = status.voter_count();
    let alive = status.online_count();
    let required = status.votes().required();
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
    let start = format!(
        "start {} of them (`{}`); service then resumes automatically",
        required - alive,
        Supervisor::current().start_command()
    );
    // A member that reaches no other member is more often isolated than the only survivor.
    let next = if alive == 1 && all > 2 {
        format!(
            "Run `baton status` on the missing members. If they have a quorum, {node} is isolated: fix its backplane \
             or firewall. Otherwise {start}"
        )
    } else {
        format!("Check the missing members and {start}")
    };
    catalog::NO_QUORUM.about(Subject::Cluster, cause).next(next)
}
