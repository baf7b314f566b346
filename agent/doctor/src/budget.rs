//! From a measurement to an interval and a lease: how long a stall is exceeded so many times a year?
//!
//! Peaks over a threshold: of rare values far out, those above a threshold `u` exceed it by amounts that are distributed nearly
//! exponentially (Pickands 1975, with shape 0). If `n` of them were seen in the time `T`, with a mean excess `e`, then a stall of
//!
//! ```text
//!     x = u + e * ln(n / T * year / budget)
//! ```
//! comes `budget` times a year. Example: 60 wake-ups in a minute later than 0.2 ms, by 0.1 ms in the mean, are 31.6 million a year; with a
//! budget of 1 the logarithm is 17.3, and x = 0.2 + 17.3 * 0.1 = 1.9 ms. The lease has to outlast x, a round trip, and the interval since the last
//! beat that was acknowledged. docs/operations/tune-timing.md says what no measurement can foresee.

use serde::{Deserialize, Serialize};

use super::pulse::Measured;
use baton_cluster::{
    ids::{MILLISECOND, Nanos},
    timing::Timing,
};

/// A year, ns.
const YEAR: f64 = 365.25 * 86_400e9;
/// The part of a lease that is left for a stall: the rest is the interval since the last beat that was acknowledged.
const SHARE: f64 = 0.8;
/// A lease is so many intervals.
const INTERVALS: Nanos = 5;

/// How often a lease may lapse without need, and how long was measured.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// False failovers a year.
    pub false_failovers: f64,
    /// For how long was measured, ns.
    pub time: Nanos,
}

/// The longest of what was measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tail {
    /// The threshold `u`, ns.
    pub threshold: Nanos,
    /// How many were above it.
    pub above: u64,
    /// By how much, in the mean, ns.
    pub excess: Nanos,
    /// The longest of all, ns.
    pub longest: Nanos,
}

impl Budget {
    /// The stall that one source exceeds as often as the budget allows, ns; never less than the longest that was seen.
    pub fn reach(&self, tail: &Tail) -> Nanos {
        let a_year = tail.above as f64 * YEAR / self.time.max(1) as f64;
        let factor = (a_year / self.false_failovers.max(f64::MIN_POSITIVE)).ln().max(0.0);
        // A float that is too large becomes the largest integer.
        let reach = tail.threshold as f64 + tail.excess as f64 * factor;
        (reach as Nanos).max(tail.longest)
    }

    /// The stall that a lease has to outlast, ns: the worst source, and the way there and back.
    pub fn stall(&self, measured: &[Measured]) -> Nanos {
        measured.iter().map(|m| self.reach(&m.tail).saturating_add(m.round_trip)).max().unwrap_or(0)
    }
}

/// What to write under `[cluster]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The stall that it outlasts, ns.
    pub stall: Nanos,
    /// The profile that does, if there is one.
    pub profile: Option<String>,
    /// Between two heartbeats, ns.
    pub interval: Nanos,
    /// The lease, ns.
    pub lease: Nanos,
    /// After how long without a heartbeat a takeover begins, ns.
    pub takeover: Nanos,
}

impl Proposal {
    /// The shortest profile that outlasts a stall; beyond the longest of them an interval and a lease of their own.
    pub fn of(stall: Nanos) -> Self {
        let profiles = [("fast", Timing::FAST), ("quick", Timing::QUICK), ("default", Timing::DEFAULT)];
        let bears = |t: &Timing| stall <= t.lease_ns - t.interval_ns;
        let (profile, timing) = match profiles.into_iter().find(|(_, t)| bears(t)) {
            Some((name, timing)) => (Some(name.to_owned()), timing),
            None => {
                let lease = round_up((stall as f64 / SHARE) as Nanos);
                (None, Timing::of(lease / INTERVALS, lease))
            }
        };
        Self { stall, profile, interval: timing.interval_ns, lease: timing.lease_ns, takeover: timing.hold_ns() }
    }
}

/// To a whole number of ten milliseconds, so that a fifth of it is one of two.
fn round_up(nanos: Nanos) -> Nanos {
    nanos.div_ceil(10 * MILLISECOND).saturating_mul(10 * MILLISECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Budget = Budget { false_failovers: 1.0, time: 60_000 * MILLISECOND };

    #[test]
    fn the_reach_is_the_formula_of_the_docs() {
        // 60 in a minute, 1 ms too long in the mean: 31.6 million a year, whose logarithm is 17.3.
        let tail = Tail { threshold: MILLISECOND, above: 60, excess: MILLISECOND, longest: 5 * MILLISECOND };
        let reach = MINUTE.reach(&tail);
        assert!((18_200_000..18_300_000).contains(&reach), "{reach}");
        // Ten times the budget buys 2.3 mean excesses.
        let lax = Budget { false_failovers: 10.0, ..MINUTE }.reach(&tail);
        assert!((2_300_000..2_305_000).contains(&(reach - lax)), "{lax}");
        // What was seen is never denied.
        assert_eq!(MINUTE.reach(&Tail { longest: 900 * MILLISECOND, ..tail }), 900 * MILLISECOND);
        assert_eq!(MINUTE.reach(&Tail::default()), 0);
    }

    #[test]
    fn the_shortest_timing_that_bears_it_is_proposed() {
        for (stall, profile, interval, lease) in [
            (3, Some("fast"), 1, 4),
            (4, Some("quick"), 4, 16),
            (12, Some("quick"), 4, 16),
            (40, Some("default"), 10, 50),
            (41, None, 12, 60),
            (200, None, 50, 250),
        ] {
            let p = Proposal::of(stall * MILLISECOND);
            assert_eq!(
                (p.profile.as_deref(), p.interval, p.lease),
                (profile, interval * MILLISECOND, lease * MILLISECOND),
                "{stall} ms"
            );
            assert!(p.lease - p.interval >= p.stall);
        }
    }
}
