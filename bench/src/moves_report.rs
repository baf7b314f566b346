//! The output of the `move` benchmark: a table on standard error and JSON on standard output.

use std::{collections::BTreeMap, fmt, io::Write};

use anyhow::Result;
use baton_cluster::ids::Nanos;
use baton_lab::load::report::Report;
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use serde::Serialize;

use crate::{
    moves::Row,
    stats::{median, quantile},
};

/// The method name of the baseline rows.
const BASELINE: &str = "none";
/// The method name of the row in which HAProxy is killed.
const KILLED: &str = "haproxy-killed";
/// By how much the slowest request may exceed that of the baseline, in every trial.
const ABOVE_BASELINE_TARGET_MS: f64 = 10.0;

/// The result of one trial.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The number of persistent connections.
    pub connections: usize,
    /// The client's report for the period before the switchover.
    pub baseline: Report,
    /// The client's report for the period after the switchover was requested.
    pub moved: Report,
    /// The longest stall of the test machine after the switchover was requested.
    pub stall_ns: Nanos,
    /// The longest stall of the test machine during the baseline.
    pub baseline_stall_ns: Nanos,
    /// The CPU usage of the test machine after the switchover was requested.
    pub busy_percent: f64,
}

impl Sample {
    pub fn summary(&self) -> Summary {
        let (slowest_ms, baseline_ms) = (ms(self.moved.slowest_ns()), ms(self.baseline.slowest_ns()));
        Summary {
            slowest_ms,
            baseline_ms,
            above_baseline_ms: slowest_ms - baseline_ms,
            stall_ms: ms(self.stall_ns),
            baseline_stall_ms: ms(self.baseline_stall_ns),
            busy_percent: self.busy_percent,
            broken: self.moved.lost(),
            failed: self.moved.failed,
        }
    }
}

/// The losses and the slowest request of one trial, and what may explain them.
#[derive(Debug, PartialEq, Serialize)]
pub struct Summary {
    slowest_ms: f64,
    baseline_ms: f64,
    /// Negative if the baseline had the slower request.
    above_baseline_ms: f64,
    stall_ms: f64,
    baseline_stall_ms: f64,
    busy_percent: f64,
    broken: u64,
    failed: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "slowest request {:+.1} ms above the baseline of {:.1} ms; worst stall {:.1} ms, in the baseline {:.1} ms",
            self.above_baseline_ms, self.baseline_ms, self.stall_ms, self.baseline_stall_ms
        )
    }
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

/// The result of killing HAProxy once.
#[derive(Clone, Debug)]
pub struct KillSample {
    /// The time from the kill to the other node's first response on a new connection.
    pub took_ns: Nanos,
    /// The client's report for the period after the kill.
    pub report: Report,
}

/// The results of all trials in which HAProxy was killed.
#[derive(Clone, Debug, Default)]
pub struct KilledRow {
    /// The number of persistent connections.
    pub connections: usize,
    pub killed: Vec<KillSample>,
    /// The number of trials without a result.
    pub failed: u64,
}

impl KilledRow {
    fn durations(&self) -> Vec<Nanos> {
        self.killed.iter().map(|k| k.took_ns).collect()
    }

    fn values(&self, metric: fn(&Report) -> u64) -> Vec<u64> {
        self.killed.iter().map(|k| metric(&k.report)).collect()
    }

    /// Returns the JSON row, in which the gap is the time until the other node responded.
    fn row(&self) -> Option<JsonRow> {
        (!self.killed.is_empty()).then(|| JsonRow {
            system: "baton",
            method: KILLED,
            connections: self.connections,
            broken_connections: quantile(&self.values(Report::lost), 1.0),
            failed_requests: quantile(&self.values(|r| r.failed), 1.0),
            slowest_ms: ms(median(&self.values(Report::slowest_ns))),
            gap_ms: ms(median(&self.durations())),
            trials: Vec::new(),
        })
    }
}

#[derive(Serialize)]
struct Json {
    rows: Vec<JsonRow>,
    failed_trials: u64,
}

/// A row of the JSON output. Counts are from the worst trial, and times are medians.
#[derive(Debug, PartialEq, Serialize)]
struct JsonRow {
    system: &'static str,
    method: &'static str,
    connections: usize,
    broken_connections: u64,
    failed_requests: u64,
    slowest_ms: f64,
    gap_ms: f64,
    /// Each switchover, in the order of the run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    trials: Vec<Summary>,
}

/// Returns one row for the switchovers and one for their baseline.
fn rows(row: Row, cell: &Cell) -> Vec<JsonRow> {
    let (system, method) = row.names();
    let Some(connections) = cell.samples.iter().map(|s| s.connections).max() else { return Vec::new() };
    let line = |method: &'static str, of: fn(&Sample) -> &Report| {
        let all = |metric: fn(&Report) -> u64| cell.samples.iter().map(|s| metric(of(s))).collect::<Vec<_>>();
        JsonRow {
            system,
            method,
            connections,
            broken_connections: quantile(&all(Report::lost), 1.0),
            failed_requests: quantile(&all(|r| r.failed), 1.0),
            slowest_ms: ms(median(&all(Report::slowest_ns))),
            gap_ms: ms(median(&all(|r| r.gap_ns))),
            trials: Vec::new(),
        }
    };
    let trials = cell.samples.iter().map(Sample::summary).collect();
    vec![JsonRow { trials, ..line(method, |s| &s.moved) }, line(BASELINE, |s| &s.baseline)]
}

/// Prints one JSON object on standard output.
pub fn print_json(cells: &Cells, killed: Option<&KilledRow>) -> Result<()> {
    let moves = cells.iter().flat_map(|(row, cell)| rows(*row, cell));
    let rows = moves.chain(killed.and_then(KilledRow::row)).collect();
    let failed_trials = cells.values().map(|cell| cell.failed).chain(killed.map(|row| row.failed)).sum();
    writeln!(std::io::stdout(), "{}", serde_json::to_string(&Json { rows, failed_trials })?)?;
    Ok(())
}

/// Prints the table on standard error.
pub fn print_table(cells: &Cells, killed: Option<&KilledRow>) {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        "system",
        "method",
        "trials",
        "connections",
        "broken\nmedian",
        "\nmax",
        "failed\nmedian",
        "\nmax",
        "SYN retries\nmedian",
        "slowest ms\nmedian",
        "\nmax",
        "pause ms\nmedian",
        "\nmax",
        "baseline:\nslowest ms",
        "\npause ms",
        "worst\nstall ms",
        "failed\ntrials",
    ]);
    for (row, cell) in cells {
        if cell.samples.is_empty() {
            eprintln!("{row}: all {} trials failed", cell.failed);
            continue;
        }
        let (system, method) = row.names();
        let moved = |metric: fn(&Report) -> u64| cell.samples.iter().map(|s| metric(&s.moved)).collect::<Vec<_>>();
        let baseline =
            |metric: fn(&Report) -> u64| cell.samples.iter().map(|s| metric(&s.baseline)).collect::<Vec<_>>();
        let (slowest, gaps) = (moved(Report::slowest_ns), moved(|r| r.gap_ns));
        let stalls: Vec<_> = cell.samples.iter().map(|s| s.stall_ns).collect();
        table.add_row([
            system.to_owned(),
            method.to_owned(),
            cell.samples.len().to_string(),
            cell.samples.iter().map(|s| s.connections).max().unwrap_or(0).to_string(),
            median(&moved(Report::lost)).to_string(),
            quantile(&moved(Report::lost), 1.0).to_string(),
            median(&moved(|r| r.failed)).to_string(),
            quantile(&moved(|r| r.failed), 1.0).to_string(),
            median(&moved(|r| r.tcp.syn_retransmits)).to_string(),
            format_ms(median(&slowest)),
            format_ms(quantile(&slowest, 1.0)),
            format_ms(median(&gaps)),
            format_ms(quantile(&gaps, 1.0)),
            format_ms(median(&baseline(Report::slowest_ns))),
            format_ms(median(&baseline(|r| r.gap_ns))),
            format_ms(quantile(&stalls, 1.0)),
            cell.failed.to_string(),
        ]);
    }
    for column in table.column_iter_mut().skip(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    eprintln!("{table}");
    eprintln!(
        "broken: established connections that were reset, timed out or closed without notice.\n\
         failed: requests without a correct response.\n\
         slowest: the slowest answered request, including connect(2) for a new connection.\n\
         pause: the longest time without a response on any connection.\n\
         baseline: the same load without a switchover."
    );
    if let Some(cell) = cells.get(&Row::Baton) {
        let within = cell.samples.iter().filter(|s| s.summary().above_baseline_ms <= ABOVE_BASELINE_TARGET_MS);
        eprintln!(
            "baton/move: at most {ABOVE_BASELINE_TARGET_MS} ms above the baseline in {} of {} trials (target: all)",
            within.count(),
            cell.samples.len() as u64 + cell.failed
        );
    }
    if let Some(row) = killed {
        if row.killed.is_empty() {
            eprintln!("{KILLED}: all {} trials failed", row.failed);
            return;
        }
        let (took, broken, failed) = (row.durations(), row.values(Report::lost), row.values(|r| r.failed));
        eprintln!(
            "HAProxy killed on the owner ({} trials completed, {} failed):\n  \
             the other node responded after {} ms (median; max {}; target ≤ 5)\n  \
             {} connections open, {} broken, {} requests failed (medians)",
            took.len(),
            row.failed,
            format_ms(median(&took)),
            format_ms(quantile(&took, 1.0)),
            row.connections,
            median(&broken),
            median(&failed)
        );
    }
}

/// Converts to milliseconds, rounded to two decimal places.
fn ms(ns: Nanos) -> f64 {
    (ns as f64 / 1e4).round() / 100.0
}

fn format_ms(ns: Nanos) -> String {
    format!("{:.1}", ns as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_lab::load::record::{Event, Kind, Reason, Record};

    fn sample(broken: usize, took_ns: Nanos) -> Sample {
        let record = |event| Record { at: 5, kind: Kind::Persistent, event };
        let mut records = vec![record(Event::Broken(Reason::Reset)); broken];
        let baseline = Report::of(&[], 0, 1_000_000).unwrap();
        records.push(record(Event::Answered { took_ns, by: 0 }));
        Sample {
            connections: 7,
            baseline,
            moved: Report::of(&records, 0, 10).unwrap(),
            stall_ns: 0,
            baseline_stall_ns: 0,
            busy_percent: 0.0,
        }
    }

    #[test]
    fn each_trial_is_compared_with_its_own_baseline() {
        let trial = |took_ns, baseline_ns| Sample { baseline: sample(0, baseline_ns).moved, ..sample(0, took_ns) };
        let samples = vec![trial(9_000_000, 2_000_000), trial(3_000_000, 4_000_000)];
        let found = rows(Row::Baton, &Cell { samples, failed: 0 });
        assert_eq!(found[0].trials.iter().map(|trial| trial.above_baseline_ms).collect::<Vec<_>>(), [7.0, -1.0]);
    }

    #[test]
    fn rows_report_worst_counts_and_median_times() {
        let samples = vec![sample(0, 1_000_000), sample(3, 5_000_000), sample(1, 2_000_000)];
        let found = rows(Row::KeepalivedStop, &Cell { samples, failed: 0 });
        assert_eq!((found[0].system, found[0].method, found[0].connections), ("keepalived-0.01s", "stop", 7));
        assert_eq!((found[0].broken_connections, found[0].slowest_ms), (3, 2.0));
        assert_eq!((found[1].method, found[1].broken_connections, found[1].gap_ms), ("none", 0, 1.0));
        assert!(rows(Row::Baton, &Cell::default()).is_empty());
    }
}
