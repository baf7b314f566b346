//! The output of the `takeover` benchmark: a table on standard error and JSON on standard output.

use std::{collections::BTreeMap, io::Write};

use anyhow::Result;
use baton_cluster::ids::Nanos;
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use serde::Serialize;

use crate::{
    stats::{median, quantile},
    takeover::Row,
    timeline::{Span, Timeline},
};

/// The target for the median time to the client's first response, with one VIP.
const RESPONSE_TARGET_NS: Nanos = 500_000;
/// The target for the median time until all of 1,000 VIPs are announced.
const ANNOUNCED_TARGET_NS: Nanos = 20_000_000;

/// The result of one trial.
#[derive(Clone, Debug)]
pub struct Sample {
    pub timeline: Timeline,
    /// The longest stall of the test machine between the decision and the last phase.
    pub stall_ns: Nanos,
    /// Whether that stall was at most a quarter of the lease.
    pub stall_free: bool,
}

/// The samples of a row.
#[derive(Clone, Debug, Default)]
pub struct Cell {
    pub samples: Vec<Sample>,
    /// The number of trials without a result.
    pub failed: u64,
}

/// All rows, in the order of the table.
pub type Cells = BTreeMap<Row, Cell>;

#[derive(Serialize)]
struct Json<'a> {
    profile: &'a str,
    rows: Vec<JsonRow>,
    failed_trials: u64,
}

#[derive(Serialize)]
struct JsonRow {
    fault: &'static str,
    vips: u16,
    /// The phase that ends the span. Every span starts at the decision.
    until: &'static str,
    trials: usize,
    calm_trials: usize,
    ms: Option<Statistics>,
    calm_ms: Option<Statistics>,
    target_ms: Option<f64>,
}

#[derive(Serialize)]
struct Statistics {
    median: f64,
    p95: f64,
    max: f64,
}

/// Summarizes a trial in one line.
pub fn line(sample: &Sample) -> String {
    let spans = Span::ALL.iter().filter_map(|span| {
        let ns = sample.timeline.since_decision(*span)?;
        Some(format!("{} {}", span.label(), format_ms(ns)))
    });
    format!("ms after the decision: {}; stall {}", spans.collect::<Vec<_>>().join(", "), format_ms(sample.stall_ns))
}

/// Prints one JSON object on standard output, with a row for each fault, number of VIPs and span.
pub fn print_json(profile: &str, cells: &Cells) -> Result<()> {
    let mut rows = Vec::new();
    for (row, cell) in cells {
        for span in Span::ALL {
            let (all, stall_free) = (spans(cell, span, false), spans(cell, span, true));
            rows.push(JsonRow {
                fault: row.fault.name(),
                vips: row.vips,
                until: span.name(),
                trials: all.len(),
                calm_trials: stall_free.len(),
                ms: statistics(&all),
                calm_ms: statistics(&stall_free),
                target_ms: target(*row, span).map(ms),
            });
        }
    }
    let failed_trials = cells.values().map(|cell| cell.failed).sum();
    writeln!(std::io::stdout(), "{}", serde_json::to_string(&Json { profile, rows, failed_trials })?)?;
    Ok(())
}

/// Prints the table on standard error.
pub fn print_table(cells: &Cells) {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        "fault",
        "VIPs",
        "phase",
        "trials",
        "ms\nmedian",
        "\np95",
        "\nmax",
        "stall-free\ntrials",
        "ms\nmedian",
        "\np95",
        "target\n(median)",
        "failed\ntrials",
    ]);
    for (row, cell) in cells {
        for span in Span::ALL {
            let (all, stall_free) = (spans(cell, span, false), spans(cell, span, true));
            if all.is_empty() {
                continue;
            }
            table.add_row([
                row.fault.name().to_owned(),
                row.vips.to_string(),
                span.label().to_owned(),
                all.len().to_string(),
                format_ms(median(&all)),
                format_ms(quantile(&all, 0.95)),
                format_ms(quantile(&all, 1.0)),
                stall_free.len().to_string(),
                format_cell(&stall_free, median),
                format_cell(&stall_free, |values| quantile(values, 0.95)),
                target(*row, span).map_or_else(String::new, |ns| format!("≤ {}", ms(ns))),
                cell.failed.to_string(),
            ]);
        }
    }
    for column in table.column_iter_mut().skip(3) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    eprintln!("{table}");
    eprintln!(
        "Times start at the decision: when the first member applied the committed change of owner.\n\
         first response: timestamped by the client's kernel; includes up to 0.1 ms until the next probe.\n\
         stall-free: excludes trials in which the test machine stalled for more than a quarter of the lease\n\
         between the decision and the last phase."
    );
}

/// Returns the length of the span in each trial that reached it.
fn spans(cell: &Cell, span: Span, stall_free_only: bool) -> Vec<Nanos> {
    let samples = cell.samples.iter().filter(|s| s.stall_free || !stall_free_only);
    samples.filter_map(|s| s.timeline.since_decision(span)).collect()
}

/// Returns the target for a span, if it has one.
fn target(row: Row, span: Span) -> Option<Nanos> {
    match (span, row.vips) {
        (Span::FirstResponse, 1) => Some(RESPONSE_TARGET_NS),
        (Span::Announced, 1_000) => Some(ANNOUNCED_TARGET_NS),
        _ => None,
    }
}

/// Returns `None` if there are no values, because zeros would look like an instant takeover.
fn statistics(values: &[Nanos]) -> Option<Statistics> {
    let statistic = |q| ms(quantile(values, q));
    (!values.is_empty()).then(|| Statistics { median: ms(median(values)), p95: statistic(0.95), max: statistic(1.0) })
}

/// Formats a statistic for the table, or a dash if there are no values.
fn format_cell(values: &[Nanos], statistic: impl Fn(&[Nanos]) -> Nanos) -> String {
    if values.is_empty() { "–".to_owned() } else { format_ms(statistic(values)) }
}

/// Converts to milliseconds, rounded to three decimal places.
fn ms(ns: Nanos) -> f64 {
    (ns as f64 / 1e3).round() / 1e3
}

fn format_ms(ns: Nanos) -> String {
    format!("{:.3}", ns as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_lab::trial::Fault;

    #[test]
    fn targets_apply_only_to_their_rows() {
        let row = |vips| Row { vips, fault: Fault::Move };
        assert_eq!(target(row(1), Span::FirstResponse), Some(500_000));
        assert_eq!(target(row(1_000), Span::Announced), Some(20_000_000));
        assert_eq!((target(row(1_000), Span::FirstResponse), target(row(1), Span::Announced)), (None, None));
    }

    #[test]
    fn statistics_are_in_milliseconds() {
        let three = statistics(&[1_234_567, 2_000_000, 300_400]).unwrap();
        assert_eq!((three.median, three.p95, three.max), (1.235, 2.0, 2.0));
        assert!(statistics(&[]).is_none());
        assert_eq!((format_cell(&[123_456], median), format_cell(&[], median)), ("0.123".to_owned(), "–".to_owned()));
    }
}
