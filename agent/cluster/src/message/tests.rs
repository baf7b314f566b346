//! Tests that reports are exchanged with the first release.

use serde_json::{Value, json};

use super::*;

/// A message exactly as the first release writes it.
const FROM_RELEASED: &str = concat!(
    r#"{"Report":{"incarnation":3,"sequence":41,"silent":4,"promising":0,"applied":17,"ready":true,"front_up":true,"#,
    r#""same_configuration":true,"unfit":["db"],"unready":[["web","it has no haproxy"]],"steers":2,"running":[],"#,
    r#""knows_release_to":true,"knows_storage":true,"checks":[["web",-5]],"knows_questions":true,"tells_runs":true,"#,
    r#""knows_standing":true,"knows_voters":true,"knows_attributes":true,"knows_acceptance":true,"disk_hangs":false,"#,
    r#""keys":[7]}}"#
);

fn released() -> Report {
    Report {
        incarnation: 3,
        sequence: 41,
        unreachable: 4,
        applied: 17,
        ready: true,
        interfaces_up: true,
        same_configuration: true,
        refused_groups: vec![GroupId::new("db")],
        unready: vec![(GroupId::new("web"), "it has no haproxy".to_owned())],
        steers: 2,
        protocol: Protocol::RELEASED,
        checks: vec![(GroupId::new("web"), -5)],
        keys: vec![7],
        ..Report::default()
    }
}

#[test]
fn a_report_of_the_first_release_is_read() {
    assert_eq!(serde_json::from_str::<Message>(FROM_RELEASED).unwrap(), Message::Report(released()));
}

#[test]
fn the_first_release_reads_a_report_as_its_own() {
    let mut written = serde_json::to_value(Message::Report(released())).unwrap();
    let keys = written["Report"].as_object_mut().unwrap();
    assert_eq!(keys.remove("protocol"), Some(json!(1)), "the one key that it skips");
    assert_eq!(written, serde_json::from_str::<Value>(FROM_RELEASED).unwrap());
}
