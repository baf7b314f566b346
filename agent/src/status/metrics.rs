//! The numbers of a scrape, taken from the status and the tables.

use std::sync::atomic::Ordering::Relaxed;

use crate::driver::Driver;
use baton_api::{
    health::{Health, Level},
    status::{GroupStatus, Liveness, StatusReport, VoterStatus},
};
use baton_cluster::ids::{GroupId, Nanos};
use baton_telemetry::{
    histogram::Log2Histogram,
    metrics::{GroupMetrics, HealthLevel, LeaseMetrics, LinkMetrics, MetricsSnapshot, PeerMetrics},
};

impl Driver {
    /// The verdict that `baton status` shows for this report.
    pub(crate) fn health_level(status: &StatusReport) -> HealthLevel {
        match Health::evaluate(status).level() {
            Level::Ok => HealthLevel::Ok,
            Level::Degraded => HealthLevel::Degraded,
            Level::Down => HealthLevel::Down,
        }
    }

    /// The numbers of a scrape, and the status that they were taken from.
    pub(crate) fn metrics(&self, now: Nanos) -> (MetricsSnapshot, StatusReport) {
        let config = &self.facts.config;
        let tables = self.gate.kernel.tables();
        let status = self.status(now);
        let lease_end = tables.lease_end();
        let snapshot = MetricsSnapshot {
            cluster: config.shared.name.clone(),
            node: config.this.name.to_string(),
            // `Handle::overview` sets the verdict once the status is complete.
            health: HealthLevel::default(),
            quorum: status.quorum,
            leader: status.leader.clone(),
            term: status.term,
            applied: status.applied,
            gate_index: status.gate_index,
            lease: LeaseMetrics {
                margin_ns: (lease_end != 0).then(|| lease_end.cast_signed() - now.cast_signed()),
                expiries: status.lease.lapsed,
                enforced: status.lease.enforced,
            },
            peers: status.voters.iter().filter(|v| !v.me).map(|v| self.peer_metrics(v)).collect(),
            groups: status.groups.iter().map(|g| self.group_metrics(g, status.stopped)).collect(),
            // Those who serve it know what came of the trials.
            fence_devices: Vec::new(),
            discarded: self.discarded().to_vec(),
            rejected: self.backplane.channel.counters().all(),
            heartbeat_late_max_ns: self.backplane.pulse.late_max.load(Relaxed),
            heartbeats_late: self.backplane.pulse.late.load(Relaxed),
            entries_refused: self.raft.entries_refused,
            maintenance: self.maintenances(),
        };
        (snapshot, status)
    }

    /// Datagrams on the heartbeat port that were thrown away, by reason.
    pub(crate) fn discarded(&self) -> [(&'static str, u64); 6] {
        let tables = self.gate.kernel.tables();
        let mut discarded =
            [("forged", 0), ("malformed", 0), ("other_cluster", 0), ("stray", 0), ("outdated", 0), ("miswired", 0)];
        for link in 0..self.facts.backplane.len() {
            let Some(c) = tables.counters_view(link) else { continue };
            let counts = [c.forged, c.malformed, c.other_cluster, c.stray, c.outdated, c.miswired];
            discarded.iter_mut().zip(counts).for_each(|(sum, count)| sum.1 += count);
        }
        discarded
    }

    fn peer_metrics(&self, voter: &VoterStatus) -> PeerMetrics {
        let tables = self.gate.kernel.tables();
        let links = (0..voter.links.len()).filter_map(|link| tables.link_view(voter.id, link));
        PeerMetrics {
            name: voter.name.clone(),
            alive: voter.liveness == Liveness::Alive,
            holds_lease: voter.holds_lease == Some(true),
            same_configuration: voter.same_configuration,
            last_seen_ns: voter.last_seen_ns,
            links: links
                .map(|row| LinkMetrics {
                    received: row.received,
                    lost: row.lost,
                    reordered: row.reordered,
                    replayed: row.replayed,
                    acks_sent: row.answered,
                    acks_received: row.acknowledged,
                    rtt: Log2Histogram { buckets: row.rtt, sum_ns: Some(row.rtt_sum) },
                    interarrival: Log2Histogram { buckets: row.gap, sum_ns: Some(row.gap_sum) },
                })
                .collect(),
        }
    }

    fn group_metrics(&self, group: &GroupStatus, cluster_stopped: bool) -> GroupMetrics {
        let slot = self.gate.slots.of(&GroupId::new(&group.name));
        let counters = slot.and_then(|slot| self.gate.kernel.tables().gates().counters(slot));
        GroupMetrics {
            name: group.name.clone(),
            owner: group.owner.clone(),
            epoch: group.epoch,
            serving: group.serving_here,
            vips: group.vips.len(),
            draining_on: group.draining_on.clone(),
            unfenced: group.fence.as_ref().map(|fence| fence.node.clone()),
            outdated: group.outdated.clone(),
            stopped: group.stopped || cluster_stopped,
            at_risk: false,
            conflicts: self.observed.reachability.conflicts(&GroupId::new(&group.name)),
            failed_checks: group.checks.iter().map(|check| check.name.clone()).collect(),
            probe_failed: group.probe.as_ref().map(|seen| !seen.problems.is_empty()),
            run: self.observed.runs.get(&GroupId::new(&group.name)).cloned(),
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
}
