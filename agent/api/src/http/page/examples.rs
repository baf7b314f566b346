//! Example pages for a healthy, a degraded and a down cluster.
//!
//! To view them in a browser, run `BATON_PAGE_DIR=DIRECTORY cargo test -p baton-api --lib
//! page::examples`.

use std::{env, fs, path::Path};

use serde_json::json;

use super::tests::page;
use crate::{
    fixture::{self, node_run},
    risks,
    status::{Liveness, StatusReport},
};
use baton_placement::Ineligibility;
use baton_protocol::entry::{Cause, MoveReason};
use baton_telemetry::{event::Event, record::FailoverRecord, run::RunState};

/// An HAProxy pair with an arbiter, as lb1 sees it.
fn healthy() -> StatusReport {
    let mut report = fixture::healthy();
    (report.node, report.leader) = ("lb1".into(), Some("lb2".into()));
    report.lease.remaining_ns = 46_000_000;
    for (voter, name) in report.voters.iter_mut().zip(["lb1", "lb2", "arb"]) {
        voter.name = name.into();
        voter.links.iter_mut().for_each(|link| (link.rtt_p50_ns, link.rtt_p99_ns) = (Some(150_000), Some(290_000)));
    }
    report.voters[0].links.clear();
    let web = &mut report.groups[0];
    web.owner = Some("lb1".into());
    web.candidates = vec!["lb2".into()];
    web.cause = Some(Cause::Request);
    web.reason = MoveReason::Requested;
    web.node_checks = vec!["alive".into()];
    let states = |vip, check| [("haproxy", "haproxy", vip), ("alive", "check", check), ("vip", "vip", vip)];
    web.runs = vec![
        node_run("lb1", &states(RunState::Running, RunState::Running)),
        node_run("lb2", &states(RunState::Stopped, RunState::Stopped)),
    ];
    report
}

fn degraded() -> StatusReport {
    let mut report = healthy();
    report.voters[2].liveness = Liveness::Unreachable;
    report.voters[2].last_seen_ns = Some(42_000_000_000);
    report.voters[2].links.iter_mut().for_each(|link| link.up = false);
    report.voters[1].links[1].fault = Some("is losing 4.0% of heartbeats".into());
    report.risks = risks::risks(&fixture::cluster_config(Vec::new()), &report);
    report
}

fn down() -> StatusReport {
    let mut report = healthy();
    report.voters[1].standby = true;
    let web = &mut report.groups[0];
    (web.owner, web.serving_here, web.candidates) = (None, false, Vec::new());
    web.runs[0].run = web.runs[1].run.clone();
    web.obstacles.insert("lb1".into(), vec![Ineligibility::CheckFailed]);
    web.unready.insert("lb1".into(), "alive: connection to 127.0.0.1:80 refused".into());
    report
}

fn failover() -> Event {
    let phase = |phase: &str, at: u64, took: u64| json!({"phase": phase, "at_ns": at * 1_000, "took_ns": took * 1_000});
    let phases = [
        phase("last_beat", 1_000, 0),
        phase("silent", 64_500, 63_500),
        phase("committed", 65_100, 600),
        phase("announced", 65_400, 300),
        phase("first_packet", 66_200, 800),
    ];
    let record = json!({"seq": 4, "recorded_by": "lb1", "group": "web", "epoch": 2, "cause": "silent", "from": "lb2",
        "to": "lb1", "wall_ns": 1_769_862_896_000_000_000_u64, "total_ns": 65_200_000, "downtime_ns": 65_200_000,
        "phases": phases});
    serde_json::from_value::<FailoverRecord>(record).unwrap().into()
}

#[test]
fn each_example_has_its_verdict_and_names_its_cause_once() {
    for (name, report, verdict, cause) in [
        ("healthy", healthy(), "OK", "Tolerates 1 failure"),
        ("degraded", degraded(), "DEGRADED", "arb is unreachable"),
        ("down", down(), "DOWN", "connection to 127.0.0.1:80 refused"),
    ] {
        let html = page(report, vec![failover()]);
        if let Some(directory) = env::var_os("BATON_PAGE_DIR") {
            fs::create_dir_all(&directory).unwrap();
            fs::write(Path::new(&directory).join(format!("{name}.html")), &html).unwrap();
        }
        assert!(html.contains(&format!("<h2><b>{verdict}</b>")), "{name}: {html}");
        assert_eq!(html.matches(cause).count(), 1, "{name}: {html}");
    }
}

#[test]
fn the_cause_of_an_outage_is_in_the_banner_and_histograms_come_last() {
    let html = page(down(), Vec::new());
    let order = ["class=\"banner", "80 refused", "class=\"concerns", ">Groups", "web/alive", ">Members", ">Heartbeats"];
    let positions: Vec<usize> = order.iter().map(|text| html.find(text).expect(text)).collect();
    assert!(positions.is_sorted(), "{html}");
}

#[test]
fn old_packet_loss_is_not_shown() {
    let mut report = healthy();
    let before = page(report.clone(), Vec::new());
    (report.voters[1].links[0].lost, report.voters[1].links[0].received) = (5_000, 5_000);
    let body = |html: &str| html.split_once("<main>").unwrap().1.to_owned();
    assert_eq!(body(&page(report, Vec::new())), body(&before));
}
