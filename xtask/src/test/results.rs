//! Collects the results of a test run, and decides which failures get a second attempt.

use std::{ffi::OsStr, fs, path::Path};

use anyhow::{Context, Result, ensure};

use super::nextest::{self, TestRun, Verdict};
use crate::run::target_dir;

/// The only tests that are retried. Each asserts that clients notice nothing, or that nothing
/// moves, which a stall of the whole test machine can make false.
const TIMING_SENSITIVE: &[&str] = &[
    "failover::cpu_saturated",
    "cluster::pair::graceful_stop_of_either_node_causes_no_fence",
    "cluster::pair::standby_crash_does_not_affect_clients",
    "cluster::pair::backplane_failure_fences_only_the_standby",
    "cluster::pair_fencing::one_second_stall_causes_no_fence",
];
/// The test that upgrades a cluster.
pub(super) const UPGRADE: &str = "binary_id(=baton-lab::cluster) & test(/^versions::/)";
/// The number of slowest tests that the summary lists.
const SLOWEST_COUNT: usize = 15;
/// The number of characters of a failure's reason that the summary shows.
const REASON_LENGTH_MAX: usize = 400;

/// The results so far.
#[derive(Debug, Default)]
pub struct Results {
    pub(super) runs: Vec<TestRun>,
    /// The first attempts of tests that passed when they were retried.
    flaky: Vec<TestRun>,
    /// The errors of steps other than tests.
    errors: Vec<String>,
}

fn may_retry(run: &TestRun) -> bool {
    run.verdict == Verdict::Failed && TIMING_SENSITIVE.contains(&run.id.name().as_str())
}

impl Results {
    /// Runs the tests that match a filterset. A test has failed unless its retry runs and passes.
    pub fn run(&mut self, filter: &str, environment: &[(&str, &OsStr)]) -> Result<()> {
        for first in nextest::run_tests(filter, environment)? {
            keep_log(&first, "")?;
            let second =
                if may_retry(&first) { nextest::run_tests(&first.id.filter(), environment).ok() } else { None };
            match second.and_then(|mut runs| runs.pop()) {
                Some(second) => {
                    keep_log(&second, ".retry")?;
                    self.flaky.extend((second.verdict == Verdict::Passed).then_some(first));
                    self.runs.push(second);
                }
                None => self.runs.push(first),
            }
        }
        Ok(())
    }

    /// Runs the upgrade test with the agent of an earlier revision.
    pub fn upgrade_from(&mut self, revision: &str, agent: &Path) -> Result<()> {
        for mut run in nextest::run_tests(UPGRADE, &[("BATON_EARLIER_BIN", agent.as_os_str())])? {
            run.id.test = format!("{}_from_{}", run.id.test, revision.replace('/', "_"));
            keep_log(&run, "")?;
            self.runs.push(run);
        }
        Ok(())
    }

    /// Records the outcome of a step that is not a test.
    pub fn step(&mut self, outcome: Result<()>) {
        self.errors.extend(outcome.err().map(|error| format!("{error:#}")));
    }

    /// Prints the summary, with the failures last, and fails if there are any.
    pub fn finish(mut self) -> Result<()> {
        self.runs.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        println!("\nSlowest tests:");
        for run in self.runs.iter().take(SLOWEST_COUNT) {
            println!("{:6.1} s  {}", run.seconds, run.id.name());
        }
        for run in &self.flaky {
            println!("\nFLAKY, passed only when retried: {}: {}", run.id.name(), reason(run));
        }
        let failed: Vec<&TestRun> = self.runs.iter().filter(|run| run.verdict != Verdict::Passed).collect();
        println!(
            "\n{} passed, {} failed; logs are in {}",
            self.runs.len() - failed.len(),
            failed.len(),
            logs().display()
        );
        let failed = failed.iter().map(|run| format!("{} ({:?}): {}", run.id.name(), run.verdict, reason(run)));
        self.errors.extend(failed);
        ensure!(self.errors.is_empty(), "{}", self.errors.join("\n"));
        Ok(())
    }
}

fn logs() -> std::path::PathBuf {
    target_dir().join("test-logs")
}

fn keep_log(run: &TestRun, suffix: &str) -> Result<()> {
    if run.verdict == Verdict::Passed {
        return Ok(());
    }
    let file = logs().join(format!("{}{suffix}.log", run.id.name().replace("::", "-").replace('/', "-")));
    fs::create_dir_all(logs())
        .and_then(|()| fs::write(&file, &run.output))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// The part of a test's output that explains its failure. It is for people, and decides nothing.
fn reason(run: &TestRun) -> String {
    let start = ["SAFETY VIOLATION", "Error: ", "panicked at "].iter().find_map(|mark| run.output.find(mark));
    run.output[start.unwrap_or(0)..].chars().take(REASON_LENGTH_MAX).map(|c| if c == '\n' { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ordinary_failure_of_a_listed_test_is_retried() {
        let run = |test: &str, verdict| {
            let id = nextest::TestId { binary: "baton-lab::failover".to_owned(), test: test.to_owned() };
            TestRun { id, verdict, seconds: 0.0, output: String::new() }
        };
        assert!(may_retry(&run("cpu_saturated", Verdict::Failed)));
        assert!(!may_retry(&run("cpu_saturated", Verdict::Violation)));
        assert!(!may_retry(&run("cpu_saturated", Verdict::Aborted)));
        assert!(!may_retry(&run("agent_killed", Verdict::Failed)));
    }

    #[test]
    fn every_listed_test_exists() {
        for name in TIMING_SENSITIVE {
            let (module, test) = name.rsplit_once("::").unwrap();
            let file = crate::run::root().join(format!("tests/tests/{}.rs", module.replace("::", "/")));
            assert!(fs::read_to_string(file).unwrap().contains(&format!("fn {test}(")), "{name}");
        }
    }
}
