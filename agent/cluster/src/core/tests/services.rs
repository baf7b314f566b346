//! Scenarios in which a service that runs on every node is degraded, overloaded or hung.

use std::sync::Arc;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::{
    conditions::{epoch, may_move_to},
    requests::request,
    *,
};
use crate::health::{
    Condition, catalog,
    shortfall::{Shortfall, Shortfalls},
};

fn publish(lab: &mut Lab, node: u8, condition: Option<Condition>) {
    let now = lab.now;
    lab.host(v(node)).core.on_conditions(now, "service", Vec::from_iter(condition));
    lab.run_ms(20);
}

fn without(backends: &[&str]) -> Option<Condition> {
    let list = backends.iter().map(|name| Shortfall { part: (*name).to_owned(), text: format!("{name} is down") });
    let shortfalls = Some(Arc::new(Shortfalls::new(list.collect())));
    Some(Condition { shortfalls, ..catalog::SERVICE_DEGRADED.about(&g(), "") })
}

fn overloaded() -> Option<Condition> {
    Some(catalog::overloaded(&g().0, "", "no response"))
}

fn hung() -> Option<Condition> {
    Some(catalog::SERVICE_HUNG.about(&g(), "hung"))
}

fn move_to(node: u8, force: bool) -> AdminRequest {
    AdminRequest::Move { group: g(), to: v(node), force }
}

fn with_failback(seed: u64) -> Lab {
    let group = GroupSettings {
        failback: true,
        failback_after: 0,
        prefers: vec![(v(1), 1_000)],
        ..GroupSettings::anywhere(&g().0)
    };
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], vec![group], seed);
    lab.until(5_000, "the preferred node serves", |lab| lab.server() == Some(v(1)));
    lab.run_ms(2_500);
    lab
}

#[test]
fn a_target_is_refused_only_for_what_the_owner_has_and_only_without_force() {
    let mut lab = serving();
    publish(&mut lab, 1, without(&["staging"]));
    publish(&mut lab, 2, without(&["staging"]));
    assert!(may_move_to(&lab, 2));
    publish(&mut lab, 2, without(&["staging", "shop"]));
    let refusal = request(&mut lab, 3, move_to(2, false)).unwrap_err().to_string();
    assert!(refusal.contains("shop is down") && !refusal.contains("staging"), "{refusal}");
    request(&mut lab, 3, move_to(2, true)).unwrap();
    lab.until(1_000, "the forced move", |lab| lab.server() == Some(v(2)));
    lab.assert_safe();
}

#[test]
fn force_does_not_override_storage_that_is_not_ready_or_a_hung_service() {
    for condition in [Some(catalog::not_ready(&g().0, "", "the replica is inconsistent")), hung()] {
        let mut lab = serving();
        publish(&mut lab, 2, condition);
        assert!(request(&mut lab, 3, move_to(2, true)).is_err());
    }
}

#[test]
fn a_group_does_not_fail_back_to_a_worse_node() {
    let mut lab = with_failback(1);
    publish(&mut lab, 1, without(&["shop"]));
    request(&mut lab, 3, move_to(2, false)).unwrap();
    lab.run_ms(5_000);
    assert_eq!(lab.server(), Some(v(2)));
    publish(&mut lab, 2, without(&["shop"]));
    lab.until(2_000, "the failback", |lab| lab.server() == Some(v(1)));
}

#[test]
fn a_failed_weighted_check_moves_the_group_even_to_a_degraded_node() {
    let mut lab = serving();
    publish(&mut lab, 2, without(&["staging"]));
    publish(&mut lab, 1, Some(catalog::weighted_check_failed(&g().0, "", "page", 200, "refused")));
    lab.until(2_000, "the escape", |lab| lab.server() == Some(v(2)));
}

#[test]
fn a_load_that_follows_the_vip_moves_the_group_once_and_delays_its_failback() {
    let mut lab = with_failback(1);
    let before = epoch(&lab);
    for _ in 0..20 {
        let owner = lab.server().unwrap().0;
        publish(&mut lab, owner, overloaded());
        lab.run_ms(2_000);
        let standby = 3 - lab.server().unwrap().0;
        publish(&mut lab, standby, None);
        lab.run_ms(3_000);
    }
    assert_eq!((epoch(&lab), lab.server()), (before + 1, Some(v(2))));
    publish(&mut lab, 2, None);
    lab.until(62_000, "the failback after the rush", |lab| lab.server() == Some(v(1)));
    lab.assert_safe();
}

#[test]
fn under_random_faults_the_group_comes_to_rest_on_a_node_that_works() {
    for seed in 0..4 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut lab = if seed % 2 == 0 { serving() } else { with_failback(seed) };
        let states = [None, without(&["a"]), without(&["b"]), overloaded(), hung()];
        let mut is_hung = [false; 2];
        for step in 0..15 {
            for node in [1, 2] {
                if random.random() {
                    let state = states[random.random_range(0..states.len())].clone();
                    is_hung[usize::from(node) - 1] = state == hung();
                    publish(&mut lab, node, state);
                }
            }
            let before = epoch(&lab);
            lab.run_ms(1_500);
            lab.until(100, "a node serves", |lab| lab.server().is_some());
            let owner = usize::from(lab.server().unwrap().0) - 1;
            assert!(!is_hung[owner] || is_hung[1 - owner], "seed {seed}, step {step}: a hung node owns the group");
            assert!(epoch(&lab) <= before + 2, "seed {seed}, step {step}: the group bounces");
        }
        lab.assert_safe();
    }
}
