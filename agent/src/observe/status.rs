//! Builds the status report from a snapshot and from what the components know.

use std::sync::atomic::Ordering::Relaxed;

use super::{conditions, group_status};
use crate::{
    components::{Components, Context, Sources},
    fencing::pair_status,
    health::findings,
    network::gate_watch::Verdict,
    node::Snapshot,
};
use baton_api::status::{InterfaceStatus, LeaseStatus, LinkStatus, Liveness, StatusReport, VoterStatus};
use baton_cluster::{
    entry::{AdminFlag, Scope},
    ids::{MILLISECOND, Nanos, Role, VoterId},
};
use baton_config::Voter;
use baton_host::version;
use baton_kernel::{Enforcement, Hook, Mechanism};
use baton_telemetry::histogram::Log2Histogram;

/// The connections to a member are closed within this time after its heartbeats have stopped.
const CLOSED_WITHIN: Nanos = 1_000 * MILLISECOND;

pub fn report(components: &Components, context: &Context<'_>) -> StatusReport {
    let (snapshot, sources) = (&**context.snapshot, &components.sources);
    let (config, state, datapath, raft) =
        (snapshot.config(), snapshot.core.state(), &snapshot.datapath, snapshot.view.raft);
    let voters: Vec<_> = config.shared.voters.values().map(|voter| member(components, snapshot, voter)).collect();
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
            enforced: sources.kernel.enforced() && sources.gate_watch.verdict() != Verdict::Failed,
            gate: Some(datapath.enforcement.name().to_owned()),
            lapsed: sources.heartbeats.lease_expiries.load(Relaxed),
            disturbed: components.lease_log.disturbances(),
            false_alarms: components.absences.false_alarms(snapshot),
            failover: Some(super::timing::report(snapshot)),
        },
        voters,
        changing: state.change.open.is_some(),
        groups: config.shared.groups.values().map(|group| group_status::report(components, context, group)).collect(),
        maintenance: state.admin_flags.contains(&AdminFlag::Maintenance(Scope::Cluster)),
        stopped: state.directives.cluster_stopped,
        refused: components.rejected_traffic.recent(),
        interfaces: client_interfaces(sources, snapshot),
        pair: pair_status::report(snapshot),
        // `AdminService` adds the next four.
        bgp_sessions: Vec::new(),
        fence_devices: Vec::new(),
        risks: Vec::new(),
        migration: None,
        conditions: conditions::published(snapshot),
        findings: findings::collect(components, snapshot),
        accepted_risks: config.shared.accepted_risks.clone(),
    };
    if !report.quorum {
        report.leader = report.live_leader().map(str::to_owned);
    }
    report
}

fn member(components: &Components, snapshot: &Snapshot, voter: &Voter) -> VoterStatus {
    let (core, state, sources, id) = (&snapshot.core, snapshot.core.state(), &components.sources, voter.id);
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
        liveness: match () {
            () if me => Liveness::Alive,
            () if !seen => Liveness::NeverSeen,
            () if age(row.last_seen) > heartbeat_timeout(snapshot) => Liveness::Unreachable,
            () if age(row.progress_changed_at) > core.hang_timeout_ns() => Liveness::Hung,
            () => Liveness::Alive,
        },
        last_seen_ns: seen.then(|| age(row.last_seen)),
        incarnation: recorded.map_or(0, |voter| voter.incarnation),
        holds_lease: if me { Some(snapshot.holds_lease()) } else { seen.then_some(row.holds_lease) },
        standby: recorded.is_some_and(|voter| voter.standby),
        maintenance: state.in_maintenance(id),
        same_configuration: seen.then_some(row.digest == snapshot.digest()),
        differs_in: components.config_drift.differences(id, row.digest),
        interfaces_up: if voter.role == Role::Node { interfaces_up } else { None },
        disk_hangs: if me { snapshot.view.disk_hangs } else { report.is_some_and(|report| report.disk_hangs) },
        suspected: core.is_under_round(id),
        connect_error: connect_error(sources, snapshot, id),
        forwarding: snapshot.datapath.forwarding.get(&id).map(|state| state.name().to_owned()),
        keys: report.into_iter().flat_map(|report| &report.keys).map(|key| format!("{key:08x}")).collect(),
        links: if me { Vec::new() } else { links(sources, snapshot, voter) },
    }
}

/// The time without heartbeats after which the status shows a member or a link as down.
fn heartbeat_timeout(snapshot: &Snapshot) -> Nanos {
    snapshot.core.hold_ns().max(5 * snapshot.config().shared.timing.interval_ns)
}

/// Describes what blocks a member's connections or its heartbeats.
fn connect_error(sources: &Sources, snapshot: &Snapshot, member: VoterId) -> Option<String> {
    let port = snapshot.config().shared.port;
    let silence = snapshot.now().saturating_sub(snapshot.peer(member).last_seen.max(snapshot.datapath.started));
    // Connections are closed when the heartbeats stop, so an open one was made by a running agent.
    if sources.channel.connected(member).contains(&true) && silence > heartbeat_timeout(snapshot) + CLOSED_WITHIN {
        return Some(format!(
            "TCP works but heartbeats do not arrive, so a firewall drops UDP port {port} (check `nft list ruleset` on \
             both machines)"
        ));
    }
    let disconnected = (snapshot.core.disconnected_mask() & member.bit() != 0).then(|| {
        format!("its messages do not arrive; check that the firewalls on both machines allow TCP port {port}")
    });
    sources.channel.connect_error(member).or(disconnected)
}

fn links(sources: &Sources, snapshot: &Snapshot, voter: &Voter) -> Vec<LinkStatus> {
    let (tables, hooks) = (sources.kernel.tables(), sources.kernel.hooks());
    let status = |(number, link): (usize, &baton_config::Link)| {
        let row = tables.link_view(voter.id, number).unwrap_or_default();
        let rtt = Log2Histogram { buckets: row.rtt, sum_ns: Some(row.rtt_sum) };
        let device = snapshot.datapath.backplane.get(number).cloned().unwrap_or_default();
        let hook = hooks.iter().find(|hook| {
            hook.interface.name == device && matches!(hook.program, "beat_ingress" | "beat_ip_ingress" | "beat_xdp")
        });
        let last_seen_ns = (row.last_seen != 0).then(|| snapshot.now().saturating_sub(row.last_seen));
        LinkStatus {
            address: baton_host::address_book::current(voter.id, link.address).to_string(),
            device,
            hook: mechanism(hook),
            up: last_seen_ns.is_some_and(|age| age <= heartbeat_timeout(snapshot)),
            last_seen_ns,
            rtt_p50_ns: rtt.quantile(0.5),
            rtt_p99_ns: rtt.quantile(0.99),
            received: row.received,
            lost: row.lost,
            fault: snapshot.datapath.link_faults.get(&(voter.id, number)).map(ToString::to_string),
        }
    };
    voter.links.iter().take(snapshot.datapath.backplane.len()).enumerate().map(status).collect()
}

fn client_interfaces(sources: &Sources, snapshot: &Snapshot) -> Vec<InterfaceStatus> {
    let (hooks, network) = (sources.kernel.hooks(), &snapshot.datapath.network);
    let gate = |name: &str| {
        let index = network.find(name).map(|link| link.index);
        if snapshot.datapath.enforcement == Enforcement::Nftables {
            return Enforcement::Nftables.name().to_owned();
        }
        mechanism(hooks.iter().find(|hook| Some(hook.interface.ifindex) == index && hook.program == "gate_ingress"))
    };
    network
        .client_interfaces()
        .map(|(name, up)| InterfaceStatus { device: name.to_owned(), up, gate: gate(name) })
        .collect()
}

fn mechanism(hook: Option<&Hook>) -> String {
    let name = hook.map_or("none", |hook| match hook.mechanism {
        Mechanism::Tcx => "tcx",
        Mechanism::Clsact => "clsact",
        Mechanism::Xdp => "xdp",
    });
    name.to_owned()
}
