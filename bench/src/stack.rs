//! `stack`: the executor's overhead per resource, the time to detect that a process has exited, and
//! the failover time of many groups when concurrent starts are limited.

use std::io::Write;

use anyhow::Result;
use baton_cluster::ids::Nanos;
use baton_lab::lock::Exclusive;
use baton_serving::executor::{StackTiming, measure_stack};
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use serde_json::json;

use crate::{
    stack_deaths, stack_failover,
    stats::{median, quantile},
};

/// The number of no-op resources in the stack.
const RESOURCES: usize = 6;
/// The targets for the median overhead per resource and the median detection time.
const OVERHEAD_TARGET_MS: f64 = 1.0;
const DETECTION_TARGET_MS: f64 = 2.0;
/// The target for the ratio of the failover time to the time that its batches of starts need.
const FAILOVER_TARGET: f64 = 1.2;

/// Options of `stack`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of times to start and stop a chain of no-op resources.
    #[arg(long, default_value_t = 1_000)]
    rounds: u64,
    /// Number of processes, and of containers, to kill.
    #[arg(long, default_value_t = 100)]
    deaths: u32,
    /// Number of times to kill the owner's agent; 0 skips this test.
    #[arg(long, default_value_t = 3)]
    failovers: u32,
    /// Number of groups that fail over.
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u16).range(1..=200))]
    groups: u16,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

fn ms(ns: Nanos) -> f64 {
    ns as f64 / 1e6
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["measurement", "runs", "median", "p95", "target"]);
    let mut rows = Vec::new();
    // `what` identifies the row in JSON and must not change. `label` is shown in the table.
    let mut row = |what: &str, label: &str, values: &[Nanos], target: f64| {
        let (middle, high) = (ms(median(values)), ms(quantile(values, 0.95)));
        let cells = [label, &values.len().to_string(), &format!("{middle:.3} ms"), &format!("{high:.3} ms")];
        table.add_row(cells.into_iter().map(str::to_owned).chain([format!("≤ {target} ms")]));
        rows.push(
            json!({ "what": what, "runs": values.len(), "median_ms": middle, "p95_ms": high, "target_ms": target }),
        );
    };

    let timings = measure_stack(RESOURCES, arguments.rounds, true)?;
    let share = |of: fn(&StackTiming) -> Nanos| timings.iter().map(|p| of(p) / RESOURCES as u64).collect::<Vec<_>>();
    row(
        "start of a resource, by the executor alone",
        "executor overhead per start",
        &share(|p| p.start),
        OVERHEAD_TARGET_MS,
    );
    row(
        "stop of a resource, by the executor alone",
        "executor overhead per stop",
        &share(|p| p.stop),
        OVERHEAD_TARGET_MS,
    );
    row(
        "death of a process until the agent is notified",
        "detection of a killed process",
        &stack_deaths::processes(arguments.deaths)?,
        DETECTION_TARGET_MS,
    );
    row(
        "death of a container until the agent is notified",
        "detection of a killed container",
        &stack_deaths::containers(arguments.deaths)?,
        DETECTION_TARGET_MS,
    );

    let failovers = stack_failover::run(arguments.groups, arguments.failovers)?;
    for failover in &failovers {
        let ratio = failover.ratio();
        table.add_row([
            format!("{} groups fail over, {} at a time", arguments.groups, stack_failover::MAX_CONCURRENT_STARTS),
            "1".to_owned(),
            format!("{:.0} ms", ms(failover.total)),
            format!("{ratio:.2} times {} batches of {:.0} ms", failover.batches, ms(failover.slowest)),
            format!("≤ {FAILOVER_TARGET}"),
        ]);
        rows.push(json!({
            "what": "failover", "groups": arguments.groups, "total_ms": ms(failover.total), "slowest_ms": ms(failover.slowest),
            "rounds": failover.batches, "ratio": ratio, "target_ratio": FAILOVER_TARGET,
        }));
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    eprintln!("{table}");
    if arguments.json {
        writeln!(std::io::stdout(), "{}", json!({ "rows": rows }))?;
    }
    Ok(())
}
