//! The output of the `failover` benchmark: a table on standard error and JSON on standard output.

use std::{collections::BTreeMap, io::Write};

use anyhow::Result;
use baton_cluster::ids::Nanos;
use baton_lab::trial::Fault;
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use serde::Serialize;

use crate::{
    matrix::{Contender, Row},
    stats::{median, quantile},
};

/// The result of one trial.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// The client's longest time without a response.
    pub gap_ns: Nanos,
    /// The time from the fault to the first response from another node, or `None` if the owner did
    /// not change.
    pub failover_ns: Option<Nanos>,
    /// The number of unanswered probes.
    pub lost: u64,
    /// The time during which two nodes served the VIP.
    pub overlap_ns: Nanos,
    /// The number of failovers that no fault justified.
    pub false_failovers: u64,
    /// The longest stall of the test machine.
    pub stall_ns: Nanos,
    /// Whether a failover was missing or unnecessary.
    pub unexpected: bool,
}

/// The results of one system in one row.
#[derive(Clone, Debug, Default)]
pub struct Cell {
    /// The name and timing profile of the system.
    pub system: (String, String),
    /// Trials with a longer stall of the test machine are excluded from the stall-free results.
    pub stall_limit_ns: Nanos,
    pub samples: Vec<Sample>,
    /// The number of trials in which the cluster did not become steady before or after the fault.
    pub failed: u64,
}

/// All results, in the order of the table.
pub type Cells = BTreeMap<(Row, Contender), Cell>;

#[derive(Serialize)]
struct Json {
    rows: Vec<JsonRow>,
    /// The trials without a result, and those with a missing or unnecessary failover.
    failed_trials: u64,
}

#[derive(Serialize)]
struct JsonRow {
    /// The name in `--systems`.
    contender: String,
    system: String,
    profile: String,
    fault: String,
    trials: usize,
    gap_ms: Gap,
    lost_probes: u64,
    overlap_ms: f64,
    max_overlap_ms: f64,
    max_stall_ms: f64,
    false_failovers: u64,
}

#[derive(Serialize)]
struct Gap {
    median: f64,
    p95: f64,
    max: f64,
}

/// Prints one JSON object on standard output.
///
/// The row of a fault includes all trials, and the row `<fault>/calm` excludes those in which the
/// test machine stalled. Lost probes are the median per trial. Overlap and false failovers are
/// totals. A row without trials is omitted.
pub fn print_json(cells: &Cells) -> Result<()> {
    let mut rows = Vec::new();
    let mut failed_trials = 0;
    for ((row, contender), cell) in cells {
        failed_trials += cell.failed + cell.samples.iter().filter(|s| s.unexpected).count() as u64;
        for (fault, samples) in
            [(row.to_string(), cell.samples.clone()), (format!("{row}/calm"), stall_free_samples(cell))]
        {
            if samples.is_empty() {
                continue;
            }
            let gaps: Vec<_> = samples.iter().map(|s| s.gap_ns).collect();
            let lost: Vec<_> = samples.iter().map(|s| s.lost).collect();
            rows.push(JsonRow {
                contender: contender.to_string(),
                system: cell.system.0.clone(),
                profile: cell.system.1.clone(),
                fault,
                trials: samples.len(),
                gap_ms: Gap {
                    median: ms(median(&gaps)),
                    p95: ms(quantile(&gaps, 0.95)),
                    max: ms(quantile(&gaps, 1.0)),
                },
                lost_probes: median(&lost),
                overlap_ms: ms(samples.iter().map(|s| s.overlap_ns).sum()),
                max_overlap_ms: ms(samples.iter().map(|s| s.overlap_ns).fold(0, u64::max)),
                max_stall_ms: ms(samples.iter().map(|s| s.stall_ns).fold(0, u64::max)),
                false_failovers: samples.iter().map(|s| s.false_failovers).sum(),
            });
        }
    }
    // Use structs, because `json!` would sort the keys.
    writeln!(std::io::stdout(), "{}", serde_json::to_string(&Json { rows, failed_trials })?)?;
    Ok(())
}

/// Prints the table on standard error.
pub fn print_table(cells: &Cells) {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        "fault",
        "system",
        "setting",
        "trials",
        "downtime ms\nmedian",
        "\np95",
        "\nmax",
        "stall-free\ntrials",
        "downtime ms\nmedian",
        "\np95",
        "failover\nms",
        "lost\nprobes",
        "split brain ms\nmedian",
        "\nmax",
        "false\nfailovers",
        "worst\nstall ms",
        "unexpected\nresults",
        "failed\ntrials",
    ]);
    for ((row, contender), cell) in cells {
        let all = &cell.samples;
        if all.is_empty() {
            eprintln!("{row}, {contender}: all {} trials failed", cell.failed);
            continue;
        }
        let stall_free = stall_free_samples(cell);
        let column = |samples: &[Sample], f: fn(&Sample) -> u64| samples.iter().map(f).collect::<Vec<_>>();
        let (gaps, stall_free_gaps) = (column(all, |s| s.gap_ns), column(&stall_free, |s| s.gap_ns));
        let overlaps = column(all, |s| s.overlap_ns);
        let failovers: Vec<_> = all.iter().filter_map(|s| s.failover_ns).collect();
        let format_stall_free = |ns| if stall_free.is_empty() { "–".to_owned() } else { format_ms(ns) };
        table.add_row([
            row.to_string(),
            cell.system.0.clone(),
            cell.system.1.clone(),
            all.len().to_string(),
            format_ms(median(&gaps)),
            format_ms(quantile(&gaps, 0.95)),
            format_ms(quantile(&gaps, 1.0)),
            stall_free.len().to_string(),
            format_stall_free(median(&stall_free_gaps)),
            format_stall_free(quantile(&stall_free_gaps, 0.95)),
            if failovers.is_empty() { "–".to_owned() } else { format_ms(median(&failovers)) },
            median(&column(all, |s| s.lost)).to_string(),
            format_ms(median(&overlaps)),
            format_ms(quantile(&overlaps, 1.0)),
            all.iter().map(|s| s.false_failovers).sum::<u64>().to_string(),
            format_ms(quantile(&column(all, |s| s.stall_ns), 1.0)),
            all.iter().filter(|s| s.unexpected).count().to_string(),
            cell.failed.to_string(),
        ]);
    }
    for column in table.column_iter_mut().skip(3) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    eprintln!("{table}");
    eprintln!(
        "stall-free: excludes trials in which the test machine stalled for more than a quarter of the lease\n\
         (for keepalived, more than one advertisement interval).\n\
         failover: time from fault injection to the first response from another node. Injecting a network\n\
         fault takes up to 20 ms."
    );
    print_targets(cells);
}

fn print_targets(cells: &Cells) {
    let downtime = |contender| {
        let cell = cells.get(&(Row::Fault(Fault::CutOff), contender))?;
        let gaps: Vec<_> = cell.samples.iter().map(|s| s.gap_ns).collect();
        (!gaps.is_empty()).then(|| median(&gaps) as f64)
    };
    if let (Some(baton), Some(keepalived)) = (downtime(Contender::BatonFast), downtime(Contender::KeepalivedFastest)) {
        eprintln!(
            "cut-off: baton-fast has {:.3} of the median downtime of keepalived-floor (target ≤ 0.27)",
            baton / keepalived
        );
    }
    if cells.keys().any(|(row, _)| *row == Row::Load) {
        eprintln!("load: the target is no false failover in 600 s, even with baton-fast");
    }
}

fn stall_free_samples(cell: &Cell) -> Vec<Sample> {
    cell.samples.iter().filter(|s| s.stall_ns <= cell.stall_limit_ns).copied().collect()
}

fn ms(ns: Nanos) -> f64 {
    (ns as f64 / 1e4).round() / 100.0
}

fn format_ms(ns: Nanos) -> String {
    format!("{:.1}", ns as f64 / 1e6)
}
