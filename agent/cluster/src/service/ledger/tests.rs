//! Tests each transition of the downtime accounting. All times are in milliseconds.

use super::*;

const PRECISION: Duration = ms(100);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn at(millis: u64) -> Instant {
    Instant::BOOT + ms(millis)
}

/// A group that was served in epoch 1 from 100 until 1,000.
fn served() -> Ledger {
    let mut ledger = Ledger::Off;
    ledger.resume(1, at(100), PRECISION);
    ledger.extend_service(at(1_000));
    ledger
}

fn downtime(mut ledger: Ledger, end: u64) -> Downtime {
    ledger.resume(2, at(end), PRECISION).unwrap().downtime
}

#[test]
fn a_first_start_is_an_outage_only_once_it_has_failed() {
    let mut ledger = Ledger::Off;
    ledger.count_down(at(0), at(500), Certainty::Known);
    assert_eq!(ledger.clone().resume(1, at(500), PRECISION), None);
    ledger.fail(1, at(500));
    ledger.count_down(at(500), at(900), Certainty::Known);
    assert_eq!(downtime(ledger, 900), Downtime::Measured(ms(400)));
}

#[test]
fn a_crash_counts_from_the_last_evidence_of_service() {
    let mut ledger = served();
    ledger.count_down(at(1_065), at(1_070), Certainty::Known);
    assert_eq!(downtime(ledger, 1_070), Downtime::Measured(ms(70)));
}

#[test]
fn an_agent_that_starts_during_an_outage_has_only_a_lower_bound() {
    let mut ledger = Ledger::default();
    ledger.count_down(at(6_000), at(6_022), Certainty::Known);
    assert_eq!(downtime(ledger, 6_022), Downtime::Unknown { at_least: ms(22), at_most: None });
}

#[test]
fn time_out_of_sight_widens_the_bounds_and_is_not_counted() {
    let mut ledger = served();
    ledger.count_down(at(1_000), at(2_000), Certainty::Known);
    assert_eq!(ledger.standing(), Standing::Down { since: at(1_000) });
    ledger.lose_sight();
    assert_eq!(ledger.standing(), Standing::Uncertain { so_far: ms(1_000) });
    ledger.count_down(at(5_000), at(6_000), Certainty::Known);
    assert_eq!(downtime(ledger, 6_000), Downtime::Unknown { at_least: ms(2_000), at_most: Some(ms(5_000)) });
}

#[test]
fn presumed_time_counts_only_while_no_other_node_may_have_served() {
    let mut ledger = served();
    ledger.count_down(at(1_000), at(9_000), Certainty::Presumed);
    assert_eq!(ledger.standing(), Standing::Uncertain { so_far: ms(0) });
    assert_eq!(downtime(ledger.clone(), 9_000), Downtime::Measured(ms(8_000)));
    assert_eq!(downtime(ledger.clone(), 1_020), Downtime::Measured(ms(20)), "the news of the failover was late");
    ledger.withdraw_presumption();
    assert_eq!(downtime(ledger, 9_000), Downtime::Unknown { at_least: ms(0), at_most: Some(ms(8_000)) });
}

#[test]
fn the_owner_dates_the_failure_but_not_before_the_service_began() {
    for (failed_at, expected) in [(1_040, 10), (600, 450), (0, 950)] {
        let mut ledger = served();
        ledger.fail(1, at(failed_at));
        assert_eq!(downtime(ledger, 1_050), Downtime::Measured(ms(expected)));
    }
}

#[test]
fn only_the_fault_that_began_the_outage_can_make_the_figure_a_lower_bound() {
    for (epoch, expected) in [(1, Downtime::SinceDetection(ms(5))), (2, Downtime::Measured(ms(5)))] {
        let mut ledger = served();
        ledger.mark_detected_late(epoch);
        assert_eq!(downtime(ledger, 1_005), expected);
    }
}

#[test]
fn an_outage_keeps_its_first_cause_and_is_reported_once() {
    let mut ledger = served();
    ledger.fail(1, at(1_000));
    ledger.explain("no quorum");
    ledger.explain("starting");
    let outage = ledger.resume(1, at(1_010), PRECISION).unwrap();
    assert!(outage.is_within_epoch());
    assert_eq!(outage.cause.as_deref(), Some("no quorum"));
    assert_eq!(ledger.resume(1, at(1_020), PRECISION), None);
}

#[test]
fn another_member_fills_in_only_what_is_unknown() {
    let measured = Downtime::Measured(ms(70));
    assert_eq!(Downtime::UNKNOWN.completed_by(measured), measured);
    assert_eq!(Downtime::SinceDetection(ms(0)).completed_by(measured), Downtime::SinceDetection(ms(0)));
    let lower = Downtime::Unknown { at_least: ms(20), at_most: None };
    let upper = Downtime::Unknown { at_least: ms(0), at_most: Some(ms(900)) };
    assert_eq!(lower.completed_by(upper), Downtime::Unknown { at_least: ms(20), at_most: Some(ms(900)) });
}
