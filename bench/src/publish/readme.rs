//! The README's summary, which includes the cases in which another system is as good or better.

use serde_json::{Value, json};

use super::{
    markdown::{MISSING, quantity, time_or_never},
    results::Results,
    tables::time_without_writes,
};

struct Line {
    label: &'static str,
    section: &'static str,
    /// Formats the result of one system.
    cell: fn(&Results, &str) -> String,
    /// The text before each result, and the system's name in the raw results.
    baton: &'static [(&'static str, &'static str)],
    others: &'static [(&'static str, &'static str)],
}

const LINES: [Line; 9] = [
    Line {
        label: "Downtime when the owner is cut off",
        section: "failover",
        cell: |results, system| quantity(&failover(results, system, "cut-off")["gap_ms"]["median"], 0, " ms"),
        baton: &[("", "baton-default"), ("tuned: ", "baton-fast")],
        others: &[("keepalived: ", "keepalived-default"), ("tuned: ", "keepalived-floor")],
    },
    Line {
        label: "Downtime when the daemon is killed",
        section: "failover",
        cell: killed,
        baton: &[("", "baton-default")],
        others: &[("Tuned keepalived: ", "keepalived-floor")],
    },
    Line {
        label: "Owner paused for 2.5 s",
        section: "stalls",
        cell: |results, system| pause(results, system, "2.5s"),
        baton: &[("", "baton")],
        others: &[("keepalived: ", "keepalived")],
    },
    Line {
        label: "Owner paused for 10 s",
        section: "stalls",
        cell: |results, system| pause(results, system, "10s"),
        baton: &[("", "baton")],
        others: &[("keepalived: ", "keepalived")],
    },
    Line {
        label: "Time until 99% of the TCP clients work again after a crash",
        section: "recovery",
        cell: recovery,
        baton: &[("", "baton"), ("imitated physical machines: ", "baton-physical")],
        others: &[("Tuned keepalived: ", "keepalived"), ("Pacemaker: ", "pacemaker")],
    },
    Line {
        label: "Wait of a client that connects during a failover",
        section: "recovery",
        cell: |results, system| {
            time_or_never(results.named(&format!("{system}: connecting, direct")).get("p50_ms"), 0, " ms")
        },
        baton: &[("", "baton")],
        others: &[("Tuned keepalived: ", "keepalived")],
    },
    Line {
        label: "Connections broken by a switchover, of 500",
        section: "switchover",
        // A system's first row is the switchover, and its second the baseline.
        cell: |results, system| quantity(&results.row(&json!({ "system": system }))["broken_connections"], 0, ""),
        baton: &[("", "baton")],
        others: &[("Tuned keepalived: ", "keepalived-0.01s"), ("Pacemaker: ", "pacemaker")],
    },
    Line {
        label: "Time without writes in PostgreSQL",
        section: "databases",
        cell: |results, manager| database(results, manager, "PostgreSql"),
        baton: &[("", "Baton")],
        others: &[("Patroni: ", "Patroni"), ("Tuned: ", "tuned Patroni")],
    },
    Line {
        label: "Time without writes in Redis",
        section: "databases",
        cell: |results, manager| database(results, manager, "Redis"),
        baton: &[("", "Baton")],
        others: &[("Sentinel: ", "Sentinel"), ("Tuned: ", "tuned Sentinel")],
    },
];

/// Renders the lines of one section, and keeps the other sections' lines of the `old` table.
pub fn render(old: &str, section: &str, results: &Results) -> String {
    let mut lines = vec!["| Measurement | Baton | Others |\n| --- | --- | --- |".to_owned()];
    for line in &LINES {
        let start = format!("| {} |", line.label);
        if line.section != section {
            lines.extend(old.lines().find(|text| text.starts_with(&start)).map(str::to_owned));
            continue;
        }
        let [baton, others] = [line.baton, line.others].map(|systems| {
            let cells = systems.iter().map(|(prefix, system)| format!("{prefix}{}", (line.cell)(results, system)));
            cells.collect::<Vec<_>>().join("; ")
        });
        lines.push(format!("{start} {baton} | {others} |"));
    }
    lines.join("\n")
}

fn failover<'a>(results: &'a Results, system: &str, fault: &str) -> &'a Value {
    results.row(&json!({ "fault": fault, "contender": system }))
}

fn killed(results: &Results, system: &str) -> String {
    let row = failover(results, system, "sigkill");
    let has_overlap = row["max_overlap_ms"].as_f64().is_some_and(|ms| ms > 0.0);
    quantity(&row["gap_ms"]["median"], 0, if has_overlap { " ms, with split brain" } else { " ms" })
}

fn pause(results: &Results, system: &str, length: &str) -> String {
    let row = results.named(&format!("{system}, pause, {length}"));
    if row.is_null() {
        return MISSING.to_owned();
    }
    let (broken, gap) = (quantity(&row["broken_percent"], 0, "%"), quantity(&row["gap_ms"], 0, " ms"));
    format!("{broken} of connections break; new ones are served after {gap}")
}

fn recovery(results: &Results, system: &str) -> String {
    let row = results.named(&format!("{system}: all established"));
    if row["p99_ms"].is_null() {
        return quantity(&row["hanging_percent"], 0, "% hang");
    }
    quantity(&row["p99_ms"], 0, " ms")
}

fn database(results: &Results, manager: &str, database: &str) -> String {
    let [switchover, power_cut] = ["Move", "PowerCut"].map(|fault| {
        time_without_writes(results.row(&json!({ "database": database, "manager": manager, "fault": fault })))
    });
    format!("{switchover} in a switchover, {power_cut} after a power cut")
}
