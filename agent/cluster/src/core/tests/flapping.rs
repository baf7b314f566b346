//! Scenarios in which a group fails on one node after another, briefly or permanently.

use super::*;
use crate::entry::MoveReason;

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

#[test]
fn moves_caused_by_a_flapping_check_back_off() {
    let mut lab = serving();
    let mut moves = Vec::new();
    for seconds in [3, 3, 3, 12, 3] {
        let owner = lab.server().expect("it is served");
        let now = lab.now;
        lab.host(owner).core.on_check_weight(now, &g(), -200);
        lab.run_ms(1_000 * seconds);
        moves.push(lab.server() != Some(owner));
        let now = lab.now;
        lab.host(owner).core.on_check_weight(now, &g(), 0);
        lab.run_ms(2_000);
    }
    assert_eq!(moves, [true, false, false, true, false]);
    assert_eq!(lab.state().groups[&g()].reason, MoveReason::Checks);
    lab.assert_safe();
}

#[test]
fn the_move_delay_restarts_after_a_check_recovers() {
    let mut lab = serving();
    let mut moves = Vec::new();
    for _ in 0..4 {
        let owner = lab.server().expect("it is served");
        let now = lab.now;
        lab.host(owner).core.on_check_weight(now, &g(), -200);
        lab.run_ms(3_000);
        moves.push(lab.server() != Some(owner));
        let now = lab.now;
        lab.host(owner).core.on_check_weight(now, &g(), 0);
        lab.run_ms(15_000);
    }
    assert_eq!(moves, [true, false, false, false]);
}
