//! `bench`: builds with optimizations and runs a benchmark; further arguments are the benchmark's own.

pub mod against;

use std::process::Command;

use anyhow::Result;

use crate::{
    run::{become_it, cargo, release_folder, run},
    setup,
};

/// Options of `bench`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Run the agent of an earlier commit in turns with this one, and print by how much they differ.
    #[arg(long, value_name = "REVISION")]
    against: Option<String>,
    /// With `--against`: how often each of the two runs.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// `failover`, `takeover`, `move`, `pair`, `stack`, `placement`, `page`, `programs` or `idle`, and its options (`failover --help` lists them).
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    arguments: Vec<String>,
}

/// The verb.
pub fn verb(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_benches()?;
    run(cargo().args(["build", "--release", "--package", "baton", "--package", "baton-bench", "--bins"]))?;
    if let Some(revision) = &arguments.against {
        return against::run(revision, arguments.rounds, &arguments.arguments);
    }
    let mut command = Command::new(release_folder().join("baton-bench"));
    command.env("BATON_BIN", release_folder().join("baton")).args(&arguments.arguments);
    become_it(&mut command)
}
