//! The single transitions of the network tie-breaker. The model tests their combinations.
//!
//! The lease and the hold are 50 ms each, and the last acknowledgments pass at 1,000 ms. So the short
//! wait ends at 1,400 ms, and the long one takes 4,880 ms.

use super::{watch::Wait, *};
use crate::pair::{
    ClientSide,
    tests::{SERVED, UNSERVED, at_ms},
};

const NO_ANSWER: ClientProbe = ClientProbe { client_side: ClientSide::Unreachable, ..UNSERVED };

fn gone(now_ms: u64) -> Situation {
    Situation {
        now: at_ms(now_ms),
        lease: Duration::from_millis(50),
        hold: Duration::from_millis(50),
        other: VoterId(2),
        partner: Partner::Gone { released: Some(at_ms(1_000)) },
        acknowledged: at_ms(1_000),
        partner_is_alone: false,
        is_alone: false,
        has_inherited_lease: false,
    }
}

fn paired(now_ms: u64) -> Situation {
    Situation { partner: Partner::Paired, acknowledged: at_ms(now_ms), ..gone(now_ms) }
}

/// Returns the watch on a partner that is gone, after clear probes at these times.
fn waiting(wait: Wait, probes_ms: &[u64]) -> PartnerWatch {
    let mut watch = PartnerWatch::Gone { since: at_ms(1_050), wait, clear: None };
    for began in probes_ms {
        watch.on_probe(at_ms(*began), UNSERVED);
    }
    watch
}

/// Answers the probe that must be due in this situation.
fn probe(node: &mut NetworkTieBreaker, at: &Situation, result: ClientProbe) {
    let number = node.step(at).probe.unwrap();
    node.on_probe(number, result);
    node.step(at);
}

#[test]
fn the_watch_follows_its_table_of_transitions() {
    let newly_paired = PartnerWatch::NewlyPaired { since: at_ms(0) };
    let established = PartnerWatch::Paired { since: at_ms(0) };
    let heard = Situation { partner: Partner::Heard, ..gone(2_000) };
    let starting = Situation { partner: Partner::Starting { seen: at_ms(2_000) }, ..heard };
    for (mut watch, situation, expected) in [
        (PartnerWatch::Unpaired, paired(0), newly_paired),
        (PartnerWatch::Unpaired, gone(1_050), waiting(Wait::Long, &[])),
        (newly_paired, paired(99), newly_paired),
        (newly_paired, paired(100), established),
        (newly_paired, gone(1_050), waiting(Wait::Long, &[])),
        (established, gone(1_050), waiting(Wait::Short, &[])),
        (established, starting, PartnerWatch::Unpaired),
        (waiting(Wait::Short, &[1_050]), gone(1_100), waiting(Wait::Short, &[1_050])),
        (waiting(Wait::Short, &[1_050]), heard, PartnerWatch::Unpaired),
        (waiting(Wait::Short, &[1_050]), paired(2_000), PartnerWatch::NewlyPaired { since: at_ms(2_000) }),
    ] {
        watch.observe(&situation, OwnLease::Unbroken);
        assert_eq!(watch, expected, "{situation:?}");
    }
}

#[test]
fn a_lapse_of_the_own_lease_makes_the_wait_long() {
    let mut watch = waiting(Wait::Short, &[]);
    watch.observe(&gone(1_200), OwnLease::Lapsed);
    watch.observe(&gone(1_201), OwnLease::Unbroken);
    assert_eq!(watch, waiting(Wait::Long, &[]));
}

#[test]
fn the_short_wait_needs_a_clear_probe_after_the_expiry_and_has_a_window() {
    assert_eq!(waiting(Wait::Short, &[]).takeover(&gone(1_400)), Takeover::AwaitsClearProbe);
    assert_eq!(waiting(Wait::Short, &[1_249]).takeover(&gone(1_400)), Takeover::AwaitsClearProbe);
    let watch = waiting(Wait::Short, &[1_250]);
    assert_eq!(watch.takeover(&gone(1_399)), Takeover::AwaitsExpiry);
    assert_eq!(watch.takeover(&gone(1_400)), Takeover::Allowed { probe_began: at_ms(1_250) });
    assert_eq!(watch.takeover(&gone(1_500)), Takeover::AwaitsExpiry);
}

#[test]
fn no_wait_begins_while_the_partner_may_still_be_acknowledged() {
    assert_eq!(PartnerWatch::Unpaired.takeover(&paired(1_400)), Takeover::PartnerIsPresent);
    let unreleased = Situation { partner: Partner::Gone { released: None }, ..gone(1_400) };
    assert_eq!(waiting(Wait::Short, &[1_250]).takeover(&unreleased), Takeover::AwaitsExpiry);
}

#[test]
fn the_long_wait_needs_a_whole_series_of_clear_probes_and_a_recent_one() {
    let watch = waiting(Wait::Long, &[2_000, 3_500, 5_000, 6_500, 6_880]);
    assert_eq!(watch.takeover(&gone(6_879)), Takeover::AwaitsExpiry);
    assert_eq!(watch.takeover(&gone(6_880)), Takeover::Allowed { probe_began: at_ms(6_880) });
    assert_eq!(watch.takeover(&gone(7_880)), Takeover::AwaitsClearProbe);
}

#[test]
fn a_gap_or_an_answering_vip_ends_a_series_but_one_lost_probe_does_not() {
    assert_eq!(waiting(Wait::Long, &[1_049]), waiting(Wait::Long, &[]), "it began before the partner was gone");
    assert_eq!(waiting(Wait::Long, &[2_000, 3_501]), waiting(Wait::Long, &[3_501]));
    let mut watch = waiting(Wait::Long, &[2_000]);
    watch.on_probe(at_ms(3_000), NO_ANSWER);
    assert_eq!(watch, waiting(Wait::Long, &[2_000]));
    watch.on_probe(at_ms(3_200), SERVED);
    assert_eq!(watch, waiting(Wait::Long, &[]));
}

#[test]
fn an_answer_extends_the_lease_until_the_partner_acknowledges_or_takes_over() {
    let mut node = NetworkTieBreaker::default();
    probe(&mut node, &gone(1_050), NO_ANSWER);
    assert_eq!(node.renews_until(&gone(1_050)), at_ms(1_200));
    probe(&mut node, &gone(1_080), UNSERVED);
    assert_eq!(node.renews_until(&gone(1_080)), at_ms(4_080));
    assert_eq!(node.renews_until(&paired(2_000)), at_ms(2_200));
    assert_eq!(node.renews_until(&Situation { partner_is_alone: true, ..gone(2_000) }), at_ms(1_200));
}

#[test]
fn after_a_lapse_only_a_takeover_restores_the_lease() {
    let mut node = NetworkTieBreaker::default();
    for now_ms in [2_000, 3_000, 4_000, 5_000, 6_000, 6_880] {
        probe(&mut node, &gone(now_ms), UNSERVED);
        assert_eq!(node.renews_until(&gone(now_ms)), at_ms(1_200));
    }
    let alone = Situation { is_alone: true, ..gone(6_900) };
    node.step(&alone);
    assert_eq!(node.renews_until(&alone), at_ms(9_880));
}

#[test]
fn a_lease_that_the_restart_helper_kept_has_not_lapsed() {
    let mut node = NetworkTieBreaker::default();
    probe(&mut node, &Situation { has_inherited_lease: true, ..gone(2_000) }, UNSERVED);
    assert_eq!(node.renews_until(&gone(2_000)), at_ms(5_000));
}

#[test]
fn a_starting_partner_extends_only_an_unbroken_lease() {
    for (now_ms, until_ms) in [(1_199, 1_349), (1_200, 1_200)] {
        let mut node = NetworkTieBreaker::default();
        let starting = Situation { partner: Partner::Starting { seen: at_ms(now_ms) }, ..gone(now_ms) };
        node.step(&starting);
        assert_eq!(node.renews_until(&starting), at_ms(until_ms));
    }
}

#[test]
fn one_probe_runs_at_a_time_and_its_result_counts_once() {
    let mut prober = Prober::default();
    assert_eq!(prober.begin(at_ms(1)), Some(1));
    assert_eq!(prober.begin(at_ms(2)), None);
    prober.on_result(7, SERVED);
    assert_eq!(prober.take_result(), None);
    prober.on_result(1, UNSERVED);
    assert_eq!(prober.take_result(), Some((at_ms(1), UNSERVED)));
    prober.on_result(1, UNSERVED);
    assert_eq!(prober.take_result(), None);
    assert_eq!(prober.begin(at_ms(3)), Some(2));
}

#[test]
fn probes_are_more_frequent_the_more_depends_on_them() {
    let long = waiting(Wait::Long, &[]);
    for (began_ms, result, situation, watch, due_ms) in [
        (0, SERVED, paired(9_990), PartnerWatch::Unpaired, 10_000),
        (0, NO_ANSWER, paired(990), PartnerWatch::Unpaired, 1_000),
        (900, SERVED, gone(1_050), long, 1_050),
        (1_050, UNSERVED, gone(1_060), long, 2_050),
        (1_050, UNSERVED, gone(1_060), waiting(Wait::Short, &[]), 1_250),
        (1_050, NO_ANSWER, gone(1_060), long, 1_080),
        (2_000, NO_ANSWER, gone(2_010), long, 2_200),
    ] {
        let mut prober = Prober::default();
        prober.begin(at_ms(began_ms));
        prober.on_result(1, result);
        assert_eq!(prober.next_due(&situation, at_ms(1_200), &watch), at_ms(due_ms));
    }
}
