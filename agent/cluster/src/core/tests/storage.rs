//! Tests one core whose group has storage: when it starts the group, whom it fences, and how the
//! log answers its requests.

use crate::{
    command::{ClusterEvent, Command},
    core::{GroupSettings, RequestRefused, Settings},
    entry::{Cause, Entry, FenceProof, StorageEntry, Tenure, Verdict, Writer},
    ids::{Epoch, Index, MILLISECOND, VoterId},
    message::AdminRequest,
    mutations::Mutations,
    placement::Ineligibility,
    protocol::Protocol,
    refusal::Refusal,
    storage_requests::{StorageRequest, StorageRequestRefused},
    storage_right::StorageRight,
    test_bench::proposed_changes,
    test_bench::{A, ARBITER, B, Bench, formation, proposals, web},
};

/// Returns the core of `me`. A owns the group and has started it in epoch 1 (entry 5), and the log
/// lists the group as fenced (entry 6).
fn with_storage(me: VoterId) -> Bench {
    with_storage_group(me, db())
}

fn with_storage_group(me: VoterId, group: GroupSettings) -> Bench {
    let mut bench = Bench::unstarted(me, Mutations::default());
    bench = Bench::of(Settings { groups: vec![group], ..bench.core.settings().clone() });
    bench.apply_all(&formation());
    bench.apply(&needs_fence(1, true));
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

/// Returns the settings of a group with storage.
fn db() -> GroupSettings {
    GroupSettings { exclusive_stop_timeout: Some(1_000 * MILLISECOND), storage: true, ..GroupSettings::anywhere("web") }
}

/// Returns a core of `me` that has just started. The group may run only on B, but A owns it in
/// epoch 1.
fn allowed_only_on_b(me: VoterId) -> Bench {
    let settings = Bench::unstarted(me, Mutations::default()).core.settings().clone();
    let mut bench = Bench::of(Settings { groups: vec![GroupSettings { nodes: vec![B], ..db() }], ..settings });
    bench.apply_all(&formation());
    bench
}

fn storage_entry(what: StorageEntry) -> Entry {
    Entry::Storage { group: web(), what }
}

fn needs_fence(epoch: Epoch, on: bool) -> Entry {
    storage_entry(StorageEntry::NeedsFence { epoch, on })
}

fn lost(node: VoterId, last: Index, epoch: Epoch, to: VoterId) -> Entry {
    let promised = [A, B, ARBITER].into_iter().filter(|v| *v != node).map(|v| (v, 1)).collect();
    let verdict = Verdict::Lost {
        moves: vec![(web(), epoch, Some(to))],
        cause: Cause::Unreachable,
        grace: Vec::new(),
        kept: Vec::new(),
    };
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
    let mut bench = with_storage(B);
    let claim = StorageEntry::Claim {
        by: Tenure { node: A, incarnation: 1, epoch: 1 },
        resource: "data".to_owned(),
        client: "192.0.2.1:0/7".to_owned(),
        number: 1,
    };
    bench.apply(&storage_entry(claim));
    bench.apply(&lost(A, 0, 1, B));
    let commands = bench.settle();
    let claims = [("data".to_owned(), "192.0.2.1:0/7".to_owned())].into();
    assert!(commands.contains(&Command::Fence { group: web(), epoch: 2, writer: LOST, claims }), "{commands:?}");
    assert!(commands.contains(&Command::Record(ClusterEvent::FenceAwaited { group: web(), epoch: 2, node: A })));
    let open = |c: &Command| matches!(c, Command::SetGate { .. } | Command::Start { .. });
    assert!(!commands.iter().any(open), "nothing is served, and nothing runs: {commands:?}");
    assert_eq!(fences(&bench.pass_ms(1_000)), 0, "a running fence is not requested again");

    bench.core.on_fenced(bench.now, &web(), LOST, Ok("test".to_owned()));
    let entry = &proposals(&bench.settle())[0];
    let by = Tenure { node: B, incarnation: 1, epoch: 2 };
    let by = FenceProof::Owner { by, fences: "test".to_owned() };
    assert_eq!(*entry, storage_entry(StorageEntry::Fenced { writer: LOST, by }));
    bench.apply(entry);
    assert_eq!(starts(&bench.settle()), [2]);
    assert_eq!(bench.core.pending_fence(&web()), None);
}

#[test]
fn a_failed_fence_is_retried_with_backoff() {
    let mut bench = with_storage(B);
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    let mut tries = 0;
    for _ in 0..200 {
        bench.core.on_fenced(bench.now, &web(), LOST, Err("no answer".to_owned()));
        tries += fences(&bench.pass_ms(100));
    }
    assert!((6..=9).contains(&tries), "{tries} in 20 s");
    let awaited = bench.core.pending_fence(&web()).unwrap();
    assert_eq!((awaited.writer, awaited.why.as_deref()), (LOST, Some("no answer")));
}

#[test]
fn losing_the_group_cancels_a_pending_fence() {
    let mut bench = with_storage(B);
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    bench.apply(&lost(B, 0, 2, A));
    let commands = bench.settle();
    assert!(commands.contains(&Command::Stop { group: web(), epoch: 2, keeps_connections: false }), "{commands:?}");
    bench.core.on_fenced(bench.now, &web(), LOST, Ok("test".to_owned()));
    bench.stopped(2);
    assert_eq!(proposals(&bench.settle()), [], "A must report itself as fenced");
}

#[test]
fn a_node_that_lost_its_group_reports_itself_fenced_once_stopped() {
    let mut bench = with_storage(A);
    bench.apply(&lost(A, 0, 1, B));
    assert_eq!(proposals(&bench.settle()), []);
    bench.stopped(1);
    let entry = storage_entry(StorageEntry::Fenced { writer: LOST, by: FenceProof::Itself(1) });
    assert_eq!(proposals(&bench.settle()), [entry]);
}

#[test]
fn leftovers_of_an_earlier_incarnation_count_as_storage_use() {
    let settings = Bench::unstarted(A, Mutations::default()).core.settings().clone();
    let mut bench = Bench::of(Settings { groups: vec![db()], incarnation: 2, ..settings });
    let right = |bench: &Bench| bench.core.storage_right(&[web()]);
    assert_eq!(right(&bench), StorageRight::Owned, "it has no log");
    bench.apply_all(&formation());
    bench.apply(&needs_fence(1, true));
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Owned, "the barrier is not applied yet");
    bench.apply(&Entry::Barrier { voter: A, incarnation: 2 });
    bench.settle();
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Lost);
    bench.stopped(0);
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Idle);
    // A node that may not run the group does not stop it either.
    let mut bench = allowed_only_on_b(A);
    bench.settle();
    assert_eq!(right(&bench), StorageRight::Lost);
}

#[test]
fn a_regained_group_is_stopped_and_reported_fenced_before_it_starts() {
    let mut bench = with_storage(A);
    bench.apply(&lost(A, 0, 1, B));
    bench.apply(&lost(B, 0, 2, A));
    assert!(starts(&bench.settle()).is_empty());
    bench.stopped(1);
    let commands = bench.settle();
    let entry = storage_entry(StorageEntry::Fenced { writer: LOST, by: FenceProof::Itself(1) });
    assert_eq!((proposals(&commands), fences(&commands)), (vec![entry.clone()], 0));
    assert!(starts(&commands).is_empty());
    bench.apply(&entry);
    assert_eq!(starts(&bench.settle()), [3]);
}

#[test]
fn a_storage_group_does_not_start_before_the_log_lists_it() {
    let mut bench = with_storage(B);
    bench.apply(&Entry::Release {
        group: web(),
        epoch: 1,
        node: A,
        incarnation: 1,
        reason: Cause::Resource,
        grace: false,
    });
    bench.apply(&needs_fence(1, false));
    bench.apply(&Entry::Assign { group: web(), epoch: 1, to: B, cause: Cause::Resource });
    assert!(starts(&bench.settle()).is_empty());
    bench.apply(&needs_fence(2, true));
    assert_eq!(starts(&bench.settle()), [2]);
}

#[test]
fn the_leader_lists_a_storage_group_once_all_voters_support_it() {
    let mut bench = with_storage(B);
    bench.apply(&needs_fence(1, false));
    bench.report(ARBITER, |r| r.protocol = Protocol::default());
    assert_eq!(proposals(&bench.pass_ms(300)), []);
    bench.report(ARBITER, |_| {});
    assert_eq!(proposals(&bench.settle()), [needs_fence(1, true)]);
}

#[test]
fn a_group_is_listed_only_after_its_former_owner_has_stopped_it() {
    let mut bench = with_storage(B);
    bench.apply(&needs_fence(1, false));
    bench.apply(&lost(A, 0, 1, B));
    bench.report(ARBITER, |_| {});
    let lists = |commands: Vec<Command>| proposals(&commands).contains(&needs_fence(2, true));
    assert!(!lists(bench.settle()), "A has not reported the conclusion yet");
    bench.report(A, |r| r.refused_groups = vec![web()]);
    assert!(!lists(bench.pass_ms(300)), "A is still stopping the group");
    bench.report(A, |_| {});
    assert!(lists(bench.pass_ms(300)));
}

#[test]
fn the_list_is_frozen_while_a_voter_is_unreachable_or_misconfigured() {
    let mut bench = with_storage(B);
    let plain = GroupSettings { storage: false, ..db() };
    bench = Bench::of(Settings { groups: vec![plain], ..bench.core.settings().clone() });
    bench.apply_all(&formation());
    bench.apply(&needs_fence(1, true));
    bench.sending.remove(&A);
    bench.pass_ms(100);
    [A, ARBITER].into_iter().for_each(|from| bench.report(from, |_| {}));
    let delists = |commands: Vec<Command>| proposals(&commands).contains(&needs_fence(1, false));
    assert!(!delists(bench.pass_ms(300)), "the two reachable voters may disagree with A");
    bench.sending.insert(A);
    bench.report(ARBITER, |r| r.same_configuration = false);
    assert!(!delists(bench.pass_ms(300)));
    bench.report(ARBITER, |_| {});
    assert!(delists(bench.pass_ms(300)));
}

#[test]
fn a_node_that_may_no_longer_run_its_group_does_not_report_itself_fenced() {
    let mut bench = allowed_only_on_b(A);
    // If the group is not configured for this node, the executor has nothing to stop and reports
    // success immediately.
    bench.core.transitions.keep_released(&web(), 0);
    bench.pass_ms(100);
    bench.stopped(0);
    assert_eq!(proposals(&bench.settle()), [], "an earlier release would record no unfenced node");
    bench.apply(&needs_fence(1, true));
    let disowned = storage_entry(StorageEntry::Disown(Tenure { node: A, incarnation: 1, epoch: 1 }));
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&disowned));
    bench.apply(&disowned);
    assert_eq!(bench.core.state().unfenced(&web()), Some(LOST));
    assert_eq!(proposals(&bench.pass_ms(300)), []);
    bench.core.begin_shutdown(bench.now);
    bench.settle();
    assert!(bench.core.is_drained(), "no storage entry is outstanding");
}

#[test]
fn an_operator_may_confirm_the_fence_of_a_live_node_that_cannot_report_it() {
    let off = AdminRequest::ConfirmOff { group: web(), node: A };
    let mut bench = with_storage(B);
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    assert_eq!(bench.core.submit_if_valid(bench.now, off.clone()), Err(RequestRefused::Alive(A)));

    let mut bench = allowed_only_on_b(B);
    bench.apply(&needs_fence(1, true));
    bench.apply(&storage_entry(StorageEntry::Disown(Tenure { node: A, incarnation: 1, epoch: 1 })));
    bench.pass_ms(100);
    assert_eq!(bench.core.submit_if_valid(bench.now, off), Ok(()));
    let fenced = storage_entry(StorageEntry::Fenced { writer: LOST, by: FenceProof::Operator(1) });
    assert!(proposals(&bench.settle()).contains(&fenced));
}

#[test]
fn an_operator_may_discard_the_unreplicated_writes_of_a_lost_owner() {
    let accept = AdminRequest::AcceptOutdated { group: web(), node: B };
    let mut bench = with_storage(B);
    assert_eq!(bench.core.submit_if_valid(bench.now, accept.clone()), Err(RequestRefused::NotOutdated(web(), B)));
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    bench.apply(&storage_entry(StorageEntry::Outdate { by, replica: B, number: 1 }));
    let has_writes = RequestRefused::HasWrites { group: web(), owner: A, node: B };
    assert_eq!(bench.core.submit_if_valid(bench.now, accept.clone()), Err(has_writes));
    let since = bench.core.state().applied;
    // The proposer did not know about the outdated replica.
    bench.apply(&lost(A, 0, 1, B));
    bench.settle();
    assert_eq!(bench.core.state().groups[&web()].owner, None);
    bench.report(ARBITER, |r| r.protocol = Protocol::default());
    assert_eq!(bench.core.submit_if_valid(bench.now, accept.clone()), Err(RequestRefused::Unsupported));
    bench.report(ARBITER, |_| {});
    assert_eq!(bench.core.submit_if_valid(bench.now, accept), Ok(()));
    assert!(proposed_changes(&bench.settle()).contains(&storage_entry(StorageEntry::Accept { replica: B, since })));
}

#[test]
fn a_clean_shutdown_waits_until_the_fenced_entry_is_applied() {
    let mut bench = with_storage(A);
    bench.apply(&lost(A, 0, 1, B));
    bench.core.begin_shutdown(bench.now);
    bench.settle();
    bench.stopped(1);
    let reported = proposals(&bench.settle());
    assert_eq!(reported, [storage_entry(StorageEntry::Fenced { writer: LOST, by: FenceProof::Itself(1) })]);
    assert!(!bench.core.is_drained(), "the entry may still be lost");
    bench.apply(&reported[0]);
    bench.settle();
    assert!(bench.core.is_drained());
}

/// Returns the storage responses among the commands.
fn responses(commands: &[Command]) -> Vec<(u64, Result<(), StorageRequestRefused>)> {
    let responses = commands.iter().filter_map(|c| match c {
        Command::StorageResponse { number, answer } => Some((*number, answer.clone())),
        _ => None,
    });
    responses.collect()
}

#[test]
fn a_storage_request_is_answered_only_by_its_own_entry() {
    let mut bench = with_storage(A);
    let request = || StorageRequest::Outdate { replica: B };
    let first = bench.core.on_storage_request(bench.now, web(), request());
    let commands = bench.settle();
    let entry = proposals(&commands)[0].clone();
    assert_eq!(responses(&commands), []);
    bench.apply(&entry);
    assert_eq!(responses(&bench.settle()), [(first, Ok(()))]);
    assert_eq!(bench.core.explain(&web()).unwrap().candidates[1].ineligible, [Ineligibility::Outdated]);

    let second = bench.core.on_storage_request(bench.now, web(), request());
    let commands = bench.settle();
    assert_eq!(responses(&commands), [], "the local state may be stale");
    bench.apply(&entry);
    assert_eq!(responses(&bench.settle()), [], "an earlier request's entry is no response");
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    assert_eq!(proposals(&commands), [storage_entry(StorageEntry::Outdate { by, replica: B, number: second })]);
    bench.apply(&lost(A, 0, 1, B));
    bench.apply(&proposals(&commands)[0]);
    let refused = Err(StorageRequestRefused::Refused(Refusal::OtherEpoch(web())));
    assert_eq!(responses(&bench.settle()), [(second, refused)]);
}

#[test]
fn a_storage_request_fails_on_a_non_owner_or_without_a_quorum() {
    let mut bench = with_storage(B);
    let number = bench.core.on_storage_request(bench.now, web(), StorageRequest::Outdate { replica: A });
    assert_eq!(responses(&bench.settle()), [(number, Err(StorageRequestRefused::NotOwner(web())))]);
    let mut bench = with_storage(A);
    let number = bench.core.on_storage_request(bench.now, web(), StorageRequest::Outdate { replica: B });
    assert_eq!(responses(&bench.pass_ms(4_100)), [(number, Err(StorageRequestRefused::TimedOut))]);
}

#[test]
fn a_storage_request_for_an_unlisted_group_proposes_nothing() {
    // A voter of an earlier version could not read the entry.
    let mut bench = Bench::new(A);
    bench.core.on_started(bench.now, &web(), 1);
    let number = bench.core.on_storage_request(bench.now, web(), StorageRequest::Outdate { replica: B });
    let commands = bench.settle();
    assert_eq!(proposals(&commands), []);
    assert!(matches!(&responses(&commands)[..], [(answered, Err(_))] if *answered == number), "{commands:?}");
}

#[test]
fn a_caught_up_replica_is_reported_until_the_entry_is_applied() {
    let mut bench = with_storage(A);
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    let since = bench.apply(&storage_entry(StorageEntry::Outdate { by, replica: B, number: 1 }));
    bench.core.on_caught_up(bench.now, &web(), B, since - 1);
    assert_eq!(proposals(&bench.settle()), [], "that was seen before the connection broke");
    bench.core.on_caught_up(bench.now, &web(), B, since);
    let entry = storage_entry(StorageEntry::UpToDate { by, replica: B, since });
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&entry));
    bench.core.on_proposal_failed(bench.now, &entry);
    assert_eq!(
        proposals(&bench.pass_ms(60)),
        std::slice::from_ref(&entry),
        "the entry is repeated until it is applied"
    );
    bench.apply(&entry);
    assert_eq!(proposals(&bench.pass_ms(1_000)), []);
}

#[test]
fn an_unfenced_owner_does_not_report_caught_up_replicas() {
    let mut bench = with_storage(A);
    let by = Tenure { node: A, incarnation: 1, epoch: 1 };
    let since = bench.apply(&storage_entry(StorageEntry::Outdate { by, replica: B, number: 1 }));
    bench.core.on_caught_up(bench.now, &web(), B, since);
    let to_nobody =
        Verdict::Lost { moves: vec![(web(), 1, None)], cause: Cause::Unreachable, grace: Vec::new(), kept: Vec::new() };
    bench.apply(&Entry::Conclude { node: A, last: 0, promised: vec![(B, 1), (ARBITER, 1)], verdict: to_nobody });
    bench.apply(&Entry::Assign { group: web(), epoch: 2, to: A, cause: Cause::Unreachable });
    assert_eq!(bench.core.state().unfenced(&web()), Some(LOST));
    assert_eq!(proposals(&bench.settle()), [], "the state would reject every attempt");
}

#[test]
fn an_owner_that_cannot_stop_its_storage_lets_the_next_one_fence_it() {
    let mut bench = with_storage_group(A, GroupSettings { disown_after: Some(1_000 * MILLISECOND), ..db() });
    bench.core.on_start_failed(bench.now, &web(), 1);
    assert!(bench.settle().contains(&Command::Stop { group: web(), epoch: 1, keeps_connections: false }));
    assert_eq!(proposals(&bench.pass_ms(900)), [], "it may still stop");
    let disowned = storage_entry(StorageEntry::Disown(Tenure { node: A, incarnation: 1, epoch: 1 }));
    assert!(proposals(&bench.pass_ms(200)).contains(&disowned));
    bench.apply(&disowned);
    assert_eq!(bench.core.state().unfenced(&web()), Some(LOST));
    bench.core.begin_restart(bench.now);
    bench.pass_ms(2_000);
    assert!(!bench.core.may_restart(), "the next agent would feed the watchdog");
    // The stop succeeds after all, and the node reports that.
    bench.stopped(1);
    assert!(bench.core.may_restart());
    let itself = storage_entry(StorageEntry::Fenced { writer: LOST, by: FenceProof::Itself(1) });
    assert!(proposals(&bench.settle()).contains(&itself));
}
