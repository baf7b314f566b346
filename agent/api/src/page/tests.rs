use std::collections::BTreeMap;

use super::*;
use crate::{
    fixture::{healthy, voter},
    outlook::{Outcome, Risk},
    status::{GroupStatus, Life, StatusReport},
};
use baton_cluster::ids::{GroupId, Role};
use baton_telemetry::{
    log2::Log2,
    metrics::{LinkMetrics, PeerMetrics},
    notice::{Happened, Notice},
    record::Record,
};

fn record(group: &str, detail: &str) -> Record {
    let line = r#"{"seq":4,"recorded_by":"v1","group":"G","epoch":8,"cause":"silent","from":"v1","to":"v2","wall_ns":1,"total_ns":70,
        "phases":[{"phase":"last_beat","at_ns":10,"took_ns":0},{"phase":"resource_started","at_ns":80,"took_ns":70,"detail":"D"}]}"#;
    let mut record: Record = serde_json::from_str(line).unwrap();
    record.group = Some(group.into());
    record.phases[1].detail = detail.into();
    record
}

fn numbers(report: &StatusReport) -> Snapshot {
    let mut rtt = Log2::default();
    (0..100).for_each(|n| rtt.add(n * 3_000));
    let mut interarrival = Log2::default();
    (0..100).for_each(|n| interarrival.add(8_000_000 + n * 40_000));
    let link = LinkMetrics { rtt, interarrival, ..LinkMetrics::default() };
    let peers = report.voters.iter().filter(|v| !v.me);
    let peers =
        peers.map(|v| PeerMetrics { name: v.name.clone(), links: vec![link; v.links.len()], ..PeerMetrics::default() });
    Snapshot { peers: peers.collect(), ..Snapshot::default() }
}

pub(super) fn page(report: StatusReport, events: Vec<Event>) -> String {
    let numbers = numbers(&report);
    let scene = Scene { report, numbers, events: events.into_iter().map(Arc::new).collect() };
    let parts = parts(&scene);
    for (id, part) in &parts {
        assert!(!part.as_str().contains('\n'), "{id} is no single line, as an event stream needs it");
    }
    document(7, &scene.report, &parts)
}

#[test]
fn whatever_users_wrote_and_programs_said_stays_text() {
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
    report.warnings = vec![EVIL.into(), format!("`{EVIL}`")];
    let evil = || EVIL.to_owned();
    report.risks = vec![Risk {
        failure: evil(),
        groups: vec![evil()],
        then: Outcome::Stops,
        why: evil(),
        next: format!("`{EVIL}`"),
    }];
    let mut failover = record(EVIL, EVIL);
    (failover.from, failover.to) = (Some(evil()), Some(evil()));
    let notice = Notice::of(Happened::ResourceFailed, &GroupId::new(EVIL), EVIL);
    let page = page(report, vec![failover.into(), notice.into()]);
    assert!(page.matches("&lt;script&gt;").count() > 15, "{page}");
    assert_eq!(page.matches("<script").count(), 1, "the page's own alone:\n{page}");
    assert!(!page.contains("<img") && !page.contains("x\"'"), "{page}");
}

#[test]
fn what_is_wrong_comes_first_with_its_next_step() {
    let mut report = healthy();
    let mut ill = report.groups[0].clone();
    (ill.name, ill.owner, ill.serving_here, ill.candidates) = ("zoo".into(), None, false, Vec::new());
    report.groups.push(ill);
    report.voters[1].life = Life::Silent;
    report.find_warnings();
    let page = page(report, Vec::new());
    let place = |words: &str| page.find(words).unwrap_or_else(|| panic!("no {words} in\n{page}"));
    assert!(place("<b>DOWN</b> zoo is not served. 1/2 groups serving") < place("zoo has no owner"));
    assert!(place("zoo has no owner") < place("<code>baton explain zoo</code>"));
    assert!(place("<code>baton explain zoo</code>") < place("v2 is unreachable"));
    assert!(place("<tr class=\"down\"><th>zoo") < place("<th>web"));
    assert!(page.contains("systemctl status baton"));
}

#[test]
fn a_change_of_which_one_instant_is_known_has_no_empty_bar() {
    let mut instant = record("web", "");
    instant.phases.truncate(1);
    let page = |record: Record| page(healthy(), vec![record.into()]);
    assert!(!page(instant).contains("\"stack\""));
    assert!(page(record("web", "")).contains("\"stack\""));
}

#[test]
fn of_many_groups_that_one_failure_would_stop_only_those_with_more_to_say_have_a_line() {
    let mut report = healthy();
    let group = report.groups.remove(0);
    report.groups = (0..50).map(|n| GroupStatus { name: format!("site-{n}"), ..group.clone() }).collect();
    report.groups[49].maintenance = true;
    let groups = report.groups.iter().map(|g| g.name.clone()).collect();
    let (failure, why, next) = ("v1".to_owned(), "nobody else can".to_owned(), String::new());
    report.risks = vec![Risk { failure, groups, then: Outcome::Stops, why, next }];
    let page = page(report, Vec::new());
    assert!(page.contains("One more failure would stop site-0, site-1, site-10 and 47 more."), "{page}");
    assert!(page.contains("<tr class=\"risk\"><th>site-49"), "{page}");
    assert!(page.contains("<li class=\"risk\">site-0<"), "the risk itself is told above:\n{page}");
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
    report.voters[1].life = Life::Silent;
    report.find_warnings();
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
fn a_healthy_page_says_the_same_a_moment_later() {
    let mut report = healthy();
    let numbers = numbers(&report);
    let events = Vec::new();
    report.lease.remaining_ns = 47_000_000;
    let mut scene = Scene { report, numbers, events };
    let before = parts(&scene);
    scene.report.lease.remaining_ns = 49_000_000;
    scene.report.voters[1].last_seen_ns = Some(9_000_000);
    let after = parts(&scene);
    let changed = before.iter().zip(&after).skip(1).filter(|(a, b)| a != b).map(|((id, _), _)| *id);
    assert_eq!(changed.collect::<Vec<_>>(), [""; 0], "only what means something is sent to open pages");
}
