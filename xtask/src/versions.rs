//! `versions`: an earlier version's agents beside those of this one, in one cluster that is upgraded under failovers.

use std::{path::PathBuf, process::Command};

use anyhow::{Context, Result};

use crate::{
    bench::against::{self, Agents},
    run::{cargo, cargo_aside, root, run, succeeds, target_folder},
    setup,
};

/// The released version, and the oldest whose agents must work beside those of this one.
pub const RELEASED: &str = "3be3170";

/// The test that upgrades a cluster.
pub const TEST: &str = "cluster::versions::a_cluster_is_upgraded_machine_by_machine";

/// Options of `versions`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The earlier version, as git names it.
    #[arg(default_value = RELEASED)]
    revision: String,
}

/// The verb.
pub fn verb(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_tests()?;
    run(&mut build(&arguments.revision)?)?;
    upgrade()
}

/// Whether this clone has a revision: one of the last commits alone, as continuous integration may make it, has not.
pub fn is_here(revision: &str) -> bool {
    succeeds(git().args(["cat-file", "-e", &format!("{revision}^{{commit}}")]))
}

/// What builds the agent of an earlier version, in folders of its own and with what the processors have to spare.
pub fn build(revision: &str) -> Result<Command> {
    let mut build = cargo_aside();
    build.args(BUILD).arg(check_out(revision)?.join("Cargo.toml"));
    // One folder for all revisions: what two of them have in common is built once.
    build.arg("--target-dir").arg(folder().join("built")).env("CARGO_INCREMENTAL", "0");
    // Nobody debugs it. It is optimised as little as this version's tests are, with which it is compared.
    for quick in ["opt-level=1", "lto=\"off\"", "debug=false"] {
        build.args(["--config", &format!("profile.dev.{quick}")]);
    }
    Ok(build)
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
            .with_context(|| format!("this clone has no {revision}: fetch the history up to it"))?;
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

/// Upgrades a cluster from the version that was built to this one.
fn upgrade() -> Result<()> {
    run(cargo().args(["build", "--package", "baton"]))?;
    let mut test = cargo();
    test.args(["test", "--package", "baton-lab", "--test", "cluster", "versions", "--", "--ignored", "--nocapture"]);
    run(name_earlier(&mut test))
}

/// Tells a test where the agent is that [`build`] makes.
pub fn name_earlier(test: &mut Command) -> &mut Command {
    test.env("BATON_EARLIER_BIN", folder().join("built/debug/baton"))
}

/// Prints by how much the takeovers of that version and of this one differ: nobody is to find by chance, a week later, that one has become
/// slower. What is measured on a machine that tests decides nothing.
pub fn compare() -> Result<()> {
    run(cargo().args(["build", "--package", "baton", "--package", "baton-bench", "--bins"]))?;
    let built = target_folder().join("debug");
    let (now, bench) = (built.join("baton"), built.join("baton-bench"));
    let agents = Agents { earlier: folder().join("built/debug/baton"), now, bench };
    let arguments = ["takeover", "--trials", "5", "--faults", "cut-off,move", "--many-trials", "1"];
    against::run_in_turns(&agents, RELEASED, 2, &arguments.map(str::to_owned))
}

fn folder() -> PathBuf {
    target_folder().join("earlier")
}
