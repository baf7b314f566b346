use std::collections::BTreeMap;

use super::*;
use crate::{
    fixture::{healthy, voter},
    risks::{Outcome, Risk},
    status::{GroupStatus, Liveness, StatusReport},
};
use baton_telemetry::{
    histogram::Log2Histogram,
    metrics::{LinkMetrics, PeerMetrics},
    notice::{Notice, NoticeKind},
    record::FailoverRecord,
};
use baton_types::ids::{GroupId, Role};

fn record(group: &str, detail: &str) -> FailoverRecord {
    let line = r#"{"seq":4,"recorded_by":"v1","group":"G","epoch":8,"cause":"silent","from":"v1","to":"v2","wall_ns":1,"total_ns":70,
        "phases":[{"phase":"last_beat","at_ns":10,"took_ns":0},{"phase":"resource_started","at_ns":80,"took_ns":70,"detail":"D"}]}"#;
    let mut record: FailoverRecord = serde_json::from_str(line).unwrap();
    record.group = Some(group.into());
    record.phases[1].detail = detail.into();
    record
}

fn metrics(report: &StatusReport) -> MetricsSnapshot {
    let mut rtt = Log2Histogram::default();
    (0..100).for_each(|n| rtt.add(n * 3_000));
    let mut interarrival = Log2Histogram::default();
    (0..100).for_each(|n| interarrival.add(8_000_000 + n * 40_000));
    let link = LinkMetrics { rtt, interarrival, ..LinkMetrics::default() };
    let peers = report.voters.iter().filter(|v| !v.me);
    let peers =
        peers.map(|v| PeerMetrics { name: v.name.clone(), links: vec![link; v.links.len()], ..PeerMetrics::default() });
    MetricsSnapshot { peers: peers.collect(), ..MetricsSnapshot::default() }
}

pub(super) fn page(report: StatusReport, events: Vec<Event>) -> String {
    let metrics = metrics(&report);
    let data = PageData { report, metrics, events: events.into_iter().map(Arc::new).collect() };
    let parts = parts(&data);
    for (id, part) in &parts {
        assert!(!part.as_str().contains('\n'), "{id} must be a single line for the event stream");
    }
    document(7, &data.report, &parts)
}

#[test]
fn untrusted_text_is_escaped_everywhere() {
    const EVIL: &str = "x\"'><script>alert(1)</script><img src=x onerror=alert(1)>\n\ndata:now";
    let mut report = healthy();
    (report.cluster, report.node) = (EVIL.into(), EVIL.into());
    let group = &mut report.groups[0];
    (group.name, group.why, group.owner) = (EVIL.into(), EVIL.into(), Some(EVIL.into()));
    (group.draining_on, group.moving_to, group.candidates) = (Some(EVIL.into()), Some(EVIL.into()), vec![EVIL.into()]);
    group.vips[0].address = EVIL.into();
    for v in &mut report.voters {
        v.name = EVIL.into();
        v.links.iter_mut().for_each(|l| (l.device, l.address) = (EVIL.into(), EVIL.into()));
    }
    report.leader = Some(EVIL.into());
    report.version = EVIL.into();
    report.findings = [EVIL.into(), format!("`{EVIL}`")]
        .map(|text| baton_types::health::catalog::RESOURCE_WARNING.on_machine("v1", text))
        .into();
    let evil = || EVIL.to_owned();
    report.risks = vec![Risk {
        lacks: Default::default(),
        nodes: Vec::new(),
        failure: evil(),
        groups: vec![evil()],
        outcome: Outcome::Stops,
        why: evil(),
        next: format!("`{EVIL}`"),
    }];
    let mut failover = record(EVIL, EVIL);
    (failover.from, failover.to) = (Some(evil()), Some(evil()));
    let notice = Notice::for_group(NoticeKind::ResourceFailed, &GroupId::new(EVIL), EVIL);
    let page = page(report, vec![failover.into(), notice.into()]);
    assert!(page.matches("&lt;script&gt;").count() > 15, "{page}");
    assert_eq!(page.matches("<script").count(), 1, "only the page's own script is allowed:\n{page}");
    assert!(!page.contains("<img") && !page.contains("x\"'"), "{page}");
}

#[test]
fn problems_come_first_with_their_next_step() {
    let mut report = healthy();
    let mut unowned = report.groups[0].clone();
    (unowned.name, unowned.owner, unowned.serving_here, unowned.candidates) = ("zoo".into(), None, false, Vec::new());
    report.groups.push(unowned);
    report.voters[1].liveness = Liveness::Unreachable;
    let page = page(report, Vec::new());
    let position = |text: &str| page.find(text).unwrap_or_else(|| panic!("no {text} in\n{page}"));
    assert!(position("<b>DOWN</b> zoo is not served. 1/2 groups serving") < position("zoo has no owner"));
    assert!(position("zoo has no owner") < position("<code>baton explain zoo</code>"));
    assert!(position("<code>baton explain zoo</code>") < position("v2 is unreachable"));
    assert!(position("<tr class=\"down\"><th>zoo") < position("<th>web"));
    assert!(page.contains("systemctl status baton"));
}

#[test]
fn record_with_one_phase_has_no_bar() {
    let mut instant = record("web", "");
    instant.phases.truncate(1);
    let page = |record: FailoverRecord| page(healthy(), vec![record.into()]);
    assert!(!page(instant).contains("\"stack\""));
    assert!(page(record("web", "")).contains("\"stack\""));
}

#[test]
fn large_cluster_has_rows_only_for_groups_with_remarks() {
    let mut report = healthy();
    let group = report.groups.remove(0);
    report.groups = (0..50).map(|n| GroupStatus { name: format!("site-{n}"), ..group.clone() }).collect();
    report.groups[49].maintenance = true;
    let groups = report.groups.iter().map(|g| g.name.clone()).collect();
    let (failure, why, next) = ("v1".to_owned(), "nobody else can".to_owned(), String::new());
    report.risks = vec![Risk {
        lacks: Default::default(),
        nodes: Vec::new(),
        failure,
        groups,
        outcome: Outcome::Stops,
        why,
        next,
    }];
    let page = page(report, Vec::new());
    assert!(page.contains("One more failure would stop site-0, site-1, site-10 and 47 more."), "{page}");
    assert!(page.contains("<tr class=\"risk\"><th>site-49"), "{page}");
    assert!(page.contains("<li class=\"risk\">site-0<"), "the risk is already in the banner:\n{page}");
}

#[test]
fn the_largest_cluster_fits_into_100_kb() {
    let mut report = healthy();
    report.voters = (1..=8).map(|id| voter(id, Role::Node)).collect();
    for v in &mut report.voters {
        v.links = [&v.links[..], &v.links[..]].concat();
    }
    let group = report.groups.remove(0);
    report.groups = (0..256)
        .map(|n| {
            let mut group = group.clone();
            group.name = format!("customer-{n:03}");
            group.owner = Some(format!("v{}", n % 8 + 1));
            group.bans = BTreeMap::from([("v2".to_owned(), None)]);
            group
        })
        .collect();
    report.voters[1].liveness = Liveness::Unreachable;
    let failovers = (0..256).map(|n| {
        let mut record = record(&format!("customer-{n:03}"), "address");
        record.phases = vec![record.phases[1].clone(); 60];
        record.wall_ns = n * 100_000_000_000;
        record.into()
    });
    let page = page(report, failovers.collect());
    assert!(page.len() + SCRIPT.len() < 100_000, "{} bytes", page.len());
    assert!(page.contains("customer-255"));
}

#[test]
fn healthy_page_is_stable_between_renders() {
    let mut report = healthy();
    let metrics = metrics(&report);
    let events = Vec::new();
    report.lease.remaining_ns = 47_000_000;
    let mut data = PageData { report, metrics, events };
    let before = parts(&data);
    data.report.lease.remaining_ns = 49_000_000;
    data.report.voters[1].last_seen_ns = Some(9_000_000);
    let after = parts(&data);
    let changed = before.iter().zip(&after).skip(1).filter(|(a, b)| a != b).map(|((id, _), _)| *id);
    assert_eq!(changed.collect::<Vec<_>>(), [""; 0], "insignificant changes must not update open pages");
}
