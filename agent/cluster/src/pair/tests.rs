use std::collections::BTreeMap;

use super::*;
use crate::{
    command::ClusterEvent,
    entry::{AdminFlag, Cause, Scope, StorageEntry},
    ids::{GroupId, MILLISECOND, Nanos, Role},
    settings::{GroupSettings, Settings},
    storage_requests::StorageRequest,
    test_bench::{A, B, Bench, proposals},
    timing::Timing,
    view::RaftView,
};

const SECOND: Nanos = 1_000 * MILLISECOND;
const FENCE: Nanos = 10 * SECOND;
const TIMEOUT: Nanos = 2 * SECOND;
const EARLY: Nanos = 1_250 * MILLISECOND;
const POWER_ON_INTERVAL: Nanos = contact::POWER_ON_INTERVAL.as_secs() * SECOND;
pub(super) const SERVED: ClientProbe = ClientProbe { vip_answered: Some(true), client_side: ClientSide::Proven };
pub(super) const UNSERVED: ClientProbe = ClientProbe { vip_answered: Some(false), client_side: ClientSide::Proven };
const NO_PROBE_TARGETS: ClientProbe = ClientProbe { vip_answered: None, client_side: ClientSide::Traffic };

pub(super) const fn at_ms(since_boot: u64) -> Instant {
    Instant::from_nanos(since_boot * MILLISECOND)
}

pub(crate) fn alone(node: VoterId, other: VoterId) -> Entry {
    Entry::TieBreaker(TieBreakerEntry::Alone { node, other, incarnation: 1, left: false, forced: false, grace: false })
}

/// Returns a node of a pair that has the permission to fence. A owns the group, and B is the
/// leader.
pub(super) fn bench(me: VoterId) -> Bench {
    bench_with(me, false)
}

pub(crate) fn bench_with(me: VoterId, uses_network: bool) -> Bench {
    let other = if me == A { B } else { A };
    let voters = vec![(A, Role::Node), (B, Role::Node)];
    let mut bench = Bench::of(Settings {
        me,
        role: Role::Node,
        voters: voters.clone(),
        groups: vec![GroupSettings::anywhere("web")],
        capacities: BTreeMap::new(),
        timing: Timing::QUICK,
        incarnation: 1,
        adopted: BTreeMap::new(),
        keys: Vec::new(),
        pair: Some(PairSettings {
            other,
            early_ns: EARLY,
            fence_ns: FENCE,
            first_turn_ns: TIMEOUT,
            network: uses_network.then(Records::default),
        }),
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
    bench.view.tie_breaker = TieBreakerView { other_incarnation: 1, may_fence: true, ..TieBreakerView::default() };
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

fn pair_commands(commands: &[Command]) -> Vec<PairCommand> {
    let pair = |c: &Command| if let Command::Pair(command) = c { Some(*command) } else { None };
    commands.iter().filter_map(pair).collect()
}

fn after(bench: &mut Bench, nanos: Nanos) -> Vec<PairCommand> {
    observing(bench, nanos, NO_PROBE_TARGETS, false)
}

/// Lets time pass while every probe and power query has this result. Returns the other commands.
fn observing(bench: &mut Bench, nanos: Nanos, probe: ClientProbe, off: bool) -> Vec<PairCommand> {
    let mut others = Vec::new();
    for _ in 0..nanos / MILLISECOND {
        for command in pair_commands(&bench.pass_ms(1)) {
            match command {
                PairCommand::ProbeClientNetwork(number) => bench.core.on_client_probe(bench.now, number, probe),
                PairCommand::QueryPower(number) => bench.core.on_power_state(bench.now, number, off),
                other => others.push(other),
            }
        }
    }
    others
}

/// The standby, after a probe with this result while both nodes were healthy.
fn standby_after(probe: ClientProbe) -> Bench {
    let mut bench = bench(B);
    bench.core.on_client_probe(bench.now, 1, probe);
    bench.settle();
    bench
}

#[test]
fn an_owner_with_a_frozen_replicated_disk_fences_early() {
    let mut bench = bench(A);
    let group = GroupId::new("web");
    bench.apply(&Entry::Storage { group: group.clone(), what: StorageEntry::NeedsFence { epoch: 1, on: true } });
    bench.settle();
    bench.sending.clear();
    bench.core.on_storage_request(bench.now, group, StorageRequest::Outdate { replica: B });
    assert_eq!(after(&mut bench, SECOND), [], "a stall is tolerated");
    assert_eq!(after(&mut bench, 300 * MILLISECOND), [PairCommand::Fence(1)]);
}

#[test]
fn a_node_not_elected_with_the_tie_breaker_powers_its_peer_on_and_may_fence_again() {
    let mut bench = bench(A);
    bench.sending.clear();
    assert_eq!(after(&mut bench, TIMEOUT + SECOND), [PairCommand::Fence(1)]);
    bench.core.on_power_off(bench.now, 1, Ok(()));
    bench.settle();
    let before = bench.view.tie_breaker;
    bench.view.tie_breaker = TieBreakerView { mine: true, third: ThirdVote::Joint, ..before };
    assert_eq!(after(&mut bench, POWER_ON_INTERVAL + SECOND), [PairCommand::PowerOn]);
    bench.view.tie_breaker = before;
    assert_eq!(after(&mut bench, SECOND), [PairCommand::Fence(2)]);
}

#[test]
fn an_owner_that_loses_contact_fences_its_peer_and_takes_the_tie_breaker() {
    let mut bench = bench(A);
    bench.sending.clear();
    assert_eq!(after(&mut bench, TIMEOUT - 100 * MILLISECOND), [], "an agent that starts again is back by then");
    assert_eq!(after(&mut bench, 300 * MILLISECOND), [PairCommand::Fence(1)]);

    // The result of another request is ignored.
    bench.core.on_power_off(bench.now, 7, Ok(()));
    assert_eq!(pair_commands(&bench.settle()), []);
    bench.core.on_power_off(bench.now, 1, Ok(()));
    assert_eq!(pair_commands(&bench.settle()), [PairCommand::TakeTieBreaker(1, 1, false)]);

    bench.view.tie_breaker.mine = true;
    bench.view.raft = RaftView { leader: Some(A), term: 2, log_index: 5 };
    let alone = Entry::TieBreaker(TieBreakerEntry::Alone {
        node: A,
        other: B,
        incarnation: 1,
        left: false,
        forced: false,
        grace: false,
    });
    assert_eq!(proposals(&bench.settle()), std::slice::from_ref(&alone), "`alone` is the first proposal");
    bench.apply(&alone);
    let commands = bench.settle();
    assert_eq!(pair_commands(&commands), [PairCommand::PowerOn]);
    assert!(commands.contains(&Command::Record(ClusterEvent::TieBreaker(TieBreakerEntry::Alone {
        node: A,
        other: B,
        incarnation: 1,
        left: false,
        forced: false,
        grace: false,
    }))));
}

#[test]
fn a_fence_that_fails_is_tried_again_after_a_pause() {
    let mut bench = bench(A);
    bench.sending.clear();
    assert_eq!(after(&mut bench, TIMEOUT + SECOND), [PairCommand::Fence(1)]);
    bench.core.on_power_off(bench.now, 1, Err("no answer".to_owned()));
    assert_eq!(bench.core.pair_status().and_then(|pair| pair.failed).as_deref(), Some("no answer"));
    assert_eq!(after(&mut bench, SECOND / 2), []);
    assert_eq!(after(&mut bench, SECOND), [PairCommand::Fence(2)]);
    // An operator's confirmation replaces the device's response.
    bench.core.on_power_off(bench.now, 2, Err("no answer".to_owned()));
    assert_eq!(bench.core.on_power_off_confirmed(bench.now, false), Ok(()));
    assert_eq!(pair_commands(&bench.settle()), [PairCommand::TakeTieBreaker(3, 1, false)]);
}

#[test]
fn a_standby_never_fences_an_owner_that_serves() {
    let mut bench = standby_after(SERVED);
    bench.sending.clear();
    assert_eq!(observing(&mut bench, 5 * FENCE, SERVED, false), []);
    assert_eq!(bench.core.on_power_off_confirmed(bench.now, false), Err(ConfirmationRefused::Serving));
    assert_eq!(observing(&mut bench, 2 * SECOND, UNSERVED, false), [PairCommand::Fence(1)]);
}

#[test]
fn a_standby_with_proof_fences_right_after_the_tolerated_stall() {
    let mut bench = standby_after(SERVED);
    bench.sending.clear();
    assert_eq!(observing(&mut bench, SECOND + 100 * MILLISECOND, UNSERVED, false), []);
    assert_eq!(observing(&mut bench, 200 * MILLISECOND, UNSERVED, false), [PairCommand::Fence(1)]);
}

#[test]
fn a_standby_without_proof_waits_for_its_turn_unless_the_owner_has_no_power() {
    let traffic = ClientProbe { client_side: ClientSide::Traffic, ..UNSERVED };
    let mut bench = standby_after(ClientProbe { vip_answered: Some(true), ..traffic });
    bench.sending.clear();
    assert_eq!(observing(&mut bench, TIMEOUT + FENCE - SECOND, traffic, false), []);
    let left = bench.core.pair_status().and_then(|pair| pair.fence_at).map(|at| at.as_nanos() - bench.now);
    assert!(left.is_some_and(|left| left <= SECOND + 10 * MILLISECOND), "{left:?}");
    assert_eq!(observing(&mut bench, 2 * SECOND, traffic, false), [PairCommand::Fence(1)]);

    let mut bench = standby_after(NO_PROBE_TARGETS);
    bench.sending.clear();
    assert_eq!(observing(&mut bench, SECOND / 2, NO_PROBE_TARGETS, true), [PairCommand::Fence(1)]);
}

#[test]
fn maintenance_prevents_fencing() {
    for scope in [Scope::Cluster, Scope::Node(A), Scope::Node(B)] {
        let mut bench = bench(A);
        bench.apply(&Entry::AdminFlag { what: AdminFlag::Maintenance(scope), on: true });
        bench.sending.clear();
        assert_eq!(observing(&mut bench, 4 * FENCE, NO_PROBE_TARGETS, true), []);
        assert_eq!(
            bench.core.on_power_off_confirmed(bench.now, false),
            Ok(()),
            "an operator can still confirm the fence"
        );
    }
}

#[test]
fn a_node_that_an_operator_confirmed_as_off_is_not_powered_on() {
    let mut bench = bench(A);
    bench.sending.clear();
    after(&mut bench, SECOND);
    assert_eq!(bench.core.on_power_off_confirmed(bench.now, false), Ok(()));
    bench.settle();
    bench.view.tie_breaker.mine = true;
    bench.apply(&Entry::TieBreaker(TieBreakerEntry::Alone {
        node: A,
        other: B,
        incarnation: 1,
        left: false,
        forced: false,
        grace: false,
    }));
    assert_eq!(after(&mut bench, 2 * POWER_ON_INTERVAL), []);
}

#[test]
fn a_node_that_boots_alone_does_not_start_after_another_machine_has_answered() {
    let boot = || {
        let mut bench = bench(A);
        bench.apply(&Entry::TieBreaker(TieBreakerEntry::Alone {
            node: A,
            other: B,
            incarnation: 1,
            left: false,
            forced: false,
            grace: false,
        }));
        let (settings, state) =
            (Settings { incarnation: 2, ..bench.core.settings().clone() }, bench.core.state().clone());
        bench.sending.clear();
        bench.pass_ms(1_000);
        bench.core = crate::core::Core::new(settings, bench.now);
        bench.core.restore(bench.now, state);
        bench.view.tie_breaker =
            TieBreakerView { mine: true, alone: Some(A), other_incarnation: 1, ..TieBreakerView::default() };
        bench
    };
    let starts =
        |bench: &mut Bench| proposals(&bench.pass_ms(500)).contains(&Entry::Barrier { voter: A, incarnation: 2 });
    let mut bench = boot();
    assert!(!starts(&mut bench), "before the first probe");
    bench.core.on_client_probe(bench.now, 1, UNSERVED);
    assert!(starts(&mut bench));

    let mut bench = boot();
    observing(&mut bench, SECOND, SERVED, false);
    observing(&mut bench, FENCE, UNSERVED, false);
    assert_eq!(bench.core.pair_status().map(|pair| pair.lone_start), Some(LoneStart::Contested));
    observing(&mut bench, FENCE, UNSERVED, true);
    bench.core.on_proposal_failed(bench.now, &Entry::Barrier { voter: A, incarnation: 2 });
    assert!(starts(&mut bench), "the other node is off now");
}

#[test]
fn a_node_without_permission_powers_its_peer_on_instead_of_fencing() {
    let mut bench = bench(B);
    bench.sending.clear();
    bench.view.tie_breaker.may_fence = false;
    let pair_commands = after(&mut bench, 40 * SECOND);
    assert!(pair_commands.contains(&PairCommand::PowerOn), "{pair_commands:?}");
    assert!(!pair_commands.iter().any(|c| matches!(c, PairCommand::Fence(_))), "{pair_commands:?}");
    // The operator must agree to discard what the other node may have written alone.
    assert_eq!(bench.core.on_power_off_confirmed(bench.now, false), Err(ConfirmationRefused::Behind));
    assert_eq!(bench.core.on_power_off_confirmed(bench.now, true), Ok(()));
    assert_eq!(self::pair_commands(&bench.settle()), [PairCommand::TakeTieBreaker(1, 1, true)]);
}

#[test]
fn a_stopping_node_drops_its_permission_before_its_peer_appends_alone() {
    let mut bench = bench(B);
    bench.core.begin_shutdown(bench.now);
    bench.view.raft.leader = Some(B);
    let commands = bench.settle();
    assert!(pair_commands(&commands).contains(&PairCommand::Permit(false)), "{commands:?}");
    let left = Entry::TieBreaker(TieBreakerEntry::Alone {
        node: A,
        other: B,
        incarnation: 1,
        left: true,
        forced: false,
        grace: false,
    });
    assert!(!proposals(&commands).contains(&left));
    bench.view.tie_breaker.may_fence = false;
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
    bench.sending.clear();
    assert_eq!(observing(&mut bench, 3 * SECOND, SERVED, false), []);
    assert_eq!(observing(&mut bench, SECOND, UNSERVED, false), []);
    assert_eq!(observing(&mut bench, SECOND / 2, UNSERVED, false), [PairCommand::Fence(1)]);
}

#[test]
fn a_committed_entry_restarts_the_wait() {
    let mut bench = bench(A);
    bench.sending.clear();
    assert_eq!(after(&mut bench, TIMEOUT - SECOND / 2), []);
    bench.apply(&Entry::Barrier { voter: B, incarnation: 2 });
    assert_eq!(after(&mut bench, TIMEOUT - SECOND / 2), []);
    assert_eq!(after(&mut bench, SECOND), [PairCommand::Fence(1)]);
}

#[test]
fn a_fenced_node_that_still_appears_reachable_is_not_eligible() {
    let mut bench = bench(B);
    bench.view.tie_breaker.mine = true;
    bench.apply(&Entry::TieBreaker(TieBreakerEntry::Alone {
        node: B,
        other: A,
        incarnation: 1,
        left: false,
        forced: false,
        grace: false,
    }));
    let web = GroupId::new("web");
    assert_eq!(proposals(&bench.settle()), [Entry::Assign { group: web, epoch: 2, to: B, cause: Cause::Unreachable }]);
}

#[test]
fn a_split_brain_is_reported_only_if_the_other_node_also_held_a_lease() {
    for (holds_lease, event) in [(true, ClusterEvent::SplitBrainEnded(B)), (false, ClusterEvent::LogsDiverged(B))] {
        let mut bench = bench_with(A, true);
        bench.view.tie_breaker.mine = true;
        bench.apply(&alone(A, B));
        bench.peer(B).is_alone = true;
        bench.peer(B).holds_lease = holds_lease;
        bench.settle();
        bench.peer(B).is_alone = false;
        let commands = bench.settle();
        assert_eq!(bench.core.pair_status().unwrap().split_at.is_some(), holds_lease);
        assert!(commands.contains(&Command::Record(event)), "{commands:?}");
        assert!(commands.contains(&Command::Announce { group: GroupId::new("web") }));
    }
}

#[test]
fn a_node_does_not_form_a_pair_with_one_that_is_alone_too() {
    for is_alone in [false, true] {
        let mut bench = bench_with(B, true);
        bench.view.tie_breaker.mine = true;
        bench.apply(&alone(B, A));
        let peer = bench.peer(A);
        (peer.is_alone, peer.gate_index, peer.log_index) = (is_alone, 99, 99);
        bench.settle();
        assert_eq!(is_back(&bench.core.context(bench.now), A), !is_alone);
    }
}

#[test]
fn an_agent_that_has_not_applied_its_log_gets_no_extension_from_a_partner_that_seems_to_start() {
    let mut bench = Bench::of(bench_with(A, true).core.settings().clone());
    bench.peer(B).lease_basis = bench.now;
    bench.pass_ms(10);
    bench.settle();
    let limit = bench.core.lease_limit().unwrap();
    assert!(limit.extended_until <= bench.now, "{limit:?}");
}

#[test]
fn a_node_does_not_take_over_from_a_withdrawn_partner_until_its_heartbeat_thread_runs() {
    use baton_protocol::pair::{Declaration, Stance, Terms};

    let takes_over = |bench: &mut Bench| {
        (0..5_000).any(|_| {
            let mut commands = bench.pass_ms(1);
            let sent = crate::time::HardwareInstant::from_nanos(bench.now);
            bench.core.on_network_event(bench.now, NetworkEvent::TargetAnswered { sent, by_ping: false });
            bench.core.on_network_event(bench.now, NetworkEvent::VipsAsked);
            commands.extend(bench.settle());
            pair_commands(&commands).iter().any(|command| matches!(command, PairCommand::TakeTieBreaker(..)))
        })
    };
    let mut bench = bench_with(B, true);
    let partner = bench.peer(A);
    let (stance, terms) = (Stance::Withdrawn, Terms::default());
    partner.declaration = Some(Declaration { stance, terms, may_extend: false, waives: false, is_current: true });
    partner.limits_lease = true;
    bench.view.stalls.current_since = Some(bench.now);
    assert!(!takes_over(&mut bench));
    bench.view.stalls.current_since = None;
    assert!(takes_over(&mut bench));
}
