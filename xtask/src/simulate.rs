//! `simulate`: runs the seeded simulation of the cluster core. A failing seed is printed with its
//! trace, and can be replayed.

use std::process::Command;

use anyhow::Result;

use crate::{
    run::{cargo, exec, release_dir, run},
    setup,
};

/// Options of `simulate`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Only clusters with this number of members: 3, 5, or 2 for a pair without an arbiter.
    #[arg(long)]
    voters: Option<String>,
    /// Only pairs with this tie-breaker: network or fence.
    #[arg(long)]
    tie_breaker: Option<String>,
    /// Disable one safety rule, given by the name of its mutation. The simulation is then expected
    /// to fail.
    #[arg(long)]
    without: Option<String>,
    /// Run faults that last for a minute, and check that groups are served meanwhile.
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
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure()?;
    run(cargo("build").args(["--release", "--package", "baton-simulation"]))?;
    let mut command = Command::new(release_dir().join("baton-simulate"));
    command.args(["--seeds", &arguments.seeds.to_string(), "--from", &arguments.from.to_string()]);
    for (name, value) in
        [("--voters", &arguments.voters), ("--tie-breaker", &arguments.tie_breaker), ("--without", &arguments.without)]
    {
        if let Some(value) = value {
            command.args([name, value]);
        }
    }
    exec(
        command
            .args(arguments.lasting.then_some("--lasting"))
            .args(arguments.replacements.then_some("--replacements"))
            .args(arguments.adaptive.then_some("--adaptive"))
            .args(arguments.sampled.then_some("--sampled")),
    )
}
