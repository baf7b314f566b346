//! `bench`: builds with optimizations and runs a benchmark, passing on further arguments.

pub mod against;

use std::{num::NonZeroU32, path::PathBuf, process::Command};

use anyhow::{Context, Result, ensure};

use crate::{
    package,
    run::{cargo, chosen_agent, exec, release_dir, run},
    setup,
};

/// Options of `bench`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Alternate between the agent of an earlier commit and the current one, and print the ratios.
    #[arg(long, value_name = "REVISION")]
    against: Option<String>,
    /// Number of runs per agent with `--against`.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Benchmark to run, followed by its options: all, failover, stalls, recovery, takeover, move, tunnel, evacuate,
    /// pair, rollout, database, stack, placement, page, programs, idle or overhead. Add `--help` after the name to list
    /// the options.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    arguments: Vec<String>,
}

/// Separates `--against` and `--rounds`, which may also follow the benchmark's name, from the
/// benchmark's own arguments.
fn split_arguments(arguments: &Arguments) -> Result<(Option<String>, u32, Vec<String>)> {
    let (mut against, mut rounds, mut bench_arguments) = (arguments.against.clone(), arguments.rounds, Vec::new());
    let mut words = arguments.arguments.iter().cloned();
    while let Some(word) = words.next() {
        let (option, value) =
            word.split_once('=').map_or((word.as_str(), None), |(option, value)| (option, Some(value)));
        let mut value =
            || value.map(str::to_owned).or_else(|| words.next()).with_context(|| format!("{option} needs a value"));
        match option {
            "--against" => against = Some(value()?),
            "--rounds" => rounds = value()?.parse::<NonZeroU32>().context("--rounds needs a number above 0")?.get(),
            _ => bench_arguments.push(word.clone()),
        }
    }
    Ok((against, rounds, bench_arguments))
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    let (against, rounds, bench_arguments) = split_arguments(arguments)?;
    let name = bench_arguments.first().map_or("", String::as_str);
    ensure!(name != "all" || against.is_none(), "--against needs a single benchmark, not `all`");
    // Rendering needs neither an agent nor optimizations.
    if bench_arguments.iter().any(|argument| argument == "--render") {
        return exec(cargo("run").args(["--package", "baton-bench", "--"]).args(&bench_arguments));
    }
    setup::ensure_for_bench(name)?;
    run(cargo("build").args(["--release", "--package", "baton-bench"]))?;
    if let Some(revision) = &against {
        build_agent()?;
        return against::run(revision, rounds, &bench_arguments);
    }
    let agent = match chosen_agent()? {
        Some(chosen) => chosen,
        // The packages' profile changes the use of memory and CPU, but not the times.
        None if matches!(name, "idle" | "overhead" | "all") => package::build_native()?,
        None => build_agent()?,
    };
    let mut command = Command::new(release_dir().join("baton-bench"));
    command.env("BATON_BIN", agent).args(&bench_arguments);
    exec(&mut command)
}

fn build_agent() -> Result<PathBuf> {
    run(cargo("build").args(["--release", "--package", "baton"]))?;
    Ok(release_dir().join("baton"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_revision_may_follow_the_benchmarks_name() {
        let split = |line: &str| {
            split_arguments(&Arguments {
                against: None,
                rounds: 3,
                arguments: line.split(' ').map(str::to_owned).collect(),
            })
        };
        let (against, rounds, bench_arguments) = split("takeover --against abc --trials 2 --rounds=5").unwrap();
        assert_eq!(
            (against.as_deref(), rounds, bench_arguments.join(" ").as_str()),
            (Some("abc"), 5, "takeover --trials 2")
        );
        assert!(split("takeover --against").is_err() && split("takeover --rounds 0").is_err());
    }
}
