//! Keeps a run within its time limit, by not starting the longest tests once it is late.
//!
//! A test that has started always runs to its end, and its result always counts.

use std::time::{Duration, Instant};

use anyhow::Result;

/// The time after which no long test starts.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Option<Instant>);

impl Deadline {
    /// A deadline that many minutes from now, or none.
    pub fn after(minutes: Option<u16>) -> Self {
        Self(minutes.map(|minutes| Instant::now() + Duration::from_secs(u64::from(minutes) * 60)))
    }

    /// Runs the tests one at a time until the deadline, and returns those that did not start.
    ///
    /// `turn` selects the first test, so that successive commits do not always omit the same ones.
    pub fn run_each<T>(self, mut tests: Vec<T>, turn: u64, mut run: impl FnMut(&T) -> Result<()>) -> Result<Vec<T>> {
        let first = turn.checked_rem(tests.len() as u64).unwrap_or(0);
        tests.rotate_left(usize::try_from(first)?);
        let mut omitted = Vec::new();
        for test in tests {
            if self.0.is_some_and(|deadline| Instant::now() >= deadline) {
                omitted.push(test);
            } else {
                run(&test)?;
            }
        }
        Ok(omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started_and_omitted(minutes: Option<u16>, tests: &str, turn: u64) -> (String, String) {
        let mut started = String::new();
        let omitted = Deadline::after(minutes).run_each(tests.chars().collect(), turn, |test| {
            started.push(*test);
            Ok(())
        });
        (started, omitted.unwrap().into_iter().collect())
    }

    #[test]
    fn every_test_either_starts_or_is_reported_as_omitted() {
        assert_eq!(started_and_omitted(None, "abc", 0), ("abc".into(), String::new()));
        assert_eq!(started_and_omitted(Some(60), "abc", 4), ("bca".into(), String::new()));
        assert_eq!(started_and_omitted(Some(0), "abc", 0), (String::new(), "abc".into()));
        assert_eq!(started_and_omitted(Some(0), "", 7), (String::new(), String::new()));
    }
}
