//! B is the leader. A owns `db`, which waits for 3 s, and `web`, which does not.

use super::*;
use crate::{
    entry::{Cause, Entry},
    message::{Message, Report},
    settings::{GroupSettings, Settings},
    test_bench::{A, ARBITER, B, Bench, messages, proposals, web},
};

fn db() -> GroupId {
    GroupId::new("db")
}

fn cluster(report: impl FnOnce(&mut Report)) -> Bench {
    let groups = vec![
        GroupSettings { failover_delay: 3_000 * MILLISECOND, ..GroupSettings::anywhere("db") },
        GroupSettings { connection_grace: 3_000 * MILLISECOND, ..GroupSettings::anywhere("web") },
    ];
    let mut bench = Bench::formed(Settings { groups, ..Bench::new(B).core.settings().clone() });
    bench.core.on_stopped(bench.now, &db(), 0);
    bench.apply(&Entry::Assign { group: db(), epoch: 0, to: A, cause: Cause::Initial });
    bench.report(A, |it| {
        it.steers = B.bit();
        report(it);
    });
    run(&mut bench, true, 2_000);
    bench
}

fn physical() -> Bench {
    cluster(|report| report.separate_links = 0b11)
}

/// Lets time pass with an arbiter that promises, and returns whether A still owns `db`.
fn run(bench: &mut Bench, is_owner_up: bool, ms: u64) -> bool {
    bench.sending = if is_owner_up { [A, ARBITER].into() } else { [ARBITER].into() };
    for _ in 0..ms {
        bench.report(ARBITER, |report| report.unreachable = if is_owner_up { 0 } else { A.bit() });
        let commands = bench.pass_ms(1);
        for (_, message) in messages(&commands) {
            if let Message::RequestPromise { node, last } = message {
                bench.core.on_message(bench.now, ARBITER, Message::Promise { node, last, incarnation: 1 });
            }
        }
        bench.apply_all(&proposals(&commands));
    }
    bench.core.state().groups[&db()].owner == Some(A)
}

fn has_grace(bench: &Bench) -> bool {
    bench.core.state().groups[&web()].grace.is_some()
}

#[test]
fn the_stateless_group_moves_at_once_and_the_other_after_its_delay() {
    let mut bench = cluster(|_| {});
    assert!(run(&mut bench, false, 30));
    assert_eq!(bench.core.state().groups[&web()].owner, Some(B));
    assert_eq!(bench.core.groups_waiting_for(A), [db()]);
    assert!(run(&mut bench, false, 2_960));
    assert!(!run(&mut bench, false, 20));
}

#[test]
fn an_owner_that_returns_keeps_its_epoch_and_gets_time_to_catch_up() {
    let mut bench = cluster(|_| {});
    run(&mut bench, false, 2_900);
    bench.peer(A).gate_index = 0;
    bench.peer(A).holds_lease = false;
    assert!(run(&mut bench, true, 500));
    assert_eq!(bench.core.groups_waiting_for(A), [db()]);
    bench.peer(A).gate_index = 100;
    bench.peer(A).holds_lease = true;
    assert!(run(&mut bench, true, 1_500) && run(&mut bench, false, 2_900) && run(&mut bench, true, 9_000));
    assert_eq!(bench.core.state().groups[&db()].epoch, 1);
}

#[test]
fn an_owner_that_returns_only_for_moments_loses_the_group() {
    let mut bench = cluster(|_| {});
    assert!(run(&mut bench, false, 2_000) && run(&mut bench, true, 100));
    assert!(!run(&mut bench, false, 1_100));
}

#[test]
fn a_hung_agent_gets_the_delay_and_no_more() {
    let mut bench = cluster(|_| {});
    bench.hung.insert(A);
    assert!(run(&mut bench, true, 2_900));
    assert!(!run(&mut bench, true, 200));
}

#[test]
fn a_member_that_could_not_read_a_partial_conclusion_disables_the_delay() {
    assert!(!run(&mut cluster(|report| report.protocol = Protocol::OPERATIONS), false, 30));
}

#[test]
fn evidence_of_a_crash_ends_the_delay_and_the_grace_period() {
    let mut panicked = cluster(|_| {});
    panicked.peer(A).panicked_at = panicked.now;
    let stopping = cluster(|report| report.stopped = A.bit());
    let powered_off = cluster(|report| report.kept_off = A.bit());
    for (number, mut bench) in [panicked, stopping, powered_off].into_iter().enumerate() {
        assert!(!run(&mut bench, false, 30) && !has_grace(&bench), "case {number}");
    }
}

#[test]
fn silence_on_separate_links_shortens_the_grace_period_but_not_to_zero() {
    let mut bench = physical();
    assert!(run(&mut bench, false, 550) && has_grace(&bench));
    assert!(!run(&mut bench, false, 300) && !has_grace(&bench));
}

#[test]
fn an_agent_that_has_exited_ends_only_the_delay_and_a_stopped_one_nothing() {
    for has_exited in [true, false] {
        let mut bench = physical();
        bench.peer(A).lease_basis = bench.now + 20 * MILLISECOND;
        bench.peer(A).hung_up_at = if has_exited { bench.now } else { 0 };
        assert_eq!(run(&mut bench, false, 30), !has_exited);
        assert!(has_grace(&bench));
    }
}

#[test]
fn misleading_evidence_ends_nothing() {
    let one_port = cluster(|report| report.separate_links = 0b01);
    let mut one_link_was_down = physical();
    one_link_was_down.peer(A).last_seen_on_link[1] -= 500 * MILLISECOND;
    let mut forged_panic = cluster(|_| {});
    forged_panic.peer(A).panicked_at = forged_panic.now - 1_500 * MILLISECOND;
    let mut shared_switch = physical();
    let lease_end = std::mem::replace(&mut shared_switch.view.lease_end, shared_switch.now);
    run(&mut shared_switch, false, 18);
    shared_switch.view.lease_end = lease_end;
    for (number, mut bench) in [one_port, one_link_was_down, forged_panic, shared_switch].into_iter().enumerate() {
        assert!(run(&mut bench, false, 800) && has_grace(&bench), "case {number}");
    }
}

#[test]
fn silence_is_no_evidence_about_a_node_that_has_returned_from_one() {
    let mut bench = physical();
    run(&mut bench, false, 800);
    assert!(bench.core.crash_evidence(A).is_some());
    run(&mut bench, true, 5_000);
    run(&mut bench, false, 800);
    assert_eq!(bench.core.crash_evidence(A), None);
}

#[test]
fn silence_does_not_shorten_an_explicit_grace_period() {
    let mut bench = physical();
    let mut groups = bench.core.settings().groups.clone();
    groups[1].is_grace_explicit = true;
    bench.core.reconfigure(bench.now, groups);
    run(&mut bench, false, 800);
    assert!(has_grace(&bench));
}
