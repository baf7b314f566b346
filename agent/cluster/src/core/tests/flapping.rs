//! Scenarios in which a group fails on one node after another, briefly or permanently.

use super::*;
use crate::{entry::MoveReason, health::catalog};

#[test]
fn a_group_that_failed_on_every_node_is_retried_with_backoff() {
    let mut lab = Lab::new();
    let both = [v(1), v(2)];
    both.iter().for_each(|node| _ = lab.host(*node).failing.insert(g()));
    lab.run_ms(9_000);
    let starts = |lab: &Lab| {
        let of = |node| commands_since(lab, node, 0).iter().filter(|c| matches!(c, Command::Start { .. })).count();
        of(1) + of(2)
    };
    let at_first = starts(&lab);
    assert!((4..=9).contains(&at_first), "{at_first}");
    lab.run_ms(9_000);
    assert!(starts(&lab) - at_first <= 2, "{} after {at_first}", starts(&lab) - at_first);
    // Only node 1 is fixed, and it finds that out without a cleanup.
    lab.host(v(1)).failing.clear();
    lab.until(20_000, "node 1 serves", |l| l.server() == Some(v(1)));
    lab.assert_safe();
}

#[test]
fn a_failed_group_is_not_retried_while_another_node_is_eligible() {
    let mut lab = serving();
    lab.host(v(1)).failing.insert(g());
    let (now, epoch) = (lab.now, lab.state().groups[&g()].epoch);
    lab.host(v(1)).core.on_start_failed(now, &g(), epoch);
    lab.until(500, "node 2 serves", |l| l.server() == Some(v(2)));
    let from = lab.now;
    lab.run_ms(10_000);
    assert!(!commands_since(&lab, 1, from).iter().any(|c| matches!(c, Command::Start { .. })));
    assert_eq!(lab.server(), Some(v(2)));
}

fn fail_weighted_check(lab: &mut Lab, node: VoterId) {
    let now = lab.now;
    lab.host(node).core.on_conditions(now, "check", vec![catalog::WEIGHTED_CHECK_FAILED.about(&g(), "").score(-2_000)]);
}

fn pass_weighted_check(lab: &mut Lab, node: VoterId) {
    let now = lab.now;
    lab.host(node).core.on_conditions(now, "check", Vec::new());
}

/// The old owner is not eligible while it stops the group, so a delay begins after that.
fn finish_drain(lab: &mut Lab) {
    lab.until(5_000, "the drain ends", |l| l.state().groups[&g()].drain.is_none());
    lab.run_ms(50);
}

#[test]
fn damping_delays_the_return_to_a_recovered_node_and_never_the_escape() {
    let group = GroupSettings {
        prefers: vec![(v(1), 1_000)],
        failback: true,
        failback_after: 5_000 * MILLISECOND,
        ..GroupSettings::anywhere(&g().0)
    };
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], vec![group], 1);
    lab.run_ms(5_000);
    for seconds in [5, 10, 20] {
        fail_weighted_check(&mut lab, v(1));
        lab.until(1_100, "the group escapes", |l| l.server() == Some(v(2)));
        assert_eq!(lab.state().groups[&g()].reason, MoveReason::Checks);
        finish_drain(&mut lab);
        pass_weighted_check(&mut lab, v(1));
        lab.run_ms(seconds * 1_000 - 100);
        assert_eq!(lab.server(), Some(v(2)));
        lab.until(200, "the group returns", |l| l.server() == Some(v(1)));
        assert_eq!(lab.state().groups[&g()].reason, MoveReason::Failback);
        finish_drain(&mut lab);
    }
    lab.assert_safe();
}

#[test]
fn a_group_escapes_from_each_owner_in_turn() {
    let mut lab = serving();
    for _ in 0..5 {
        let owner = lab.server().unwrap();
        fail_weighted_check(&mut lab, owner);
        lab.until(1_100, "the group escapes", |l| l.server().is_some_and(|node| node != owner));
        finish_drain(&mut lab);
        pass_weighted_check(&mut lab, owner);
    }
    lab.assert_safe();
}

#[test]
fn the_delay_of_an_escape_restarts_after_a_check_recovers() {
    let mut lab = serving();
    for _ in 0..4 {
        fail_weighted_check(&mut lab, v(1));
        lab.run_ms(800);
        pass_weighted_check(&mut lab, v(1));
        lab.run_ms(100);
    }
    assert_eq!(lab.state().groups[&g()].epoch, 1);
}
