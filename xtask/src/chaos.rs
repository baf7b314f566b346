//! `chaos` and `soak`: real clusters under a seeded schedule of faults. All arguments are passed
//! on.

use std::process::Command;

use anyhow::Result;

use crate::{
    run::{cargo, exec, release_dir, run},
    setup,
};

/// Options of `chaos` and `soak`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Options such as `--minutes M` and `--seed S`. Use `-- --help` to list them all.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Builds and runs `program`.
pub fn execute(program: &str, arguments: &Arguments) -> Result<()> {
    setup::ensure_for_chaos()?;
    run(cargo("build").args(["--release", "--package", "baton", "--package", "baton-lab", "--bins"]))?;
    let mut command = Command::new(release_dir().join(program));
    command.env("BATON_BIN", release_dir().join("baton")).args(&arguments.arguments);
    exec(&mut command)
}
