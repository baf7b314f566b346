//! Whether a hold or the own lease is about to run out. While none is, the core needs no timer for them: each beat puts them off, and
//! the pulse looks again before the nearest one could come.

use baton_cluster::ids::Nanos;

/// Whether one of these instants comes before the pulse has looked again. Its next look may be half an interval late.
pub(super) fn is_near(now: Nanos, interval: Nanos, mut ends: impl Iterator<Item = Nanos>) -> bool {
    ends.any(|end| end <= now + interval + interval / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_near_at_the_last_punctual_look_before_it() {
        let (interval, end) = (4_000, 21_300);
        for first in 0..interval {
            let looks = (first..end).step_by(interval as usize);
            let seen = looks.into_iter().find(|now| is_near(*now, interval, [end + 9_000, end].into_iter()));
            assert!(seen.is_some_and(|now| end - now > interval / 2), "{first}: {seen:?}");
        }
        assert!(
            !is_near(0, interval, [3 * interval].into_iter()),
            "a lease of four beats, as it is before the next one"
        );
        assert!(is_near(5_000, interval, [0].into_iter()), "what is over, or never began");
    }
}
