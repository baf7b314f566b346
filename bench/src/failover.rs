//! `failover`: the downtime that a client sees when the owner fails, for Baton and keepalived.
//!
//! In every round, each system runs each of its rows once. The order is shuffled per round, so that a
//! slow period of the test machine affects all systems equally.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_host::clock;
use baton_lab::{
    burn::Burners,
    lock::Exclusive,
    scene::Scene,
    system,
    trial::{self, Expectation, Fault, TrialOptions},
};
use rand::{rngs::SmallRng, seq::SliceRandom};

use crate::{
    matrix::{Contender, Row},
    report::{self, Cells, Sample},
};

const MILLISECOND: u64 = 1_000_000;
const BURNERS: usize = 8;
/// The probe keeps about four minutes of history, so a long trial reads it at this interval.
const READ_INTERVAL: Duration = Duration::from_secs(30);
/// The time after which a probe without a response counts as lost.
const IN_FLIGHT_NS: u64 = 20 * MILLISECOND;

/// Options of `failover`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of trials per row.
    #[arg(long, default_value_t = 30)]
    trials: u32,
    /// Number of trials for the row `load`.
    #[arg(long, default_value_t = 1)]
    load_trials: u32,
    /// Duration of each `load` trial, in seconds.
    #[arg(long, default_value_t = 60)]
    load_seconds: u64,
    /// Rows to run, such as `cut-off,sigkill,cut-off+load,load` (default: the standard set).
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Systems to test, such as `baton-quick,keepalived-floor`. Each one runs every selected row.
    #[arg(long, value_delimiter = ',')]
    systems: Vec<Contender>,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let rows = if arguments.rows.is_empty() { Row::standard() } else { arguments.rows.clone() };
    let chosen = !arguments.systems.is_empty();
    let contenders = if chosen { arguments.systems.clone() } else { Contender::all() };
    let mut cells = Cells::new();
    let mut random = rand::make_rng::<SmallRng>();
    let rounds = arguments.trials.max(arguments.load_trials);
    for round in 0..rounds {
        let mut order = contenders.clone();
        order.shuffle(&mut random);
        for contender in order {
            let mut rows: Vec<Row> = rows
                .iter()
                .copied()
                .filter(|row| chosen || contender.runs_by_default(*row))
                .filter(|row| round < if *row == Row::Load { arguments.load_trials } else { arguments.trials })
                .collect();
            rows.shuffle(&mut random);
            if !rows.is_empty() {
                eprintln!("round {} of {rounds}: {contender}", round + 1);
                run_rows(contender, &rows, Duration::from_secs(arguments.load_seconds), &mut cells)?;
            }
        }
    }
    report::print_table(&cells);
    if arguments.json {
        report::print_json(&cells)?;
    }
    let trials: usize = cells.values().map(|cell| cell.samples.len()).sum();
    ensure!(trials > 0, "no trial produced a result; see the errors above");
    Ok(())
}

/// Runs each row on a new cluster, because two short faults would lengthen Baton's lease for the next one.
fn run_rows(contender: Contender, rows: &[Row], load: Duration, cells: &mut Cells) -> Result<()> {
    for row in rows {
        let cell = cells.entry((*row, contender)).or_default();
        let mut scene = contender.lab()?.start(contender.system()?)?;
        cell.system = contender.labels(scene.system.as_ref());
        cell.stall_limit_ns = system::stall_limit_ns(scene.system.as_ref());
        match try_row(&mut scene, *row, load) {
            Ok(sample) => {
                eprintln!(
                    "  {row}: downtime {:.1} ms, {} probes lost, split brain {:.1} ms, stall {:.1} ms",
                    sample.gap_ns as f64 / 1e6,
                    sample.lost,
                    sample.overlap_ns as f64 / 1e6,
                    sample.stall_ns as f64 / 1e6
                );
                cell.samples.push(sample);
            }
            Err(error) => {
                // The error may contain whole logs, so print only the first lines.
                let reason = error.chain().last().map(ToString::to_string).unwrap_or_default();
                eprintln!("  {row}: failed: {}: {}", first_line(&error.to_string()), first_line(&reason));
                cell.failed += 1;
            }
        }
    }
    Ok(())
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

fn try_row(scene: &mut Scene, row: Row, load: Duration) -> Result<Sample> {
    match row {
        Row::Fault(fault) => run_fault_trial(scene, fault),
        Row::Loaded(fault) => {
            scene.wait_until_steady(TrialOptions::default().steady_timeout)?;
            let _burners = Burners::start(scene.lab.dir(), &scene.lab.observer.ns, BURNERS)?;
            run_fault_trial(scene, fault)
        }
        Row::Load => run_load_trial(scene, load),
    }
}

fn run_fault_trial(scene: &mut Scene, fault: Fault) -> Result<Sample> {
    let outcome = trial::run(scene, fault, TrialOptions::default())?;
    let moved = outcome.after.is_some_and(|after| after != outcome.before);
    let unexpected = match fault.expectation_in(&scene.lab) {
        Expectation::Moves => !moved,
        Expectation::Stays => outcome.after != Some(outcome.before),
        Expectation::Serves => outcome.after.is_none(),
    };
    let failed_over_at =
        moved.then(|| scene.probe.first_response_from_other(outcome.injected_at, outcome.before)).flatten();
    Ok(Sample {
        gap_ns: outcome.gap_ns,
        failover_ns: failed_over_at.map(|at| at.saturating_sub(outcome.injected_at)),
        lost: outcome.lost,
        overlap_ns: outcome.overlap.ns(),
        false_failovers: u64::from(fault.expectation_in(&scene.lab) == Expectation::Stays && unexpected),
        stall_ns: outcome.stall_ns,
        unexpected,
    })
}

/// Waits for `span`, and returns the longest time without a response and the number of lost probes.
fn watch_probe(scene: &Scene, span: Duration) -> (u64, u64) {
    let deadline = Instant::now() + span;
    let mut from = clock::now();
    let mut previous_from = from;
    let (mut gap_ns, mut lost) = (0, 0);
    while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
        thread::sleep(remaining.min(READ_INTERVAL));
        let to = clock::now() - IN_FLIGHT_NS;
        lost += scene.probe.report(from, to).lost;
        // A gap may have begun in the previous window.
        gap_ns = gap_ns.max(scene.probe.report(previous_from, to).gap_ns);
        (previous_from, from) = (from, to);
    }
    (gap_ns, lost)
}

/// Runs busy loops without injecting a fault, so that every failover is a false one.
fn run_load_trial(scene: &mut Scene, span: Duration) -> Result<Sample> {
    let limit = TrialOptions::default().steady_timeout;
    scene.wait_until_steady(limit)?;
    let before = scene.system.failover_count(&scene.lab)?;
    let start = clock::now();
    let burners = Burners::start(scene.lab.dir(), &scene.lab.observer.ns, BURNERS)?;
    let (gap_ns, lost) = watch_probe(scene, span);
    let end = clock::now();
    drop(burners);
    let overlap = scene.overlap(start, end)?;
    let stall_ns = scene.stall.worst(start, end);
    scene.wait_until_steady(limit)?;
    let false_failovers = scene.system.failover_count(&scene.lab)? - before;
    Ok(Sample {
        gap_ns,
        failover_ns: None,
        lost,
        overlap_ns: overlap.ns(),
        false_failovers,
        stall_ns,
        unexpected: false_failovers > 0,
    })
}
