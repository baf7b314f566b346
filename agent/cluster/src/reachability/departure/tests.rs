use super::*;
use crate::{
    reachability::testing::{at, ms, reachability},
    test_bench::{A, ARBITER, B, Bench, proposals, web},
};

fn reason(finding: Finding) -> Reason {
    Reason { epoch: 1, finding, better_node: B, is_stateful: false, heartbeat_interval: ms(10) }
}

fn leaving(reason: Reason) -> DepartureTimer {
    let mut timer = DepartureTimer::default();
    timer.observe(at(0), Some(reason));
    timer
}

#[test]
fn an_owner_waits_then_tries_a_move_and_then_releases() {
    let mut timer = leaving(reason(Finding::NoRoute));
    for (now, phase) in [(379, Phase::Waiting), (380, Phase::Moving), (879, Phase::Moving), (880, Phase::Releasing)] {
        timer.observe(at(now), Some(reason(Finding::NoRoute)));
        assert_eq!(timer.phase(at(now)), phase);
    }
    timer.observe(at(881), None);
    assert_eq!(timer.phase(at(881)), Phase::Staying);
}

#[test]
fn a_silent_owner_skips_the_move() {
    assert_eq!(leaving(reason(Finding::Silent)).phase(at(380)), Phase::Releasing);
}

#[test]
fn another_finding_or_epoch_restarts_the_delay() {
    for next in [reason(Finding::NotDelivered), Reason { epoch: 3, ..reason(Finding::NoRoute) }] {
        let mut timer = leaving(reason(Finding::NoRoute));
        timer.observe(at(300), Some(next));
        assert_eq!([timer.phase(at(679)), timer.phase(at(680))], [Phase::Waiting, Phase::Moving]);
    }
}

#[test]
fn storage_and_stale_routes_wait_longer() {
    let timer = DepartureTimer::default();
    assert_eq!(timer.delay(at(0), Reason { is_stateful: true, ..reason(Finding::Silent) }), ms(2_530));
    assert_eq!(timer.delay(at(0), reason(Finding::StaleRoute)), ms(30_030));
}

#[test]
fn repeated_departures_delay_only_a_move_to_a_node_that_has_just_recovered() {
    let mut timer = DepartureTimer::default();
    for epoch in [1, 3, 3, 5, 7] {
        timer.record_departure(at(0), epoch);
    }
    assert_eq!(timer.delay(at(1_000), reason(Finding::Silent)), ms(380));
    timer.cut_off_at.insert(B, at(500));
    assert_eq!(timer.delay(at(1_000), reason(Finding::Silent)), ms(2_800 - 500 + 30));
    timer.cut_off_at.insert(B, at(30_000));
    assert_eq!(timer.delay(at(30_000), reason(Finding::Silent)), ms(380));
}

/// Returns the first entry that a running owner proposes within half a second.
fn first_proposal(own: Finding, epoch: Epoch, other: Finding) -> Option<Entry> {
    let mut bench = Bench::new(A);
    bench.core.on_started(bench.now, &web(), 1);
    bench.core.on_reachability(bench.now, reachability(own, Some(epoch)));
    (0..10).find_map(|_| {
        bench.report(B, |report| report.reachability = reachability(other, None));
        bench.report(ARBITER, |_| {});
        proposals(&bench.pass_ms(50)).into_iter().next()
    })
}

#[test]
fn the_core_leaves_a_group_only_to_a_node_that_is_better_off() {
    assert!(matches!(first_proposal(Finding::Silent, 1, Finding::Connected), Some(Entry::Release { .. })));
    assert!(matches!(first_proposal(Finding::Silent, 1, Finding::FailedBefore), Some(Entry::Release { .. })));
    assert!(matches!(first_proposal(Finding::NoRoute, 1, Finding::Unverified), Some(Entry::Prepare { to: B, .. })));
    for (own, other) in [
        (Finding::Silent, Finding::Silent),
        (Finding::Silent, Finding::Unverified),
        (Finding::NoRoute, Finding::NoRoute),
        (Finding::NotDelivered, Finding::FailedBefore),
        (Finding::Unanswered, Finding::Connected),
    ] {
        assert_eq!(first_proposal(own, 1, other), None, "{own:?} and {other:?}");
    }
}

#[test]
fn a_finding_about_another_epoch_moves_nothing() {
    assert_eq!(first_proposal(Finding::NotDelivered, 0, Finding::Connected), None);
}

#[test]
fn only_the_previous_owner_is_better_off_without_the_provider() {
    assert!(is_better_off(Finding::NotDelivered, Finding::ProviderFails, true));
    assert!(!is_better_off(Finding::NotDelivered, Finding::ProviderFails, false));
}

#[test]
fn a_failed_move_from_a_stale_route_is_tried_again() {
    let mut timer = DepartureTimer::default();
    for (now, phase) in
        [(0, Phase::Waiting), (30_100, Phase::Moving), (31_000, Phase::Waiting), (61_100, Phase::Moving)]
    {
        timer.observe(at(now), Some(reason(Finding::StaleRoute)));
        assert_eq!(timer.phase(at(now)), phase, "after {now} ms");
    }
}
