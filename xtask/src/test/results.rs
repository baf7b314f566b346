//! Collects the results of a test run, and prints its summary.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use super::nextest::{self, Environment, TestId, TestRun, Verdict};
use crate::run::target_dir;

/// What the lab prints when it repeats a scenario after a measured stall (tests/src/stall.rs).
const REPEATED: &str = "REPEATED: ";
/// The number of slowest tests that the summary lists.
const SLOWEST_COUNT: usize = 15;
/// The number of characters of a failure's reason that the summary shows.
const REASON_LENGTH_MAX: usize = 400;

/// The results so far.
#[derive(Debug, Default)]
pub struct Results {
    runs: Vec<TestRun>,
    /// The errors of steps other than tests.
    errors: Vec<String>,
    phases: Vec<(String, Duration)>,
}

impl Results {
    /// Runs each of these tests once.
    pub fn run(&mut self, tests: &[TestId], environment: Environment<'_>) -> Result<()> {
        self.run_as("", tests, environment)
    }

    /// Like [`Results::run`], with a suffix that distinguishes this run of the tests from others.
    pub fn run_as(&mut self, suffix: &str, tests: &[TestId], environment: Environment<'_>) -> Result<()> {
        for mut run in nextest::run_tests(tests, environment)? {
            run.id.test.push_str(suffix);
            keep_log(&run)?;
            self.runs.push(run);
        }
        Ok(())
    }

    /// Records the outcome of a step that is not a test.
    pub fn step(&mut self, outcome: Result<()>) {
        self.errors.extend(outcome.err().map(|error| format!("{error:#}")));
    }

    /// Records the end of a phase of the run.
    pub fn took(&mut self, phase: &str, began: Instant) {
        self.phases.push((phase.to_owned(), began.elapsed()));
    }

    /// Prints the summary, with the failures last, and fails if there are any.
    pub fn finish(mut self) -> Result<()> {
        println!("\nPhases:");
        for (phase, time) in &self.phases {
            println!("{:6.1} s  {phase}", time.as_secs_f64());
        }
        self.runs.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        println!("\nSlowest tests:");
        for run in self.runs.iter().take(SLOWEST_COUNT) {
            println!("{:6.1} s  {}", run.seconds, run.id.name());
        }
        for run in &self.runs {
            for stall in run.output.lines().filter_map(|line| line.strip_prefix(REPEATED)) {
                println!("\n{} repeated its scenario: {stall}", run.id.name());
            }
        }
        let failed: Vec<&TestRun> = self.runs.iter().filter(|run| run.verdict != Verdict::Passed).collect();
        if !failed.is_empty() {
            println!("\nThe logs of the failed tests are in {}.", logs().display());
        }
        println!("\n{} passed, {} failed", self.runs.len() - failed.len(), failed.len());
        let failed = failed.iter().map(|run| format!("{} ({:?}): {}", run.id.name(), run.verdict, reason(run)));
        self.errors.extend(failed);
        ensure!(self.errors.is_empty(), "{}", self.errors.join("\n"));
        Ok(())
    }
}

fn logs() -> std::path::PathBuf {
    target_dir().join("test-logs")
}

fn keep_log(run: &TestRun) -> Result<()> {
    if run.verdict == Verdict::Passed {
        return Ok(());
    }
    let file = logs().join(format!("{}.log", run.id.name().replace("::", "-").replace('/', "-")));
    fs::create_dir_all(logs())
        .and_then(|()| fs::write(&file, &run.output))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// The part of a test's output that explains its failure. It is for people, and decides nothing.
fn reason(run: &TestRun) -> String {
    let start = ["SAFETY VIOLATION", "Error: ", "panicked at "].iter().find_map(|mark| run.output.find(mark));
    let failure = &run.output[start.unwrap_or(0)..];
    let excerpt = |text: &str| text.chars().take(REASON_LENGTH_MAX).collect::<String>().replace('\n', " ");
    // The outermost context of an error is often a long log.
    match failure.split_once("\n\nCaused by:\n") {
        Some((context, causes)) => format!("{}; caused by: {}", excerpt(context), excerpt(causes.trim())),
        None => excerpt(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_context_does_not_hide_the_cause() {
        let id = TestId { binary: String::new(), test: String::new() };
        let output = format!("Error: {}\n\nCaused by:\n    no such thread\n", "a log line\n".repeat(100));
        let reason = reason(&TestRun { id, verdict: Verdict::Failed, seconds: 0.0, output });
        assert!(reason.starts_with("Error: a log") && reason.ends_with("caused by: no such thread"), "{reason}");
    }

    #[test]
    fn a_run_fails_unless_every_test_has_passed() {
        let finish = |verdict| {
            let id = TestId { binary: "baton-lab::chaos".to_owned(), test: "long".to_owned() };
            let runs = vec![TestRun { id, verdict, seconds: 0.0, output: String::new() }];
            Results { runs, ..Results::default() }.finish().map_err(|error| error.to_string())
        };
        assert_eq!(finish(Verdict::Passed), Ok(()));
        for verdict in [Verdict::Failed, Verdict::Violation, Verdict::Aborted, Verdict::NotRun] {
            assert!(finish(verdict).is_err_and(|error| error.contains("chaos::long")), "{verdict:?}");
        }
    }
}
