//! Tests a voter's side of a round, rule by rule, and that disabling each rule has a visible
//! effect.

use super::*;
use crate::{
    entry::{Cause, Entry, Verdict},
    ids::MILLISECOND,
    mutations::Mutations,
    test_bench::{A, ARBITER, B, Bench, formation, messages, web},
};

const ALIVE: Verdict = Verdict::Alive;

fn request_promise(bench: &mut Bench, last: Index) {
    let now = bench.now;
    bench.core.on_message(now, B, Message::RequestPromise { node: A, last });
}

fn promise(last: Index) -> (VoterId, Message) {
    (B, Message::Promise { node: A, last, incarnation: 1 })
}

fn conclude_alive(bench: &mut Bench, last: Index) -> Index {
    bench.apply(&Entry::Conclude { node: A, last, promised: vec![], verdict: ALIVE })
}

fn hold(bench: &Bench) -> u64 {
    bench.core.settings().timing.hold_ns() / MILLISECOND + 1
}

fn mutated(name: &str) -> Bench {
    Bench::with(ARBITER, Mutations::for_simulation(name).unwrap())
}

#[test]
fn floors_are_infinite_until_the_own_barrier_and_the_conclusion_after_it() {
    let mut bench = Bench::unstarted(ARBITER, Mutations::default());
    let entries = formation();
    for entry in &entries[..3] {
        bench.apply(entry);
    }
    let concluded = conclude_alive(&mut bench, 0);
    bench.peer(A).floor = 0;
    bench.settle();
    assert_eq!(bench.peer(A).floor, Index::MAX);
    bench.apply(&entries[3]);
    bench.settle();
    assert_eq!(bench.peer(A).floor, concluded);
    assert_eq!(bench.peer(B).floor, 0, "there was no conclusion about it");
}

#[test]
fn the_floor_goes_up_first_and_the_hold_counts_from_the_r_read_after_it() {
    let mut bench = Bench::new(ARBITER);
    request_promise(&mut bench, 0);
    let commands = bench.step();
    assert!(commands.contains(&Command::SetFloor { peer: A, floor: Index::MAX }));
    assert_eq!(messages(&commands), []);
    // The last acknowledgment was sent while the floor was being raised.
    bench.now += MILLISECOND;
    let r = bench.now;
    bench.peer(A).floor = Index::MAX;
    bench.peer(A).last_acknowledged = r;
    let end = r + bench.core.settings().timing.hold_ns();
    bench.sending.remove(&A);
    for (at, sent) in [(end - 1, vec![]), (end, vec![promise(0)])] {
        bench.now = at;
        assert_eq!(messages(&bench.step()), sent);
    }
}

#[test]
fn nothing_is_promised_while_the_view_does_not_show_the_floor() {
    let mut bench = Bench::new(ARBITER);
    request_promise(&mut bench, 0);
    bench.now += 1_000 * MILLISECOND;
    for _ in 0..3 {
        let commands = bench.step();
        assert!(commands.contains(&Command::SetFloor { peer: A, floor: Index::MAX }));
        assert_eq!(messages(&commands), []);
    }
}

#[test]
fn a_request_after_the_hold_is_answered_immediately_each_time() {
    let mut bench = Bench::new(ARBITER);
    bench.sending.remove(&A);
    bench.pass_ms(100);
    for _ in 0..2 {
        request_promise(&mut bench, 0);
        assert_eq!(messages(&bench.settle()), [promise(0)]);
    }
    assert_eq!(messages(&bench.pass_ms(100)), [], "only when asked");
}

#[test]
fn a_request_for_another_round_is_not_answered_until_it_matches() {
    let mut bench = Bench::new(ARBITER);
    bench.sending.remove(&A);
    bench.pass_ms(100);
    let index = bench.core.state().applied + 1;
    request_promise(&mut bench, index);
    assert_eq!(messages(&bench.settle()), []);
    assert_eq!(bench.peer(A).floor, 0);
    assert_eq!(conclude_alive(&mut bench, 0), index);
    bench.settle();
    let wait = hold(&bench);
    assert_eq!(messages(&bench.pass_ms(wait)), [promise(index)]);
    // A request for a round that has already ended is never answered.
    conclude_alive(&mut bench, index);
    request_promise(&mut bench, 0);
    request_promise(&mut bench, index);
    bench.settle();
    assert_eq!(messages(&bench.pass_ms(wait)), []);
}

#[test]
fn a_promise_lasts_until_the_conclusion_sets_the_new_floor() {
    let mut bench = Bench::new(ARBITER);
    request_promise(&mut bench, 0);
    bench.settle();
    bench.pass_ms(1_000);
    assert_eq!(bench.peer(A).floor, Index::MAX);
    let promised = vec![(B, 1), (ARBITER, 1)];
    let verdict = Verdict::Lost {
        moves: vec![(web(), 1, Some(B))],
        cause: Cause::Unreachable,
        grace: Vec::new(),
        kept: Vec::new(),
    };
    let index = bench.apply(&Entry::Conclude { node: A, last: 0, promised, verdict });
    bench.settle();
    assert_eq!(bench.peer(A).floor, index);
}

#[test]
fn each_stall_delays_a_promise_by_its_own_length() {
    let mut bench = Bench::new(ARBITER);
    bench.sending.remove(&A);
    request_promise(&mut bench, 0);
    bench.settle();
    for _ in 0..5 {
        assert_eq!(messages(&bench.pass_ms(1)), []);
        bench.now += 40 * crate::ids::MILLISECOND;
        bench.view.stalls.total += 40 * crate::ids::MILLISECOND;
        bench.view.stalls.last_end = bench.now;
    }
    let remaining = hold(&bench) - 5;
    assert_eq!(messages(&bench.pass_ms(remaining - 2)), []);
    assert_eq!(messages(&bench.pass_ms(2)), [promise(0)]);
}

#[test]
fn an_unobserved_clock_and_a_late_barrier_restart_the_hold() {
    let mut bench = Bench::new(ARBITER);
    bench.sending.remove(&A);
    bench.pass_ms(100);
    bench.view.stalls.observing_since = bench.now;
    request_promise(&mut bench, 0);
    assert_eq!(messages(&bench.settle()), []);
    let wait = hold(&bench);
    assert_eq!(messages(&bench.pass_ms(wait)), [promise(0)]);

    // After a restart, R is unknown. An earlier incarnation may have acknowledged until just
    // before.
    let mut bench = Bench::unstarted(ARBITER, Mutations::default());
    bench.sending.clear();
    bench.pass_ms(100);
    bench.apply_all(&formation());
    request_promise(&mut bench, 0);
    assert_eq!(messages(&bench.settle()), []);
    assert_eq!(messages(&bench.pass_ms(wait - 2)), []);
    assert_eq!(messages(&bench.pass_ms(2)), [promise(0)]);
}

#[test]
fn nobody_promises_before_the_own_barrier_or_about_itself() {
    let mut bench = Bench::unstarted(ARBITER, Mutations::default());
    bench.sending.clear();
    bench.apply_all(&formation()[..3]);
    request_promise(&mut bench, 0);
    bench.settle();
    assert_eq!(messages(&bench.pass_ms(1_000)), []);
    let mut bench = Bench::new(A);
    request_promise(&mut bench, 0);
    bench.settle();
    assert_eq!(messages(&bench.pass_ms(1_000)), []);
}

#[test]
fn each_mutation_changes_the_behavior() {
    let mut bench = mutated("skip_hold");
    request_promise(&mut bench, 0);
    assert_eq!(messages(&bench.settle()), [promise(0)], "although it was acknowledged a moment ago");

    let mut bench = mutated("skip_floor_raise");
    request_promise(&mut bench, 0);
    bench.sending.clear();
    bench.settle();
    let wait = hold(&bench);
    assert_eq!(messages(&bench.pass_ms(wait)), [promise(0)]);
    assert_eq!(bench.peer(A).floor, 0);

    let mut bench = mutated("skip_reread");
    bench.sending.clear();
    bench.pass_ms(100);
    request_promise(&mut bench, 0);
    bench.step();
    let now = bench.now;
    *bench.peer(A) = crate::view::PeerView { floor: Index::MAX, last_acknowledged: now, ..*bench.peer(A) };
    assert_eq!(messages(&bench.step()), [promise(0)], "although it acknowledged while the floor went up");

    let mut bench = mutated("skip_conclusion_floor");
    conclude_alive(&mut bench, 0);
    bench.settle();
    assert_eq!(bench.peer(A).floor, 0);

    let all = formation();
    let mut bench = Bench::unstarted(ARBITER, Mutations::for_simulation("floor_zero_after_restart").unwrap());
    bench.apply_all(&all[..3]);
    bench.settle();
    assert_eq!(bench.peer(A).floor, 0);

    let mut bench = Bench::unstarted(ARBITER, Mutations::for_simulation("skip_barrier").unwrap());
    bench.sending.clear();
    bench.apply_all(&all[..3]);
    bench.pass_ms(100);
    request_promise(&mut bench, 0);
    assert_eq!(messages(&bench.settle()), [promise(0)]);

    let mut bench = Bench::unstarted(ARBITER, Mutations::for_simulation("skip_hold_after_barrier").unwrap());
    bench.sending.clear();
    bench.apply_all(&all);
    request_promise(&mut bench, 0);
    assert_eq!(messages(&bench.settle()), [promise(0)]);
}

#[test]
fn clock_gain_does_not_count_toward_the_hold() {
    for (name, trusts) in [(None, false), (Some("trust_clock"), true)] {
        let mut bench = name.map_or_else(|| Bench::new(ARBITER), mutated);
        request_promise(&mut bench, 0);
        bench.settle();
        let end = bench.now + bench.core.settings().timing.hold_ns();
        bench.peer(A).last_acknowledged = bench.now;
        bench.view.clock_gain = 3 * MILLISECOND;
        (bench.now, bench.view.now) = (end + 5 * MILLISECOND, end + 2 * MILLISECOND);
        // The step runs late, and the clock's gain after the view is unknown.
        let commands = bench.core.step(bench.now, &bench.view);
        assert_eq!(messages(&commands).contains(&promise(0)), trusts);
        if !trusts {
            assert_eq!(bench.core.next_deadline(), Some(bench.now + 1));
            assert_eq!(messages(&bench.step()), [promise(0)]);
        }
    }
}
