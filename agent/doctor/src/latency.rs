//! Measures the wake-up latency of a local real-time thread, and the lateness of the peers'
//! heartbeats as recorded by the BPF programs.

use std::{thread, time::Duration};

use rustix::{
    thread::clock_nanosleep_absolute,
    time::{ClockId, Timespec},
};
use serde::{Deserialize, Serialize};

use super::budget::Tail;
use baton_config::Config;
use baton_host::clock;
use baton_host::realtime;
use baton_kernel::{LinkView, inspect::Inspector};
use baton_protocol::schedule::ROUND_INTERVALS;
use baton_telemetry::histogram::Log2Histogram;
use baton_types::ids::{MILLISECOND, Nanos, VoterId};

/// The wake-up interval of the measuring thread.
const TICK: Nanos = MILLISECOND;
/// The tail consists of the slowest one in this many wake-ups.
const TAIL_DIVISOR: usize = 100;

/// The measurement of one source of stalls.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    pub source: Source,
    /// The number of wake-ups or heartbeats.
    pub count: u64,
    pub tail: Tail,
    /// The 99th percentile of the heartbeat round-trip time, or 0 for this machine.
    pub round_trip: Nanos,
}

/// A source of stalls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A real-time thread on this machine.
    Here,
    /// The heartbeats of a voter.
    Voter(String),
}

/// Measures this machine and each voter whose heartbeats arrive. Returns `None` if the measuring
/// thread cannot be started.
pub(super) fn measure(config: &Config, time: Duration) -> Option<Vec<Measurement>> {
    let me = config.this.id;
    let peers: Vec<(VoterId, usize)> =
        config.shared.voters.values().filter(|v| v.id != me).map(|v| (v.id, v.links.len())).collect();
    // Without a running agent, the maps are either not pinned or no longer updated.
    let inspector = Inspector::for_node(&config.this.bpffs, &config.shared.name, &config.this.name).ok();
    let read_links = |(peer, links): &(VoterId, usize)| -> Vec<LinkView> {
        (0..*links).filter_map(|link| inspector.as_ref()?.link(*peer, link)).collect()
    };
    let before: Vec<Vec<LinkView>> = peers.iter().map(read_links).collect();
    let realtime = config.this.realtime;
    let mut arrivals = vec![Vec::new(); peers.len()];
    let sample = || {
        if realtime {
            realtime::prioritize(realtime::WORKER_PRIORITY);
        }
        sample_wakeup_latency(time, || {
            for ((peer, _), times) in peers.iter().zip(&mut arrivals) {
                let newest = inspector.as_ref().map(|inspector| inspector.peer(*peer).last_seen);
                times.extend(newest.filter(|at| times.last() != Some(at)));
            }
        })
    };
    let late = thread::scope(|scope| {
        thread::Builder::new().name("doctor".into()).spawn_scoped(scope, sample).ok()?.join().ok()
    })?;
    let mut measured = vec![summarize(Source::Here, late)];
    for ((peer, before), times) in peers.iter().zip(&before).zip(&arrivals).filter(|(_, times)| times.len() > 1) {
        // One link is enough.
        let round_trip = before.iter().zip(&read_links(peer)).filter_map(|(b, a)| round_trip(b, a)).min().unwrap_or(0);
        let source = Source::Voter(config.shared.name_of(peer.0).to_string());
        let may_rest = inspector.as_ref().is_some_and(|inspector| inspector.peer(peer.0).may_rest);
        // A member may skip one of its peers at every other tick.
        let gap = config.shared.timing.interval_ns * if may_rest { ROUND_INTERVALS } else { 2 };
        measured.push(Measurement { round_trip, ..summarize(source, lateness(times, gap)) });
    }
    Some(measured)
}

/// Wakes up every millisecond and returns the lateness of each wake-up.
fn sample_wakeup_latency(time: Duration, mut on_wakeup: impl FnMut()) -> Vec<Nanos> {
    let mut late = Vec::with_capacity(usize::try_from(time.as_millis()).unwrap_or(0).min(10_000_000));
    let end = clock::now().saturating_add(u64::try_from(time.as_nanos()).unwrap_or(Nanos::MAX));
    let mut due = clock::now() + TICK;
    while due < end {
        let at = Timespec { tv_sec: (due / 1_000_000_000).cast_signed(), tv_nsec: (due % 1_000_000_000).cast_signed() };
        // A signal ends the sleep early, which counts as zero lateness.
        _ = clock_nanosleep_absolute(ClockId::Boottime, &at);
        let now = clock::now();
        late.push(now.saturating_sub(due));
        on_wakeup();
        // Count a stall once, not once for each tick that it skipped.
        due = now.max(due) + TICK;
    }
    late
}

/// The slowest 1% of the samples form the tail.
fn summarize(source: Source, mut late: Vec<Nanos>) -> Measurement {
    late.sort_unstable();
    let above = &late[late.len() - late.len().div_ceil(TAIL_DIVISOR)..];
    let threshold = above.first().copied().unwrap_or(0);
    let excess: Nanos = above.iter().map(|l| l - threshold).sum();
    let tail = Tail {
        threshold,
        above: above.len() as u64,
        excess: excess / (above.len() as u64).max(1),
        longest: late.last().copied().unwrap_or(0),
    };
    Measurement { source, count: late.len() as u64, tail, round_trip: 0 }
}

/// Returns the 99th percentile of a link's round-trip time between two snapshots.
fn round_trip(before: &LinkView, after: &LinkView) -> Option<Nanos> {
    Log2Histogram::from_buckets(std::array::from_fn(|i| after.rtt[i].saturating_sub(before.rtt[i]))).quantile(0.99)
}

/// Returns how late each heartbeat has arrived, if they can be `gap` apart.
fn lateness(arrivals: &[Nanos], gap: Nanos) -> Vec<Nanos> {
    arrivals.windows(2).map(|pair| pair[1].saturating_sub(pair[0] + gap)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_tail_is_the_slowest_percent() {
        let mut late: Vec<Nanos> = vec![10; 198];
        late.extend([1_000, 3_000]);
        let measured = summarize(Source::Here, late);
        assert_eq!(measured.count, 200);
        assert_eq!(measured.tail, Tail { threshold: 1_000, above: 2, excess: 1_000, longest: 3_000 });
        assert_eq!(summarize(Source::Here, Vec::new()).tail, Tail::default());
    }

    #[test]
    fn a_skipped_tick_is_not_a_stall() {
        assert_eq!(lateness(&[100, 110, 130, 175], 20), [0, 0, 25]);
    }

    #[test]
    fn sampler_returns_at_most_one_sample_per_tick() {
        let late = sample_wakeup_latency(Duration::from_millis(50), || ());
        assert!((1..=50).contains(&late.len()), "{}", late.len());
    }
}
