//! Builds the status report from a snapshot and from what the components know.

use std::sync::atomic::Ordering::Relaxed;

use super::{conditions, group_status, observers::Observers, replication, timing};
use baton_api::status::{LeaseStatus, StatusReport, VoterStatus};
use baton_cluster::{
    entry::{AdminFlag, Scope},
    ids::{MILLISECOND, Nanos, Role, VoterId},
};
use baton_config::Voter;
use baton_host::version;
use baton_serving::{
    components::{Facts, Sources},
    fencing::pair_status,
    health::findings,
    network::description::{client_interfaces, links},
    node::Snapshot,
};

/// The connections to a member are closed within this time after its heartbeats have stopped.
const CLOSED_WITHIN: Nanos = 1_000 * MILLISECOND;

pub fn report(observers: &Observers, facts: &Facts) -> StatusReport {
    let snapshot = &*facts.snapshot;
    let sources = &*facts.sources;
    let (config, state, datapath, raft) =
        (snapshot.config(), snapshot.core.state(), &snapshot.datapath, snapshot.view.raft);
    let voters: Vec<_> = config.shared.voters.values().map(|voter| member(observers, facts, voter)).collect();
    let mut report = StatusReport {
        cluster: config.shared.name.clone(),
        node: config.this.name.to_string(),
        id: snapshot.me(),
        role: snapshot.core.settings().role,
        version: version::VERSION.to_owned(),
        commit: version::commit().to_owned(),
        incarnation: snapshot.core.settings().incarnation,
        uptime_ns: snapshot.now().saturating_sub(datapath.started),
        interval_ns: config.shared.timing.interval_ns,
        lease_ns: snapshot.core.lease_ns(),
        quorum: snapshot.core.quorum().is_held(),
        leader: raft.leader.map(|leader| snapshot.name(leader)),
        term: raft.term,
        applied: state.applied,
        gate_index: datapath.gate_index,
        lease: LeaseStatus {
            held: snapshot.holds_lease(),
            remaining_ns: datapath.lease_end.saturating_sub(snapshot.now()),
            enforced: sources.is_lease_enforced(),
            gate: Some(datapath.enforcement.name().to_owned()),
            lapsed: sources.heartbeats.lease_expiries.load(Relaxed),
            disturbed: observers.lease_log.disturbances(),
            false_alarms: observers.absences.false_alarms(snapshot),
            failover: Some(timing::report(snapshot)),
        },
        voters,
        changing: state.change.open.is_some(),
        groups: config.shared.groups.values().map(|group| group_status::report(observers, facts, group)).collect(),
        maintenance: state.admin_flags.contains(&AdminFlag::Maintenance(Scope::Cluster)),
        stopped: state.directives.cluster_stopped,
        refused: facts.rejected_traffic.recent(),
        interfaces: client_interfaces(sources, snapshot),
        pair: pair_status::report(snapshot),
        // The reporter adds the next four.
        bgp_sessions: Vec::new(),
        fence_devices: Vec::new(),
        risks: Vec::new(),
        migration: None,
        conditions: conditions::published(snapshot),
        findings: [findings::of_machine(facts), replication::findings(snapshot), timing::findings(snapshot)].concat(),
        accepted_risks: config.shared.accepted_risks.clone(),
    };
    if !report.quorum {
        report.leader = report.live_leader().map(str::to_owned);
    }
    report
}

fn member(observers: &Observers, facts: &Facts, voter: &Voter) -> VoterStatus {
    let snapshot = &*facts.snapshot;
    let (core, state, sources, id) = (&snapshot.core, snapshot.core.state(), &*facts.sources, voter.id);
    let (me, row, report, recorded) =
        (id == snapshot.me(), snapshot.peer(id), core.report_of(id), state.voters.get(&id));
    let (seen, age) = (row.last_seen != 0, |at: Nanos| snapshot.now().saturating_sub(at));
    let interfaces_up =
        if me { Some(snapshot.datapath.network.all_interfaces_up()) } else { report.map(|it| it.interfaces_up) };
    // The last report of a disconnected member is outdated.
    let current = if core.disconnected_mask() & id.bit() == 0 { report } else { None };
    let names = |mask: u16| {
        let others = snapshot.config().shared.voters.keys().filter(|other| **other != id && mask & other.bit() != 0);
        others.map(|other| snapshot.name(*other)).collect()
    };
    VoterStatus {
        cannot_reach: names(current.map_or(0, |report| report.disconnected | report.unreachable)),
        cannot_fence: names(current.map_or(0, |report| report.cannot_fence)),
        kept_off: sources.kept_off.mask() & id.bit() != 0,
        id,
        name: voter.name.to_string(),
        role: voter.role,
        me,
        votes: state.voters.is_empty() || state.members().chain(state.being_replaced()).any(|member| member == id),
        stopped: snapshot.core.report_of(snapshot.me()).is_some_and(|own| own.stopped & voter.id.bit() != 0),
        liveness: snapshot.liveness(id),
        last_seen_ns: seen.then(|| age(row.last_seen)),
        incarnation: recorded.map_or(0, |voter| voter.incarnation),
        holds_lease: if me { Some(snapshot.holds_lease()) } else { seen.then_some(row.holds_lease) },
        standby: recorded.is_some_and(|voter| voter.standby),
        maintenance: state.in_maintenance(id),
        same_configuration: seen.then_some(row.digest == snapshot.digest()),
        differs_in: observers.config_drift.differences(id, row.digest),
        interfaces_up: if voter.role == Role::Node { interfaces_up } else { None },
        disk_hangs: if me { snapshot.view.disk_hangs } else { report.is_some_and(|report| report.disk_hangs) },
        reloading: observers.reloads.is_reloading(id, snapshot.now()),
        installing: state.revisions.pending_for(id).is_some(),
        suspected: core.is_under_round(id),
        connect_error: connect_error(sources, snapshot, id),
        forwarding: snapshot.datapath.forwarding.get(&id).map(|state| state.name().to_owned()),
        keys: report.into_iter().flat_map(|report| &report.keys).map(|key| format!("{key:08x}")).collect(),
        links: if me { Vec::new() } else { links(sources, snapshot, voter) },
    }
}

/// Describes what blocks a member's connections or its heartbeats.
fn connect_error(sources: &Sources, snapshot: &Snapshot, member: VoterId) -> Option<String> {
    let port = snapshot.config().shared.port;
    let silence = snapshot.now().saturating_sub(snapshot.peer(member).last_seen.max(snapshot.datapath.started));
    // Connections are closed when the heartbeats stop, so an open one was made by a running agent.
    if sources.channel.connected(member).contains(&true) && silence > snapshot.heartbeat_timeout() + CLOSED_WITHIN {
        return Some(format!(
            "TCP works but heartbeats do not arrive, so a firewall drops UDP port {port} (check `nft list ruleset` on \
             both machines)"
        ));
    }
    let disconnected = (snapshot.core.disconnected_mask() & member.bit() != 0).then(|| {
        format!("its messages do not arrive; check that the firewalls on both machines allow TCP port {port}")
    });
    let cause = sources.channel.connect_error(member).or(disconnected)?;
    // Heartbeats are accepted from any address, but connections only from the configured ones.
    let is_renumbered = snapshot.receives_heartbeats(member) && snapshot.peer(member).digest != snapshot.digest();
    if !is_renumbered || snapshot.peer(member).last_seen == 0 {
        return Some(cause);
    }
    let [theirs, own] = [member, snapshot.me()].map(|id| {
        let links = snapshot.config().shared.voters.get(&id).into_iter().flat_map(|voter| &voter.links);
        format!(
            "{} at {}",
            snapshot.name(id),
            links.map(|link| link.address.to_string()).collect::<Vec<_>>().join(", ")
        )
    });
    Some(format!(
        "its configuration differs, probably in a backplane address. This member has {theirs} and {own}; correct \
         `backplane` in the other file or in this one. If they agree, check TCP port {port}"
    ))
}
