//! Tests the order of gate changes, gate index, starts and stops, and which gates never reopen.

use super::*;
use crate::{
    command::DrainKind,
    entry::{AbortReason, Entry, MoveReason, Verdict},
    ids::MILLISECOND,
    ids::VoterId,
    message::AdminRequest,
    mutations::Mutations,
    test_bench::{A, ARBITER, B, Bench, formation, proposals, web},
};

fn gate(epoch: Epoch, open: bool) -> Command {
    role(epoch, if open { GateRole::Owner { steer: None } } else { GateRole::Closed })
}

fn role(epoch: Epoch, role: GateRole) -> Command {
    Command::SetGate { group: web(), epoch, role }
}

fn start(epoch: Epoch, cause: Cause) -> Command {
    Command::Start { group: web(), epoch, cause }
}

fn stop(epoch: Epoch) -> Command {
    Command::Stop { group: web(), epoch, keeps_connections: false }
}

fn group_commands(commands: Vec<Command>) -> Vec<Command> {
    let act = |c: &Command| {
        matches!(
            c,
            Command::SetGate { .. }
                | Command::SetGateIndex(_)
                | Command::Start { .. }
                | Command::Stop { .. }
                | Command::Receive { .. }
                | Command::Drain { .. }
        )
    };
    commands.into_iter().filter(act).collect()
}

fn lost(node: VoterId, last: Index, by: &[VoterId], epoch: Epoch, to: VoterId) -> Entry {
    let verdict = Verdict::Lost {
        moves: vec![(web(), epoch, Some(to))],
        cause: Cause::Unreachable,
        grace: Vec::new(),
        kept: Vec::new(),
    };
    Entry::Conclude { node, last, promised: by.iter().map(|v| (*v, 1)).collect(), verdict }
}

fn releases(commands: &[Command]) -> usize {
    proposals(commands).iter().filter(|e| matches!(e, Entry::Release { .. })).count()
}

#[test]
fn nothing_opens_before_the_own_barrier() {
    let mut bench = Bench::unstarted(A, Mutations::default());
    let mut all = formation().to_vec();
    let barrier = all.remove(1);
    bench.apply_all(&all);
    assert_eq!(group_commands(bench.settle()), [], "not even the gate index");
    let index = bench.apply(&barrier);
    assert_eq!(group_commands(bench.settle()), [Command::SetGateIndex(index), stop(0)]);
    bench.stopped(0);
    assert_eq!(group_commands(bench.settle()), [gate(1, true), start(1, Cause::Initial)]);

    let mut bench = Bench::unstarted(A, Mutations::for_simulation("skip_owner_barrier").unwrap());
    bench.apply_all(&all);
    let mut done = group_commands(bench.settle());
    bench.stopped(0);
    done.extend(group_commands(bench.settle()));
    assert!(done.contains(&gate(1, true)), "without the rule it does: {done:?}");
}

#[test]
fn the_new_owner_opens_in_the_step_after_the_entry() {
    let mut bench = Bench::new(B);
    let index = bench.apply(&lost(A, 0, &[B, ARBITER], 1, B));
    assert_eq!(
        group_commands(bench.step()),
        [gate(2, true), Command::SetGateIndex(index), start(2, Cause::Unreachable)]
    );
}

#[test]
fn a_regained_group_is_stopped_before_it_starts() {
    let mut bench = Bench::new(A);
    bench.core.on_started(bench.now, &web(), 1);
    bench.apply(&lost(A, 0, &[B, ARBITER], 1, B));
    let index = bench.apply(&lost(B, 0, &[A, ARBITER], 2, A));
    let stop = Command::Stop { group: web(), epoch: 1, keeps_connections: true };
    assert_eq!(group_commands(bench.settle()), [gate(1, false), Command::SetGateIndex(index), stop]);
    bench.stopped(7);
    bench.core.on_started(bench.now, &web(), 1);
    assert_eq!(group_commands(bench.settle()), [], "reports about something else");
    bench.stopped(1);
    assert_eq!(group_commands(bench.settle()), [gate(3, true), start(3, Cause::Unreachable)]);
}

#[test]
fn a_released_epoch_stays_closed_while_the_release_is_in_flight() {
    let mut bench = Bench::new(A);
    bench.view.interfaces_up = false;
    let commands = bench.settle();
    assert_eq!(group_commands(commands.clone()), [gate(1, false), stop(1)]);
    assert_eq!(releases(&commands), 1);
    bench.view.interfaces_up = true;
    bench.stopped(1);
    let later = bench.pass_ms(500);
    assert_eq!(group_commands(later.clone()), []);
    assert_eq!(releases(&later), 0, "the first one is still in flight");
    bench.apply(&proposals(&commands)[0]);
    bench.apply(&Entry::Assign { group: web(), epoch: 1, to: A, cause: Cause::InterfaceDown });
    assert!(group_commands(bench.settle()).contains(&gate(2, true)));

    let mut bench = Bench::with(A, Mutations::for_simulation("reopen_released").unwrap());
    bench.view.interfaces_up = false;
    bench.settle();
    bench.view.interfaces_up = true;
    bench.stopped(1);
    assert!(group_commands(bench.settle()).contains(&gate(1, true)), "without the rule it opens");

    let mut bench = Bench::with(A, Mutations::for_simulation("skip_release_close").unwrap());
    bench.view.interfaces_up = false;
    let commands = bench.settle();
    assert_eq!(
        (group_commands(commands.clone()), releases(&commands)),
        (vec![stop(1)], 1),
        "without the rule it stays open"
    );
}

#[test]
fn a_failure_is_released_and_refused_for_a_while() {
    let mut bench = Bench::new(A);
    bench.core.on_start_failed(bench.now, &web(), 9);
    assert_eq!(group_commands(bench.settle()), [], "a report about something else");
    bench.core.on_start_failed(bench.now, &web(), 1);
    let commands = bench.settle();
    let (node, incarnation, reason) = (A, 1, Cause::Resource);
    assert_eq!(
        proposals(&commands),
        [Entry::Release { group: web(), epoch: 1, node, incarnation, reason, grace: false }]
    );
    bench.apply(&proposals(&commands)[0]);
    bench.stopped(1);
    bench.settle();
    let refuses = |b: &Bench| b.core.explain(&web()).unwrap().candidates[0].ineligible.clone();
    let why = crate::placement::Ineligibility::Refuses;
    assert_eq!(refuses(&bench), [why]);
    bench.pass_ms(crate::settings::FAILURE_EXPIRES / MILLISECOND);
    assert_eq!(refuses(&bench), []);
}

#[test]
fn the_gate_closes_before_diverted_and_only_for_a_reachable_target() {
    let mut bench = Bench::new(A);
    let movement = bench.apply(&Entry::Prepare {
        group: web(),
        epoch: 1,
        to: B,
        to_incarnation: 1,
        reason: MoveReason::Unspecified,
        forced: false,
    });
    assert!(!group_commands(bench.settle()).contains(&gate(1, false)));
    bench.sending.remove(&B);
    bench.pass_ms(30);
    let ready = Entry::Ready { group: web(), epoch: 1, movement, to_incarnation: 1, steers: false };
    bench.apply(&ready);
    assert!(!group_commands(bench.settle()).contains(&gate(1, false)));
    bench.sending.insert(B);
    bench.pass_ms(1);
    let commands = bench.settle();
    assert_eq!(group_commands(commands.clone()), [gate(1, false)]);
    let diverted = Entry::Diverted { group: web(), epoch: 1, movement, from_incarnation: 1, steers: false };
    assert_eq!(proposals(&commands), std::slice::from_ref(&diverted));
    // The gate stays closed although the target becomes unreachable, because the entry may be in
    // flight.
    bench.sending.remove(&B);
    assert!(!group_commands(bench.pass_ms(100)).contains(&gate(1, true)));
    let mut moved = Bench::new(B);
    for entry in [
        Entry::Prepare {
            group: web(),
            epoch: 1,
            to: B,
            to_incarnation: 1,
            reason: MoveReason::Unspecified,
            forced: false,
        },
        ready,
        diverted,
    ] {
        moved.apply(&entry);
    }
    assert!(
        group_commands(moved.settle()).contains(&gate(2, true)),
        "a node that applies all steps together still opens its gate"
    );
    bench.apply(&Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::TimedOut });
    assert!(group_commands(bench.settle()).contains(&gate(1, true)));
}

#[test]
fn an_earlier_incarnations_move_does_not_close_the_gate() {
    let mut bench = Bench::unstarted(A, Mutations::default());
    let all = formation();
    bench.apply_all(&[all[0].clone(), all[2].clone(), all[3].clone()]);
    bench.apply(&Entry::Barrier { voter: VoterId(2), incarnation: 2 });
    bench.apply(&all[4]);
    let movement = bench.apply(&Entry::Prepare {
        group: web(),
        epoch: 1,
        to: B,
        to_incarnation: 2,
        reason: MoveReason::Unspecified,
        forced: false,
    });
    bench.apply(&Entry::Ready { group: web(), epoch: 1, movement, to_incarnation: 2, steers: false });
    bench.pass_ms(10);
    bench.apply(&all[1]);
    bench.settle();
    bench.stopped(0);
    let commands = bench.settle();
    assert!(group_commands(commands.clone()).contains(&gate(1, true)));
    assert!(!proposals(&commands).iter().any(|e| matches!(e, Entry::Diverted { .. })));
}

#[test]
fn a_node_that_may_not_run_a_group_releases_it() {
    let settings = Bench::new(A).core.settings().clone();
    let mut bench = Bench::of(crate::settings::Settings { groups: vec![], ..settings });
    bench.apply_all(&formation());
    let commands = bench.settle();
    assert_eq!(releases(&commands), 1);
    assert_eq!(group_commands(commands), [Command::SetGateIndex(5)]);
}

pub(crate) fn prepared(steers: bool) -> [Entry; 2] {
    [
        Entry::Prepare {
            group: web(),
            epoch: 1,
            to: B,
            to_incarnation: 1,
            reason: MoveReason::Unspecified,
            forced: false,
        },
        Entry::Ready { group: web(), epoch: 1, movement: 6, to_incarnation: 1, steers },
    ]
}

pub(crate) fn diverted(steers: bool) -> Entry {
    Entry::Diverted { group: web(), epoch: 1, movement: 6, from_incarnation: 1, steers }
}

#[test]
fn the_owner_forwards_from_before_diverted_until_its_flows_have_ended() {
    let mut bench = Bench::new(A);
    bench.view.steers = B.bit();
    bench.core.on_started(bench.now, &web(), 1);
    bench.apply_all(&prepared(true));
    let commands = bench.settle();
    assert!(group_commands(commands.clone()).contains(&role(1, GateRole::Drain { to: B })), "{commands:?}");
    assert_eq!(proposals(&commands), [diverted(true)]);
    bench.apply(&diverted(true));
    assert!(group_commands(bench.settle()).contains(&Command::Drain {
        group: web(),
        epoch: 1,
        kind: DrainKind::Bounded
    }));
    assert_eq!(group_commands(bench.pass_ms(3_000)), [], "the drain continues until the flows end");
    let summary = DrainSummary { kept: 3, ..DrainSummary::default() };
    bench.core.on_drained(bench.now, &web(), 1, summary);
    let drained = Entry::Drained { group: web(), epoch: 2, node: A, summary: Some(summary) };
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&drained));
    bench.apply(&drained);
    let group_commands = group_commands(bench.settle());
    assert!(group_commands.contains(&gate(1, false)) && group_commands.contains(&stop(1)), "{group_commands:?}");
}

#[test]
fn without_steering_the_gate_closes_and_nothing_drains() {
    for (ready, view) in [(false, B.bit()), (true, 0)] {
        let mut bench = Bench::new(A);
        bench.view.steers = view;
        bench.apply_all(&prepared(ready));
        let commands = bench.settle();
        assert!(group_commands(commands.clone()).contains(&gate(1, false)));
        assert_eq!(proposals(&commands), [diverted(false)]);
        bench.apply(&diverted(false));
        assert_eq!(bench.core.state().groups[&web()].drain, None);
        assert!(group_commands(bench.settle()).contains(&stop(1)));
    }
}

#[test]
fn the_target_prepares_before_ready_and_steers_during_the_drain() {
    let mut bench = Bench::new(B);
    bench.view.steers = A.bit();
    let [prepare, ready] = prepared(true);
    let movement = bench.apply(&prepare);
    let commands = bench.settle();
    assert!(proposals(&commands).is_empty(), "not before its resources can receive");
    let acts_now = group_commands(commands);
    assert!(acts_now.contains(&role(1, GateRole::Receive { from: A })), "{acts_now:?}");
    assert!(acts_now.contains(&Command::Receive { group: web(), movement }));
    bench.core.on_received(bench.now, &web(), movement);
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&ready));
    bench.apply(&ready);
    bench.settle();
    bench.apply(&diverted(true));
    let acts_then = group_commands(bench.settle());
    assert!(acts_then.contains(&role(2, GateRole::Owner { steer: Some(A) })), "{acts_then:?}");
    assert!(acts_then.contains(&start(2, Cause::Request)) && !acts_then.contains(&stop(1)));
    bench.core.on_started(bench.now, &web(), 2);
    bench.apply(&Entry::Drained { group: web(), epoch: 2, node: A, summary: None });
    assert_eq!(group_commands(bench.settle())[0], gate(2, true), "nothing is steered any more");
}

#[test]
fn a_target_that_cannot_receive_refuses_and_stops_what_it_prepared() {
    let mut bench = Bench::new(B);
    bench.view.steers = A.bit();
    let movement = bench.apply(&prepared(true)[0]);
    bench.settle();
    bench.core.on_receive_failed(
        bench.now,
        &web(),
        movement,
        crate::command::ReceiveFailure::Unready("no back end is up".to_owned()),
    );
    let commands = bench.settle();
    assert!(group_commands(commands.clone()).contains(&stop(0)));
    // The target is also the leader, and aborts the move.
    assert_eq!(
        proposals(&commands),
        [Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::Ineligible }]
    );
    let request = AdminRequest::Move { group: web(), to: B, force: false };
    assert!(bench.core.check_request(bench.now, &request).unwrap_err().to_string().contains("already being moved"));
    bench.apply(&Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::TimedOut });
    bench.settle();
    let refused = bench.core.check_request(bench.now, &request).unwrap_err().to_string();
    assert!(refused.contains("the node is not ready: no back end is up"), "{refused}");
    // An ordinary readiness check finds nothing wrong, because a move has stricter requirements.
    bench.core.on_conditions(bench.now, "readiness", Vec::new());
    bench.settle();
    let refused = bench.core.check_request(bench.now, &request).unwrap_err().to_string();
    assert!(refused.contains("the node is not ready: no back end is up"), "{refused}");
    bench.stopped(0);
    assert!(!group_commands(bench.pass_ms(1_000)).contains(&Command::Receive { group: web(), movement }));
}

#[test]
fn a_target_that_timed_out_still_reports_the_reason() {
    let mut bench = Bench::new(B);
    bench.view.steers = A.bit();
    let movement = bench.apply(&prepared(true)[0]);
    bench.settle();
    bench.apply(&Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::TimedOut });
    assert!(group_commands(bench.settle()).contains(&stop(0)));
    bench.core.on_receive_failed(
        bench.now,
        &web(),
        movement,
        crate::command::ReceiveFailure::Unready("stick tables are still being learnt".to_owned()),
    );
    bench.settle();
    let request = AdminRequest::Move { group: web(), to: B, force: false };
    let refused = bench.core.check_request(bench.now, &request).unwrap_err().to_string();
    assert!(refused.contains("the node is not ready: stick tables are still being learnt"), "{refused}");
}

#[test]
fn a_draining_group_that_returns_is_not_stopped() {
    let draining = || {
        let mut bench = Bench::new(A);
        bench.view.steers = B.bit();
        bench.core.on_started(bench.now, &web(), 1);
        bench.apply_all(&prepared(true));
        bench.settle();
        bench.apply(&diverted(true));
        bench.settle();
        bench
    };
    // The new owner fails.
    let mut bench = draining();
    bench.apply(&lost(B, 0, &[A, ARBITER], 2, A));
    let acts_now = group_commands(bench.settle());
    assert!(acts_now.contains(&gate(3, true)) && acts_now.contains(&start(3, Cause::Unreachable)), "{acts_now:?}");
    assert!(!acts_now.contains(&stop(1)));
    // The group is moved back.
    let mut bench = draining();
    let movement = bench.apply(&Entry::Prepare {
        group: web(),
        epoch: 2,
        to: A,
        to_incarnation: 1,
        reason: MoveReason::Unspecified,
        forced: false,
    });
    let acts_now = group_commands(bench.settle());
    assert!(acts_now.contains(&role(2, GateRole::Receive { from: B })), "{acts_now:?}");
    bench.core.on_received(bench.now, &web(), movement);
    bench.settle();
    bench.apply(&Entry::Abandon { group: web(), epoch: 2, movement, why: AbortReason::TimedOut });
    let acts_now = group_commands(bench.settle());
    assert!(acts_now.contains(&role(1, GateRole::Drain { to: B })), "the drain resumes after the abort: {acts_now:?}");
    assert!(
        acts_now.contains(&Command::Drain { group: web(), epoch: 1, kind: DrainKind::Bounded })
            && !acts_now.contains(&stop(1))
    );
}

#[test]
fn a_restarted_agent_ends_the_drain_of_its_predecessor() {
    let mut bench = Bench::unstarted(A, Mutations::default());
    bench.view.steers = B.bit();
    bench.apply_all(&formation());
    bench.apply_all(&prepared(true));
    bench.apply(&diverted(true));
    bench.settle();
    bench.stopped(0);
    assert_eq!(proposals(&bench.settle()), [Entry::Drained { group: web(), epoch: 2, node: A, summary: None }]);
}

/// Returns voter 1 in its second incarnation, with an adopted gate and the log up to just before
/// its barrier.
fn adopting(role: GateRole, epoch: Epoch, log: &[Entry]) -> Bench {
    let plain = Bench::unstarted(A, Mutations::default()).core.settings().clone();
    let adopted = [(web(), (epoch, role))].into();
    let mut bench = Bench::of(crate::settings::Settings { incarnation: 2, adopted, ..plain });
    bench.view.steers = B.bit();
    bench.apply_all(&formation());
    bench.apply_all(log);
    assert_eq!(group_commands(bench.settle()), [], "no command precedes the barrier");
    bench
}

fn barrier(bench: &mut Bench) -> Vec<Command> {
    bench.apply(&Entry::Barrier { voter: A, incarnation: 2 });
    group_commands(bench.settle())
}

#[test]
fn an_adopted_owner_gate_stays_open() {
    let mut bench = adopting(GateRole::Owner { steer: None }, 1, &[]);
    assert_eq!(barrier(&mut bench), [Command::SetGateIndex(6), start(1, Cause::Initial)]);
    bench.core.on_started(bench.now, &web(), 1);
    assert_eq!(group_commands(bench.pass_ms(500)), []);
    // The previous incarnation was about to divert a planned move. The gate reopens.
    let mut bench = adopting(GateRole::Drain { to: B }, 1, &prepared(true));
    let group_commands = barrier(&mut bench);
    assert!(
        group_commands.starts_with(&[gate(1, true)]) && group_commands.contains(&start(1, Cause::Initial)),
        "{group_commands:?}"
    );
    assert!(!group_commands.contains(&stop(0)));
}

#[test]
fn an_adopted_drain_continues_while_the_log_records_it() {
    let moved = |more: &[Entry]| [&prepared(true)[..], &[diverted(true)], more].concat();
    let mut bench = adopting(GateRole::Drain { to: B }, 1, &moved(&[]));
    assert_eq!(
        barrier(&mut bench),
        [Command::SetGateIndex(9), Command::Drain { group: web(), epoch: 1, kind: DrainKind::Bounded }]
    );
    let over = Entry::Drained { group: web(), epoch: 2, node: A, summary: None };
    let mut bench = adopting(GateRole::Drain { to: B }, 1, &moved(&[over]));
    assert_eq!(barrier(&mut bench), [gate(1, false), Command::SetGateIndex(10), stop(0)]);
}

#[test]
fn a_stale_adopted_gate_is_closed_before_the_group_is_stopped() {
    // The node was concluded lost while it restarted, and B owns the group.
    let lost = lost(A, 0, &[B, ARBITER], 1, B);
    let mut bench = adopting(GateRole::Owner { steer: None }, 1, &[lost]);
    assert_eq!(barrier(&mut bench), [gate(1, false), Command::SetGateIndex(7), stop(0)]);
    let mut bench = adopting(GateRole::Receive { from: B }, 1, &[]);
    assert!(barrier(&mut bench).starts_with(&[gate(1, false)]));
    // The restart helper exited too early. The driver has closed the gates, and this is an ordinary
    // start.
    let mut bench = adopting(GateRole::Owner { steer: None }, 1, &[]);
    bench.core.forget_adopted(bench.now);
    assert_eq!(barrier(&mut bench), [Command::SetGateIndex(6), stop(0)]);
}

#[test]
fn a_restart_hands_over_the_leadership_and_keeps_the_groups() {
    let mut bench = Bench::new(A);
    bench.core.begin_restart(bench.now);
    let commands = bench.settle();
    assert_eq!((releases(&commands), group_commands(commands)), (0, vec![]));
    assert!(bench.core.may_restart() && !bench.core.is_drained());
    let mut bench = Bench::new(B);
    bench.core.begin_restart(bench.now);
    assert!(!bench.core.may_restart(), "it leads");
    bench.settle();
    bench.pass_ms(1_100);
    assert!(bench.core.may_restart(), "the handover has timed out");
}
