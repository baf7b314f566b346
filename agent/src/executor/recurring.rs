//! Logging for operations that are retried on a timer.

use baton_host::repeats::Repeats;

/// Consecutive failures of the operations that a group's task repeats.
#[derive(Debug, Default)]
pub(super) struct Recurring {
    pub announcements: Repeats,
    pub addresses: Repeats,
    pub network_changes: Repeats,
    pub replica_checks: Repeats,
}

/// Logs the outcome of one attempt: `log_error` for each error of the first failed attempt, and `log_recovery` with
/// the number of failed attempts once an attempt has no errors.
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
