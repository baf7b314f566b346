//! Derives a heartbeat interval and a lease duration from measured stalls.
//!
//! The model is peaks over threshold: the amounts by which rare values exceed a high threshold `u`
//! are distributed almost exponentially (Pickands 1975, with shape 0). If `n` such values were
//! observed in the time `T`, with a mean excess `e`, then a stall of
//!
//! ```text
//! x = u + e * ln(n / T * year / budget)
//! ```
//!
//! occurs `budget` times per year. For example, 60 wake-ups per minute that are more than 0.2 ms
//! late, by 0.1 ms on average, amount to 31.6 million per year. With a budget of 1, the logarithm
//! is 17.3 and x = 0.2 + 17.3 * 0.1 = 1.9 ms. The lease must outlast x, one round trip, and the
//! interval since the last acknowledged heartbeat. docs/operations/tune-timing.md lists the stalls
//! that no measurement can predict.

use serde::{Deserialize, Serialize};

use super::latency::Measurement;
use baton_config::ClusterConfig;
use baton_types::{ids::Nanos, timing::Timing};

/// One year in nanoseconds.
const YEAR: f64 = 365.25 * 86_400e9;

/// The acceptable rate of false failovers, and the duration of the measurement.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The number of false failovers per year.
    pub false_failovers: f64,
    /// The duration of the measurement.
    pub duration: Nanos,
}

/// The tail of a latency distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tail {
    /// The threshold `u`.
    pub threshold: Nanos,
    /// The number of samples above the threshold.
    pub above: u64,
    /// The mean amount by which those samples exceed the threshold.
    pub excess: Nanos,
    /// The largest sample.
    pub longest: Nanos,
}

impl Budget {
    /// Returns the stall that one source exceeds as often as the budget allows. The result is never
    /// less than the longest observed stall.
    pub fn predicted_stall(&self, tail: &Tail) -> Nanos {
        let per_year = tail.above as f64 * YEAR / self.duration.max(1) as f64;
        let factor = (per_year / self.false_failovers.max(f64::MIN_POSITIVE)).ln().max(0.0);
        // The cast saturates if the value is too large.
        let predicted = tail.threshold as f64 + tail.excess as f64 * factor;
        (predicted as Nanos).max(tail.longest)
    }

    /// Returns the stall that a lease must outlast: that of the worst source, plus its round trip.
    pub fn worst_stall(&self, measured: &[Measurement]) -> Nanos {
        measured.iter().map(|m| self.predicted_stall(&m.tail).saturating_add(m.round_trip)).max().unwrap_or(0)
    }
}

/// The proposed timing settings for `[cluster]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The stall that these settings tolerate.
    pub stall: Nanos,
    /// The name of the matching timing profile, if there is one.
    pub profile: Option<String>,
    /// The heartbeat interval.
    pub interval: Nanos,
    /// The lease duration.
    pub lease: Nanos,
    /// The time without heartbeats after which a failover begins.
    pub takeover: Nanos,
}

impl Proposal {
    /// Returns the fastest profile that tolerates `stall`, or a custom interval and lease if none
    /// does.
    pub fn for_stall(stall: Nanos) -> Self {
        let profiles = [("fast", Timing::FAST), ("quick", Timing::QUICK), ("default", Timing::DEFAULT)];
        let tolerates = |t: &Timing| stall <= t.lease_ns - t.interval_ns;
        let (profile, timing) = match profiles.into_iter().find(|(_, t)| tolerates(t)) {
            Some((name, timing)) => (Some(name.to_owned()), timing),
            None => (None, Timing::tolerating(stall)),
        };
        Self { stall, profile, interval: timing.interval_ns, lease: timing.lease_ns, takeover: timing.hold_ns() }
    }

    /// Adds the time that a pair needs for its tie-breaker, or waits before it fences.
    pub(crate) fn in_cluster(self, cluster: &ClusterConfig) -> Self {
        let timing = Timing::of(self.interval, self.lease);
        let takeover = match &cluster.pair_fencing {
            _ if !cluster.two_nodes => self.takeover,
            fencing if fencing.uses_network => baton_protocol::pair::takeover_ns(&timing),
            fencing => self.takeover.max(fencing.stall_tolerance_ns),
        };
        Self { takeover, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_types::ids::MILLISECOND;

    const MINUTE: Budget = Budget { false_failovers: 1.0, duration: 60_000 * MILLISECOND };

    #[test]
    fn predicted_stall_matches_documented_formula() {
        // 60 stalls per minute are 31.6 million per year, and the logarithm of that is 17.3.
        let tail = Tail { threshold: MILLISECOND, above: 60, excess: MILLISECOND, longest: 5 * MILLISECOND };
        let predicted = MINUTE.predicted_stall(&tail);
        assert!((18_200_000..18_300_000).contains(&predicted), "{predicted}");
        // A tenfold budget lowers the prediction by 2.3 times the mean excess.
        let lax = Budget { false_failovers: 10.0, ..MINUTE }.predicted_stall(&tail);
        assert!((2_300_000..2_305_000).contains(&(predicted - lax)), "{lax}");
        // The prediction is never below an observed stall.
        assert_eq!(MINUTE.predicted_stall(&Tail { longest: 900 * MILLISECOND, ..tail }), 900 * MILLISECOND);
        assert_eq!(MINUTE.predicted_stall(&Tail::default()), 0);
    }

    #[test]
    fn proposes_shortest_timing_that_tolerates_the_stall() {
        for (stall, profile, interval, lease) in [
            (3, Some("fast"), 1, 4),
            (4, Some("quick"), 4, 16),
            (12, Some("quick"), 4, 16),
            (40, Some("default"), 10, 50),
            (41, None, 12, 60),
            (200, None, 50, 250),
        ] {
            let p = Proposal::for_stall(stall * MILLISECOND);
            assert_eq!(
                (p.profile.as_deref(), p.interval, p.lease),
                (profile, interval * MILLISECOND, lease * MILLISECOND),
                "{stall} ms"
            );
            assert!(p.lease - p.interval >= p.stall);
        }
    }
}
