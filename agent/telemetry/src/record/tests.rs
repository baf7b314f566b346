//! Tests the text output of records.

use super::*;

fn record() -> FailoverRecord {
    let line = r#"{"seq":4,"recorded_by":"lb2","group":"web","epoch":8,"cause":"silent","from":"lb1","to":"lb2",
            "wall_ns":0,"total_ns":4700000,"phases":[{"phase":"silent","at_ns":1000,"took_ns":0},
            {"phase":"floor_raised","at_ns":2000,"took_ns":1000},{"phase":"promised","at_ns":4000,"took_ns":2000}]}"#;
    serde_json::from_str(line).unwrap()
}

#[test]
fn the_headline_is_the_downtime() {
    let with = |downtime, ongoing| FailoverRecord { downtime_ns: Some(downtime), ongoing, ..record() };
    assert_eq!(
        with(5_000_000_000, false).headline(),
        "lb2#4 1970-01-01 00:00:00.000Z failover web@8: lb1 -> lb2, downtime 5 s, because the owner was unreachable"
    );
    assert_eq!(with(0, false).outcome(), "no downtime");
    assert_eq!(with(2_000_000_000, true).outcome(), "downtime over 2 s");
    assert_eq!(FailoverRecord { to: None, ..with(1, true) }.outcome(), "not served");
    assert_eq!(record().outcome(), "downtime unknown", "older agents recorded no downtime");
}

#[test]
fn protocol_phases_appear_only_in_verbose_output() {
    let (plain, verbose) = (record().render(), record().render_verbose());
    assert!(plain.lines().count() == 3 && plain.ends_with("+3us  vote received"), "{plain}");
    assert!(verbose.contains("[floor]") && verbose.ends_with("+2us  vote received [promise]"), "{verbose}");
}

#[test]
fn labels_are_the_names_in_json() {
    for cause in [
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
    ] {
        assert_eq!(serde_json::to_value(cause).unwrap(), cause_label(cause));
    }
    for phase in [
        PhaseName::LastBeat,
        PhaseName::FloorRaised,
        PhaseName::AddressAdded,
        PhaseName::FirstPacket,
        PhaseName::FenceAwaited,
        PhaseName::Fenced,
        PhaseName::StartFailed,
        PhaseName::ResourceStarted,
    ] {
        assert_eq!(serde_json::to_value(phase).unwrap(), phase.as_str());
    }
}
