//! Tests what each node does about the connections of a previous owner.

use crate::{
    command::{Command, DrainKind, GateRole},
    entry::{Cause, Entry, Verdict},
    ids::{MILLISECOND, VoterId},
    message::Report,
    protocol::Protocol,
    settings::GroupSettings,
    test_bench::{A, ARBITER, B, Bench, proposals, web},
};

fn bench_with(me: VoterId, group: GroupSettings) -> Bench {
    let mut bench = Bench::new(me);
    bench.core.reconfigure(bench.now, vec![GroupSettings { connection_grace: 1_000 * MILLISECOND, ..group }]);
    bench.core.on_started(bench.now, &web(), 1);
    bench.view.steers = u16::MAX;
    bench.report(if me == A { B } else { A }, |report| report.steers = u16::MAX);
    bench.settle();
    bench
}

fn bench(me: VoterId) -> Bench {
    bench_with(me, GroupSettings::anywhere("web"))
}

fn a_is_lost() -> Entry {
    let verdict = Verdict::Lost {
        moves: vec![(web(), 1, Some(B))],
        cause: Cause::Unreachable,
        grace: vec![web()],
        kept: Vec::new(),
    };
    Entry::Conclude { node: A, last: 0, promised: vec![(B, 1), (ARBITER, 1)], verdict }
}

fn ends_drain(commands: &[Command]) -> bool {
    proposals(commands).iter().any(|entry| matches!(entry, Entry::Drained { node: A, .. }))
}

#[test]
fn the_new_owner_serves_immediately_and_waits_only_for_the_grace_period() {
    for returns in [false, true] {
        let mut bench = bench(B);
        bench.sending.remove(&A);
        bench.apply(&a_is_lost());
        assert!(bench.settle().contains(&Command::SetGate {
            group: web(),
            epoch: 2,
            role: GateRole::Owner { steer: Some(A) }
        }));
        assert!(!ends_drain(&bench.pass_ms(900)));
        if returns {
            bench.sending.insert(A);
        }
        assert_eq!(ends_drain(&bench.pass_ms(200)), !returns);
    }
}

#[test]
fn heartbeats_alone_do_not_keep_clients_waiting() {
    let faults: [fn(&mut Bench); 4] = [
        |bench| bench.hung.extend([A]),
        |bench| bench.peer(A).holds_lease = false,
        |bench| bench.view.steers = 0,
        |bench| bench.report(A, |report| report.interfaces_up = false),
    ];
    for fault in faults {
        let mut bench = bench(B);
        bench.apply(&a_is_lost());
        fault(&mut bench);
        assert!(!ends_drain(&bench.pass_ms(900)));
        assert!(ends_drain(&bench.pass_ms(3_200)));
    }
}

#[test]
fn a_node_that_was_powered_off_is_not_waited_for() {
    let mut bench = bench(B);
    bench.sending.remove(&A);
    bench.apply(&a_is_lost());
    bench.report(ARBITER, |report| report.kept_off = A.bit());
    assert!(ends_drain(&bench.pass_ms(50)));
}

#[test]
fn the_old_owner_closes_its_gate_before_it_can_renew_its_lease_and_then_drains() {
    let mut bench = bench(A);
    let index = bench.apply(&a_is_lost());
    let mut commands = bench.settle();
    bench.stopped(1);
    commands.extend(bench.settle());
    commands.retain(|command| !matches!(command, Command::Record(_)));
    let expected = [
        Command::SetGate { group: web(), epoch: 1, role: GateRole::Closed },
        Command::SetGateIndex(index),
        Command::Stop { group: web(), epoch: 1, keeps_connections: true },
        Command::SetOnlyTcp { group: web(), only_tcp: true },
        Command::SetGate { group: web(), epoch: 1, role: GateRole::Drain { to: B } },
        Command::Drain { group: web(), epoch: 1, kind: DrainKind::Unbounded },
    ];
    assert_eq!(commands, expected);
}

#[test]
fn there_is_no_grace_period_for_a_router_or_with_an_older_member() {
    let obstacles: [fn(&mut Report); 2] = [
        |report| report.protocol = Protocol::REVISIONS,
        |report| report.routers = vec![(web(), crate::message::Routing::Replicated)],
    ];
    for obstacle in obstacles {
        let mut bench = bench(B);
        assert_eq!(super::groups_of(&bench.core.context(bench.now), A), [web()]);
        bench.report(A, obstacle);
        assert_eq!(super::groups_of(&bench.core.context(bench.now), A), []);
    }
}

#[test]
fn an_exclusive_group_stays_while_no_node_has_a_link_and_never_drains() {
    let mut bench = bench_with(A, GroupSettings { exclusive_stop_timeout: Some(0), ..GroupSettings::anywhere("web") });
    let stop = Command::Stop { group: web(), epoch: 1, keeps_connections: false };
    bench.report(B, |report| report.interfaces_up = false);
    bench.view.interfaces_up = false;
    assert!(!bench.settle().contains(&stop));
    bench.report(B, |_| {});
    assert!(bench.settle().contains(&stop));

    // The leader's configuration may differ.
    bench.apply(&a_is_lost());
    bench.stopped(1);
    assert!(ends_drain(&bench.settle()));
}

#[test]
fn an_owner_is_not_hung_because_it_made_no_progress_while_it_was_paused() {
    let mut bench = bench(B);
    bench.sending.clear();
    bench.pass_ms(2_000);
    bench.sending.extend([A, ARBITER]);
    bench.hung.insert(A);
    bench.pass_ms(1);
    bench.settle();
    assert!(!bench.core.context(bench.now).is_hung(A));
    bench.pass_ms(250);
    assert!(bench.core.context(bench.now).is_hung(A));
}

#[test]
fn a_node_whose_gate_is_bypassed_releases_a_group_only_after_it_has_stopped() {
    let releases =
        |commands: &[Command]| proposals(commands).iter().any(|entry| matches!(entry, Entry::Release { .. }));
    let mut bench = bench(A);
    bench.view.is_gate_bypassed = true;
    bench.view.interfaces_up = false;
    let commands = bench.settle();
    assert!(commands.contains(&Command::Stop { group: web(), epoch: 1, keeps_connections: false }));
    assert!(!releases(&commands), "{commands:?}");
    bench.stopped(1);
    assert!(releases(&bench.settle()));
}
