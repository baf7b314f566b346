//! Scenarios in which faults occur while groups are stopped or in maintenance.

use super::*;
use crate::{
    entry::{AdminFlag, Scope},
    settings::RequestRefused,
    state::StayReason,
};

fn set_flag(lab: &mut Lab, what: AdminFlag, on: bool) {
    let now = lab.now;
    lab.host(v(3)).core.submit_if_valid(now, AdminRequest::SetFlag { what, on }).unwrap();
}

fn maintenance(scope: Scope) -> AdminFlag {
    AdminFlag::Maintenance(scope)
}

#[test]
fn a_stopped_group_is_released_and_not_reassigned_until_it_is_started() {
    let mut lab = serving();
    let from = lab.now;
    set_flag(&mut lab, AdminFlag::Stopped(g()), true);
    lab.until(50, "the group has no owner", |l| l.state().groups[&g()].owner.is_none());
    lab.run_ms(1);
    let commands = commands_since(&lab, 1, from);
    let gate = position(&commands, |c| is_gate(c, false));
    let release = position(&commands, |c| matches!(c, Command::Propose(Entry::Release { .. })));
    assert!(gate < release && commands.iter().any(|c| matches!(c, Command::Stop { epoch: 1, .. })), "{commands:?}");
    assert_eq!(lab.state().groups[&g()].cause, Cause::Request);
    // The group stays stopped over time, across a leader change, and across a restart.
    lab.run_ms(3_000);
    lab.power_off(v(2));
    lab.run_ms(2_000);
    lab.boot(v(2));
    lab.run_ms(3_000);
    assert_eq!((lab.server(), lab.state().groups[&g()].owner), (None, None));
    set_flag(&mut lab, AdminFlag::Stopped(g()), false);
    lab.until(100, "a node serves", |l| l.server().is_some());
    assert_eq!(lab.state().groups[&g()].epoch, 2);
    lab.assert_safe();
}

#[test]
fn exclusive_resources_stop_before_a_stopped_group_is_released() {
    let db = GroupSettings { exclusive_stop_timeout: Some(1_000 * MILLISECOND), ..GroupSettings::anywhere("web") };
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], vec![db], 0);
    lab.until(3_000, "a node serves", |l| l.server().is_some());
    lab.run_ms(2_500);
    let owner = lab.server().unwrap();
    let from = lab.now;
    set_flag(&mut lab, AdminFlag::Stopped(g()), true);
    lab.until(500, "the group has no owner", |l| l.state().groups[&g()].owner.is_none());
    let commands = commands_since(&lab, owner.0, from);
    let stop = position(&commands, |c| matches!(c, Command::Stop { .. }));
    assert!(stop < position(&commands, |c| matches!(c, Command::Propose(Entry::Release { .. }))), "{commands:?}");
    lab.assert_safe();
}

#[test]
fn maintenance_prevents_moves_and_reassignment() {
    for scope in [Scope::Cluster, Scope::Node(v(1)), Scope::Group(g())] {
        let mut lab = serving();
        set_flag(&mut lab, maintenance(scope.clone()), true);
        lab.run_ms(20);
        let now = lab.now;
        let request = AdminRequest::Move { group: g(), to: v(2), force: false };
        let refused = lab.host(v(1)).core.submit_if_valid(now, request).unwrap_err();
        assert!(
            matches!(refused, RequestRefused::StoppedOrInMaintenance { why, .. } if why != StayReason::Stopped),
            "{refused}"
        );
        assert!(refused.to_string().contains("baton maintenance off"), "{refused}");
        let standby = AdminRequest::Standby { node: v(1), on: true };
        assert!(matches!(
            lab.host(v(3)).core.submit_if_valid(now, standby),
            Err(RequestRefused::StoppedOrInMaintenance { .. })
        ));
        // Work on a client-facing link does not move the group.
        lab.host(v(1)).interfaces_up = false;
        lab.run_ms(500);
        assert_eq!((lab.server(), lab.state().groups[&g()].epoch), (Some(v(1)), 1), "{scope:?}");
        lab.host(v(1)).interfaces_up = true;
        // Maintenance never disables safety. An unreachable owner loses the group, which is
        // assigned again when maintenance ends.
        lab.isolate(1, true);
        lab.run_ms(1_000);
        assert_eq!((lab.server(), lab.state().groups[&g()].owner), (None, None), "{scope:?}");
        lab.isolate(1, false);
        lab.run_ms(3_000);
        assert_eq!(lab.server(), None, "{scope:?}");
        set_flag(&mut lab, maintenance(scope), false);
        lab.until(100, "a node serves", |l| l.server().is_some());
        lab.assert_safe();
    }
}

#[test]
fn a_node_in_maintenance_takes_nothing() {
    let mut lab = serving();
    set_flag(&mut lab, maintenance(Scope::Node(v(2))), true);
    lab.run_ms(20);
    let now = lab.now;
    let request = AdminRequest::Move { group: g(), to: v(2), force: false };
    let refused = lab.host(v(1)).core.submit_if_valid(now, request).unwrap_err().to_string();
    assert!(refused.contains("the node is in maintenance"), "{refused}");
    lab.power_off(v(1));
    lab.run_ms(2_000);
    assert_eq!(lab.state().groups[&g()].owner, None);
    set_flag(&mut lab, maintenance(Scope::Node(v(2))), false);
    lab.until(100, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.assert_safe();
}

#[test]
fn flags_for_unknown_groups_or_nodes_are_refused() {
    let mut lab = serving();
    let now = lab.now;
    let unknown = GroupId::new("nope");
    let mut request = |what| lab.host(v(1)).core.submit_if_valid(now, AdminRequest::SetFlag { what, on: true });
    assert_eq!(request(AdminFlag::Stopped(unknown.clone())), Err(RequestRefused::UnknownGroup(unknown)));
    assert_eq!(request(maintenance(Scope::Node(v(3)))), Err(RequestRefused::NotANode(v(3))));
}

#[test]
fn a_cleanup_ends_the_refusal_of_a_group_that_failed() {
    let mut lab = Lab::new();
    lab.host(v(1)).failing.insert(g());
    lab.until(3_000, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.run_ms(500);
    lab.host(v(1)).failing.clear();
    let now = lab.now;
    let back = || AdminRequest::Move { group: g(), to: v(1), force: false };
    assert!(matches!(lab.host(v(3)).core.submit_if_valid(now, back()), Err(RequestRefused::Ineligible { .. })));
    assert!(lab.host(v(1)).core.cleanup(now, &g()));
    assert!(!lab.host(v(1)).core.cleanup(now, &g()), "there is nothing more to forget");
    lab.run_ms(50);
    let now = lab.now;
    lab.host(v(3)).core.submit_if_valid(now, back()).unwrap();
    lab.until(500, "node 1 serves", |l| l.server() == Some(v(1)));
    lab.assert_safe();
}

#[test]
fn a_veto_moves_the_group_except_in_maintenance_and_clears_automatically() {
    use crate::health::{Declaration, catalog};
    let veto = |lab: &mut Lab, node, veto: Option<Declaration>| {
        let now = lab.now;
        lab.host(node).core.on_conditions(now, "health", veto.iter().map(|it| it.about(&g(), "")).collect());
    };
    let mut lab = serving();
    veto(&mut lab, v(1), Some(catalog::CHECK_PENDING));
    set_flag(&mut lab, maintenance(Scope::Cluster), true);
    lab.run_ms(100);
    veto(&mut lab, v(1), Some(catalog::NOT_PRIMARY));
    veto(&mut lab, v(2), Some(catalog::CHECK_FAILED));
    lab.run_ms(500);
    assert_eq!(lab.server(), Some(v(1)));
    set_flag(&mut lab, maintenance(Scope::Cluster), false);
    lab.run_ms(3_000);
    assert_eq!((lab.server(), lab.state().groups[&g()].owner), (None, None));
    veto(&mut lab, v(2), None);
    lab.until(50, "the recovered node serves", |l| l.server() == Some(v(2)));
    veto(&mut lab, v(2), Some(catalog::NOT_PRIMARY));
    veto(&mut lab, v(1), None);
    lab.until(50, "the new primary serves", |l| l.server() == Some(v(1)));
    lab.assert_safe();
}
