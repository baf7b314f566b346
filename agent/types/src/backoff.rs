//! Exponential backoff. Every delay in Baton that doubles is computed here.

use std::time::Duration;

use super::ids::Nanos;

/// A length of time: [`Nanos`] in the core, and usually [`Duration`] elsewhere.
pub trait Delay: Copy + Ord {
    /// Returns twice the delay, or the largest value on overflow.
    fn doubled(self) -> Self;
}

impl Delay for Nanos {
    fn doubled(self) -> Self {
        self.saturating_mul(2)
    }
}

impl Delay for Duration {
    fn doubled(self) -> Self {
        self.saturating_mul(2)
    }
}

/// A delay that doubles from `first` up to `longest`. If `first` is the greater, `longest` wins.
#[derive(Clone, Copy, Debug)]
pub struct Backoff<T> {
    pub first: T,
    pub longest: T,
}

impl<T: Delay> Backoff<T> {
    /// Returns the delay that follows `previous`. Zero is followed by the first delay.
    pub fn after(self, previous: T) -> T {
        previous.doubled().max(self.first).min(self.longest)
    }

    /// Returns the delay that follows `n` earlier ones.
    pub fn nth(self, n: u32) -> T {
        let mut delay = self.first.min(self.longest);
        for _ in 0..n {
            let next = self.after(delay);
            if next == delay {
                break;
            }
            delay = next;
        }
        delay
    }
}

/// How often an event has occurred recently, and when it last did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Occurrences {
    count: u32,
    last: Nanos,
}

impl Occurrences {
    /// Records one more occurrence. The count restarts if the last one was at least `reset_after`
    /// ago.
    pub fn record(before: Option<Self>, now: Nanos, reset_after: Nanos) -> Self {
        let known = before.and_then(|occurrences| occurrences.if_recent(now, reset_after));
        Self { count: known.map_or(0, |occurrences| occurrences.count).saturating_add(1), last: now }
    }

    /// Returns `self`, unless the last occurrence was at least `reset_after` ago.
    pub fn if_recent(self, now: Nanos, reset_after: Nanos) -> Option<Self> {
        (now < self.last.saturating_add(reset_after)).then_some(self)
    }

    /// Returns the delay that follows the last occurrence.
    pub fn delay(self, backoff: Backoff<Nanos>) -> Nanos {
        backoff.nth(self.count.saturating_sub(1))
    }

    /// Returns the time at which that delay ends.
    pub fn delay_ends_at(self, backoff: Backoff<Nanos>) -> Nanos {
        self.last.saturating_add(self.delay(backoff))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_from_the_first_to_the_longest() {
        let backoff: Backoff<Nanos> = Backoff { first: 3, longest: 20 };
        assert_eq!([0, 1, 2, 3, 4].map(|n| backoff.nth(n)), [3, 6, 12, 20, 20]);
        assert_eq!([0, 3, 6, 12, 20].map(|previous| backoff.after(previous)), [3, 6, 12, 20, 20]);
    }

    #[test]
    fn the_longest_delay_also_limits_the_first() {
        let backoff: Backoff<Nanos> = Backoff { first: 5, longest: 2 };
        assert_eq!([backoff.nth(0), backoff.nth(1), backoff.after(0)], [2; 3]);
    }

    #[test]
    fn extreme_counts_and_delays_do_not_overflow() {
        let nanos = Backoff { first: 1, longest: Nanos::MAX };
        assert_eq!([63, 64, u32::MAX].map(|n| nanos.nth(n)), [1 << 63, Nanos::MAX, Nanos::MAX]);
        let durations = Backoff { first: Duration::from_nanos(1), longest: Duration::MAX };
        assert_eq!([durations.nth(u32::MAX), durations.after(Duration::MAX)], [Duration::MAX; 2]);
        assert_eq!(Backoff { first: 0, longest: Nanos::MAX }.nth(u32::MAX), 0);
        let endless = Occurrences::record(Some(Occurrences { count: u32::MAX, last: 1 }), 2, Nanos::MAX);
        assert_eq!(endless.delay_ends_at(nanos), Nanos::MAX);
    }
}
