use std::collections::BTreeMap;

use super::*;
use crate::{
    command::Fact,
    entry::{Cause, StorageEntry},
    ids::{GroupId, Role},
    settings::{GroupSettings, Settings},
    storage_questions::Ask,
    test_bench::{A, B, Bench, proposals},
    timing::Timing,
    view::RaftView,
};

const SECOND: Nanos = 1_000 * MILLISECOND;
const FENCE: Nanos = 10 * SECOND;
const PATIENCE: Nanos = 2 * SECOND;

/// One of two machines, of which A owns the group and B leads, with the permission to fence.
fn bench(me: VoterId) -> Bench {
    let other = if me == A { B } else { A };
    let voters = vec![(A, Role::Node), (B, Role::Node)];
    let mut bench = Bench::of(Settings {
        me,
        role: Role::Node,
        voters: voters.clone(),
        groups: vec![GroupSettings::anywhere("web")],
        rooms: BTreeMap::new(),
        timing: Timing::QUICK,
        incarnation: 1,
        adopted: BTreeMap::new(),
        keys: Vec::new(),
        pair: Some(PairSettings { other, fence_ns: FENCE, patience_ns: PATIENCE }),
        pairs_with: other.bit(),
        mutations: Default::default(),
    });
    let web = GroupId::new("web");
    bench.apply_all(&[
        Entry::Configure { voters, groups: vec![web.clone()], lease_ns: Timing::QUICK.lease_ns },
        Entry::Barrier { voter: A, incarnation: 1 },
        Entry::Barrier { voter: B, incarnation: 1 },
        Entry::Assign { group: web, epoch: 0, to: A, cause: Cause::Initial },
    ]);
    bench.view.raft.log_index = 4;
    bench.view.seat = SeatView { other_start: 1, may_fence: true, ..SeatView::default() };
    bench.pass_ms(100);
    bench.report(other, |_| {});
    bench.settle();
    bench.stopped(0);
    bench.settle();
    if me == A {
        bench.core.on_started(bench.now, &GroupId::new("web"), 1);
        bench.settle();
    }
    bench
}

fn asked(commands: &[Command]) -> Vec<PairCommand> {
    let pair = |c: &Command| if let Command::Pair(command) = c { Some(*command) } else { None };
    commands.iter().filter_map(pair).collect()
}

fn after(bench: &mut Bench, nanos: Nanos) -> Vec<PairCommand> {
    asked(&bench.pass_ms(nanos / MILLISECOND))
}

#[test]
fn an_owner_whose_replicated_disk_is_frozen_waits_for_no_agent() {
    let mut bench = bench(A);
    let group = GroupId::new("web");
    bench.apply(&Entry::Storage { group: group.clone(), what: StorageEntry::NeedsFence { epoch: 1, on: true } });
    bench.settle();
    bench.beating.clear();
    bench.core.on_ask(bench.now, group, Ask::Outdate { replica: B });
    assert_eq!(after(&mut bench, 300 * MILLISECOND), [PairCommand::Fence(1)]);
}

#[test]
fn who_is_not_elected_with_the_seat_switches_the_other_on_and_may_fence_it_again() {
    let mut bench = bench(A);
    bench.beating.clear();
    assert_eq!(after(&mut bench, PATIENCE + SECOND), [PairCommand::Fence(1)]);
    bench.core.on_power_off(bench.now, 1, Ok(()));
    bench.settle();
    let before = bench.view.seat;
    bench.view.seat = SeatView { mine: true, third: ThirdVote::Both, ..before };
    assert_eq!(after(&mut bench, SWITCH_ON + SECOND), [PairCommand::SwitchOn]);
    bench.view.seat = before;
    assert_eq!(after(&mut bench, SECOND), [PairCommand::Fence(2)]);
}

#[test]
fn an_owner_that_misses_the_other_fences_it_and_takes_the_seat() {
    let mut bench = bench(A);
    bench.beating.clear();
    assert_eq!(after(&mut bench, PATIENCE - 100 * MILLISECOND), [], "an agent that starts again is back by then");
    assert_eq!(after(&mut bench, 300 * MILLISECOND), [PairCommand::Fence(1)]);

    // The answer to another request says nothing.
    bench.core.on_power_off(bench.now, 7, Ok(()));
    assert_eq!(asked(&bench.settle()), []);
    bench.core.on_power_off(bench.now, 1, Ok(()));
    assert_eq!(asked(&bench.settle()), [PairCommand::TakeSeat(1, 1, false)]);

    bench.view.seat.mine = true;
    bench.view.raft = RaftView { leader: Some(A), term: 2, log_index: 5 };
    let alone = Entry::Seat(SeatEntry::Alone { node: A, other: B, incarnation: 1, left: false, forced: false });
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&alone), "first of all");
    bench.apply(&alone);
    let commands = bench.settle();
    assert_eq!(asked(&commands), [PairCommand::SwitchOn]);
    assert!(commands.contains(&Command::Record(Fact::Seat(SeatEntry::Alone {
        node: A,
        other: B,
        incarnation: 1,
        left: false,
        forced: false,
    }))));
}

#[test]
fn a_fence_that_fails_is_tried_again_after_a_pause() {
    let mut bench = bench(A);
    bench.beating.clear();
    assert_eq!(after(&mut bench, PATIENCE + SECOND), [PairCommand::Fence(1)]);
    bench.core.on_power_off(bench.now, 1, Err("no answer".to_owned()));
    assert_eq!(bench.core.pair_status().and_then(|pair| pair.failed).as_deref(), Some("no answer"));
    assert_eq!(after(&mut bench, SECOND / 2), []);
    assert_eq!(after(&mut bench, SECOND), [PairCommand::Fence(2)]);
    // An operator knows better than the device.
    bench.core.on_power_off(bench.now, 2, Err("no answer".to_owned()));
    assert_eq!(bench.core.on_power_vouched(bench.now, false), Ok(()));
    assert_eq!(asked(&bench.settle()), [PairCommand::TakeSeat(3, 1, false)]);
}

#[test]
fn a_standby_asks_on_the_front_before_it_fences_the_owner() {
    let mut bench = bench(B);
    bench.beating.clear();
    assert_eq!(after(&mut bench, SECOND / 2), [PairCommand::AskFront]);
    bench.view.seat.answered = Some(true);
    let while_it_serves = after(&mut bench, 2 * FENCE);
    assert!(while_it_serves.iter().all(|c| *c == PairCommand::AskFront), "{while_it_serves:?}");
    bench.view.seat.answered = Some(false);
    assert!(after(&mut bench, 2 * SECOND).contains(&PairCommand::Fence(1)), "nobody serves");
}

#[test]
fn without_the_permission_nobody_is_fenced_and_the_other_is_switched_on() {
    let mut bench = bench(B);
    bench.beating.clear();
    bench.view.seat.may_fence = false;
    bench.view.seat.answered = Some(false);
    let asked = after(&mut bench, 40 * SECOND);
    assert!(asked.contains(&PairCommand::SwitchOn), "{asked:?}");
    assert!(!asked.iter().any(|c| matches!(c, PairCommand::Fence(_))), "{asked:?}");
    // An operator has to say that what the other may have written alone is given up.
    assert_eq!(bench.core.on_power_vouched(bench.now, false), Err(VouchRefused::Behind));
    assert_eq!(bench.core.on_power_vouched(bench.now, true), Ok(()));
    assert_eq!(self::asked(&bench.settle()), [PairCommand::TakeSeat(1, 1, true)]);
}

#[test]
fn who_leaves_gives_its_permission_back_first_and_says_so_through_the_other() {
    let mut bench = bench(B);
    bench.core.begin_shutdown(bench.now);
    bench.view.raft.leader = Some(B);
    let commands = bench.settle();
    assert!(asked(&commands).contains(&PairCommand::Permit(false)), "{commands:?}");
    let left = Entry::Seat(SeatEntry::Alone { node: A, other: B, incarnation: 1, left: true, forced: false });
    assert!(!proposals(&commands).contains(&left));
    bench.view.seat.may_fence = false;
    assert!(!proposals(&bench.settle()).contains(&left), "it leads itself");
    bench.view.raft = RaftView { leader: Some(A), term: 2, log_index: 4 };
    assert!(proposals(&bench.settle()).contains(&left));
    assert!(!bench.core.is_drained());
    bench.apply(&left);
    assert!(bench.core.is_drained());
}
