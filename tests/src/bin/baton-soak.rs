//! Runs the soak test (docs/internals/soak.md).

#![forbid(unsafe_code)]

use std::{thread, time::Duration};

use anyhow::{Result, anyhow, ensure};
use baton_lab::{
    differential::{self, Mix},
    lock::Exclusive,
    sites::exercise,
    soak::{self, Plan, Topology},
};
use clap::Parser;

/// Runs real agents at the default timing under long faults and ordinary operations.
#[derive(Parser)]
#[command(name = "cargo xtask soak")]
struct Arguments {
    /// How long each topology runs
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The topologies, which run concurrently
    #[arg(long, value_enum, value_delimiter = ',', default_value = "three,five,pair")]
    topology: Vec<Topology>,
    /// The seed of the schedule
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The first episode, to repeat one that failed
    #[arg(long, default_value_t = 1)]
    from: usize,
    /// The maximum number of episodes
    #[arg(long, default_value_t = usize::MAX)]
    episodes: usize,
    /// The length of the longest faults, in seconds
    #[arg(long, default_value_t = 150)]
    longest_fault: u64,
    /// How many sites with random traits get the standard exercise afterward
    #[arg(long, default_value_t = 5)]
    sites: u64,
    /// Instead, compare Baton with keepalived in this many operations of a balancer's working life
    #[arg(long, value_name = "OPERATIONS")]
    differential: Option<usize>,
    /// The kinds of those operations
    #[arg(long, value_enum, default_value_t, requires = "differential")]
    mix: Mix,
    /// Run only the operations with these numbers
    #[arg(long, value_delimiter = ',', requires = "differential")]
    only: Vec<usize>,
    /// Continue after an operation has broken a rule
    #[arg(long, requires = "differential")]
    keep_going: bool,
    /// Spend this many minutes on shortening a schedule that has failed
    #[arg(long, value_name = "MINUTES", default_value_t = 10, requires = "differential")]
    shorten: u64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let Arguments { minutes, topology, seed, from, episodes, longest_fault, sites, mix, only, .. } = arguments;
    let _machine = Exclusive::take()?;
    if let Some(operations) = arguments.differential {
        let shortening_time = Duration::from_secs(arguments.shorten.saturating_mul(60));
        let keeps_going = arguments.keep_going;
        return differential::run(&differential::Plan { seed, mix, operations, only, keeps_going, shortening_time });
    }
    let (time, longest_fault) = (Duration::from_secs(minutes.saturating_mul(60)), Duration::from_secs(longest_fault));
    let run = move |topology| {
        let outcome = soak::run(Plan { topology, seed, from, episodes, time, longest_fault });
        match &outcome {
            Ok(summary) => println!("{topology:?} passed: {summary}"),
            Err(error) => println!("{topology:?} FAILED: {error:#}"),
        }
        outcome.is_ok()
    };
    let runs: Vec<_> = topology.into_iter().map(|topology| thread::spawn(move || run(topology))).collect();
    let passed: Vec<_> = runs.into_iter().map(|run| run.join().map_err(|_| anyhow!("a run panicked"))).collect();
    ensure!(passed.into_iter().all(|passed| passed.unwrap_or(false)), "the soak test failed");
    (0..sites).try_for_each(|number| exercise::run_random(seed.wrapping_add(number)))
}
