//! Counts a resource's recent failures, computes the restart backoff, and limits repeated logging.

use baton_cluster::{
    backoff::Backoff,
    ids::{MILLISECOND, Nanos},
};
use baton_host::repeats::Repeats;

const SECOND: Nanos = 1_000 * MILLISECOND;
const BACKOFF: Backoff<Nanos> = Backoff { first: SECOND, longest: 30 * SECOND };
/// The number of failures that are stored. No `migration_threshold` is higher.
const HISTORY_MAX: usize = 1_000;

/// The times of one resource's failures on this node.
#[derive(Debug, Default)]
pub struct FailureHistory(Vec<Nanos>);

impl FailureHistory {
    /// Records a failure, and returns the number of failures within `timeout`.
    pub(super) fn record(&mut self, now: Nanos, timeout: Nanos) -> u32 {
        self.0.retain(|at| now.saturating_sub(*at) < timeout);
        if self.0.len() < HISTORY_MAX {
            self.0.push(now);
        }
        u32::try_from(self.0.len()).unwrap_or(u32::MAX)
    }

    /// Returns the number of failures within `timeout`.
    pub(super) fn count(&self, now: Nanos, timeout: Nanos) -> u32 {
        u32::try_from(self.0.iter().filter(|at| now.saturating_sub(**at) < timeout).count()).unwrap_or(u32::MAX)
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns the delay before the restart that follows this many failures: none after the first, then
/// one second, and twice as long after each further one.
pub(super) fn restart_backoff(failures: u32) -> Nanos {
    match failures {
        0 | 1 => 0,
        n => BACKOFF.nth(n - 2),
    }
}

/// Logs the outcome of a periodic attempt. `log_error` is called for each error of the first failed
/// attempt, and `log_recovery` with the number of failed attempts once an attempt has no errors.
pub(super) fn log_attempt<E>(
    repeats: &mut Repeats,
    errors: &[E],
    log_error: impl Fn(&E),
    log_recovery: impl FnOnce(u64),
) {
    if errors.is_empty() {
        if let Some(failures) = repeats.recovered() {
            log_recovery(failures);
        }
    } else if repeats.failed() {
        errors.iter().for_each(log_error);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn failures_expire_one_by_one() {
        let mut failures = FailureHistory::default();
        assert_eq!(failures.record(SECOND, 10 * SECOND), 1);
        assert_eq!(failures.record(5 * SECOND, 10 * SECOND), 2);
        assert_eq!(failures.count(11 * SECOND, 10 * SECOND), 1);
        assert_eq!(failures.record(12 * SECOND, 10 * SECOND), 2);
        failures.clear();
        assert_eq!(failures.count(12 * SECOND, 10 * SECOND), 0);
    }

    #[test]
    fn a_restart_waits_longer_each_time() {
        assert_eq!([1, 2, 3, 4, 7, 8, 100].map(|n| restart_backoff(n) / SECOND), [0, 1, 2, 4, 30, 30, 30]);
    }

    #[test]
    fn only_the_first_failed_attempt_and_the_recovery_are_logged() {
        let (mut repeats, lines) = (Repeats::default(), RefCell::new(Vec::new()));
        let log = |line: String| lines.borrow_mut().push(line);
        let attempts: [&[&str]; 6] = [&[], &["a", "b"], &["a"], &[], &[], &["c"]];
        for errors in attempts {
            log_attempt(&mut repeats, errors, |error| log((*error).to_owned()), |count| log(format!("{count} failed")));
        }
        assert_eq!(lines.into_inner(), ["a", "b", "2 failed", "c"]);
    }
}
