//! Builds a group's part of the status report.

use std::collections::BTreeMap;

use super::observers::Observers;
use baton_api::{
    status::ReachabilityStatus,
    status::{FenceStatus, GroupStatus},
};
use baton_cluster::{
    entry::{AdminFlag, Scope},
    ids::{GroupId, VoterId},
    message::Report,
    placement::Ineligibility,
    protocol::Protocol,
    reachability::Finding,
    state::StayReason,
};
use baton_config::{Announce, Group};
use baton_resources::bgp::rank;
use baton_serving::{components::Facts, node::Snapshot};

pub(super) fn report(observers: &Observers, facts: &Facts, group: &Group) -> GroupStatus {
    let snapshot = &*facts.snapshot;
    let id = &group.id;
    let known = facts.group(id);
    let (cluster, name) = (snapshot.core.state(), |node: VoterId| snapshot.name(node));
    let state = cluster.groups.get(id);
    let owner = state.and_then(|state| state.owner);
    let candidates = snapshot.core.explain(id).map(|explanation| explanation.candidates).unwrap_or_default();
    let (eligible, ineligible): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|node| node.ineligible.is_empty());
    let is_degraded = |node| snapshot.core.report_of(node).is_some_and(|report| report.degraded.contains(id));
    let degraded = ineligible
        .iter()
        .filter(|it| it.ineligible == [baton_cluster::placement::Ineligibility::Unready] && is_degraded(it.node));
    let needs_force = degraded.map(|it| snapshot.name(it.node)).collect();
    let node_checks = group.resources.iter().filter(|resource| group.decides_eligibility(resource));
    let weighted_checks =
        group.tracks.iter().filter(|track| group.nodes.contains(&snapshot.me()) && track.runs_on(snapshot.me()));
    let bans = cluster.directives.bans.get(id).into_iter().flatten();
    let mut status = GroupStatus {
        name: id.to_string(),
        owner: owner.map(name),
        epoch: state.map_or(0, |state| state.epoch),
        state: Some(known.state),
        since_ns: known.owned_for.map(baton_cluster::time::nanos),
        cause: state.filter(|state| state.since != 0).map(|state| state.cause),
        reason: state.map(|state| state.reason).unwrap_or_default(),
        moving_to: state.and_then(|state| state.movement).map(|movement| name(movement.to)),
        draining_on: state.and_then(|state| state.draining()).map(name),
        last_move: observers.moves.last(id).cloned(),
        serving_here: snapshot.is_gate_open(id),
        why: String::new(),
        fence: fence(snapshot, id),
        outdated: super::replication::outdated(snapshot, id).map(name).collect(),
        replicated: super::replication::resources(snapshot, id),
        stopped: cluster.stopped(id),
        maintenance: cluster.admin_flags.contains(&AdminFlag::Maintenance(Scope::Group(id.clone()))),
        bans: bans.map(|(node, until)| (name(*node), *until)).collect(),
        fails_back_to: None,
        returns_to: cluster
            .directives
            .temporary_moves
            .get(id)
            .map(|temporary| (name(temporary.origin), temporary.until)),
        unmanaged: cluster.unmanaged(id).into_iter().collect(),
        runs: Vec::from_iter(facts.local_run(id)),
        check_weights: reported(snapshot, id, |report| &report.checks),
        node_checks: node_checks.map(|check| check.name.clone()).collect(),
        weighted_checks: weighted_checks.map(|check| check.name.clone()).collect(),
        checks: known.failed_checks.clone(),
        failing_checks: failing_checks(snapshot, group),
        flapping: reported(snapshot, id, |report| &report.flapping),
        probe: known.probe.clone(),
        reachability: group
            .nodes
            .iter()
            .filter_map(|node| Some((name(*node), reachability(snapshot, group, *node)?)))
            .collect(),
        vips: facts.vips(group),
        spare_ranks: if group.announce == Announce::Bgp {
            cluster.groups.get(id).map(|it| rank::spare(&cluster.attributes.cluster, id, it.epoch))
        } else {
            None
        },
        candidates: eligible.iter().filter(|node| Some(node.node) != owner).map(|node| name(node.node)).collect(),
        obstacles: ineligible.into_iter().map(|node| (name(node.node), node.ineligible)).collect(),
        needs_force,
        unready: reported(snapshot, id, |report| &report.unready),
    };
    status.why = match (state, owner) {
        (None, _) => "no leader has been elected since the group was configured".to_owned(),
        (Some(_), None) => explain_no_owner(snapshot, id),
        (Some(_), Some(owner)) => format!("{} is the owner{}", name(owner), explain_owner(snapshot, id, &status)),
    };
    status
}

fn reachability(snapshot: &Snapshot, group: &Group, node: VoterId) -> Option<ReachabilityStatus> {
    if snapshot.is_unreachable(node) {
        return None;
    }
    let report = snapshot.core.report_of(node)?;
    let evidence = report.reachability.of(&group.id);
    let owned = snapshot.core.state().groups.get(&group.id).filter(|state| state.owner == Some(node));
    let is_from_standby = owned.is_some_and(|state| group.has_confirmed_path() && evidence.epoch != Some(state.epoch));
    let (finding, reason) = match evidence.finding {
        _ if report.protocol < Protocol::OPERATIONS => (Finding::Unverified, "the node runs an older version"),
        finding if is_from_standby && finding != Finding::Silent => (Finding::Confirming, "the group is starting"),
        _ if evidence.reason.is_empty() => {
            (Finding::Unverified, "to verify it, add the client network to `backplane`, or set `probe_targets`")
        }
        finding => (finding, evidence.reason.as_str()),
    };
    Some(ReachabilityStatus { state: finding.verdict(), finding, reason: reason.to_owned() })
}

fn failing_checks(snapshot: &Snapshot, group: &Group) -> BTreeMap<String, Vec<String>> {
    let mut by_node = BTreeMap::<String, Vec<String>>::new();
    for node in group.nodes.iter().filter(|node| !snapshot.is_unreachable(**node)) {
        for check in snapshot.core.failing_checks(*node, &group.id) {
            by_node.entry(snapshot.name(*node)).or_default().push(check.name);
        }
    }
    by_node
}

/// Returns what each member's report lists for a group, by member name.
fn reported<T: Clone>(
    snapshot: &Snapshot,
    group: &GroupId,
    list: impl Fn(&Report) -> &Vec<(GroupId, T)>,
) -> BTreeMap<String, T> {
    let value = |member: &VoterId| {
        let (_, value) = list(snapshot.core.report_of(*member)?).iter().find(|(id, _)| id == group)?;
        Some((snapshot.name(*member), value.clone()))
    };
    snapshot.config().shared.voters.keys().filter_map(value).collect()
}

/// Returns the node that must be fenced before the group can start.
fn fence(snapshot: &Snapshot, group: &GroupId) -> Option<FenceStatus> {
    let writer = snapshot.core.state().unfenced(group)?;
    let pending = snapshot.core.pending_fence(group).filter(|pending| pending.writer == writer);
    Some(FenceStatus {
        node: snapshot.name(writer.node),
        epoch: writer.epoch,
        waits_ns: pending.as_ref().map(|pending| snapshot.now().saturating_sub(pending.since)),
        why: pending.and_then(|pending| pending.why),
    })
}

/// Returns the words that follow "NODE is the owner".
fn explain_owner(snapshot: &Snapshot, group: &GroupId, status: &GroupStatus) -> String {
    let (core, is_mine) = (&snapshot.core, snapshot.owned_epoch(group).is_some());
    if is_mine && status.serving_here {
        let failed = status.probe.as_ref().filter(|probe| !probe.problems.is_empty());
        let but = failed.map(|probe| format!(", but {} reports that {}", probe.by, probe.problems.join("; ")));
        format!(" and holds a lease{}", but.unwrap_or_default())
    } else if let Some(fence) = &status.fence {
        let why = fence.why.as_ref().map_or_else(String::new, |why| format!(": {why}"));
        format!(" and is waiting until {} is fenced{why}", fence.node)
    } else if !is_mine {
        String::new()
    } else if core.settings().has_storage(group) && !core.state().storage.contains_key(group) {
        " and is waiting until all members support fencing (check for members that are unreachable or run an older \
         version)"
            .to_owned()
    } else if !snapshot.holds_lease() {
        " but holds no lease, because no majority acknowledges its heartbeats".to_owned()
    } else {
        " but is releasing or stopping the group".to_owned()
    }
}

fn explain_no_owner(snapshot: &Snapshot, group: &GroupId) -> String {
    match snapshot.core.state().stay_reason(group) {
        Some(StayReason::Owner(node)) => return format!("{} is in maintenance", snapshot.name(node)),
        Some(reason) => return reason.to_string(),
        None => {}
    }
    let mut nodes = snapshot.core.explain(group).map(|explanation| explanation.candidates).unwrap_or_default();
    nodes.retain(|node| {
        !node.ineligible.iter().any(|why| matches!(why, Ineligibility::Arbiter | Ineligibility::NotAllowed))
    });
    if nodes.is_empty() || nodes.iter().any(|node| node.ineligible.is_empty()) {
        return "waiting for the leader to assign it".to_owned();
    }
    let reasons = nodes.iter().map(|node| {
        let reasons: Vec<String> = node.ineligible.iter().map(ToString::to_string).collect();
        format!("{}: {}", snapshot.name(node.node), reasons.join(", "))
    });
    format!("no node is eligible ({})", reasons.collect::<Vec<_>>().join("; "))
}
