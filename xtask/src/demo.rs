//! `demo`: builds and runs the lab's demonstration.

use std::process::Command;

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
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_demo()?;
    let mut build_arguments =
        vec!["--package", "baton", "--package", "baton-lab", "--bin", "baton", "--bin", "baton-demo"];
    // A release build takes several times as long, and the default timing does not need it.
    if arguments.profile.as_deref().is_some_and(|profile| profile != "default") {
        build_arguments.push("--release");
    }
    let programs = build("build", &build_arguments)?;
    let file = |name: &str| {
        let found = programs.iter().find(|program| program.name == name).map(|program| &program.file);
        found.with_context(|| format!("cargo did not build {name}"))
    };
    let mut command = Command::new(file("baton-demo")?);
    command.env("BATON_BIN", file("baton")?);
    if arguments.json {
        command.arg("--json");
    }
    if let Some(profile) = &arguments.profile {
        command.args(["--profile", profile]);
    }
    exec(&mut command)
}
