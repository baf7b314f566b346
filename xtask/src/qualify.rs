//! `qualify`: runs everything that a release must pass. Each result is recorded with the content of the product,
//! so the run can continue after an interruption, on another machine, or after a change of the manual or the tests.

use std::{collections::BTreeMap, env, fs, path::Path, process::Command, time::Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};

use crate::{
    package::VERSION,
    run::{output, root, run},
    test::{Shard, take_failures},
};

const RECORD: &str = "xtask/qualification.json";
/// The pathspecs of everything that ends up in the packages, except the manual.
const PRODUCT: [&str; 6] = ["Cargo.lock", "Cargo.toml", "agent", "agent-ebpf", "config", "workspace-hack"];
const WITHOUT_TESTS: [&str; 2] = [":(exclude,glob)agent/**/tests/**", ":(exclude,glob)agent/**/tests.rs"];
/// The parts that follow the shards. The benchmarks come last, because they rewrite the figures in the manual.
const TASKS: [&str; 5] = ["audit", "package --test", "haproxy", "nftables", "bench all --resume"];

/// Options of `qualify`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Run only these parts, if they are missing.
    parts: Vec<String>,
    /// Print what has passed and what is missing, and run nothing.
    #[arg(long, conflicts_with_all = ["parts", "cause"])]
    status: bool,
    /// Repeat the named parts although they have failed on this commit, and record this cause of the failure.
    #[arg(long, requires = "parts", value_name = "TEXT")]
    cause: Option<String>,
}

struct Part {
    name: String,
    /// The arguments of `cargo xtask`.
    command: String,
    /// The pathspecs of the files on which the result depends.
    paths: &'static [&'static str],
}

/// The last result of a part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Outcome {
    /// The digest of the part's files.
    content: String,
    commit: String,
    passed: bool,
    seconds: u64,
    /// Why earlier attempts on this content have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    causes: Vec<String>,
    /// The only failures of the whole part. If it has passed, each of them has passed in a later attempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    failed_tests: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Passed,
    Missing,
    /// Nothing has changed since the failure, so another attempt could pass only by chance.
    Failed,
}

impl State {
    fn of(outcome: Option<&Outcome>, content: &str, commit: &str) -> Self {
        match outcome.filter(|outcome| outcome.content == content) {
            Some(outcome) if outcome.passed => Self::Passed,
            Some(outcome) if outcome.commit == commit => Self::Failed,
            _ => Self::Missing,
        }
    }
}

fn parts() -> Vec<Part> {
    let shards = Shard::value_variants().iter().map(|shard| Part {
        name: shard.name(),
        command: format!("test --shard {}", shard.name()),
        paths: if *shard == Shard::Models { shard.paths() } else { &PRODUCT },
    });
    let name = |command: &str| command.split(' ').next().unwrap_or_default().to_owned();
    let tasks = TASKS.map(|command| Part { name: name(command), command: command.to_owned(), paths: &PRODUCT });
    shards.chain(tasks).collect()
}

fn git(arguments: &[&str]) -> Result<String> {
    Ok(output(Command::new("git").current_dir(root()).args(arguments))?.trim().to_owned())
}

/// Returns the digest of the names, modes and contents of a part's files.
fn content(part: &Part) -> Result<String> {
    let changes = git(&[&["status", "--porcelain", "--"], part.paths, &WITHOUT_TESTS].concat())?;
    ensure!(changes.is_empty(), "results are recorded only for a commit; commit or remove these files:\n{changes}");
    let mut digest = Command::new("sh");
    digest.current_dir(root()).args(["-c", r#"git ls-files --stage -- "$@" | git hash-object --stdin"#, "sh"]);
    Ok(output(digest.args(part.paths).args(WITHOUT_TESTS))?.trim().to_owned())
}

/// Returns the last commit that has changed more than the record.
fn commit() -> Result<String> {
    git(&["log", "-1", "--format=%h", "--abbrev=10", "--", ".", &format!(":(exclude){RECORD}")])
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    let (parts, file, xtask) = (parts(), root().join(RECORD), env::current_exe()?);
    let names = Vec::from_iter(parts.iter().map(|part| &*part.name));
    if let Some(unknown) = arguments.parts.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("unknown part {unknown:?}; expected one of: {}", names.join(", "));
    }
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read {RECORD}"))?;
    let mut record: BTreeMap<String, Outcome> =
        serde_json::from_str(&text).with_context(|| format!("cannot parse {RECORD}; restore it with git"))?;

    let is_wanted =
        |part: &&Part| !arguments.status && (arguments.parts.is_empty() || arguments.parts.contains(&part.name));
    for part in parts.iter().filter(is_wanted) {
        let (before, commit, last) = (content(part)?, commit()?, record.get(&part.name));
        let earlier = last.filter(|last| last.content == before);
        let (mut causes, failed_tests) =
            earlier.map(|last| (last.causes.clone(), last.failed_tests.clone())).unwrap_or_default();
        match (State::of(last, &before, &commit), &arguments.cause) {
            (State::Passed, _) | (State::Failed, None) => continue,
            (State::Failed, Some(cause)) => causes.push(cause.clone()),
            (State::Missing, _) => {}
        }
        let began = Instant::now();
        let (passed, failed_tests) = attempt(&xtask, part, failed_tests)?;
        ensure!(content(part)? == before, "the product has changed while `{}` ran; run it again", part.name);
        let seconds = began.elapsed().as_secs();
        let outcome = Outcome { content: before, commit, passed, seconds, causes, failed_tests };
        record.insert(part.name.clone(), outcome);
        fs::write(&file, serde_json::to_string_pretty(&record)? + "\n")?;
    }

    let left = report(&parts, &record)?;
    let is_needed = |name: &&str| arguments.parts.is_empty() || arguments.parts.iter().any(|part| part == name);
    ensure!(!left.iter().any(is_needed), "these parts have not passed: {}", left.join(", "));
    if arguments.status || !arguments.parts.is_empty() {
        return Ok(());
    }
    run(Command::new(&xtask).arg("release")).with_context(|| {
        format!("only the release is missing; commit {RECORD} and the figures, tag v{VERSION}, and run this again")
    })
}

/// Runs the tests that have failed, or else the whole part. Returns [`Outcome::passed`] and [`Outcome::failed_tests`].
fn attempt(xtask: &Path, part: &Part, failed_tests: Vec<String>) -> Result<(bool, Vec<String>)> {
    if !failed_tests.is_empty() {
        let passed = failed_tests.iter().all(|name| run(Command::new(xtask).args(["test", name])).is_ok());
        // After a second failure, or if a test has been renamed, the next attempt runs the whole part.
        return Ok((passed, if passed { failed_tests } else { Vec::new() }));
    }
    // Those of an earlier run say nothing about this one.
    take_failures()?;
    let passed = run(Command::new(xtask).args(part.command.split(' '))).is_ok();
    Ok((passed, take_failures()?))
}

/// Prints the state of each part, and returns those that have not passed.
fn report<'a>(parts: &'a [Part], record: &BTreeMap<String, Outcome>) -> Result<Vec<&'a str>> {
    let mut left = Vec::new();
    for part in parts {
        let last = record.get(&part.name);
        let state = State::of(last, &content(part)?, &commit()?);
        let text = match (state, last) {
            (State::Passed, Some(last)) if !last.failed_tests.is_empty() => {
                format!("passed, after a repetition of {} on {}", last.failed_tests.join(", "), last.commit)
            }
            (State::Passed, Some(last)) => format!("passed on {} in {} s", last.commit, last.seconds),
            (State::Failed, _) => "failed; commit a fix, or name the part and give `--cause`".to_owned(),
            (_, Some(last)) => format!("missing; its last result is from {}", last.commit),
            (_, None) => "missing".to_owned(),
        };
        println!("{:12} {text}", part.name);
        left.extend((state != State::Passed).then_some(&*part.name));
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(passed: bool, content: &str, commit: &str) -> State {
        let outcome = Outcome { content: "a".into(), commit: "1".into(), passed, ..Outcome::default() };
        State::of(Some(&outcome), content, commit)
    }

    #[test]
    fn a_pass_holds_until_the_product_changes() {
        assert_eq!([state(true, "a", "2"), state(true, "b", "2")], [State::Passed, State::Missing]);
        assert_eq!(State::of(None, "a", "1"), State::Missing);
    }

    #[test]
    fn a_failure_is_repeated_only_after_a_commit() {
        assert_eq!([state(false, "a", "1"), state(false, "a", "2")], [State::Failed, State::Missing]);
    }

    #[test]
    fn every_part_is_a_valid_command_on_existing_files() {
        for part in parts() {
            let words = ["xtask"].into_iter().chain(part.command.split(' '));
            assert!(<crate::Arguments as clap::Parser>::try_parse_from(words).is_ok(), "{}", part.command);
            assert!(part.paths.iter().all(|path| root().join(path).exists()), "{}", part.name);
        }
    }
}
