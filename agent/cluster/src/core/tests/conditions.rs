//! Scenarios in which nodes publish conditions, or lose some of their interfaces.

use super::*;
use crate::{
    entry::MoveReason,
    health::{Declaration, Effect, Subject, gate},
    rollout::Fitness,
    view::InterfaceLoss,
};

/// Publishes a condition that the catalog does not know, or clears it.
fn publish(lab: &mut Lab, node: u8, effect: Option<Effect>) {
    let overheated = |effect| Declaration { code: "overheated", effect, ..Declaration::WARNING };
    let conditions = effect.map(|effect| overheated(effect).about(Subject::Cluster, "it is hot").score(-500));
    let now = lab.now;
    lab.host(v(node)).core.on_conditions(now, "sensor", Vec::from_iter(conditions));
}

fn set_loss(lab: &mut Lab, node: u8, loss: Option<InterfaceLoss>) {
    let now = lab.now;
    let host = lab.host(v(node));
    host.interfaces_up = loss.is_none();
    host.partly_affected = loss.map(|loss| (g(), loss)).into_iter().collect();
    host.core.wake = Some(now);
}

pub(super) fn epoch(lab: &Lab) -> Epoch {
    lab.state().groups[&g()].epoch
}

pub(super) fn may_move_to(lab: &Lab, node: u8) -> bool {
    lab.core(3).check_request(lab.now, &AdminRequest::Move { group: g(), to: v(node), force: false }).is_ok()
}

#[test]
fn each_effect_has_its_meaning_for_an_owner_and_for_a_standby() {
    // Whether an owner leaves, a standby accepts a planned move, and a standby takes over.
    for (effect, expected) in [
        (Effect::Note, [false, true, true]),
        (Effect::Score, [true, true, true]),
        (Effect::Degraded, [false, false, true]),
        (Effect::NoPlannedMove, [false, false, true]),
        (Effect::LastChoice, [true, false, true]),
        (Effect::Pending, [false, false, false]),
        (Effect::Ineligible, [false, false, false]),
        (Effect::Release, [true, false, false]),
    ] {
        let mut lab = serving();
        publish(&mut lab, 1, Some(effect));
        lab.run_ms(1_200);
        let leaves = lab.server().unwrap() == v(2);

        let mut lab = serving();
        publish(&mut lab, 2, Some(effect));
        lab.run_ms(50);
        let accepts = may_move_to(&lab, 2);
        lab.power_off(v(1));
        lab.run_ms(1_000);
        assert_eq!([leaves, accepts, lab.server() == Some(v(2))], expected, "{effect:?}");
    }
}

#[test]
fn an_owner_keeps_its_group_until_another_node_is_better_off() {
    for effect in [Effect::Score, Effect::LastChoice, Effect::Release] {
        let mut lab = serving();
        publish(&mut lab, 2, Some(effect));
        lab.run_ms(20);
        publish(&mut lab, 1, Some(effect));
        lab.run_ms(5_000);
        assert_eq!((lab.server(), epoch(&lab)), (Some(v(1)), 1), "{effect:?}");
        publish(&mut lab, 2, None);
        lab.until(1_200, "the recovered node serves", |l| l.server() == Some(v(2)));
        lab.assert_safe();
    }
}

#[test]
fn an_owner_that_cannot_see_a_healthy_standby_still_releases() {
    let mut lab = serving();
    lab.cut(1, 2, true);
    lab.cut(2, 1, true);
    lab.run_ms(3_000);
    assert_eq!(lab.server(), Some(v(1)));
    publish(&mut lab, 1, Some(Effect::Release));
    lab.until(1_000, "the standby serves", |l| l.server() == Some(v(2)));
}

#[test]
fn every_member_knows_a_condition_and_its_age_and_the_health_gate_fails() {
    let mut lab = serving();
    publish(&mut lab, 2, Some(Effect::Ineligible));
    lab.run_ms(3_500);
    for member in 1..=3 {
        let known = lab.core(member).conditions_of(v(2));
        let known: Vec<_> = known.iter().map(|(held, age)| (&*held.condition.code, age.as_secs())).collect();
        assert_eq!(known, [("overheated", 3)]);
    }
    assert!(matches!(gate::conditions(lab.core(2), &g())[..], [(_, Fitness::Failed(_))]));
    assert_eq!(gate::conditions(lab.core(1), &g()), []);
}

#[test]
fn another_network_that_fails_on_all_nodes_neither_stops_nor_moves_the_group() {
    let mut lab = serving();
    // The owner notices the failure first and the repair last.
    set_loss(&mut lab, 1, Some(InterfaceLoss::Indirect));
    lab.run_ms(100);
    set_loss(&mut lab, 2, Some(InterfaceLoss::Indirect));
    lab.run_ms(5_000);
    assert!(may_move_to(&lab, 2), "the target is no worse than the owner");
    set_loss(&mut lab, 2, None);
    lab.run_ms(100);
    set_loss(&mut lab, 1, None);
    lab.run_ms(5_000);
    assert_eq!((lab.server(), epoch(&lab)), (Some(v(1)), 1));
}

#[test]
fn an_interface_that_fails_only_on_the_owner_moves_the_group() {
    let mut lab = serving();
    set_loss(&mut lab, 1, Some(InterfaceLoss::Indirect));
    lab.until(400, "the standby serves", |l| l.server() == Some(v(2)));
    assert_eq!(lab.state().groups[&g()].reason, MoveReason::Impaired);

    let mut lab = serving();
    set_loss(&mut lab, 1, Some(InterfaceLoss::Partial));
    lab.until(20, "the standby serves without a delay", |l| l.server() == Some(v(2)));
}

#[test]
fn a_group_is_served_and_fails_over_while_all_nodes_lack_the_same_network() {
    for loss in [InterfaceLoss::Indirect, InterfaceLoss::Partial] {
        let mut lab = serving();
        set_loss(&mut lab, 1, Some(loss));
        set_loss(&mut lab, 2, Some(loss));
        lab.run_ms(100);
        let owner = lab.server().unwrap();
        let settled = epoch(&lab);
        lab.run_ms(5_000);
        assert_eq!((lab.server(), epoch(&lab)), (Some(owner), settled), "{loss:?}");
        lab.power_off(owner);
        lab.until(500, "the other node serves", |l| l.server().is_some_and(|node| node != owner));
        lab.assert_safe();
    }
}
