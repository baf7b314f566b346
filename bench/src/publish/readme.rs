//! The results in the README.

use serde_json::{Value, json};

use super::{
    figure::{Figure, count_trials},
    markdown::number,
    results::Results,
};

const HEADER: &str =
    "| Median (worst trial) | Baton | keepalived | Tuned keepalived | Trials |\n| --- | --: | --: | --: | --: |";

struct Line {
    label: &'static str,
    section: &'static str,
    /// The names in the raw results of the systems in the [`HEADER`].
    systems: [&'static str; 3],
    row: for<'a> fn(&'a Results, &str) -> &'a Value,
    cell: fn(&Value) -> String,
}

const LINES: [Line; 3] = [
    Line {
        label: "Downtime when the active machine of a pair fails",
        section: "failover",
        systems: ["baton-pair", "keepalived-default", "keepalived-floor"],
        row: |results, system| results.row(&json!({ "fault": "cut-off", "contender": system })),
        cell: |row| Figure::of_statistics(&row["gap_ms"]).show(0, " ms"),
    },
    Line {
        label: "TCP clients that still hang 10 s after a failover",
        section: "recovery",
        systems: ["baton", "keepalived-default", "keepalived"],
        row: |results, system| results.named(&format!("{system}: all established")),
        cell: |row| Figure::of_trials(row, "hanging_percent").show(0, "%"),
    },
    Line {
        label: "Connections that a planned switchover breaks, of about 100",
        section: "switchover",
        systems: ["baton", "keepalived-1s", "keepalived-0.01s"],
        // A system's first row is the switchover, and its second the baseline.
        row: |results, system| results.row(&json!({ "system": system })),
        cell: |row| Figure::of_trials(row, "broken").show(0, ""),
    },
];

/// Renders the lines of one section, and keeps the other sections' lines of the `old` table.
pub fn render(old: &str, section: &str, results: &Results) -> String {
    let mut lines = vec![HEADER.to_owned()];
    for line in &LINES {
        let start = format!("| {} |", line.label);
        if line.section != section {
            lines.extend(old.lines().find(|text| text.starts_with(&start)).map(str::to_owned));
            continue;
        }
        let rows = line.systems.map(|system| (line.row)(results, system));
        let fewest_trials = rows.into_iter().map(count_trials).min();
        lines.push(format!("{start} {} | {} |", rows.map(line.cell).join(" | "), number(&json!(fewest_trials), 0)));
    }
    lines.join("\n")
}
