//! The command line of the simulation, which `cargo xtask simulate` runs.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use baton_simulation::{Layout, Mutation, Options};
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
    /// Only clusters with this number of members; 2 is a pair without an arbiter.
    #[arg(long, value_parser = ["2", "3", "5"])]
    voters: Option<String>,
    /// Only pairs with this tie-breaker.
    #[arg(long, value_parser = ["network", "fence"])]
    tie_breaker: Option<String>,
    /// Disable the rule with this mutation name. The simulation should then find a violation.
    #[arg(long)]
    without: Option<String>,
    /// Run faults that last for a minute, at the default timing, and check liveness during them.
    #[arg(long)]
    lasting: bool,
    /// Replace machines under their member ID, while the old ones keep acknowledging.
    #[arg(long)]
    replacements: bool,
    /// Only clusters whose lease adapts.
    #[arg(long)]
    adaptive: bool,
    /// Choose the timing and the storage at random, as the search for a mutation does.
    #[arg(long)]
    sampled: bool,
    /// Print this many of the last lines of the trace.
    #[arg(long, default_value_t = 400)]
    lines: usize,
}

fn main() -> Result<ExitCode> {
    let Arguments { seeds, from, voters, tie_breaker, without, lasting, replacements, adaptive, sampled, lines } =
        Arguments::parse();
    let mut options = Options {
        voters: voters.map(|voters| voters.parse()).transpose()?,
        uses_network: tie_breaker.map(|name| name == "network"),
        adaptive,
        is_sampled: sampled,
        mutation: None,
        lasting,
        replacements,
    };
    ensure!(!Layout::cycle(&options).is_empty(), "no valid cluster has all of these options; omit one of them");
    if let Some(name) = &without {
        options = options.without(Mutation::named(name).with_context(|| format!("no mutation is named {name}"))?);
    }
    let passed = baton_simulation::main_loop(seeds, from, &options, lines)?;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
