//! Runs cargo-nextest and reads its JUnit report.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs,
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::run::{cargo, root};

/// How a test ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The test passed.
    Passed,
    /// An assertion failed, and the fixture's teardown found no safety violation.
    Failed,
    /// The test saw two owners, two writers or lost data.
    Violation,
    /// The test timed out or crashed, so its teardown may not have run.
    Aborted,
    /// The test was selected, but nextest reported no result for it.
    NotRun,
}

/// The exit codes of libtest after a failed assertion, and of `baton_lab::safety::VIOLATION`.
const EXIT_FAILED: i32 = 101;
pub const EXIT_VIOLATION: i32 = 86;
/// The prefix of the IDs of the end-to-end programs.
const END_TO_END: &str = "baton-lab::";

/// The identity of a test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestId {
    /// The id of the test binary, such as `baton-lab::cluster`.
    pub binary: String,
    /// The test's path within the binary.
    pub test: String,
}

impl TestId {
    /// The full name. End-to-end tests are named without their package.
    pub fn name(&self) -> String {
        format!("{}::{}", self.binary.trim_start_matches(END_TO_END), self.test)
    }
}

/// One run of one test.
#[derive(Clone, Debug)]
pub struct TestRun {
    pub id: TestId,
    pub verdict: Verdict,
    pub seconds: f64,
    /// The standard output and standard error of the test.
    pub output: String,
}

/// Variables that are set for the tests.
pub type Environment<'a> = &'a [(&'a str, &'a OsStr)];

/// Lists the tests that are not ignored, of one end-to-end program or of all programs.
pub fn list(program: Option<&str>) -> Result<Vec<TestId>> {
    let mut nextest = cargo("nextest list");
    nextest.args(["--workspace", "--color", "never", "--message-format", "oneline"]);
    nextest.args(program.map(|program| format!("--test={program}")));
    let output = nextest.output().context("cannot run cargo-nextest")?;
    ensure!(output.status.success(), "cannot list the tests: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    let tests = text.lines().map(|line| {
        let (binary, test) = line.split_once(' ').with_context(|| format!("unexpected line from nextest: {line}"))?;
        Ok(TestId { binary: binary.to_owned(), test: test.to_owned() })
    });
    tests.collect()
}

/// Runs each test once, and returns a result for every one of them.
pub fn run_tests(tests: &[TestId], environment: Environment<'_>) -> Result<Vec<TestRun>> {
    run_with(cargo("nextest run"), tests, environment)
}

/// Like [`run_tests`], but does not print the output of tests that fail.
pub fn run_quietly(tests: &[TestId], environment: Environment<'_>) -> Result<Vec<TestRun>> {
    let mut nextest = cargo("nextest run");
    nextest.args(["--failure-output", "never", "--status-level", "none", "--final-status-level", "none"]);
    run_with(nextest, tests, environment)
}

fn run_with(mut nextest: Command, tests: &[TestId], environment: Environment<'_>) -> Result<Vec<TestRun>> {
    ensure!(!tests.is_empty(), "no test is selected");
    // nextest keeps its reports here even if CARGO_TARGET_DIR is set.
    let report = root().join("target/nextest/default/junit.xml");
    ensure!(fs::remove_file(&report).is_ok() || !report.exists(), "cannot remove {}", report.display());
    nextest.args(["--workspace", "--profile", "default", "--retries", "0"]);
    // Otherwise nextest builds all programs.
    let programs: Option<BTreeSet<&str>> = tests.iter().map(|test| test.binary.strip_prefix(END_TO_END)).collect();
    nextest.args(programs.iter().flatten().map(|program| format!("--test={program}")));
    for filterset in filtersets(tests) {
        nextest.args(["--filterset", &filterset]);
    }
    // Errors name their subject, and a backtrace would only bury the message.
    nextest.env("RUST_LIB_BACKTRACE", "0").envs(environment.iter().copied());
    eprintln!("+ cargo nextest run ({} tests)", tests.len());
    let status = nextest.status().context("cannot run cargo-nextest")?;
    let report = fs::read_to_string(&report).with_context(|| format!("nextest wrote no report ({status})"))?;
    let runs = account_for(tests, parse(&report)?);
    ensure!(status.success() || runs.iter().any(|run| run.verdict != Verdict::Passed), "nextest failed ({status})");
    Ok(runs)
}

/// Returns one filterset per binary. Together, they select exactly these tests.
fn filtersets(tests: &[TestId]) -> Vec<String> {
    let mut by_binary: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for test in tests {
        by_binary.entry(&test.binary).or_default().push(&test.test);
    }
    // The name of a test is a Rust path, which has no special characters.
    by_binary.iter().map(|(binary, tests)| format!("binary_id(={binary}) & test(/^({})$/)", tests.join("|"))).collect()
}

/// Adds a failure for each selected test that has no result.
fn account_for(selected: &[TestId], mut runs: Vec<TestRun>) -> Vec<TestRun> {
    for id in selected {
        if !runs.iter().any(|run| run.id == *id) {
            let output = "the test was selected, but did not run".to_owned();
            runs.push(TestRun { id: id.clone(), verdict: Verdict::NotRun, seconds: 0.0, output });
        }
    }
    runs
}

fn parse(report: &str) -> Result<Vec<TestRun>> {
    let document = roxmltree::Document::parse(report).context("invalid JUnit report")?;
    let cases = document.descendants().filter(|node| node.has_tag_name("testcase"));
    let cases = cases.filter(|case| !case.children().any(|child| child.has_tag_name("skipped")));
    let runs = cases.map(|case| {
        let failure = case.children().find(|child| child.has_tag_name("failure") || child.has_tag_name("error"));
        let exit_code = |kind: &str| kind.rsplit_once("exit code ")?.1.parse().ok();
        let verdict = match failure.map(|failure| failure.attribute("type").and_then(exit_code)) {
            None => Verdict::Passed,
            Some(Some(EXIT_FAILED)) => Verdict::Failed,
            Some(Some(EXIT_VIOLATION)) => Verdict::Violation,
            Some(_) => Verdict::Aborted,
        };
        let streams = case.children().filter(|child| child.tag_name().name().starts_with("system-"));
        TestRun {
            id: TestId {
                binary: case.attribute("classname").unwrap_or_default().to_owned(),
                test: case.attribute("name").unwrap_or_default().to_owned(),
            },
            verdict,
            seconds: case.attribute("time").and_then(|time| time.parse().ok()).unwrap_or(0.0),
            output: streams.filter_map(|stream| stream.text()).collect(),
        }
    });
    Ok(runs.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selected_test_that_is_skipped_or_missing_has_not_passed() {
        let report = r#"<testsuites><testsuite>
<testcase name="ran" classname="x"/>
<testcase name="skipped" classname="x"><skipped/></testcase>
<testcase name="missing" classname="another"/>
</testsuite></testsuites>"#;
        let selected =
            ["ran", "skipped", "missing"].map(|test| TestId { binary: "x".to_owned(), test: test.to_owned() });
        let runs = account_for(&selected, parse(report).unwrap());
        let verdicts = selected.map(|id| runs.iter().find(|run| run.id == id).unwrap().verdict);
        assert_eq!(verdicts, [Verdict::Passed, Verdict::NotRun, Verdict::NotRun]);
    }

    #[test]
    fn the_verdict_comes_from_the_exit_code_and_not_from_the_output() {
        let report = r#"<testsuites><testsuite>
<testcase name="a" classname="baton-lab::moves" time="1.5"/>
<testcase name="b" classname="x"><failure type="test failure with exit code 101"/><system-err>two owners</system-err></testcase>
<testcase name="c" classname="x"><failure type="test failure with exit code 86"/></testcase>
<testcase name="d" classname="x"><failure type="test timeout"/></testcase>
<testcase name="e" classname="x"><error type="execution failure"/></testcase>
</testsuite></testsuites>"#;
        let runs = parse(report).unwrap();
        let verdicts: Vec<_> = runs.iter().map(|run| run.verdict).collect();
        assert_eq!(
            verdicts,
            [Verdict::Passed, Verdict::Failed, Verdict::Violation, Verdict::Aborted, Verdict::Aborted]
        );
        assert_eq!((runs[0].id.name().as_str(), runs[1].output.as_str()), ("moves::a", "two owners"));
    }
}
