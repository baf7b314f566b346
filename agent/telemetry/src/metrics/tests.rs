//! Tests both text formats with a full snapshot. promtool validates the classic format.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use super::*;
use crate::histogram::Log2Histogram;
use crate::{
    record::PhaseName,
    run::{GroupRun, ResourceState, RunState},
};
use baton_protocol::entry::Cause;

fn full_snapshot() -> (MetricsSnapshot, Stats) {
    let mut h = Log2Histogram::default();
    for n in [900, 5_000, 70_000, 3_000_000_000] {
        h.add(n);
    }
    let link = LinkMetrics { received: 10, lost: 1, rtt: h, interarrival: h, ..LinkMetrics::default() };
    let peer = |name: &str| PeerMetrics {
        name: name.into(),
        alive: true,
        last_seen_ns: Some(1_000_000),
        links: vec![link; 2],
        ..PeerMetrics::default()
    };
    let run = GroupRun {
        announcement: None,
        epoch: Some(3),
        blocked: Some("data could not be stopped".into()),
        resources: vec![ResourceState {
            name: "data".into(),
            kind: "script".into(),
            reported_class: None,
            holds: None,
            state: RunState::Blocked,
            optional: false,
            since: 0,
            failures: 2,
            last_error: None,
        }],
    };
    let group = GroupMetrics {
        unfenced: Some("lb2".into()),
        outdated: vec!["lb3".into()],
        name: "web".into(),
        owner: Some("lb1".into()),
        epoch: 3,
        serving: true,
        state: baton_protocol::service::Service::Failed,
        vips: 2,
        gate_drops: vec![("ingress", 4), ("egress", 0)],
        steering: vec![("to_peer", 7)],
        draining_on: Some("lb2".into()),
        stopped: true,
        conflicts: 2,
        probe_failed: Some(true),
        unreachable: false,
        failed_checks: vec!["uplink".into()],
        at_risk: true,
        run: Some(run),
    };
    let snapshot = MetricsSnapshot {
        cluster: "lb".into(),
        node: "lb1".into(),
        health: HealthLevel::Degraded,
        quorum: true,
        leader: Some("lb2".into()),
        lease: LeaseMetrics { margin_ns: Some(45_000_000), enforced: true, ..LeaseMetrics::default() },
        peers: vec![peer("lb2"), peer("arbiter")],
        groups: vec![group],
        connections: ConnectionMetrics {
            groups: vec![GroupConnections {
                name: "web".into(),
                resets: ResetTotals { last_duration: Some(std::time::Duration::ZERO), ..ResetTotals::default() },
                ..GroupConnections::default()
            }],
            ..ConnectionMetrics::default()
        },
        maintenance: vec![("node", "lb2".into())],
        fence_devices: vec![("ipmi-lb2".into(), true)],
        discarded: vec![("forged", 2), ("malformed", 3)],
        rejected: vec![("rpc_handshake", 1)],
        ..MetricsSnapshot::default()
    };
    let mut stats = Stats { total: h, ..Stats::default() };
    stats.failovers.insert(Cause::Unreachable, 2);
    stats.downtime.insert("web".into(), 1_500_000_000);
    stats.phases.insert(PhaseName::FailureDetected, h);
    stats.phases.insert(PhaseName::Announced, h);
    (snapshot, stats)
}

fn promtool(text: &str) -> (bool, String) {
    let mut child = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("promtool is part of Debian's prometheus package");
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let out = child.wait_with_output().unwrap();
    (out.status.success(), format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr)))
}

#[test]
fn promtool_accepts_the_output() {
    let (snapshot, stats) = full_snapshot();
    for (snapshot, stats) in [(snapshot, stats), (MetricsSnapshot::default(), Stats::default())] {
        let text = render(&snapshot, &stats, Format::Classic).unwrap();
        let (good, complaints) = promtool(&text);
        assert!(good && complaints.is_empty(), "{complaints}\n{text}");
    }
    let (good, _) = promtool("# TYPE a counter\na 1\n");
    assert!(!good, "promtool would notice");
}

#[test]
fn output_contains_the_expected_samples() {
    let (snapshot, stats) = full_snapshot();
    let text = render(&snapshot, &stats, Format::Classic).unwrap();
    for line in [
        "baton_heartbeats_lost_total{peer=\"arbiter\",link=\"1\"} 1",
        "baton_heartbeat_rtt_seconds_count{peer=\"lb2\",link=\"0\"} 4",
        "baton_heartbeat_rtt_seconds_bucket{le=\"+Inf\",peer=\"lb2\",link=\"0\"} 4",
        "baton_failovers_total{cause=\"silent\"} 2",
        "baton_failover_phase_duration_seconds_count{phase=\"announced\"} 4",
        "baton_group_owner_info{group=\"web\",owner=\"lb1\"} 1.0",
        "baton_gate_dropped_packets_total{group=\"web\",place=\"ingress\"} 4",
        "baton_lease_margin_seconds 0.045",
        "baton_datagrams_discarded_total{reason=\"forged\"} 2",
        "baton_quorum 1.0",
        "baton_health{level=\"ok\"} 0.0",
        "baton_health{level=\"degraded\"} 1.0",
        "baton_health{level=\"down\"} 0.0",
        "baton_group_downtime_seconds_total{group=\"web\"} 1.5",
        "baton_group_unmeasured_outages_total{group=\"web\"} 0",
        "baton_group_state{group=\"web\",state=\"failed\"} 1.0",
        &format!(
            "baton_build_info{{version=\"{}\",commit=\"unknown\",cluster=\"lb\",node=\"lb1\"}} 1.0",
            version::VERSION
        ),
        "baton_maintenance{scope=\"cluster\",name=\"\"} 0.0",
        "baton_maintenance{scope=\"node\",name=\"lb2\"} 1.0",
        "baton_group_stopped{group=\"web\"} 1.0",
        "baton_group_blocked{group=\"web\"} 1.0",
        "baton_resource_state{group=\"web\",resource=\"data\",state=\"blocked\"} 1.0",
        "baton_resource_failures{group=\"web\",resource=\"data\"} 2.0",
    ] {
        assert!(text.lines().any(|l| l == line), "{line}\n{text}");
    }
    assert!(!text.contains("# EOF"));
}

#[test]
fn counters_that_alerts_depend_on_start_at_zero() {
    let group = GroupMetrics { name: "web".into(), ..GroupMetrics::default() };
    let snapshot = MetricsSnapshot { groups: vec![group], ..MetricsSnapshot::default() };
    let text = render(&snapshot, &Stats::default(), Format::Classic).unwrap();
    let causes = "initial silent no_lease wedged front_down order standby shutdown resource restart";
    let failovers = causes.split(' ').map(|cause| format!("baton_failovers_total{{cause=\"{cause}\"}} 0"));
    let others = [
        "baton_address_conflicts_total{group=\"web\"} 0",
        "baton_group_downtime_seconds_total{group=\"web\"} 0.0",
        "baton_lease_lapses_total 0",
        "baton_failover_duration_seconds_count 0",
    ];
    for line in failovers.chain(others.map(str::to_owned)) {
        assert!(text.lines().any(|l| l == line), "{line}\n{text}");
    }
}

#[test]
fn open_metrics_output_has_units_and_eof() {
    let (snapshot, stats) = full_snapshot();
    let text = render(&snapshot, &stats, Format::OpenMetrics).unwrap();
    assert!(text.ends_with("# EOF\n"));
    assert!(
        text.contains("# TYPE baton_failovers counter\n")
            && text.contains("# UNIT baton_lease_margin_seconds seconds\n")
    );
}
