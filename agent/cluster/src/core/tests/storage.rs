//! One core whose group has storage: when it starts, whom it has fenced, what it says, and what the log answers.

use crate::{
    command::{Command, Fact},
    core::{GroupSettings, OrderRefused, Settings},
    entry::{Cause, Entry, StorageEntry, Tenure, Verdict, Voucher, Writer},
    ids::{Epoch, Index, MILLISECOND, VoterId},
    message::Order,
    mutations::Mutations,
    placement::Unfit,
    protocol::Protocol,
    refusal::Refusal,
    storage_questions::{Ask, AskRefused},
    storage_right::StorageRight,
    test_bench::{A, ARBITER, B, Bench, formation, proposals, web},
};

/// A core of `me` in a cluster whose group has storage: A owns it and has started it at epoch 1 (entry 5), and the log says that it
/// has storage (entry 6).
fn stored(me: VoterId) -> Bench {
    stored_as(me, db())
}

fn stored_as(me: VoterId, group: GroupSettings) -> Bench {
    let mut bench = Bench::unstarted(me, Mutations::default());
    bench = Bench::of(Settings { groups: vec![group], ..bench.core.settings().clone() });
    bench.apply_all(&formation());
    bench.apply(&held(1, true));
    bench.pass_ms(100);
    for from in [A, B, ARBITER].into_iter().filter(|v| *v != me) {
        bench.report(from, |_| {});
    }
    bench.settle();
    bench.stopped(0);
    bench.settle();
    if me == A {
        bench.core.on_started(bench.now, &web(), 1);
        bench.settle();
    }
    bench
}

/// The group's settings: it has storage.
fn db() -> GroupSettings {
    GroupSettings { stops_first: Some(1_000 * MILLISECOND), storage: true, ..GroupSettings::anywhere("web") }
}

/// A core of `me` that has just started, where the group may run on B alone, and A owns it at epoch 1.
fn moved_out(me: VoterId) -> Bench {
    let settings = Bench::unstarted(me, Mutations::default()).core.settings().clone();
    let mut bench = Bench::of(Settings { groups: vec![GroupSettings { nodes: vec![B], ..db() }], ..settings });
    bench.apply_all(&formation());
    bench
}

fn said(what: StorageEntry) -> Entry {
    Entry::Storage { group: web(), what }
}

fn held(epoch: Epoch, on: bool) -> Entry {
    said(StorageEntry::NeedsFence { epoch, on })
}

fn lost(node: VoterId, last: Index, epoch: Epoch, to: VoterId) -> Entry {
    let promised = [A, B, ARBITER].into_iter().filter(|v| *v != node).map(|v| (v, 1)).collect();
    let verdict = Verdict::Lost { moves: vec![(web(), epoch, Some(to))], cause: Cause::Silent };
    Entry::Conclude { node, last, promised, verdict }
}

fn starts(commands: &[Command]) -> Vec<Epoch> {
    let started = commands.iter().filter_map(|c| match c {
        Command::Start { epoch, .. } => Some(*epoch),
        _ => None,
    });
    started.collect()
}

fn fences(commands: &[Command]) -> usize {
    commands.iter().filter(|c| matches!(c, Command::Fence { .. })).count()
}

const LOST: Writer = Writer { node: A, epoch: 1 };

#[test]
fn the_next_owner_starts_once_the_node_before_it_is_fenced() {
    let mut bench = stored(B);
    let claim = StorageEntry::Claim {
        by: Tenure { node: A, incarnation: 1, epoch: 1 },
        resource: "data".to_owned(),
        client: "192.0.2.1:0/7".to_owned(),
        number: 1,
    };
    bench.apply(&said(claim));
    bench.apply(&lost(A, 0, 1, B));
    let commands = bench.settle();
    let claims = [("data".to_owned(), "192.0.2.1:0/7".to_owned())].into();
    assert!(commands.contains(&Command::Fence { group: web(), epoch: 2, writer: LOST, claims }), "{commands:?}");
    assert!(commands.contains(&Command::Record(Fact::FenceAwaited { group: web(), epoch: 2, node: A })));
    let open = |c: &Command| matches!(c, Command::SetGate { .. } | Command::Start { .. });
    assert!(!commands.iter().any(open), "nothing is served, and nothing runs: {commands:?}");
    assert_eq!(fences(&bench.pass_ms(1_000)), 0, "it is asked once, however long it takes");

    bench.core.on_fenced(bench.now, &web(), LOST, Ok("test".to_owned()));
    let entry = &proposals(&bench.settle())[0];
    let by = Tenure { node: B, incarnation: 1, epoch: 2 };
    let by = Voucher::Owner { by, fences: "test".to_owned() };
    assert_eq!(*entry, said(StorageEntry::Fenced { writer: LOST, by }));
    bench.apply(entry);
    assert_eq!(starts(&bench.settle()), [2]);
    assert_eq!(bench.core.awaited(&web()), None);
}

#[test]
fn a_fence_that_fails_is_tried_again_more_and_more_seldom() {
    let mut bench = stored(B);
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    let mut tries = 0;
    for _ in 0..200 {
        bench.core.on_fenced(bench.now, &web(), LOST, Err("no answer".to_owned()));
        tries += fences(&bench.pass_ms(100));
    }
    assert!((6..=9).contains(&tries), "{tries} in 20 s");
    let awaited = bench.core.awaited(&web()).unwrap();
    assert_eq!((awaited.writer, awaited.why.as_deref()), (LOST, Some("no answer")));
}

#[test]
fn an_owner_that_loses_the_group_while_it_waits_calls_the_fence_off() {
    let mut bench = stored(B);
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    bench.apply(&lost(B, 0, 2, A));
    let commands = bench.settle();
    assert!(commands.contains(&Command::Stop { group: web(), epoch: 2 }), "{commands:?}");
    bench.core.on_fenced(bench.now, &web(), LOST, Ok("test".to_owned()));
    bench.stopped(2);
    assert_eq!(proposals(&bench.settle()), [], "A is to say it itself");
}

#[test]
fn a_node_that_lost_its_group_vouches_for_itself_once_all_is_stopped() {
    let mut bench = stored(A);
    bench.apply(&lost(A, 0, 1, B));
    assert_eq!(proposals(&bench.settle()), []);
    bench.stopped(1);
    let entry = said(StorageEntry::Fenced { writer: LOST, by: Voucher::Itself(1) });
    assert_eq!(proposals(&bench.settle()), [entry]);
}

#[test]
fn what_an_earlier_start_may_have_left_running_is_not_idle() {
    let settings = Bench::unstarted(A, Mutations::default()).core.settings().clone();
    let mut bench = Bench::of(Settings { groups: vec![db()], incarnation: 2, ..settings });
    let right = |bench: &Bench| bench.core.storage_right(&[web()]);
    assert_eq!(right(&bench), StorageRight::Owned, "it has no log");
    bench.apply_all(&formation());
    bench.apply(&held(1, true));
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Owned, "the log does not know of this start");
    bench.apply(&Entry::Barrier { voter: A, incarnation: 2 });
    bench.settle();
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Lost);
    bench.stopped(0);
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Idle);
    // Who may not run the group does not stop it either.
    let mut bench = moved_out(A);
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Lost);
}

#[test]
fn lost_and_regained_is_stopped_and_vouched_for_before_it_starts() {
    let mut bench = stored(A);
    bench.apply(&lost(A, 0, 1, B));
    bench.apply(&lost(B, 0, 2, A));
    assert!(starts(&bench.settle()).is_empty());
    bench.stopped(1);
    let commands = bench.settle();
    let entry = said(StorageEntry::Fenced { writer: LOST, by: Voucher::Itself(1) });
    assert_eq!((proposals(&commands), fences(&commands)), (vec![entry.clone()], 0));
    assert!(starts(&commands).is_empty());
    bench.apply(&entry);
    assert_eq!(starts(&bench.settle()), [3]);
}

#[test]
fn nothing_starts_before_the_log_says_that_the_group_has_storage() {
    let mut bench = stored(B);
    bench.apply(&Entry::Release { group: web(), epoch: 1, node: A, incarnation: 1, reason: Cause::Resource });
    bench.apply(&held(1, false));
    bench.apply(&Entry::Assign { group: web(), epoch: 1, to: B, cause: Cause::Resource });
    assert!(starts(&bench.settle()).is_empty());
    bench.apply(&held(2, true));
    assert_eq!(starts(&bench.settle()), [2]);
}

#[test]
fn the_leader_notes_storage_once_every_voter_knows_what_it_means() {
    let mut bench = stored(B);
    bench.apply(&held(1, false));
    bench.report(ARBITER, |r| r.protocol = Protocol::default());
    assert_eq!(proposals(&bench.pass_ms(300)), []);
    bench.report(ARBITER, |_| {});
    assert_eq!(proposals(&bench.settle()), [held(1, true)]);
}

#[test]
fn a_group_is_listed_only_when_nothing_of_it_is_left_where_it_was_lost() {
    let mut bench = stored(B);
    bench.apply(&held(1, false));
    bench.apply(&lost(A, 0, 1, B));
    bench.report(ARBITER, |_| {});
    let lists = |commands: Vec<Command>| proposals(&commands).contains(&held(2, true));
    assert!(!lists(bench.settle()), "A has not said yet that it knows");
    bench.report(A, |r| r.unfit = vec![web()]);
    assert!(!lists(bench.pass_ms(300)), "A still stops it");
    bench.report(A, |_| {});
    assert!(lists(bench.pass_ms(300)));
}

#[test]
fn the_list_does_not_change_while_a_voter_is_silent_or_has_another_configuration() {
    let mut bench = stored(B);
    let plain = GroupSettings { storage: false, ..db() };
    bench = Bench::of(Settings { groups: vec![plain], ..bench.core.settings().clone() });
    bench.apply_all(&formation());
    bench.apply(&held(1, true));
    bench.beating.remove(&A);
    bench.pass_ms(100);
    [A, ARBITER].into_iter().for_each(|from| bench.report(from, |_| {}));
    let delists = |commands: Vec<Command>| proposals(&commands).contains(&held(1, false));
    assert!(!delists(bench.pass_ms(300)), "who is left may be one against one");
    bench.beating.insert(A);
    bench.report(ARBITER, |r| r.same_configuration = false);
    assert!(!delists(bench.pass_ms(300)));
    bench.report(ARBITER, |_| {});
    assert!(delists(bench.pass_ms(300)));
}

#[test]
fn a_node_that_may_not_run_its_group_any_more_does_not_vouch_for_it() {
    let mut bench = moved_out(A);
    // The executor of a group that the configuration gives to others has nothing to stop, and says so at once.
    bench.core.on_readiness(bench.now, &web(), None);
    bench.pass_ms(100);
    bench.stopped(0);
    assert_eq!(proposals(&bench.settle()), [], "who gives it up before it is listed is not written down");
    bench.apply(&held(1, true));
    let disowned = said(StorageEntry::Disown(Tenure { node: A, incarnation: 1, epoch: 1 }));
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&disowned));
    bench.apply(&disowned);
    assert_eq!(bench.core.state().unfenced(&web()), Some(LOST));
    assert_eq!(proposals(&bench.pass_ms(300)), []);
    bench.core.begin_shutdown(bench.now);
    bench.settle();
    assert!(bench.core.is_drained(), "it has nothing more to say");
}

#[test]
fn an_operator_vouches_for_a_living_node_that_cannot_do_it_itself() {
    let off = Order::Off { group: web(), node: A };
    let mut bench = stored(B);
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    assert_eq!(bench.core.on_order(bench.now, off.clone()), Err(OrderRefused::Alive(A)));

    let mut bench = moved_out(B);
    bench.apply(&held(1, true));
    bench.apply(&said(StorageEntry::Disown(Tenure { node: A, incarnation: 1, epoch: 1 })));
    bench.pass_ms(100);
    assert_eq!(bench.core.on_order(bench.now, off), Ok(()));
    let fenced = said(StorageEntry::Fenced { writer: LOST, by: Voucher::Operator(1) });
    assert!(proposals(&bench.settle()).contains(&fenced));
}

#[test]
fn an_operator_gives_up_the_writes_that_a_lost_owner_alone_had() {
    let accept = Order::Accept { group: web(), node: B };
    let mut bench = stored(B);
    assert_eq!(bench.core.on_order(bench.now, accept.clone()), Err(OrderRefused::NotOutdated(web(), B)));
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    bench.apply(&said(StorageEntry::Outdate { by, replica: B, number: 1 }));
    let has_writes = OrderRefused::HasWrites { group: web(), owner: A, node: B };
    assert_eq!(bench.core.on_order(bench.now, accept.clone()), Err(has_writes));
    let since = bench.core.state().applied;
    // Whoever proposed it did not know of the outdated replica.
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    assert_eq!(bench.core.state().groups[&web()].owner, None);
    bench.report(ARBITER, |r| r.protocol = Protocol::default());
    assert_eq!(bench.core.on_order(bench.now, accept.clone()), Err(OrderRefused::NotKnown));
    bench.report(ARBITER, |_| {});
    assert_eq!(bench.core.on_order(bench.now, accept), Ok(()));
    assert!(proposals(&bench.settle()).contains(&said(StorageEntry::Accept { replica: B, since })));
}

#[test]
fn an_orderly_stop_waits_until_the_log_has_the_nodes_word() {
    let mut bench = stored(A);
    bench.apply(&lost(A, 0, 1, B));
    bench.core.begin_shutdown(bench.now);
    bench.settle();
    bench.stopped(1);
    let vouched = proposals(&bench.settle());
    assert_eq!(vouched, [said(StorageEntry::Fenced { writer: LOST, by: Voucher::Itself(1) })]);
    assert!(!bench.core.is_drained(), "the word may still be lost");
    bench.apply(&vouched[0]);
    bench.settle();
    assert!(bench.core.is_drained());
}

/// The answers among the commands.
fn answers(commands: &[Command]) -> Vec<(u64, Result<(), AskRefused>)> {
    let answers = commands.iter().filter_map(|c| match c {
        Command::Answer { number, answer } => Some((*number, answer.clone())),
        _ => None,
    });
    answers.collect()
}

#[test]
fn the_log_answers_by_an_entry_that_was_proposed_after_the_question() {
    let mut bench = stored(A);
    let ask = || Ask::Outdate { replica: B };
    let first = bench.core.on_ask(bench.now, web(), ask());
    let commands = bench.settle();
    let entry = proposals(&commands)[0].clone();
    assert_eq!(answers(&commands), []);
    bench.apply(&entry);
    assert_eq!(answers(&bench.settle()), [(first, Ok(()))]);
    assert_eq!(bench.core.explain(&web()).unwrap().candidates[1].against, [Unfit::Outdated]);

    let second = bench.core.on_ask(bench.now, web(), ask());
    let commands = bench.settle();
    assert_eq!(answers(&commands), [], "what the state says may be old");
    bench.apply(&entry);
    assert_eq!(answers(&bench.settle()), [], "and so may be the entry of an earlier question");
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    assert_eq!(proposals(&commands), [said(StorageEntry::Outdate { by, replica: B, number: second })]);
    bench.apply(&lost(A, 0, 1, B));
    bench.apply(&proposals(&commands)[0]);
    let refused = Err(AskRefused::Refused(Refusal::OtherEpoch(web())));
    assert_eq!(answers(&bench.settle()), [(second, refused)]);
}

#[test]
fn who_does_not_run_the_group_or_finds_no_majority_gets_no_leave() {
    let mut bench = stored(B);
    let number = bench.core.on_ask(bench.now, web(), Ask::Outdate { replica: A });
    assert_eq!(answers(&bench.settle()), [(number, Err(AskRefused::NotHere(web())))]);
    let mut bench = stored(A);
    let number = bench.core.on_ask(bench.now, web(), Ask::Outdate { replica: B });
    assert_eq!(answers(&bench.pass_ms(4_100)), [(number, Err(AskRefused::Late))]);
}

#[test]
fn nothing_is_asked_of_the_log_for_a_group_that_it_does_not_list() {
    // A voter of an earlier version could not read the entry.
    let mut bench = Bench::new(A);
    bench.core.on_started(bench.now, &web(), 1);
    let number = bench.core.on_ask(bench.now, web(), Ask::Outdate { replica: B });
    let commands = bench.settle();
    assert_eq!(proposals(&commands), []);
    assert!(matches!(&answers(&commands)[..], [(answered, Err(_))] if *answered == number), "{commands:?}");
}

#[test]
fn a_replica_that_has_caught_up_is_reported_until_the_log_says_so() {
    let mut bench = stored(A);
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    let since = bench.apply(&said(StorageEntry::Outdate { by, replica: B, number: 1 }));
    bench.core.on_caught_up(bench.now, &web(), B, since - 1);
    assert_eq!(proposals(&bench.settle()), [], "that was seen before the connection broke");
    bench.core.on_caught_up(bench.now, &web(), B, since);
    let entry = said(StorageEntry::UpToDate { by, replica: B, since });
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&entry));
    assert_eq!(proposals(&bench.pass_ms(60)), std::slice::from_ref(&entry), "nobody has answered");
    bench.apply(&entry);
    assert_eq!(proposals(&bench.pass_ms(1_000)), []);
}

#[test]
fn who_may_not_write_says_nothing_of_replicas() {
    let mut bench = stored(A);
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    let since = bench.apply(&said(StorageEntry::Outdate { by, replica: B, number: 1 }));
    bench.core.on_caught_up(bench.now, &web(), B, since);
    let to_nobody = Verdict::Lost { moves: vec![(web(), 1, None)], cause: Cause::Silent };
    bench.apply(&Entry::Conclude { node: A, last: 0, promised: vec![(B, 1), (ARBITER, 1)], verdict: to_nobody });
    bench.apply(&Entry::Assign { group: web(), epoch: 2, to: A, cause: Cause::Silent });
    assert_eq!(bench.core.state().unfenced(&web()), Some(LOST));
    assert_eq!(proposals(&bench.settle()), [], "the log would refuse it, again and again");
}

#[test]
fn an_owner_that_cannot_stop_its_storage_lets_the_next_one_fence_it() {
    let mut bench = stored_as(A, GroupSettings { yields_after: Some(1_000 * MILLISECOND), ..db() });
    bench.core.on_start_failed(bench.now, &web(), 1);
    assert!(bench.settle().contains(&Command::Stop { group: web(), epoch: 1 }));
    assert_eq!(proposals(&bench.pass_ms(900)), [], "it may still stop");
    let disowned = said(StorageEntry::Disown(Tenure { node: A, incarnation: 1, epoch: 1 }));
    assert!(proposals(&bench.pass_ms(200)).contains(&disowned));
    bench.apply(&disowned);
    assert_eq!(bench.core.state().unfenced(&web()), Some(LOST));
    // It stops after all, and says so.
    bench.stopped(1);
    let itself = said(StorageEntry::Fenced { writer: LOST, by: Voucher::Itself(1) });
    assert!(proposals(&bench.settle()).contains(&itself));
}
