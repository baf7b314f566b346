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
use baton_kernel::{Buckets, LinkView, inspect::Inspector};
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
    /// The heartbeats of a voter, on the link where they were most punctual.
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
    let ticker = thread::Builder::new().name("doctor".into()).spawn(move || {
        if realtime {
            realtime::prioritize(realtime::WORKER_PRIORITY);
        }
        sample_wakeup_latency(time)
    });
    let mut measured = vec![local_measurement(ticker.ok()?.join().ok()?)];
    for ((peer, before), after) in peers.iter().zip(&before).map(|p| (p, read_links(p.0))) {
        let links =
            before.iter().zip(&after).filter_map(|(b, a)| link_measurement(b, a, config.shared.timing.interval_ns));
        // Heartbeats are sent on every link, and one copy is enough.
        if let Some((count, tail, round_trip)) = links.min_by_key(|(_, tail, _)| (tail.longest, tail.above)) {
            let source = Source::Voter(config.shared.name_of(peer.0).to_string());
            measured.push(Measurement { source, count, tail, round_trip });
        }
    }
    Some(measured)
}

/// Wakes up every millisecond and returns the lateness of each wake-up.
fn sample_wakeup_latency(time: Duration) -> Vec<Nanos> {
    let mut late = Vec::with_capacity(usize::try_from(time.as_millis()).unwrap_or(0).min(10_000_000));
    let end = clock::now().saturating_add(u64::try_from(time.as_nanos()).unwrap_or(Nanos::MAX));
    let mut due = clock::now() + TICK;
    while due < end {
        let at = Timespec { tv_sec: (due / 1_000_000_000).cast_signed(), tv_nsec: (due % 1_000_000_000).cast_signed() };
        // A signal ends the sleep early, which counts as zero lateness.
        _ = clock_nanosleep_absolute(ClockId::Boottime, &at);
        let now = clock::now();
        late.push(now.saturating_sub(due));
        // Count a stall once, not once for each tick that it skipped.
        due = now.max(due) + TICK;
    }
    late
}

/// Summarizes the local samples. The slowest 1% form the tail.
fn local_measurement(mut late: Vec<Nanos>) -> Measurement {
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
    Measurement { source: Source::Here, count: late.len() as u64, tail, round_trip: 0 }
}

/// Returns the heartbeat count, lateness tail and round-trip time of a link between two snapshots,
/// or `None` if no heartbeat arrived.
fn link_measurement(before: &LinkView, after: &LinkView, interval: Nanos) -> Option<(u64, Tail, Nanos)> {
    let delta = |a: &Buckets, b: &Buckets| -> Buckets { std::array::from_fn(|i| a[i].saturating_sub(b[i])) };
    let gaps = delta(&after.gap, &before.gap);
    let count: u64 = gaps.iter().sum();
    let round_trip = Log2Histogram::from_buckets(delta(&after.rtt, &before.rtt)).quantile(0.99).unwrap_or(0);
    (count > 0).then(|| (count, late(&gaps, interval), round_trip))
}

/// Converts a histogram of gaps between heartbeats to a lateness tail. A bucket spans a factor of
/// two, and each gap counts as its bucket's upper bound. Gaps in the interval's own bucket or the
/// next one are considered punctual.
fn late(gaps: &Buckets, interval: Nanos) -> Tail {
    let first = interval.max(1).ilog2() as usize + 2;
    let threshold = (1u64 << first.min(63)).saturating_sub(interval);
    let mut tail = Tail { threshold, ..Tail::default() };
    let mut excess = 0u64;
    for (bucket, count) in gaps.iter().enumerate().skip(first).filter(|(_, n)| **n > 0) {
        let lateness = (1u64 << (bucket + 1)).saturating_sub(interval);
        tail.above += count;
        tail.longest = lateness;
        excess = excess.saturating_add(count.saturating_mul(lateness - threshold));
    }
    tail.excess = excess / tail.above.max(1);
    if tail.above == 0 {
        // No heartbeat was late, so this source does not constrain the lease.
        tail.threshold = 0;
    }
    tail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_tail_is_the_slowest_percent() {
        let mut late: Vec<Nanos> = vec![10; 198];
        late.extend([1_000, 3_000]);
        let measured = local_measurement(late);
        assert_eq!(measured.count, 200);
        assert_eq!(measured.tail, Tail { threshold: 1_000, above: 2, excess: 1_000, longest: 3_000 });
        assert_eq!(local_measurement(Vec::new()).tail, Tail::default());
    }

    #[test]
    fn gaps_count_as_their_bucket_upper_bound() {
        let interval = 10 * MILLISECOND;
        let mut gaps = [0; 32];
        // These buckets are 8.4 to 16.8 ms and 16.8 to 33.6 ms. One lost heartbeat is not a stall.
        (gaps[23], gaps[24]) = (6_000, 3);
        assert_eq!(late(&gaps, interval), Tail::default());
        // This bucket is 33.6 to 67.1 ms.
        gaps[25] = 2;
        let tail = late(&gaps, interval);
        assert_eq!((tail.threshold, tail.above, tail.longest), ((1 << 25) - interval, 2, (1 << 26) - interval));
        assert_eq!(tail.excess, 1 << 25);
    }

    #[test]
    fn sampler_returns_at_most_one_sample_per_tick() {
        let late = sample_wakeup_latency(Duration::from_millis(50));
        assert!((1..=50).contains(&late.len()), "{}", late.len());
    }
}
