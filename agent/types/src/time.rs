//! Distinct types for points in time. A length of time is a [`Duration`].
//!
//! The kernel maps and the lease protocol count in plain [`Nanos`]. Convert at that boundary.

use std::{
    marker::PhantomData,
    ops::{Add, AddAssign},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::ids::Nanos;

/// A point in time on `CLOCK_BOOTTIME`.
pub type Instant = Reading<BootClock>;
/// A point in time on `CLOCK_MONOTONIC_RAW`, which NTP does not adjust.
///
/// ```compile_fail
/// use baton_types::time::{HardwareInstant, Instant};
/// let _ = HardwareInstant::BOOT.since(Instant::BOOT);
/// ```
pub type HardwareInstant = Reading<HardwareClock>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootClock;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HardwareClock;

/// A point in time on one of this machine's clocks. It means nothing on another machine, so it
/// cannot be serialized. Send an age instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reading<Clock>(Nanos, PhantomData<Clock>);

impl<Clock> Reading<Clock> {
    /// The time at which this machine booted.
    pub const BOOT: Self = Self::from_nanos(0);

    pub const fn from_nanos(since_boot: Nanos) -> Self {
        Self(since_boot, PhantomData)
    }

    pub const fn as_nanos(self) -> Nanos {
        self.0
    }

    /// Returns the time that has passed since `earlier`, or zero if `earlier` is in the future.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the instant that is `duration` earlier, but not before the boot.
    #[must_use]
    pub fn saturating_sub(self, duration: Duration) -> Self {
        Self::from_nanos(self.0.saturating_sub(nanos(duration)))
    }
}

/// The sum saturates, so that [`Duration::MAX`] gives a deadline that is never reached.
impl<Clock> Add<Duration> for Reading<Clock> {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self::from_nanos(self.0.saturating_add(nanos(duration)))
    }
}

impl<Clock: Copy> AddAssign<Duration> for Reading<Clock> {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

/// A wall-clock time, in seconds since 1970-01-01 UTC. It survives a reboot, but it can jump, and
/// two machines may disagree about it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WallTime(u64);

impl WallTime {
    pub const fn from_unix_seconds(seconds: u64) -> Self {
        Self(seconds)
    }

    pub const fn as_unix_seconds(self) -> u64 {
        self.0
    }

    /// Returns the time that has passed since `earlier`, or zero if `earlier` is in the future.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_secs(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for WallTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.as_secs()))
    }
}

/// Converts a duration to nanoseconds. The result saturates after 584 years.
pub fn nanos(duration: Duration) -> Nanos {
    Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_at_both_ends() {
        let now = Instant::from_nanos(5);
        assert_eq!((now + Duration::MAX).as_nanos(), Nanos::MAX);
        assert_eq!(now.saturating_sub(Duration::from_secs(1)), Instant::BOOT);
        assert_eq!(Instant::BOOT.since(now), Duration::ZERO);
        assert_eq!(now.since(Instant::BOOT), Duration::from_nanos(5));
    }
}
