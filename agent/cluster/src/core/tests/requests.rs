//! Scenarios with releases, admin requests, planned moves, resource failures and clean shutdowns.

use super::*;
use crate::{
    entry::{AbortReason, MoveReason},
    placement::Ineligibility,
    settings::RequestRefused,
};

fn move_to(id: u8) -> AdminRequest {
    AdminRequest::Move { group: g(), to: v(id), force: false }
}

pub(super) fn request(lab: &mut Lab, at: u8, request: AdminRequest) -> Result<(), RequestRefused> {
    let now = lab.now;
    lab.host(v(at)).core.submit_if_valid(now, request)
}

#[test]
fn a_client_interface_failure_releases_the_group_immediately() {
    let mut lab = serving();
    lab.host(v(1)).interfaces_up = false;
    let from = lab.now;
    lab.run_ms(1);
    assert_eq!(lab.server(), Some(v(2)), "without any wait");
    let commands = commands_since(&lab, 1, from);
    let gate = position(&commands, |c| is_gate(c, false));
    let release = position(&commands, |c| matches!(c, Command::Propose(Entry::Release { .. })));
    let stop = position(&commands, |c| matches!(c, Command::Stop { epoch: 1, .. }));
    assert!(gate < release && release < stop, "{commands:?}");
    let group = lab.state().groups[&g()].clone();
    assert_eq!((group.epoch, group.cause), (2, Cause::InterfaceDown));
    lab.host(v(1)).interfaces_up = true;
    lab.run_ms(3_000);
    assert_eq!(lab.server(), Some(v(2)));
    lab.assert_safe();
}

#[test]
fn a_released_epoch_is_never_opened_again() {
    let mut lab = serving();
    // The release cannot be committed, because the owner reaches no leader.
    lab.power_off(v(2));
    lab.run_ms(1);
    lab.host(v(1)).interfaces_up = false;
    lab.run_ms(1);
    lab.host(v(1)).interfaces_up = true;
    let closed = lab.now;
    lab.run_ms(10);
    assert_eq!(lab.state().groups[&g()].epoch, 1, "not applied yet");
    assert!(!commands_since(&lab, 1, closed).iter().any(|c| is_gate(c, true)));
    lab.until(1_000, "node 1 serves again, at a new epoch", |l| l.server() == Some(v(1)));
    assert_eq!(lab.state().groups[&g()].epoch, 2);
    lab.assert_safe();
}

#[test]
fn a_group_has_no_owner_until_a_node_is_eligible() {
    let mut lab = serving();
    lab.host(v(2)).interfaces_up = false;
    lab.run_ms(50);
    lab.host(v(1)).interfaces_up = false;
    lab.run_ms(500);
    assert_eq!(lab.state().groups[&g()].owner, None);
    let why = lab.core(3).explain(&g()).unwrap();
    assert!(why.candidates.iter().all(|c| !c.ineligible.is_empty()));
    assert!(why.candidates[0].ineligible.contains(&Ineligibility::InterfaceDown));
    assert!(why.to_string().contains("has no owner") && why.to_string().contains("a VIP interface is down"));
    lab.host(v(2)).interfaces_up = true;
    lab.until(50, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.assert_safe();
}

#[test]
fn a_group_that_fails_to_start_moves_to_another_node() {
    let mut lab = Lab::new();
    lab.host(v(1)).failing.insert(g());
    lab.until(3_000, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.run_ms(1_000);
    let group = lab.state().groups[&g()].clone();
    assert_eq!((group.owner, group.cause), (Some(v(2)), Cause::Resource));
    assert_eq!(request(&mut lab, 3, move_to(1)).map_err(|e| e.to_string().contains("failed on the node")), Err(true));
    lab.assert_safe();
}

#[test]
fn a_requested_move_never_has_both_gates_open() {
    let mut lab = serving();
    // The request goes to a voter that is neither the leader nor the owner.
    request(&mut lab, 3, move_to(2)).unwrap();
    let from = lab.now;
    lab.until(50, "node 2 serves", |l| l.server() == Some(v(2)));
    let group = lab.state().groups[&g()].clone();
    assert_eq!((group.epoch, group.cause, group.movement), (2, Cause::Request, None));
    let commands = commands_since(&lab, 1, from);
    let gate = position(&commands, |c| is_gate(c, false));
    let diverted = position(&commands, |c| matches!(c, Command::Propose(Entry::Diverted { .. })));
    assert!(gate < diverted, "{commands:?}");
    lab.run_ms(3_000);
    assert_eq!(lab.server(), Some(v(2)), "it stays");
    lab.assert_safe();
}

#[test]
fn invalid_requests_are_refused_with_a_reason() {
    let mut lab = serving();
    let unknown = GroupId::new("nope");
    let to_unknown = AdminRequest::Move { group: unknown.clone(), to: v(2), force: false };
    assert_eq!(request(&mut lab, 1, to_unknown), Err(RequestRefused::UnknownGroup(unknown)));
    assert_eq!(request(&mut lab, 1, move_to(3)), Err(RequestRefused::NotANode(v(3))));
    assert_eq!(request(&mut lab, 1, move_to(1)), Err(RequestRefused::AlreadyThere(g(), v(1))));
    let standby = AdminRequest::Standby { node: v(3), on: true };
    assert_eq!(request(&mut lab, 1, standby), Err(RequestRefused::NotANode(v(3))));
    lab.host(v(2)).interfaces_up = false;
    lab.run_ms(20);
    let refused = request(&mut lab, 1, move_to(2)).unwrap_err();
    assert!(matches!(&refused, RequestRefused::Ineligible { node, .. } if *node == v(2)));
    assert!(refused.to_string().contains("a VIP interface is down"), "{refused}");
}

#[test]
fn standby_empties_a_node_and_online_lets_it_serve_again() {
    let mut lab = serving();
    request(&mut lab, 1, AdminRequest::Standby { node: v(1), on: true }).unwrap();
    lab.until(50, "node 2 serves", |l| l.server() == Some(v(2)));
    assert_eq!(lab.state().groups[&g()].cause, Cause::Standby);
    lab.isolate(2, true);
    lab.run_ms(1_000);
    assert_eq!(lab.state().groups[&g()].owner, None, "a node on standby takes nothing");
    request(&mut lab, 3, AdminRequest::Standby { node: v(1), on: false }).unwrap();
    lab.until(50, "node 1 serves", |l| l.server() == Some(v(1)));
    lab.assert_safe();
}

#[test]
fn a_move_is_aborted_when_its_target_fails() {
    let mut lab = serving();
    let index = lab.log.len() as u64;
    request(&mut lab, 2, move_to(2)).unwrap();
    // The target fails before the move can make progress.
    lab.power_off(v(2));
    lab.until(1_000, "the arbiter leads", |l| l.leader() == Some(v(3)));
    lab.run_ms(3_000);
    let group = lab.state().groups[&g()].clone();
    assert_eq!((group.owner, group.epoch, group.movement), (Some(v(1)), 1, None), "since {index}");
    assert_eq!(lab.server(), Some(v(1)));
    lab.assert_safe();
}

#[test]
fn a_diverted_gate_opens_again_when_the_move_is_abandoned() {
    let mut lab = serving();
    let epoch = 1;
    let prepare = Entry::Prepare {
        group: g(),
        epoch,
        to: v(2),
        to_incarnation: 1,
        reason: MoveReason::Unspecified,
        forced: false,
    };
    let term = lab.term;
    lab.log.push((term, Some(prepare)));
    let movement = lab.log.len() as u64;
    lab.log.push((term, Some(Entry::Ready { group: g(), epoch, movement, to_incarnation: 1, steers: false })));
    lab.log.push((term, Some(Entry::Abandon { group: g(), epoch, movement, why: AbortReason::TimedOut })));
    // A late copy of the owner's entry must no longer move the group.
    lab.log.push((term, Some(Entry::Diverted { group: g(), epoch, movement, from_incarnation: 1, steers: false })));
    lab.run_ms(100);
    let group = lab.state().groups[&g()].clone();
    assert_eq!((group.owner, group.epoch, group.movement), (Some(v(1)), 1, None));
    assert_eq!(lab.server(), Some(v(1)));
    assert!(lab.recorded(1, &ClusterEvent::EntryRejected("other_movement")));
    lab.assert_safe();
}

#[test]
fn a_clean_shutdown_releases_all_groups() {
    let mut lab = serving();
    let now = lab.now;
    lab.host(v(1)).core.begin_shutdown(now);
    assert!(!lab.core(1).is_drained());
    lab.until(50, "drained", |l| l.core(1).is_drained());
    assert_eq!(lab.server(), Some(v(2)));
    assert_eq!(lab.state().groups[&g()].cause, Cause::Shutdown);
    lab.assert_safe();
}

#[test]
fn the_last_node_to_stop_becomes_idle_without_a_quorum() {
    let mut lab = serving();
    [2, 3].into_iter().for_each(|other| lab.power_off(v(other)));
    let now = lab.now;
    assert!(!lab.core(1).is_locally_idle());
    lab.host(v(1)).core.begin_shutdown(now);
    lab.until(50, "nothing runs", |l| l.core(1).is_locally_idle());
    lab.run_ms(2_000);
    assert!(!lab.core(1).is_drained(), "no quorum can commit the release");
}

#[test]
fn a_leader_that_stops_hands_over_first() {
    let mut lab = serving();
    let now = lab.now;
    lab.host(v(2)).core.begin_shutdown(now);
    lab.until(50, "the arbiter leads", |l| l.leader() == Some(v(3)));
    lab.run_ms(1);
    assert!(lab.core(2).is_drained());
    assert_eq!(lab.server(), Some(v(1)));
}

#[test]
fn preferences_decide_and_failback_is_off_unless_configured() {
    for failback in [false, true] {
        let web =
            GroupSettings { prefers: vec![(v(2), 10)], failback, stickiness: 5, ..GroupSettings::anywhere("web") };
        let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], vec![web], 0);
        lab.until(3_000, "node 2 serves", |l| l.server() == Some(v(2)));
        lab.run_ms(2_000);
        lab.isolate(2, true);
        lab.until(100, "node 1 serves", |l| l.server() == Some(v(1)));
        lab.isolate(2, false);
        lab.run_ms(10_000);
        assert_eq!(lab.server(), Some(if failback { v(2) } else { v(1) }));
        let why = lab.core(1).explain(&g()).unwrap().to_string();
        assert_eq!(why.contains("failback is disabled"), !failback, "{why}");
        lab.assert_safe();
    }
}

#[test]
fn several_groups_spread_over_the_nodes_and_move_in_one_conclusion() {
    let groups: Vec<_> = ["a", "b", "c", "d"].map(GroupSettings::anywhere).into();
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Node], groups, 0);
    lab.run_ms(4_000);
    let owned = |l: &Lab, id| l.state().owned(v(id));
    assert_eq!([owned(&lab, 1), owned(&lab, 2), owned(&lab, 3)].iter().sum::<usize>(), 4);
    assert!((1..=3).all(|i| owned(&lab, i) >= 1), "{:?}", lab.state());
    let before = lab.log.len();
    lab.power_off(v(1));
    lab.until(500, "all are served", |l| l.state().groups.values().all(|g| g.owner.is_some_and(|o| o != v(1))));
    let conclusions = lab.log[before..].iter().filter(|(_, e)| matches!(e, Some(Entry::Conclude { .. }))).count();
    assert_eq!(conclusions, 1);
    assert_eq!(owned(&lab, 2), 2);
    lab.assert_safe();
}

#[test]
fn a_better_node_is_waited_for_only_at_the_start() {
    let web = GroupSettings { prefers: vec![(v(2), 10)], ..GroupSettings::anywhere("web") };
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], vec![web], 0);
    lab.power_off(v(2));
    lab.run_ms(1_500);
    assert_eq!(lab.server(), None, "the preferred node may still come");
    lab.until(1_000, "node 1 serves", |l| l.server() == Some(v(1)));
    lab.assert_safe();
}

#[test]
fn a_leader_that_has_just_started_does_not_wait_for_the_node_that_has_failed() {
    let web = GroupSettings { prefers: vec![(v(1), 10)], ..GroupSettings::anywhere("web") };
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], vec![web], 0);
    lab.until(1_000, "node 1 serves", |l| l.server() == Some(v(1)));
    [1, 2].into_iter().for_each(|node| lab.host(v(node)).interfaces_up = false);
    lab.run_ms(200);
    lab.host(v(2)).interfaces_up = true;
    lab.until(500, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.assert_safe();
}
