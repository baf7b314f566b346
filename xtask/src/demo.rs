//! `demo`: builds and runs the lab's demonstration.

mod recording;

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context, Result};

use crate::{
    artifacts::build,
    run::{exec, root},
    setup,
};

/// Options of `demo`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Print one JSON object on standard output; progress stays on standard error.
    #[arg(long)]
    json: bool,
    /// Timing profile: default, quick or fast.
    #[arg(long)]
    profile: Option<String>,
    /// Save the output as the animation docs/images/demo.svg.
    #[arg(long, conflicts_with_all = ["json", "profile"])]
    record: bool,
    /// Run this `baton` binary instead of building one.
    #[arg(long, value_name = "FILE")]
    agent: Option<PathBuf>,
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_demo()?;
    let mut build_arguments = vec!["--bin", "baton-demo"];
    if arguments.agent.is_none() {
        build_arguments.extend(["--bin", "baton"]);
    }
    let quick = without_optimization(&fs::read_to_string(root().join("Cargo.toml")).context("cannot read Cargo.toml")?);
    // A release build takes several times as long, and the default timing does not need it.
    if arguments.profile.as_deref().is_some_and(|profile| profile != "default") {
        build_arguments.extend(["--release", "--package", "baton-lab", "--package", "baton"]);
    } else {
        // This selects the features of the tests, so that they can use the same build of all dependencies.
        build_arguments.extend(["--workspace", "--config=profile.dev.incremental=false"]);
        build_arguments.extend(quick.iter().map(String::as_str));
    }
    let programs = build("build", &build_arguments)?;
    let file = |name: &str| {
        let found = programs.iter().find(|program| program.name == name).map(|program| &program.file);
        found.with_context(|| format!("cargo did not build {name}"))
    };
    let mut command = Command::new(file("baton-demo")?);
    let agent = match &arguments.agent {
        Some(agent) => agent.canonicalize().with_context(|| format!("cannot find {}", agent.display()))?,
        None => file("baton")?.clone(),
    };
    command.env("BATON_BIN", agent);
    if arguments.record {
        setup::ensure_for_recording()?;
        return recording::record(command);
    }
    if arguments.json {
        command.arg("--json");
    }
    if let Some(profile) = &arguments.profile {
        command.args(["--profile", profile]);
    }
    exec(&mut command)
}

/// Returns the options that undo the optimization of Baton's own crates, which only the tests need.
fn without_optimization(manifest: &str) -> Vec<String> {
    let table =
        manifest.lines().skip_while(|line| *line != "[profile.dev.package]").take_while(|line| !line.is_empty());
    let names = table.filter(|line| line.starts_with("baton")).filter_map(|line| line.split([' ', '.']).next());
    names.map(|name| format!("--config=profile.dev.package.{name}.opt-level=0")).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_demo_shares_the_dependencies_of_the_tests_but_does_not_optimize_the_core() {
        let options = super::without_optimization(include_str!("../../Cargo.toml")).join(" ");
        assert!(options.contains("package.baton-cluster.opt-level=0") && !options.contains("tokio"), "{options}");
    }
}
