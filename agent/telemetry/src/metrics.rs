//! Encodes a [`MetricsSnapshot`] in the Prometheus text formats.

mod connections;
mod families;
mod snapshot;
mod text;

use std::{collections::BTreeMap, fmt};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter},
    registry::{Registry, Unit},
};

use self::families::FamilyEncoder;
pub use self::{connections::*, snapshot::*, text::Format};
use super::{histogram::seconds, history::Stats, notice::NoticeKind, record::cause_label};
use baton_host::version;
use baton_protocol::entry::Cause;

/// Each cause is exported from the start, because `increase()` misses a counter that first appears
/// at 1.
const CAUSES: [Cause; 10] = [
    Cause::Initial,
    Cause::Unreachable,
    Cause::NoLease,
    Cause::Hung,
    Cause::InterfaceDown,
    Cause::Request,
    Cause::Standby,
    Cause::Shutdown,
    Cause::Resource,
    Cause::Restart,
];

/// Returns the response to a scrape.
pub fn render(snapshot: &MetricsSnapshot, stats: &Stats, format: Format) -> Result<String, fmt::Error> {
    let mut registry = <Registry>::with_prefix("baton");
    registry.register_collector(Box::new(Scrape { snapshot: snapshot.clone(), stats: stats.clone() }));
    text::encode(&registry, format)
}

#[derive(Debug)]
struct Scrape {
    snapshot: MetricsSnapshot,
    stats: Stats,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = FamilyEncoder(encoder);
        self.encode_agent(&mut out)?;
        self.encode_lease(&mut out)?;
        self.encode_peers(&mut out)?;
        self.encode_links(&mut out)?;
        self.encode_groups(&mut out)?;
        self.encode_admin_flags(&mut out)?;
        self.snapshot.connections.encode(&mut out)?;
        self.encode_failovers(&mut out)
    }
}

impl Scrape {
    fn encode_agent(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let s = &self.snapshot;
        let leader = s.leader.as_deref().unwrap_or_default();
        let info = [
            ("version", version::VERSION),
            ("commit", version::commit()),
            ("cluster", &*s.cluster),
            ("node", &*s.node),
        ];
        out.gauges(
            "build_info",
            "Version, commit, cluster name and member name of the agent (always 1)",
            None,
            [(&info[..], 1.0)],
        )?;
        out.gauges(
            "health",
            "Cluster health as reported by baton status on this member (1 for the current level, otherwise 0)",
            None,
            HealthLevel::ALL.map(|level| ([("level", level.as_str())], flag(level == s.health))),
        )?;
        out.gauge("quorum", "Whether a majority of members is reachable and a leader is known", flag(s.quorum))?;
        out.gauges(
            "leader_info",
            "The current Raft leader (always 1; absent if no leader is known)",
            None,
            s.leader.iter().map(|_| ([("leader", leader)], 1.0)),
        )?;
        out.gauge("is_leader", "Whether this member is the Raft leader", flag(!leader.is_empty() && leader == s.node))?;
        out.gauge("is_arbiter", "Whether this member is an arbiter", flag(s.is_arbiter))?;
        out.gauge("raft_term", "The current Raft term", s.term as f64)?;
        out.gauge("raft_applied_index", "Index of the last Raft log entry applied on this member", s.applied as f64)?;
        out.gauge("gate_applied_index", "Index of the last Raft log entry applied to the gate", s.gate_index as f64)?;
        out.counter("entries_refused", "Raft log entries rejected by compare-and-set", s.entries_refused)?;
        out.counters(
            "datagrams_discarded",
            "Datagrams dropped on the heartbeat port, by reason",
            s.discarded.iter().map(|(r, n)| ([("reason", *r)], *n)),
        )?;
        out.counters(
            "requests_rejected",
            "RPC connections and requests rejected, by reason",
            s.rejected.iter().map(|(r, n)| ([("reason", *r)], *n)),
        )?;
        out.gauges(
            "fence_device_usable",
            "Whether the fence device responded to the last test from this node",
            None,
            s.fence_devices.iter().map(|(device, usable)| ([("device", &**device)], flag(*usable))),
        )?;
        out.gauges(
            "problem",
            "A problem that this member has found on itself",
            None,
            s.problems.iter().map(|(code, group)| ([("code", &**code), ("group", &**group)], flag(true))),
        )?;
        out.counter("pulses_late", "Heartbeats sent more than half an interval late", s.heartbeats_late)?;
        out.gauges(
            "pulse_lateness_max",
            "Longest delay of the heartbeat thread since the agent started",
            Some(Unit::Seconds),
            [(&NO_LABELS[..], seconds(s.heartbeat_late_max_ns))],
        )
    }

    fn encode_lease(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let lease = &self.snapshot.lease;
        let held = lease.margin_ns.is_some_and(|m| m > 0);
        out.gauge("lease_held", "Whether this member holds a lease", flag(held))?;
        out.gauge("lease_enforced", "Whether the kernel enforces the lease", flag(lease.enforced))?;
        let margin = lease.margin_ns.map(|m| (&NO_LABELS[..], m as f64 / 1e9));
        out.gauges(
            "lease_margin",
            "Time until the lease expires unless it is renewed (negative after it has expired)",
            Some(Unit::Seconds),
            margin,
        )?;
        let duration = [(&NO_LABELS[..], seconds(lease.duration_ns))];
        out.gauges("lease_duration", "Duration of the lease that is in effect", Some(Unit::Seconds), duration)?;
        out.gauges(
            "failover_time",
            "Time from the last heartbeat of an owner until its failover begins, with the reason for that time",
            Some(Unit::Seconds),
            [([("reason", &*lease.failover_reason)], seconds(lease.failover_ns))],
        )?;
        let help = "Number of failovers in the last 24 hours whose old owner was only paused or disconnected";
        out.gauge("false_alarms", help, lease.false_alarms as f64)?;
        out.counter("lease_lapses", "Number of times the lease of this member expired", lease.expiries)
    }

    fn encode_peers(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let peers = || self.snapshot.peers.iter();
        let by = |f: fn(&PeerMetrics) -> f64| peers().map(move |p| ([("peer", &*p.name)], f(p)));
        out.gauges("peer_alive", "Whether heartbeats from the peer are arriving", None, by(|p| flag(p.alive)))?;
        out.gauges(
            "peer_lease_held",
            "Whether the peer reports that it holds a lease",
            None,
            by(|p| flag(p.holds_lease)),
        )?;
        out.gauges(
            "peer_same_configuration",
            "Whether the configuration of the peer matches the local configuration",
            None,
            peers().filter_map(|p| Some(([("peer", &*p.name)], flag(p.same_configuration?)))),
        )?;
        let seen = peers().filter_map(|p| Some(([("peer", &*p.name)], seconds(p.last_seen_ns?))));
        out.gauges("peer_last_seen_age", "Time since the last heartbeat from the peer", Some(Unit::Seconds), seen)
    }

    fn encode_links(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let numbers: Vec<String> =
            (0..self.snapshot.peers.iter().map(|p| p.links.len()).max().unwrap_or(0)).map(|n| n.to_string()).collect();
        let links: Vec<([(&str, &str); 2], &LinkMetrics)> = self
            .snapshot
            .peers
            .iter()
            .flat_map(|p| p.links.iter().zip(&numbers).map(|(l, n)| ([("peer", &*p.name), ("link", &**n)], l)))
            .collect();
        let counts: [(&str, &str, LinkCounter); 6] = [
            ("heartbeats_received", "Heartbeats received in order", |l| l.received),
            ("heartbeats_lost", "Heartbeats lost, according to their sequence numbers", |l| l.lost),
            ("heartbeats_reordered", "Heartbeats received out of order", |l| l.reordered),
            ("heartbeats_replayed", "Duplicate heartbeats received", |l| l.replayed),
            ("acknowledgements_sent", "Lease acknowledgments sent to the peer by the kernel", |l| l.acks_sent),
            ("acknowledgements_received", "Lease acknowledgments received from the peer", |l| l.acks_received),
        ];
        for (name, help, f) in counts {
            out.counters(name, help, links.iter().map(|(labels, l)| (labels, f(l))))?;
        }
        out.histograms(
            "heartbeat_rtt",
            "Heartbeat round-trip time, measured in the kernel",
            links.iter().map(|(labels, l)| (labels, &l.rtt)),
        )?;
        out.histograms(
            "heartbeat_interarrival",
            "Time between consecutive heartbeats from the peer, measured in the kernel",
            links.iter().map(|(labels, l)| (labels, &l.interarrival)),
        )
    }

    fn encode_groups(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let groups = || self.snapshot.groups.iter();
        let by = |f: fn(&GroupMetrics) -> f64| groups().map(move |g| ([("group", &*g.name)], f(g)));
        out.gauges(
            "group_epoch",
            "Epoch of the group, which increases whenever its owner changes",
            None,
            by(|g| g.epoch as f64),
        )?;
        out.gauges("group_vips", "Number of VIPs in the group", None, by(|g| g.vips as f64))?;
        out.gauges(
            "group_serving",
            "Whether the gate on this node passes traffic for the group",
            None,
            by(|g| flag(g.serving)),
        )?;
        let states = groups().map(|g| ([("group", &*g.name), ("state", g.state.as_str())], 1.0));
        out.gauges("group_state", "Whether the group is served anywhere, and if not, why (always 1)", None, states)?;
        out.gauges(
            "group_at_risk",
            "Whether one more failure would stop the group or leave it on a node that is not ready",
            None,
            by(|g| flag(g.at_risk)),
        )?;
        out.gauges(
            "group_owned",
            "Whether the group has an owner in the cluster state",
            None,
            by(|g| flag(g.owner.is_some())),
        )?;
        let owners = groups().filter_map(|g| Some(([("group", &*g.name), ("owner", g.owner.as_deref()?)], 1.0)));
        out.gauges("group_owner_info", "The owner of the group (always 1; absent if it has none)", None, owners)?;
        let drops =
            groups().flat_map(|g| g.gate_drops.iter().map(|(place, n)| ([("group", &*g.name), ("place", *place)], *n)));
        out.counters("gate_dropped_packets", "Packets to or from the VIPs of the group that the gate dropped", drops)?;
        let steered =
            groups().flat_map(|g| g.steering.iter().map(|(what, n)| ([("group", &*g.name), ("what", *what)], *n)));
        out.counters("steering_packets", "Packets handled during switchovers, by action", steered)?;
        let drains = groups().filter_map(|g| Some(([("group", &*g.name), ("node", g.draining_on.as_deref()?)], 1.0)));
        out.gauges(
            "group_drain_info",
            "The node that is still draining connections after a switchover (always 1)",
            None,
            drains,
        )?;
        let unverified = groups()
            .filter(|g| g.serving)
            .filter_map(|g| Some(([("group", &*g.name)], flag(g.run.as_ref()?.announcement.is_some()))));
        out.gauges(
            "group_announcement_unverified",
            "Whether the owner cannot confirm or verify the route or cloud assignment of the group",
            None,
            unverified,
        )?;
        let unreachable = groups().map(|g| ([("group", &*g.name)], flag(g.unreachable)));
        out.gauges("group_unreachable", "Whether the clients of the group cannot reach this node", None, unreachable)?;
        let conflicts = groups().map(|g| ([("group", &*g.name)], g.conflicts));
        out.counters(
            "address_conflicts",
            "Number of times another machine claimed a VIP served by this node",
            conflicts,
        )?;
        let checks =
            groups().flat_map(|g| g.failed_checks.iter().map(|c| ([("group", &*g.name), ("check", &**c)], 1.0)));
        out.gauges("check_failed", "Weighted checks that are failing on this node (always 1)", None, checks)?;
        out.gauges(
            "group_unseen",
            "Whether a reachability probe of the VIPs got no response from the owner, or one from another machine",
            None,
            groups().filter_map(|g| Some(([("group", &*g.name)], flag(g.probe_failed?)))),
        )?;
        self.encode_storage(out)
    }

    fn encode_storage(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let groups = || self.snapshot.groups.iter();
        let unfenced = groups().filter_map(|g| Some(([("group", &*g.name), ("node", g.unfenced.as_deref()?)], 1.0)));
        out.gauges(
            "group_unfenced_info",
            "The node that must be fenced before the group can start (always 1)",
            None,
            unfenced,
        )?;
        let outdated = groups().flat_map(|g| g.outdated.iter().map(|n| ([("group", &*g.name), ("node", &**n)], 1.0)));
        out.gauges(
            "group_replica_outdated",
            "Nodes whose replica of the group's storage is out of date (always 1)",
            None,
            outdated,
        )
    }

    fn encode_admin_flags(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let groups = || self.snapshot.groups.iter();
        let scopes = self.snapshot.maintenance.iter();
        let cluster = (!scopes.clone().any(|(scope, _)| *scope == "cluster"))
            .then_some(([("scope", "cluster"), ("name", "")], 0.0));
        let on = scopes.map(|(scope, name)| ([("scope", *scope), ("name", &**name)], 1.0));
        out.gauges(
            "maintenance",
            "Whether the cluster, a node or a group is in maintenance mode",
            None,
            cluster.into_iter().chain(on),
        )?;
        let stopped = groups().map(|g| ([("group", &*g.name)], flag(g.stopped)));
        out.gauges("group_stopped", "Whether an operator stopped the group", None, stopped)?;
        let runs = || groups().filter_map(|g| Some((&*g.name, g.run.as_ref()?)));
        out.gauges(
            "group_blocked",
            "Whether the group is blocked on this node because a resource failed to stop",
            None,
            runs().map(|(group, run)| ([("group", group)], flag(run.blocked.is_some()))),
        )?;
        let resources = || runs().flat_map(|(group, run)| run.resources.iter().map(move |r| (group, r)));
        out.gauges(
            "resource_state",
            "State of the resource on this node (always 1)",
            None,
            resources()
                .map(|(group, r)| ([("group", group), ("resource", &*r.name), ("state", r.state.as_str())], 1.0)),
        )?;
        out.gauges(
            "resource_failures",
            "Current failure count of the resource on this node",
            None,
            resources().map(|(group, r)| ([("group", group), ("resource", &*r.name)], f64::from(r.failures))),
        )
    }

    fn encode_failovers(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let stats = &self.stats;
        let mut failovers = BTreeMap::from(CAUSES.map(|cause| (cause, 0)));
        failovers.extend(&stats.failovers);
        out.counters(
            "failovers",
            "Failovers, switchovers and initial placements seen by this agent, by cause",
            failovers.iter().map(|(cause, n)| ([("cause", cause_label(*cause))], *n)),
        )?;
        out.family(
            "group_downtime",
            "Time during which this member knows that the group was not served",
            Some(Unit::Seconds),
            MetricType::Counter,
            self.snapshot.groups.iter().map(|g| ([("group", &*g.name)], stats.downtime.get(&g.name).copied())),
            |downtime, e| ConstCounter::new(seconds(downtime.unwrap_or(0))).encode(e),
        )?;
        let unmeasured = |name: &str| stats.unmeasured_outages.get(name).copied().unwrap_or(0);
        out.counters(
            "group_unmeasured_outages",
            "Outages that may have been longer than the time that the downtime counter includes",
            self.snapshot.groups.iter().map(|g| ([("group", &*g.name)], unmeasured(&g.name))),
        )?;
        let labels = |(what, group, resource): &(NoticeKind, String, String)| {
            [("event", what.as_str().to_owned()), ("group", group.clone()), ("resource", resource.clone())]
        };
        let notices: Vec<_> = stats.notices.iter().map(|(key, n)| (labels(key), *n)).collect();
        out.counters(
            "events",
            "Events other than failovers and switchovers, by type",
            notices.iter().map(|(labels, n)| (labels.each_ref().map(|(k, v)| (*k, &**v)), *n)),
        )?;
        out.counter("fruitless_rounds", "Failover votes that moved no group", stats.fruitless_rounds)?;
        out.histograms(
            "failover_phase_duration",
            "Duration of each failover phase, measured from the previous phase",
            stats.phases.iter().map(|(phase, h)| ([("phase", phase.as_str())], h)),
        )?;
        let total = [(&NO_LABELS[..], &stats.total)];
        out.histograms("failover_duration", "Duration of failovers, from the first phase to the last", total)?;
        out.counter(
            "recorder_dropped",
            "Inputs dropped because the queue of the event recorder was full",
            stats.dropped,
        )?;
        out.counter("recorder_unwritten", "Events that could not be written to the history file", stats.unwritten)
    }
}

/// Selects one counter of a link.
type LinkCounter = fn(&LinkMetrics) -> u64;

const NO_LABELS: [(&str, &str); 0] = [];

/// Converts a boolean to a sample value.
fn flag(on: bool) -> f64 {
    f64::from(u8::from(on))
}

#[cfg(test)]
mod tests;
