//! Suppression of repeated log lines in retry loops.

use std::collections::BTreeMap;

/// Counts consecutive failures of one operation, so that the caller logs the first failure and the
/// recovery only.
#[derive(Clone, Copy, Debug, Default)]
pub struct Repeats(u64);

impl Repeats {
    /// Records a failure. Returns whether it is the first since the last success, and should be
    /// logged.
    pub const fn failed(&mut self) -> bool {
        self.0 = self.0.saturating_add(1);
        self.0 == 1
    }

    /// Records a success. Returns the number of failures that preceded it, if there were any.
    pub fn recovered(&mut self) -> Option<u64> {
        Some(std::mem::take(&mut self.0)).filter(|failures| *failures > 0)
    }
}

/// Lets each distinct message be logged once per minute.
#[derive(Debug, Default)]
pub struct LogThrottle(BTreeMap<String, u64>);

impl LogThrottle {
    const INTERVAL_NS: u64 = 60_000_000_000;

    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns whether the message with this key should be logged at `now`, in nanoseconds.
    pub fn is_due(&mut self, now: u64, key: String) -> bool {
        self.0.retain(|_, logged_at| now.saturating_sub(*logged_at) < Self::INTERVAL_NS);
        !self.0.contains_key(&key) && self.0.insert(key, now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_of_failures_is_reported_once_with_its_count() {
        let mut repeats = Repeats::default();
        assert_eq!(repeats.recovered(), None);
        assert_eq!([repeats.failed(), repeats.failed(), repeats.failed()], [true, false, false]);
        assert_eq!([repeats.recovered(), repeats.recovered()], [Some(3), None]);
        assert!(repeats.failed());
    }

    #[test]
    fn each_message_is_due_once_per_minute_however_often_it_repeats() {
        let (mut throttle, minute) = (LogThrottle::new(), LogThrottle::INTERVAL_NS);
        let attempts = [(0, "a"), (1, "a"), (1, "b"), (minute - 1, "a"), (minute, "a"), (minute, "b")];
        assert_eq!(
            attempts.map(|(now, key)| throttle.is_due(now, key.to_owned())),
            [true, false, true, false, true, false]
        );
        assert!(throttle.is_due(2 * minute, "c".to_owned()));
        assert_eq!(throttle.0.len(), 1, "expired keys are forgotten");
    }
}
