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
const EARLY: Nanos = 1_250 * MILLISECOND;
const SERVED: FrontProbe = FrontProbe { vip_answered: Some(true), client_side: ClientSide::Proven };
const UNSERVED: FrontProbe = FrontProbe { vip_answered: Some(false), client_side: ClientSide::Proven };
const NOTHING_TO_ASK: FrontProbe = FrontProbe { vip_answered: None, client_side: ClientSide::Traffic };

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
        pair: Some(PairSettings { other, early_ns: EARLY, fence_ns: FENCE, patience_ns: PATIENCE }),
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
    bench.report(other, |report| report.never_fences_early = true);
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
    observing(bench, nanos, NOTHING_TO_ASK, false)
}

/// Lets time pass while every probe and power query has this result. Returns the other commands.
fn observing(bench: &mut Bench, nanos: Nanos, front: FrontProbe, off: bool) -> Vec<PairCommand> {
    let mut others = Vec::new();
    for _ in 0..nanos / MILLISECOND {
        for command in asked(&bench.pass_ms(1)) {
            match command {
                PairCommand::ProbeFront(number) => bench.core.on_front_probe(bench.now, number, front),
                PairCommand::QueryPower(number) => bench.core.on_power_state(bench.now, number, off),
                other => others.push(other),
            }
        }
    }
    others
}

/// The standby, after a probe with this result while both nodes were healthy.
fn standby_after(probe: FrontProbe) -> Bench {
    let mut bench = bench(B);
    bench.core.on_front_probe(bench.now, 1, probe);
    bench.settle();
    bench
}

#[test]
fn an_owner_whose_replicated_disk_is_frozen_waits_for_no_agent() {
    let mut bench = bench(A);
    let group = GroupId::new("web");
    bench.apply(&Entry::Storage { group: group.clone(), what: StorageEntry::NeedsFence { epoch: 1, on: true } });
    bench.settle();
    bench.beating.clear();
    bench.core.on_ask(bench.now, group, Ask::Outdate { replica: B });
    assert_eq!(after(&mut bench, SECOND), [], "a stall is tolerated");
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
fn a_standby_never_fences_an_owner_that_serves() {
    let mut bench = standby_after(SERVED);
    bench.beating.clear();
    assert_eq!(observing(&mut bench, 5 * FENCE, SERVED, false), []);
    assert_eq!(bench.core.on_power_vouched(bench.now, false), Err(VouchRefused::Serving));
    assert_eq!(observing(&mut bench, 2 * SECOND, UNSERVED, false), [PairCommand::Fence(1)]);
}

#[test]
fn a_standby_with_proof_fences_right_after_the_tolerated_stall() {
    let mut bench = standby_after(SERVED);
    bench.beating.clear();
    assert_eq!(observing(&mut bench, SECOND + 100 * MILLISECOND, UNSERVED, false), []);
    assert_eq!(observing(&mut bench, 200 * MILLISECOND, UNSERVED, false), [PairCommand::Fence(1)]);
}

#[test]
fn a_standby_without_proof_waits_for_its_turn_unless_the_owner_has_no_power() {
    let traffic = FrontProbe { client_side: ClientSide::Traffic, ..UNSERVED };
    let mut bench = standby_after(FrontProbe { vip_answered: Some(true), ..traffic });
    bench.beating.clear();
    assert_eq!(observing(&mut bench, PATIENCE + FENCE - SECOND, traffic, false), []);
    let left = bench.core.pair_status().and_then(|pair| pair.fence_at).map(|at| at - bench.now);
    assert!(left.is_some_and(|left| left <= SECOND + 10 * MILLISECOND), "{left:?}");
    assert_eq!(observing(&mut bench, 2 * SECOND, traffic, false), [PairCommand::Fence(1)]);

    let mut bench = standby_after(NOTHING_TO_ASK);
    bench.beating.clear();
    assert_eq!(observing(&mut bench, SECOND / 2, NOTHING_TO_ASK, true), [PairCommand::Fence(1)]);
}

#[test]
fn maintenance_prevents_fencing() {
    for scope in [Scope::Cluster, Scope::Node(A), Scope::Node(B)] {
        let mut bench = bench(A);
        bench.apply(&Entry::Switch { what: Switch::Maintenance(scope), on: true });
        bench.beating.clear();
        assert_eq!(observing(&mut bench, 4 * FENCE, NOTHING_TO_ASK, true), []);
        assert_eq!(bench.core.on_power_vouched(bench.now, false), Ok(()), "the way out");
    }
}

#[test]
fn a_node_that_an_operator_confirmed_as_off_is_not_powered_on() {
    let mut bench = bench(A);
    bench.beating.clear();
    after(&mut bench, SECOND);
    assert_eq!(bench.core.on_power_vouched(bench.now, false), Ok(()));
    bench.settle();
    bench.view.seat.mine = true;
    bench.apply(&Entry::Seat(SeatEntry::Alone { node: A, other: B, incarnation: 1, left: false, forced: false }));
    assert_eq!(after(&mut bench, 2 * SWITCH_ON), []);
}

#[test]
fn a_node_that_boots_alone_does_not_start_after_another_machine_has_answered() {
    let boot = || {
        let mut bench = bench(A);
        bench.apply(&Entry::Seat(SeatEntry::Alone { node: A, other: B, incarnation: 1, left: false, forced: false }));
        let (settings, state) =
            (Settings { incarnation: 2, ..bench.core.settings().clone() }, bench.core.state().clone());
        bench.beating.clear();
        bench.pass_ms(1_000);
        bench.core = crate::core::Core::new(settings, bench.now);
        bench.core.restore(bench.now, state);
        bench.view.seat = SeatView { mine: true, alone: Some(A), other_start: 1, ..SeatView::default() };
        bench
    };
    let starts =
        |bench: &mut Bench| proposals(&bench.pass_ms(500)).contains(&Entry::Barrier { voter: A, incarnation: 2 });
    let mut bench = boot();
    assert!(!starts(&mut bench), "before the first probe");
    bench.core.on_front_probe(bench.now, 1, UNSERVED);
    assert!(starts(&mut bench));

    let mut bench = boot();
    observing(&mut bench, SECOND, SERVED, false);
    observing(&mut bench, FENCE, UNSERVED, false);
    assert_eq!(bench.core.pair_status().map(|pair| pair.lone_start), Some(LoneStart::Contested));
    observing(&mut bench, FENCE, UNSERVED, true);
    assert!(starts(&mut bench), "the other node is off now");
}

#[test]
fn without_the_permission_nobody_is_fenced_and_the_other_is_switched_on() {
    let mut bench = bench(B);
    bench.beating.clear();
    bench.view.seat.may_fence = false;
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

#[test]
fn a_standby_tolerates_a_stall_of_the_owner_while_the_backplane_is_down() {
    let mut bench = standby_after(SERVED);
    bench.beating.clear();
    assert_eq!(observing(&mut bench, 3 * SECOND, SERVED, false), []);
    assert_eq!(observing(&mut bench, SECOND, UNSERVED, false), []);
    assert_eq!(observing(&mut bench, SECOND / 2, UNSERVED, false), [PairCommand::Fence(1)]);
}

#[test]
fn a_committed_entry_restarts_the_wait() {
    let mut bench = bench(A);
    bench.beating.clear();
    assert_eq!(after(&mut bench, PATIENCE - SECOND / 2), []);
    bench.apply(&Entry::Barrier { voter: B, incarnation: 2 });
    assert_eq!(after(&mut bench, PATIENCE - SECOND / 2), []);
    assert_eq!(after(&mut bench, SECOND), [PairCommand::Fence(1)]);
}

#[test]
fn a_fenced_node_that_still_counts_as_heard_is_not_eligible() {
    let mut bench = bench(B);
    bench.view.seat.mine = true;
    bench.apply(&Entry::Seat(SeatEntry::Alone { node: B, other: A, incarnation: 1, left: false, forced: false }));
    let web = GroupId::new("web");
    assert_eq!(proposals(&bench.settle()), [Entry::Assign { group: web, epoch: 2, to: B, cause: Cause::Silent }]);
}
