//! `versions`: tests rolling upgrades from earlier versions, with failovers at every step.

use std::{path::PathBuf, process::Command};

use anyhow::{Context, Result};

use crate::run::{cargo, cargo_low_priority, first_line, root, run, succeeds, target_dir};

/// The released revisions, whose agents must interoperate with the current one.
pub const RELEASED: [&str; 5] = ["3be3170", "26f9da7f", "c16890e2", "7daba6d0", "1297a465"];

/// Options of `versions`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Git revisions of the earlier versions.
    #[arg(default_values = RELEASED)]
    revisions: Vec<String>,
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    crate::test::upgrade_from(&arguments.revisions)
}

/// Returns whether this clone contains a revision. A shallow clone, as used in CI, may not.
fn has_revision(revision: &str) -> bool {
    succeeds(git().args(["cat-file", "-e", &format!("{revision}^{{commit}}")]))
}

/// Returns whether a revision includes the first release that has network pairs.
pub fn has_network_pairs(revision: &str) -> bool {
    succeeds(git().args(["merge-base", "--is-ancestor", "7daba6d0", revision]))
}

/// Builds the agent of an earlier version at low priority, unless an earlier run has, and returns its path.
#[expect(clippy::disallowed_methods, reason = "moves a finished program")]
pub fn build(revision: &str) -> Result<PathBuf> {
    let tree = check_out(revision)?;
    let commit = first_line(git().args(["rev-parse", &format!("{revision}^{{commit}}")]));
    let agent = work_dir().join(format!("baton-{}", commit.with_context(|| format!("cannot resolve {revision}"))?));
    if agent.exists() {
        return Ok(agent);
    }
    let mut build = cargo_low_priority("build");
    build.args(BUILD).arg(tree.join("Cargo.toml"));
    // All revisions share one target directory, so that common dependencies are built once.
    build.arg("--target-dir").arg(work_dir().join("built")).env("CARGO_INCREMENTAL", "0");
    // Omit debug information, and use the same low optimization level as the current agent's test
    // build.
    for quick in ["opt-level=1", "lto=\"off\"", "debug=false"] {
        build.args(["--config", &format!("profile.dev.{quick}")]);
    }
    run(&mut build)?;
    // The next revision replaces the binary in the shared directory.
    std::fs::rename(work_dir().join("built/debug/baton"), &agent).context("cannot keep the earlier agent")?;
    Ok(agent)
}

/// Builds the agent of an earlier version with the release profile, and returns its path.
pub fn build_optimized(revision: &str) -> Result<PathBuf> {
    let built = work_dir().join("built");
    let mut build = cargo("build");
    build.args(BUILD).arg(check_out(revision)?.join("Cargo.toml"));
    run(build.arg("--release").arg("--target-dir").arg(&built))?;
    Ok(built.join("release/baton"))
}

const BUILD: [&str; 5] = ["--package", "baton", "--bin", "baton", "--manifest-path"];

/// Checks out a revision in a separate worktree.
fn check_out(revision: &str) -> Result<PathBuf> {
    let tree = work_dir().join("tree");
    let commit = format!("{revision}^{{commit}}");
    if !has_revision(revision) {
        run(git().args(["fetch", "--quiet", "--unshallow"]))
            .with_context(|| format!("revision {revision} is not in this clone; fetch the history that contains it"))?;
    }
    if !tree.join(".git").exists() {
        // `--force` is needed if git still lists a worktree that was deleted with the target
        // directory.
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

fn work_dir() -> PathBuf {
    target_dir().join("earlier")
}
