//! Golden tests of the planner. Each file has an input, an event, the expected plan, and a sentence
//! that states what it shows.
//!
//! `BATON_BLESS=1 cargo test -p baton-placement` writes the actual plans into the
//! files. Review the diff before you commit it.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "the cases are files")]

mod case;
mod property;

use std::{collections::BTreeMap, fs, path::PathBuf};

use case::Case;

fn files() -> Vec<PathBuf> {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/plans/cases");
    let mut files: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|e| e.unwrap().path()).collect();
    files.sort();
    files
}

/// Returns the lines that differ, with `-` for expected and `+` for planned.
fn difference(expected: &str, planned: &str) -> String {
    let lines = |text: &'static str, of: &str, others: &str| {
        let others: Vec<&str> = others.lines().collect();
        of.lines().filter(|l| !others.contains(l)).map(|l| format!("  {text} {l}\n")).collect::<String>()
    };
    let found = lines("-", expected, planned) + &lines("+", planned, expected);
    if found.is_empty() { "  the same lines in another order\n".into() } else { found }
}

#[test]
fn every_case_is_planned_as_expected() {
    let bless = std::env::var_os("BATON_BLESS").is_some();
    let mut failed = String::new();
    let files = files();
    for file in &files {
        let text = fs::read_to_string(file).unwrap();
        let case = Case::read(&text).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        let planned = case.planned();
        if planned != case.expected && bless {
            let head = text.split("\nexpect = ").next().unwrap().trim_end();
            fs::write(file, format!("{head}\nexpect = '''\n{planned}'''\n")).unwrap();
        } else if planned != case.expected {
            let name = file.file_name().unwrap().to_string_lossy();
            failed += &format!("{name}: {}\n{}", case.reason, difference(&case.expected, &planned));
        }
    }
    assert!(failed.is_empty(), "\n{failed}");
    assert!(files.len() >= 100, "{} cases", files.len());
}

#[test]
fn every_case_has_a_distinct_reason_and_converges() {
    let mut reasons = BTreeMap::new();
    for file in files() {
        let case = Case::read(&fs::read_to_string(&file).unwrap()).unwrap();
        let words = case.reason.split_whitespace().count();
        assert!(words >= 5 && case.reason.ends_with('.'), "{}: \"{}\"", file.display(), case.reason);
        if let Some(other) = reasons.insert(case.reason.clone(), file.clone()) {
            panic!("{} and {} have the same reason", file.display(), other.display());
        }
        if case.settles() {
            let plan = baton_placement::plan(&case.input);
            let again = baton_placement::plan(&case.input.after(&plan));
            assert!(again.steps.is_empty(), "{}: then {:#?}", file.display(), again.steps);
        }
    }
}
