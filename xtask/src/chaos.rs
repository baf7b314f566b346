//! `chaos` and `soak`: real clusters under a seeded schedule of faults. All arguments are passed on.

use std::process::Command;

use anyhow::Result;

use crate::{
    run::{become_it, cargo, release_folder, run},
    setup,
};

/// Options of `chaos` and `soak`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Options such as `--minutes M` and `--seed S`. Use `-- --help` to list them all.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// The verb.
pub fn verb(program: &str, arguments: &Arguments) -> Result<()> {
    setup::ensure_for_demo()?;
    run(cargo().args(["build", "--release", "--package", "baton", "--package", "baton-lab", "--bins"]))?;
    let mut command = Command::new(release_folder().join(program));
    command.env("BATON_BIN", release_folder().join("baton")).args(&arguments.arguments);
    become_it(&mut command)
}
