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
/// The file beside the logs that names the failed tests of the last run of shards.
const FAILURES: &str = "failures.txt";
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
    /// Whether a test has run with variables or a suffix, so that its name does not repeat it.
    has_variants: bool,
}

impl Results {
    /// Runs each of these tests once.
    pub fn run(&mut self, tests: &[TestId], environment: Environment<'_>) -> Result<()> {
        self.run_as("", tests, environment)
    }

    /// Like [`Results::run`], with a suffix that distinguishes this run of the tests from others.
    pub fn run_as(&mut self, suffix: &str, tests: &[TestId], environment: Environment<'_>) -> Result<()> {
        self.has_variants |= !suffix.is_empty() || !environment.is_empty();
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

    /// Returns the failed tests, if running them by name would complete this run.
    fn repeatable_failures(&self) -> Vec<String> {
        let failed = Vec::from_iter(self.runs.iter().filter(|run| run.verdict != Verdict::Passed));
        if self.has_variants || !self.errors.is_empty() || failed.iter().any(|run| run.verdict != Verdict::Failed) {
            return Vec::new();
        }
        failed.iter().map(|run| run.id.name()).collect()
    }

    /// Leaves the repeatable failures for [`take_failures`].
    pub fn save_failures(&self) -> Result<()> {
        fs::create_dir_all(logs())
            .and_then(|()| fs::write(logs().join(FAILURES), self.repeatable_failures().join("\n")))
            .with_context(|| format!("cannot write to {}", logs().display()))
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

/// Returns and forgets the tests that the last run of shards still needs. Without any, all of it counts as needed.
pub fn take_failures() -> Result<Vec<String>> {
    let file = logs().join(FAILURES);
    let Ok(names) = fs::read_to_string(&file) else { return Ok(Vec::new()) };
    fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
    Ok(names.lines().map(str::to_owned).collect())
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
    fn only_ordinary_failures_of_tests_can_be_repeated_alone() {
        let results = |verdicts: &[Verdict]| {
            let id = |verdict| TestId { binary: "baton-lab::moves".to_owned(), test: format!("{verdict:?}") };
            let run = |&verdict| TestRun { id: id(verdict), verdict, seconds: 0.0, output: String::new() };
            Results { runs: verdicts.iter().map(run).collect(), ..Results::default() }
        };
        let ordinary = || results(&[Verdict::Passed, Verdict::Failed]);
        assert_eq!(ordinary().repeatable_failures(), ["moves::Failed"]);
        for whole in [
            results(&[Verdict::Failed, Verdict::Violation]),
            results(&[Verdict::Failed, Verdict::NotRun]),
            Results { errors: vec!["clippy failed".to_owned()], ..ordinary() },
            Results { has_variants: true, ..ordinary() },
        ] {
            assert!(whole.repeatable_failures().is_empty(), "{whole:?}");
        }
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
