//! Tests how the leader names successors and supervises planned moves. B is the leader.

use super::*;
use crate::{
    core::Settings,
    entry::{AbortReason, AdminFlag, Cause, Scope},
    ids::{Epoch, MILLISECOND, VoterId},
    mutations::Mutations,
    protocol::Protocol,
    settings::GroupSettings,
    test_bench::proposed_changes,
    test_bench::{A, ARBITER, B, Bench, formation, proposals, web},
};

fn release(epoch: Epoch, node: VoterId) -> Entry {
    Entry::Release { group: web(), epoch, node, incarnation: 1, reason: Cause::Resource, grace: false }
}

fn named(epoch: Epoch, node: VoterId, to: VoterId) -> Entry {
    Entry::ReleaseTo { group: web(), epoch, node, incarnation: 1, reason: Cause::Resource, to, grace: false }
}

#[test]
fn the_leader_names_the_next_owner_in_a_release_and_assigns_nothing_after_it() {
    let mut bench = Bench::new(B);
    let entry = bench.core.add_successor(bench.now, release(1, A));
    assert_eq!(entry, named(1, A, B));
    bench.apply(&entry);
    let group = bench.core.state().groups[&web()].clone();
    assert_eq!((group.owner, group.epoch, group.cause), (Some(B), 2, Cause::Resource));
    assert_eq!(proposals(&bench.settle()), []);
    // The leader's own releases get their successor when they are proposed.
    bench.core.on_start_failed(bench.now, &web(), 2);
    assert_eq!(proposals(&bench.settle()), [named(2, B, A)]);
}

#[test]
fn a_release_is_unchanged_if_no_successor_can_be_named() {
    let mut bench = Bench::new(B);
    let unchanged =
        |bench: &mut Bench, entry: Entry| assert_eq!(bench.core.add_successor(bench.now, entry.clone()), entry);
    unchanged(&mut bench, release(2, A));
    unchanged(&mut bench, release(1, ARBITER));
    unchanged(&mut bench, Entry::Standby { node: A, on: true });
    // A voter of an earlier version could not read the entry.
    bench.report(ARBITER, |r| r.protocol = Protocol::default());
    unchanged(&mut bench, release(1, A));
    bench.report(ARBITER, |_| {});
    assert_eq!(bench.core.add_successor(bench.now, release(1, A)), named(1, A, B));
    // No other node is eligible. An assignment follows, to a node that is eligible by then.
    bench.view.interfaces_up = false;
    bench.settle();
    unchanged(&mut bench, release(1, A));
    bench.apply(&release(1, A));
    let assigned = |e: &Entry| matches!(e, Entry::Assign { epoch: 1, to: A, .. });
    assert!(proposals(&bench.settle()).iter().any(assigned));
    // A follower names no successor.
    let mut bench = Bench::new(A);
    unchanged(&mut bench, release(1, A));
    bench.core.on_start_failed(bench.now, &web(), 1);
    assert!(bench.settle().contains(&Command::Propose(release(1, A))));
}

#[test]
fn a_move_is_aborted_only_after_the_prepare_timeout() {
    let mut bench = Bench::new(B);
    let movement = bench.apply(&Entry::Prepare {
        group: web(),
        epoch: 1,
        to: B,
        to_incarnation: 1,
        reason: MoveReason::Unspecified,
        forced: false,
    });
    let given_up = |commands: &[Command]| proposals(commands).iter().any(|e| matches!(e, Entry::Abandon { .. }));
    assert!(!given_up(&bench.pass_ms(9_000)), "the owner serves meanwhile");
    let late = Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::TimedOut };
    assert!(proposals(&bench.pass_ms(2_000)).contains(&late));
}

#[test]
fn a_move_that_the_log_would_refuse_is_not_proposed_again() {
    let mut bench = Bench::new(B);
    let request = AdminRequest::Move { group: web(), to: B, force: false };
    bench.core.submit_if_valid(bench.now, request).unwrap();
    let prepare = Entry::Prepare {
        group: web(),
        epoch: 1,
        to: B,
        to_incarnation: 1,
        reason: MoveReason::Requested,
        forced: false,
    };
    let commands = bench.settle();
    assert_eq!(proposed_changes(&commands), [prepare]);
    // The entry reaches the log after the target has entered maintenance.
    let maintenance = |on| Entry::AdminFlag { what: AdminFlag::Maintenance(Scope::Node(B)), on };
    bench.apply(&maintenance(true));
    bench.apply_all(&proposals(&commands));
    assert_eq!(proposals(&bench.pass_ms(1_000)), []);
}

/// Returns the groups for which a move is proposed.
fn moved(commands: &[Command]) -> Vec<String> {
    let prepared = |e: &Entry| match e {
        Entry::Prepare { group, .. } => Some(group.to_string()),
        _ => None,
    };
    proposed_changes(commands).iter().filter_map(prepared).collect()
}

/// Returns the leader B of a cluster in which A owns these groups.
fn owned(groups: Vec<GroupSettings>) -> Bench {
    let settings = Bench::unstarted(B, Mutations::default()).core.settings().clone();
    let names: Vec<GroupId> = groups.iter().map(|g| g.id.clone()).collect();
    let mut bench = Bench::of(Settings { groups, ..settings });
    let [Entry::Configure { voters, lease_ns, .. }, barriers @ .., _] = formation() else {
        panic!("another formation")
    };
    bench.apply(&Entry::Configure { voters, lease_ns, groups: names.clone() });
    bench.apply_all(&barriers);
    for group in names.clone() {
        bench.apply(&Entry::Assign { group, epoch: 0, to: A, cause: Cause::Initial });
    }
    bench.pass_ms(100);
    bench.report(A, |_| {});
    bench.report(ARBITER, |_| {});
    bench.settle();
    names.iter().for_each(|group| bench.core.on_stopped(bench.now, group, 0));
    bench.settle();
    bench
}

#[test]
fn live_migrations_are_limited_per_node_and_do_not_delay_other_moves() {
    let guest = |name| GroupSettings { migrates_live: true, ..GroupSettings::anywhere(name) };
    let mut bench = owned(vec![guest("a"), guest("b"), guest("c"), GroupSettings::anywhere("web")]);
    bench.apply(&Entry::Standby { node: A, on: true });
    assert_eq!(moved(&bench.settle()), ["a", "b", "web"]);
    let prepare = |name| Entry::Prepare {
        group: GroupId::new(name),
        epoch: 1,
        to: B,
        to_incarnation: 1,
        reason: MoveReason::Unspecified,
        forced: false,
    };
    let movement = bench.apply(&prepare("a"));
    bench.apply(&prepare("b"));
    assert!(moved(&bench.settle()).is_empty(), "two are on their way");
    let group = GroupId::new("a");
    bench.apply(&Entry::Abandon { group, epoch: 1, movement, why: AbortReason::TimedOut });
    assert_eq!(moved(&bench.settle()), ["c"], "the next migration starts immediately");
}

#[test]
fn aborted_moves_are_retried_with_backoff() {
    let mut bench = owned(vec![GroupSettings::anywhere("web")]);
    bench.apply(&Entry::Standby { node: A, on: true });
    let prepare = Entry::Prepare {
        group: web(),
        epoch: 1,
        to: B,
        to_incarnation: 1,
        reason: MoveReason::Unspecified,
        forced: false,
    };
    let mut waits = Vec::new();
    assert_eq!(moved(&bench.settle()), ["web"]);
    for _ in 0..7 {
        let movement = bench.apply(&prepare);
        bench.apply(&Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::Ineligible });
        let began = bench.now;
        while moved(&bench.pass_ms(1)).is_empty() {
            assert!(bench.now - began < 60_000 * MILLISECOND, "the move is never retried");
        }
        waits.push((bench.now - began) / (1_000 * MILLISECOND));
    }
    assert_eq!(waits, [1, 2, 4, 8, 16, 16, 16]);
    // An operator's request does not wait for the backoff.
    let movement = bench.apply(&prepare);
    bench.apply(&Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::Ineligible });
    bench.core.submit_if_valid(bench.now, AdminRequest::Move { group: web(), to: B, force: false }).unwrap();
    assert_eq!(moved(&bench.settle()), ["web"]);
}
