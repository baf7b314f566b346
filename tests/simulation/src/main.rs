//! The command line of the simulation, which `cargo xtask simulate` runs.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use baton_simulation::{Mutation, Options};
use clap::Parser;

/// Runs the cluster through random faults, and prints the trace of a failing seed.
#[derive(Parser)]
struct Arguments {
    /// The number of seeds.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The number of voters; 2 is a pair without an arbiter.
    #[arg(long, default_value = "3", value_parser = ["2", "3", "5"])]
    voters: String,
    /// Disable the rule with this mutation name. The simulation should then find a violation.
    #[arg(long)]
    without: Option<String>,
    /// Run faults that last for a minute, at the default timing, and check liveness during them.
    #[arg(long)]
    lasting: bool,
    /// Replace machines under their member ID, while the old ones keep acknowledging.
    #[arg(long)]
    replacements: bool,
    /// Let the lease adapt, and give a group a failover delay.
    #[arg(long)]
    adaptive: bool,
}

fn main() -> Result<ExitCode> {
    let Arguments { seeds, from, voters, without, lasting, replacements, adaptive } = Arguments::parse();
    let mutation = match &without {
        Some(name) => Some(Mutation::named(name).with_context(|| format!("no mutation is named {name}"))?),
        None => None,
    };
    let options = Options {
        mutation,
        lasting,
        replacements: replacements || mutation.is_some_and(Mutation::concerns_replacements),
        adaptive: adaptive || mutation.is_some_and(Mutation::concerns_delays),
        ..Options::new(voters.parse()?)
    };
    let passed = baton_simulation::main_loop(seeds, from, &options)?;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
