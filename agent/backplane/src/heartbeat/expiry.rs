//! Detects that a hold or the local lease is about to expire.
//!
//! Until then, the core needs no timer for them. Each heartbeat postpones them, and the heartbeat
//! thread ticks again before the earliest could expire.

use baton_types::ids::Nanos;

/// Returns whether any of `ends` may come before the next tick, which can be up to half an interval
/// late.
pub(super) fn is_imminent(next_tick: Nanos, interval: Nanos, mut ends: impl Iterator<Item = Nanos>) -> bool {
    ends.any(|end| end <= next_tick + interval / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_imminent_at_the_last_tick_before_it() {
        let (interval, end) = (4_000, 21_300);
        for first in 0..interval {
            let ticks = (first..end).step_by(interval as usize);
            let seen =
                ticks.into_iter().find(|now| is_imminent(*now + interval, interval, [end + 9_000, end].into_iter()));
            assert!(seen.is_some_and(|now| end - now > interval / 2), "{first}: {seen:?}");
        }
        assert!(
            !is_imminent(interval, interval, [3 * interval].into_iter()),
            "a lease of four intervals, just before its renewal"
        );
        assert!(is_imminent(5_000, interval, [0].into_iter()), "expired or never started");
    }
}
