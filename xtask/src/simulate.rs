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
    /// Number of members: 3, 5, or 2 for a pair without an arbiter.
    #[arg(long, default_value_t = 3)]
    voters: u8,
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
    /// Let the lease adapt, and give a group a failover delay.
    #[arg(long)]
    adaptive: bool,
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure()?;
    run(cargo("build").args(["--release", "--package", "baton-simulation"]))?;
    let mut command = Command::new(release_dir().join("baton-simulate"));
    for (name, value) in
        [("--seeds", arguments.seeds), ("--from", arguments.from), ("--voters", arguments.voters.into())]
    {
        command.arg(name).arg(value.to_string());
    }
    if let Some(without) = &arguments.without {
        command.args(["--without", without]);
    }
    exec(
        command
            .args(arguments.lasting.then_some("--lasting"))
            .args(arguments.replacements.then_some("--replacements"))
            .args(arguments.adaptive.then_some("--adaptive")),
    )
}
