//! A machine's `CLOCK_BOOTTIME`, as a linear function of true time with its own offset and rate.

use baton_cluster::ids::Nanos;

/// An instant of true time, in nanoseconds since the simulation began. Only the world knows it.
pub type Instant = u64;

const MILLION: u64 = 1_000_000;

/// The largest drift that adjtimex(2) and adjtime(3) allow in either direction: 10% from the tick,
/// 500 ppm each from the frequency and from adjtime, and 12.5% from the phase.
pub const DRIFT_PPM_MAX: u64 = 226_000;

/// A machine's clock during one boot.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    rate_ppm: u64,
    booted: Instant,
    at_boot: Nanos,
}

impl Clock {
    /// Creates a clock that reads `at_boot` at `booted`, and advances by `rate_ppm` per million
    /// units of true time.
    pub const fn new(rate_ppm: u64, booted: Instant, at_boot: Nanos) -> Self {
        Self { rate_ppm, booted, at_boot }
    }

    /// Converts true time to local time.
    pub fn local(&self, at: Instant) -> Nanos {
        // Saturation would take hours of simulated time.
        self.at_boot + at.saturating_sub(self.booted).saturating_mul(self.rate_ppm) / MILLION
    }

    /// Returns how far the clock is ahead of the hardware clock, which runs in true time.
    pub fn lead(&self, at: Instant) -> i64 {
        self.local(at).wrapping_sub(self.at_boot + at.saturating_sub(self.booted)).cast_signed()
    }

    /// Returns the most that the clock has gained on true time within the last `window`.
    pub fn gained(&self, at: Instant, window: Nanos) -> Nanos {
        let from = at.saturating_sub(window).max(self.booted);
        (self.local(at) - self.local(from)).saturating_sub(at.saturating_sub(from))
    }

    /// Returns the first true instant at which the clock reads at least `local`.
    pub fn instant(&self, local: Nanos) -> Instant {
        let elapsed = local.saturating_sub(self.at_boot).saturating_mul(MILLION).div_ceil(self.rate_ppm);
        self.booted.saturating_add(elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_inverse_is_the_first_instant() {
        for rate in [1_000_000 - DRIFT_PPM_MAX, 999_983, 1_000_000, 1_000_000 + DRIFT_PPM_MAX] {
            let clock = Clock::new(rate, 1_000, 5_000_000);
            for local in [5_000_001, 5_000_777, 123_456_789] {
                let at = clock.instant(local);
                assert!(clock.local(at) >= local);
                assert!(clock.local(at - 1) < local);
            }
        }
    }
}
