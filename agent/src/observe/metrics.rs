//! Collects the values of the metrics from the status, the components and the BPF maps.

use std::sync::atomic::Ordering::Relaxed;

use super::observers::Observers;
use baton_api::{
    alerts,
    health::{Health, Level},
    status::{GroupStatus, Liveness, StatusReport, VoterStatus},
};
use baton_cluster::{
    entry::{AdminFlag, Scope},
    ids::{GroupId, Role},
};
use baton_kernel::Tables;
use baton_serving::{components::Facts, health::rejected_traffic};
use baton_telemetry::{
    histogram::Log2Histogram,
    metrics::{GroupMetrics, HealthLevel, LeaseMetrics, LinkMetrics, MetricsSnapshot, PeerMetrics},
};

pub fn collect(observers: &Observers, facts: &Facts, status: &StatusReport) -> MetricsSnapshot {
    let (snapshot, sources) = (&facts.snapshot, &facts.sources);
    let (tables, lease_end) = (sources.kernel.tables(), snapshot.datapath.lease_end);
    let maintenance = snapshot.core.state().admin_flags.iter().filter_map(|flag| match flag {
        AdminFlag::Maintenance(Scope::Cluster) => Some(("cluster", String::new())),
        AdminFlag::Maintenance(Scope::Node(node)) => Some(("node", snapshot.name(*node))),
        AdminFlag::Maintenance(Scope::Group(group)) => Some(("group", group.to_string())),
        AdminFlag::Stopped(_) | AdminFlag::Unmanaged(..) => None,
    });
    let mut metrics = MetricsSnapshot {
        cluster: status.cluster.clone(),
        node: status.node.clone(),
        is_arbiter: status.role == Role::Arbiter,
        health: HealthLevel::default(),
        quorum: status.quorum,
        leader: status.leader.clone(),
        term: status.term,
        applied: status.applied,
        gate_index: status.gate_index,
        lease: LeaseMetrics {
            duration_ns: status.lease_ns,
            failover_ns: snapshot.core.failover_time(),
            failover_reason: super::timing::report(snapshot).reason,
            margin_ns: (lease_end != 0).then(|| lease_end.cast_signed() - snapshot.now().cast_signed()),
            expiries: status.lease.lapsed,
            false_alarms: status.lease.false_alarms.len(),
            enforced: status.lease.enforced,
        },
        peers: status.voters.iter().filter(|voter| !voter.me).map(|voter| peer(&tables, voter)).collect(),
        groups: status.groups.iter().map(|it| group(facts, it, status.stopped)).collect(),
        connections: facts.connections.metrics(),
        fence_devices: Vec::new(),
        problems: Default::default(),
        discarded: rejected_traffic::datagrams(&tables).to_vec(),
        rejected: sources.channel.counters().all(),
        heartbeat_late_max_ns: sources.heartbeats.late_max.load(Relaxed),
        heartbeats_late: sources.heartbeats.late.load(Relaxed),
        entries_refused: observers.cluster_log.rejected_entries(),
        maintenance: maintenance.collect(),
    };
    add_health(&mut metrics, status);
    metrics
}

fn add_health(metrics: &mut MetricsSnapshot, status: &StatusReport) {
    let health = Health::evaluate(status);
    for (node, problem) in alerts::node_problems(&health) {
        if node == status.node {
            metrics.problems.insert((problem.code.to_string(), problem.subject.group().unwrap_or_default().to_owned()));
        }
    }
    metrics.health = match health.level() {
        Level::Ok => HealthLevel::Ok,
        Level::Degraded => HealthLevel::Degraded,
        Level::Down => HealthLevel::Down,
    };
    let tested = status.fence_devices.iter().filter(|device| device.tried_at.is_some());
    metrics.fence_devices = tested.map(|device| (device.name.clone(), device.error.is_none())).collect();
    for group in &mut metrics.groups {
        group.at_risk = status.risks.iter().any(|risk| risk.groups.contains(&group.name));
    }
}

fn peer(tables: &Tables, voter: &VoterStatus) -> PeerMetrics {
    let rows = (0..voter.links.len()).filter_map(|link| tables.link_view(voter.id, link));
    let links = rows.map(|row| LinkMetrics {
        received: row.received,
        lost: row.lost,
        reordered: row.reordered,
        replayed: row.replayed,
        acks_sent: row.answered,
        acks_received: row.acknowledged,
        rtt: Log2Histogram { buckets: row.rtt, sum_ns: Some(row.rtt_sum) },
        interarrival: Log2Histogram { buckets: row.gap, sum_ns: Some(row.gap_sum) },
    });
    PeerMetrics {
        name: voter.name.clone(),
        alive: voter.liveness == Liveness::Alive,
        holds_lease: voter.holds_lease == Some(true),
        same_configuration: voter.same_configuration,
        last_seen_ns: voter.last_seen_ns,
        links: links.collect(),
    }
}

fn group(facts: &Facts, group: &GroupStatus, cluster_stopped: bool) -> GroupMetrics {
    let (id, tables) = (GroupId::new(&group.name), facts.sources.kernel.tables());
    let counters = facts.snapshot.active.slots.of(&id).and_then(|slot| tables.gates().counters(slot));
    GroupMetrics {
        name: group.name.clone(),
        owner: group.owner.clone(),
        epoch: group.epoch,
        serving: group.serving_here,
        state: group.state.unwrap_or_default(),
        vips: group.vips.len(),
        draining_on: group.draining_on.clone(),
        unfenced: group.fence.as_ref().map(|fence| fence.node.clone()),
        outdated: group.outdated.clone(),
        stopped: group.stopped || cluster_stopped,
        at_risk: false,
        unreachable: group.cut_off(&facts.snapshot.config().this.name).is_some(),
        conflicts: facts.group(&id).conflicts,
        failed_checks: group.checks.iter().map(|check| check.name.clone()).collect(),
        probe_failed: group.probe.as_ref().map(|probe| !probe.problems.is_empty()),
        run: facts.runs.get(&id).cloned(),
        steering: counters.map_or_else(Vec::new, |row| {
            vec![
                ("to_peer", row.steered),
                ("from_peer", row.taken),
                ("sent_back", row.bounced),
                ("new_to_peer", row.new_steered),
                ("drained", row.drained),
                ("no_path", row.no_path),
                ("refused", row.dropped_backplane),
            ]
        }),
        gate_drops: counters.map_or_else(Vec::new, |row| {
            vec![("ingress", row.dropped_ingress), ("egress", row.dropped_egress), ("other", row.dropped_other)]
        }),
    }
}
