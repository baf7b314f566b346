//! Runs a seeded schedule of faults against a real cluster. `cargo xtask chaos` calls this binary.

#![forbid(unsafe_code)]

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_lab::chaos::{
    pair,
    report::{self, FaultRecord},
    run::{Plan, run},
    step::Outcome,
};
use clap::Parser;

/// Injects faults into a cluster of two nodes and an arbiter, or into a pair, and checks that the
/// group recovers from each and never has two owners.
#[derive(Parser)]
struct Arguments {
    /// Start no new fault after this many minutes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=10_080))]
    minutes: u64,
    /// Seed that determines the faults, their targets and their timing.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// First step to run.
    #[arg(long, default_value_t = 1)]
    from: usize,
    /// Maximum number of steps.
    #[arg(long, default_value_t = usize::MAX)]
    steps: usize,
    /// Run two machines with the network as their tie-breaker, under single and double faults.
    #[arg(long, conflicts_with_all = ["routed", "json", "record"])]
    pair: bool,
    /// Announce the VIPs over BGP, with BIRD in a leaf-spine fabric.
    #[arg(long)]
    routed: bool,
    /// Print one JSON object on standard output. Progress always goes to standard error.
    #[arg(long)]
    json: bool,
    /// Append each fault to this file and summarize the whole file, to combine several runs.
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
}

fn main() -> Result<ExitCode> {
    let Arguments { minutes, seed, from, steps, pair, routed, json, record } = Arguments::parse();
    let plan = Plan { seed, from, steps, time: Duration::from_secs(60 * minutes), routed };
    if pair {
        let passed = pair::run_chaos(plan)?;
        writeln!(std::io::stdout(), "{passed} episodes of seed {seed} have passed, and none had two owners")?;
        return Ok(ExitCode::SUCCESS);
    }
    let earlier = record.as_deref().map_or_else(|| Ok(Vec::new()), read_records)?;
    let mut file = record.map(|path| File::options().create(true).append(true).open(path)).transpose()?;
    eprintln!("seed {seed}, {minutes} min\n{}", report::legend());
    let run = run(plan, |outcome| {
        eprintln!("{}", report::line(outcome));
        if let Some(Err(error)) = file.as_mut().map(|file| append_record(file, outcome)) {
            eprintln!("cannot record this fault: {error:#}");
        }
    })?;
    let mut out = std::io::stdout();
    if json {
        writeln!(out, "{}", report::json(plan, &run)?)?;
    } else {
        let faults: Vec<_> = earlier.into_iter().chain(run.outcomes.iter().map(FaultRecord::from)).collect();
        writeln!(out, "\n{}\n{}\n{}", report::table(&faults), report::totals(plan, &run), report::footprints(&run))?;
    }
    Ok(match &run.failure {
        Some(failure) => {
            eprintln!("{}", report::failure(plan, failure));
            ExitCode::FAILURE
        }
        None => ExitCode::SUCCESS,
    })
}

/// Reads the faults of earlier runs. A missing file counts as empty.
fn read_records(path: &Path) -> Result<Vec<FaultRecord>> {
    if !path.exists() {
        return Ok(Vec::new());
    }
    let lines = fs::read_to_string(path)?;
    let read = |line| {
        serde_json::from_str(line).with_context(|| format!("{} is not a valid fault record file", path.display()))
    };
    lines.lines().map(read).collect()
}

fn append_record(file: &mut File, outcome: &Outcome) -> Result<()> {
    Ok(writeln!(file, "{}", serde_json::to_string(&FaultRecord::from(outcome))?)?)
}
