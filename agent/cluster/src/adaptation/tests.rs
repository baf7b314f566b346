//! B is the leader, and A owns the group.

use super::*;
use crate::{
    command::Command,
    entry::{Entry, VotersEntry},
    ids::{MILLISECOND, Nanos},
    pair::takeover_time,
    settings::Settings,
    test_bench::{A, ARBITER, B, Bench, proposals},
    timing::Timing,
};

const MS: Nanos = MILLISECOND;

/// Runs a meter for 3 s. `peer` gives the acknowledged time and the last heartbeat, in milliseconds.
fn measure(knows_leader: bool, peer: impl Fn(u64) -> (u64, u64)) -> Measurement {
    let mut meter = Meter::new(Timing::ADAPTIVE, 1_000 * MS);
    for now in (1_000..4_000).step_by(10) {
        let (acknowledged, seen) = peer(now);
        let contact =
            Contact { id: None, acknowledged: acknowledged * MS, last_seen: seen * MS, incarnation: 1, knows_leader };
        meter.observe(now * MS, &[contact, Contact::default()]);
    }
    meter.result()
}

/// Returns the time of the last event of a series that pauses from 2 s on.
fn paused(now: u64, length: u64) -> u64 {
    if (2_000..2_000 + length).contains(&now) { 1_990 } else { now - 10 }
}

#[test]
fn the_meter_ignores_a_dead_peer_a_starting_one_and_gaps_within_the_lease() {
    assert_eq!(measure(true, |now| (paused(now, 40), paused(now, 40))), Measurement::default());
    assert_eq!(measure(false, |now| (paused(now, 300), now)), Measurement::default());
}

#[test]
fn the_time_to_rejoin_after_a_failover_is_not_part_of_an_interruption() {
    let found = measure(true, |now| (paused(now, 400), paused(now, 120)));
    assert_eq!(found, Measurement { interruptions: 1, last_interruption: 130 * MS, ..Measurement::default() });
    assert_eq!(measure(true, |now| (paused(now, 120), now)).last_interruption, 130 * MS, "a loss in one direction");
}

#[test]
fn a_standing_queue_is_a_slow_round_trip_but_the_backlog_of_one_pause_is_not() {
    assert_eq!(measure(true, |now| (now - 240, now)), Measurement { round_trip: 240 * MS, ..Measurement::default() });
    let backlog = |now: u64| if (2_200..2_300).contains(&now) { 1_990 + 3 * (now - 2_200) } else { paused(now, 200) };
    assert_eq!(measure(true, |now| (backlog(now), now)).round_trip, 0);
}

struct Cluster {
    bench: Bench,
    delays: Delays,
}

impl Cluster {
    fn new(timing: Timing) -> Self {
        let mut bench = Bench::formed(Settings { timing, ..Bench::new(B).core.settings().clone() });
        for member in [A, ARBITER] {
            bench.report(member, |report| report.delays = Some(Delays::default()));
        }
        Self { bench, delays: Delays::default() }
    }

    /// Commits the leader's changes for some seconds, and returns the lease in milliseconds.
    fn lease_after(&mut self, seconds: u64) -> u64 {
        for _ in 0..10 * seconds {
            self.bench.report(A, |report| report.delays = Some(self.delays));
            for entry in proposals(&self.bench.pass_ms(100)) {
                self.bench.apply(&entry);
            }
        }
        self.bench.core.lease_ns() / MS
    }

    fn interrupt(&mut self, ms: u64) -> u64 {
        self.delays.measured.interruptions += 1;
        self.delays.measured.last_interruption = ms * MS;
        self.lease_after(1)
    }
}

#[test]
fn the_lease_grows_at_the_second_interruption_and_shrinks_slowly() {
    let mut cluster = Cluster::new(Timing::ADAPTIVE);
    assert_eq!([130, 130, 600, 5_000, 5_000].map(|ms| cluster.interrupt(ms)), [50, 200, 200, 200, 200]);
    assert_eq!(cluster.lease_after(590), 200);
    assert_eq!([20, 60, 60, 60, 60].map(|seconds| cluster.lease_after(seconds)), [150, 110, 80, 60, 50]);
    assert_eq!(cluster.bench.core.state().lease_reason, None);
}

#[test]
fn a_formerly_configured_lease_that_the_delays_need_gets_their_reason() {
    let mut cluster = Cluster::new(Timing::ADAPTIVE);
    assert_eq!([130, 130].map(|ms| cluster.interrupt(ms)), [50, 200]);
    let last = cluster.bench.core.state().change.index;
    cluster.bench.apply(&Entry::Voters { last, what: VotersEntry::Lease(200 * MS), reason: None });
    assert_eq!(cluster.bench.core.state().lease_reason, None);
    assert_eq!(cluster.lease_after(2), 200);
    assert_eq!(cluster.bench.core.state().lease_reason.map(|delay| delay.node), Some(A));
}

#[test]
fn one_spell_of_slow_round_trips_is_forgotten_when_it_ends_but_two_are_not() {
    let mut cluster = Cluster::new(Timing::ADAPTIVE);
    for lease_afterward in [50, 600] {
        cluster.delays.measured = Measurement { round_trip: 300 * MS, slow_peer: Some(ARBITER), ..Default::default() };
        assert_eq!(cluster.lease_after(20), 600);
        assert_eq!(cluster.bench.core.state().lease_reason.map(|delay| delay.node), Some(ARBITER));
        cluster.delays.measured = Measurement::default();
        assert_eq!(cluster.lease_after(10), lease_afterward);
    }
}

#[test]
fn the_meter_blames_a_peer_only_if_another_is_fast() {
    for (other_ms, blamed) in [(10, Some(ARBITER)), (200, None)] {
        let mut meter = Meter::new(Timing::ADAPTIVE, 1_000 * MS);
        for now in (1_000..2_000).step_by(10) {
            let peer = |id, ms: u64| Contact { id: Some(id), acknowledged: (now - ms) * MS, ..Contact::default() };
            meter.observe(now * MS, &[peer(B, other_ms), peer(ARBITER, 240)]);
        }
        assert_eq!((meter.result().round_trip, meter.result().slow_peer), (240 * MS, blamed));
    }
}

#[test]
fn a_blip_that_two_nodes_report_is_one_interruption() {
    let mut cluster = Cluster::new(Timing::ADAPTIVE);
    cluster.bench.view.delays.measured =
        Measurement { interruptions: 1, last_interruption: 200 * MS, ..Measurement::default() };
    assert_eq!(cluster.interrupt(200), 50);
}

#[test]
fn a_known_delay_counts_from_the_start_and_for_as_long_as_it_exists() {
    let mut cluster = Cluster::new(Timing::ADAPTIVE);
    cluster.delays.known = Some(Delay { kind: DelayKind::Bond, node: A, length: 100 * MS });
    assert_eq!([1, 900].map(|seconds| cluster.lease_after(seconds)), [150, 150]);
    assert_eq!(cluster.bench.core.state().lease_reason, cluster.delays.known);
}

#[test]
fn the_ceiling_keeps_a_failover_below_a_second() {
    let mut cluster = Cluster::new(Timing::ADAPTIVE);
    cluster.delays.measured.round_trip = Nanos::MAX;
    assert_eq!(cluster.lease_after(1), 700);
    assert!(cluster.bench.core.failover_time() < 950 * MS);
    assert!(cluster.bench.core.hang_timeout_ns() > cluster.bench.core.hold_ns());
    assert!(takeover_time(std::time::Duration::from_nanos(Limits::NETWORK_PAIR.ceiling)).as_millis() < 900);
}

#[test]
fn an_explicit_timing_on_any_member_fixes_the_lease() {
    let mut fixed = Cluster::new(Timing::DEFAULT);
    assert_eq!([130; 3].map(|ms| fixed.interrupt(ms)), [50; 3]);
    let mut mixed = Cluster::new(Timing::ADAPTIVE);
    assert_eq!([130; 2].map(|ms| mixed.interrupt(ms)), [50, 200]);
    mixed.bench.report(ARBITER, |report| report.delays = None);
    assert_eq!(mixed.lease_after(1), 50);
}

#[test]
fn an_owner_that_has_not_applied_a_new_lease_is_still_acknowledged() {
    let mut bench = Bench::new(B);
    bench.apply(&Entry::Voters { last: 0, what: crate::entry::VotersEntry::Lease(200 * MS), reason: None });
    assert!(!bench.settle().iter().any(|command| matches!(command, Command::SetFloor { .. })));
    assert_eq!(bench.core.state().concluded(A), Some(6), "earlier promises are void");
}
