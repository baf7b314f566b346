//! `demo`: builds and runs the lab's demonstration.

mod recording;

use std::{path::PathBuf, process::Command};

use anyhow::{Context, Result};

use crate::{artifacts::build, run::exec, setup};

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
    // A release build takes several times as long, and the default timing does not need it.
    if arguments.profile.as_deref().is_some_and(|profile| profile != "default") {
        build_arguments.extend(["--release", "--package", "baton-lab", "--package", "baton"]);
    } else {
        // This selects the features of the tests, so that they can use the same build.
        build_arguments.push("--workspace");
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
