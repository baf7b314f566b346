//! Runs cargo-nextest and reads its JUnit report.

use std::{ffi::OsStr, fs};

use anyhow::{Context, Result, ensure};

use crate::run::{cargo, root, run};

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
}

/// The exit codes of libtest after a failed assertion, and of `baton_lab::safety::VIOLATION`.
const EXIT_FAILED: i32 = 101;
const EXIT_VIOLATION: i32 = 86;

/// The identity of a test.
#[derive(Clone, Debug)]
pub struct TestId {
    /// The id of the test binary, such as `baton-lab::cluster`.
    pub binary: String,
    /// The test's path within the binary.
    pub test: String,
}

impl TestId {
    /// The full name. End-to-end tests are named without their package.
    pub fn name(&self) -> String {
        format!("{}::{}", self.binary.trim_start_matches("baton-lab::"), self.test)
    }

    /// The filterset that selects only this test.
    pub fn filter(&self) -> String {
        format!("binary_id(={}) & test(={})", self.binary, self.test)
    }
}

/// One run of one test.
#[derive(Clone, Debug)]
pub struct TestRun {
    pub id: TestId,
    pub verdict: Verdict,
    pub seconds: f64,
    /// The output of the test, unless it passed.
    pub output: String,
}

/// Lists the tests that match a filterset.
pub fn list(filter: &str) -> Result<Vec<TestId>> {
    let mut nextest = cargo();
    nextest.args(["nextest", "list", "--workspace", "--color", "never", "--message-format", "oneline"]);
    let output = nextest.args(["--filterset", filter]).output().context("cannot run cargo-nextest")?;
    ensure!(output.status.success(), "cannot list the tests: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    let tests = text.lines().map(|line| {
        let (binary, test) = line.split_once(' ').with_context(|| format!("unexpected line from nextest: {line}"))?;
        Ok(TestId { binary: binary.to_owned(), test: test.to_owned() })
    });
    tests.collect()
}

/// Runs the tests that match a filterset. Fails only if nextest itself could not run them.
pub fn run_tests(filter: &str, environment: &[(&str, &OsStr)]) -> Result<Vec<TestRun>> {
    // nextest keeps its reports here even if CARGO_TARGET_DIR is set.
    let report = root().join("target/nextest/default/junit.xml");
    ensure!(fs::remove_file(&report).is_ok() || !report.exists(), "cannot remove {}", report.display());
    let mut nextest = cargo();
    nextest.args(["nextest", "run", "--workspace", "--profile", "default", "--retries", "0", "--filterset", filter]);
    // Errors name their subject, and a backtrace would only bury the message.
    nextest.env("RUST_LIB_BACKTRACE", "0").envs(environment.iter().copied());
    let exit = run(&mut nextest);
    let runs = fs::read_to_string(&report).context("nextest wrote no report").and_then(|text| parse(&text));
    match runs {
        Ok(runs) if runs.iter().any(|run| run.verdict != Verdict::Passed) => Ok(runs),
        runs => exit.and(runs),
    }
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
