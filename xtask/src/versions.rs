//! `versions`: an earlier version's agents beside those of this one, in one cluster that is upgraded under failovers.

use std::{path::PathBuf, process::Command};

use anyhow::{Context, Result};

use crate::{
    run::{cargo, root, run, succeeds, target_folder},
    setup,
};

/// The released versions, whose agents must work beside those of this one.
pub const RELEASED: [&str; 2] = ["3be3170", "26f9da7f"];

/// Options of `versions`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Git revisions of the earlier versions.
    #[arg(default_values = RELEASED)]
    revisions: Vec<String>,
}

/// The verb.
pub fn verb(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_tests()?;
    let mut results = crate::test::Results::default();
    for revision in &arguments.revisions {
        results.upgrade_from(revision, &build(revision)?)?;
    }
    results.finish()
}

/// Whether this clone has a revision: one of the last commits alone, as continuous integration may make it, has not.
pub fn is_here(revision: &str) -> bool {
    succeeds(git().args(["cat-file", "-e", &format!("{revision}^{{commit}}")]))
}

/// Builds the agent of an earlier version at low priority, and returns its path.
pub fn build(revision: &str) -> Result<PathBuf> {
    let mut build = crate::run::cargo_aside();
    build.args(BUILD).arg(check_out(revision)?.join("Cargo.toml"));
    // One folder for all revisions: what two of them have in common is built once.
    build.arg("--target-dir").arg(folder().join("built")).env("CARGO_INCREMENTAL", "0");
    // Nobody debugs it. It is optimised as little as this version's tests are, with which it is compared.
    for quick in ["opt-level=1", "lto=\"off\"", "debug=false"] {
        build.args(["--config", &format!("profile.dev.{quick}")]);
    }
    crate::run::start_aside(&mut build, folder().join(format!("{}.log", file_name(revision))))?.end()?;
    // The next revision overwrites the binary in the shared directory.
    let agent = folder().join(format!("baton-{}", file_name(revision)));
    std::fs::copy(folder().join("built/debug/baton"), &agent).context("cannot copy the earlier agent")?;
    Ok(agent)
}

fn file_name(revision: &str) -> String {
    revision.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

/// Builds the agent of an earlier version as it would be shipped, and returns it.
pub fn build_optimised(revision: &str) -> Result<PathBuf> {
    let built = folder().join("built");
    let mut build = cargo();
    build.args(BUILD).arg(check_out(revision)?.join("Cargo.toml"));
    run(build.arg("--release").arg("--target-dir").arg(&built))?;
    Ok(built.join("release/baton"))
}

const BUILD: [&str; 6] = ["build", "--package", "baton", "--bin", "baton", "--manifest-path"];

/// The sources of a revision, in a folder of their own.
fn check_out(revision: &str) -> Result<PathBuf> {
    let tree = folder().join("tree");
    let commit = format!("{revision}^{{commit}}");
    if !is_here(revision) {
        run(git().args(["fetch", "--quiet", "--unshallow"]))
            .with_context(|| format!("revision {revision} is not in this clone; fetch the history that contains it"))?;
    }
    if !tree.join(".git").exists() {
        // By force: git may still know a tree there that was removed with the target folder.
        run(git().args(["worktree", "add", "--force", "--detach"]).arg(&tree).arg(&commit))?;
    }
    run(Command::new("git").arg("-C").arg(&tree).args(["checkout", "--quiet", "--detach", &commit]))?;
    Ok(tree)
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(root());
    git
}

fn folder() -> PathBuf {
    target_folder().join("earlier")
}
