//! The tables of the results page. Their rows are fixed, so that a missing result remains visible.

use serde_json::{Value, json};

use super::{
    markdown::{change, number, quantity, table, time_or_never},
    results::Results,
};
use crate::stats::estimate;

pub fn stalls(results: &Results) -> String {
    let systems =
        [("Baton `default`", "baton"), ("keepalived 1 s", "keepalived"), ("keepalived 10 ms", "keepalived-fast")];
    let mut rows = Vec::new();
    for seconds in ["2.5", "10"] {
        for (label, system) in systems {
            let row = results.named(&format!("{system}, pause, {seconds}s"));
            rows.push([
                format!("{seconds} s"),
                label.to_owned(),
                quantity(&row["broken_percent"], 0, "%"),
                number(&row["gap_ms"], 0),
            ]);
        }
    }
    table(2, ["Pause of the owner", "System", "Broken connections", "New clients not served for"], rows)
}

pub fn recovery(results: &Results) -> String {
    let cases = [
        ("Baton, owner cut off", "baton"),
        ("The same on imitated physical machines", "baton-physical"),
        ("The same with `connection_grace = \"0s\"`", "baton-no-grace"),
        ("Baton, HAProxy killed", "baton-haproxy-killed"),
        ("keepalived 10 ms, owner cut off", "keepalived"),
        ("Pacemaker with portblock, owner cut off", "pacemaker"),
        ("No failure; all clients reconnect", "no-failure"),
    ];
    let rows = cases.map(|(label, name)| {
        let row = results.named(&format!("{name}: all established"));
        let connecting = results.named(&format!("{name}: connecting, direct"));
        [
            label.to_owned(),
            quantity(&row["hanging_percent"], 1, "%"),
            time_or_never(row.get("p50_ms"), 0, ""),
            time_or_never(row.get("p99_ms"), 0, ""),
            time_or_never(connecting.get("p50_ms"), 0, ""),
        ]
    });
    table(1, ["System and event", "Clients that hang", "Median", "p99", "Connecting clients, median"], rows)
}

pub fn failover(results: &Results) -> String {
    let cases = [
        ("All networks lost", "cut-off", "Baton `default`", "baton-default"),
        ("", "cut-off", "Baton `quick`", "baton-quick"),
        ("", "cut-off", "Baton `fast`", "baton-fast"),
        ("", "cut-off", "keepalived 10 ms", "keepalived-floor"),
        ("", "cut-off", "keepalived 1 s", "keepalived-default"),
        ("Daemon killed", "sigkill", "Baton `default`", "baton-default"),
        ("", "sigkill", "keepalived 10 ms", "keepalived-floor"),
        ("Client-facing link down", "front-down", "Baton `default`", "baton-default"),
        ("", "front-down", "keepalived 10 ms", "keepalived-floor"),
        ("Backplane lost", "backplane", "Baton `default`", "baton-default"),
        ("", "backplane", "keepalived 10 ms", "keepalived-floor"),
    ];
    downtimes(results, &cases)
}

pub fn network_pair(results: &Results) -> String {
    let events = [
        ("All networks lost", "cut-off"),
        ("Daemon killed", "sigkill"),
        ("Client-facing link down", "front-down"),
        ("Backplane lost", "backplane"),
    ];
    let cases = events.map(|(event, fault)| {
        [
            (event, fault, "Baton `default`", "baton-pair"),
            ("", fault, "Baton `quick`", "baton-pair-quick"),
            ("", fault, "keepalived 10 ms", "keepalived-floor"),
        ]
    });
    downtimes(results, cases.as_flattened())
}

/// Each case has the label and the name of a fault, and those of a system.
fn downtimes(results: &Results, cases: &[(&str, &str, &str, &str)]) -> String {
    let rows = cases.iter().map(|&(event, fault, system, contender)| {
        let row = results.row(&json!({ "fault": fault, "contender": contender }));
        [
            event.to_owned(),
            system.to_owned(),
            number(&row["trials"], 0),
            number(&row["gap_ms"]["median"], 1),
            number(&row["gap_ms"]["max"], 1),
            number(&row["max_overlap_ms"], 1),
        ]
    });
    table(2, ["Event on the owner", "System", "Trials", "Downtime, median", "Downtime, max", "Split brain, max"], rows)
}

pub fn routed(results: &Results) -> String {
    let cases = [
        ("Baton with BIRD", "baton-bird"),
        ("keepalived with BIRD", "keepalived-bird"),
        ("Baton with FRR", "baton-frr"),
        ("keepalived with FRR", "keepalived-frr"),
    ];
    let rows = cases.map(|(label, contender)| {
        let row = results.row(&json!({ "fault": "cut-off", "contender": contender }));
        let gap = &row["gap_ms"];
        [label.to_owned(), number(&gap["median"], 0), number(&gap["max"], 0), number(&row["lost_probes"], 0)]
    });
    table(1, ["System", "Downtime, median", "Downtime, max", "Lost probes, median"], rows)
}

pub fn takeover(results: &Results) -> String {
    let rows = [1, 1_000].map(|vips| {
        let [announced, answered] = ["announced", "first_answer"]
            .map(|phase| &results.row(&json!({ "fault": "sigkill", "vips": vips, "until": phase }))["ms"]);
        [
            number(&json!(vips), 0),
            number(&announced["median"], 2),
            number(&announced["max"], 2),
            number(&answered["median"], 2),
        ]
    });
    table(0, ["VIPs", "All gratuitous ARPs sent, median", "Max", "First response, median"], rows)
}

pub fn switchover(results: &Results) -> String {
    let cases = [
        ("Baton `default`: `baton move`", "baton", "move"),
        ("The same with `drain = \"leave\"`", "baton", "move-leave"),
        ("keepalived 10 ms: lower the priority", "keepalived-0.01s", "priority"),
        ("Pacemaker: move the resource", "pacemaker", "move"),
    ];
    let rows = cases.map(|(label, system, method)| {
        let row = results.row(&json!({ "system": system, "method": method }));
        let trials = row["trials"].as_array();
        let values = |key: &'static str| trials.into_iter().flatten().filter_map(move |trial| trial[key].as_f64());
        [
            label.to_owned(),
            number(&json!(trials.map(Vec::len)), 0),
            number(&row["broken_connections"], 0),
            number(&row["failed_requests"], 0),
            number(&json!(estimate(values("above_baseline_ms")))["median"], 1),
            number(&json!(values("above_baseline_ms").reduce(f64::max)), 1),
            number(&json!(values("stall_ms").reduce(f64::max)), 1),
        ]
    });
    let header = [
        "System and method",
        "Trials",
        "Broken connections",
        "Failed requests",
        "Added delay, median",
        "Added delay, max",
        "Machine stall, max",
    ];
    table(1, header, rows)
}

pub fn pair(results: &Results) -> String {
    let cases = [
        ("Baton: downtime", "baton: gap"),
        ("Baton: the part spent fencing", "baton: the fence"),
        ("Pacemaker: downtime", "pacemaker: gap"),
    ];
    let rows = cases.map(|(label, name)| {
        let row = results.named(name);
        [label.to_owned(), number(&row["min_ms"], 0), number(&row["max_ms"], 0)]
    });
    let lost = number(results.field("standby_dies_lost"), 0);
    format!("{}\nProbes lost when Baton's standby fails: {lost}.\n", table(1, ["Measurement", "Min", "Max"], rows))
}

pub fn changes(results: &Results) -> String {
    let cases = [
        ("Good `haproxy.cfg`", "good haproxy.cfg"),
        ("Good setting", "good setting"),
        ("Good setting that restarts the agents", "good setting that restarts the agents"),
        ("Fails on the standby", "fails on the standby"),
        ("Fails only on the owner", "fails only on the owner"),
    ];
    let rows = cases.map(|(label, name)| {
        let row = results.field(name);
        [
            label.to_owned(),
            number(&row["requests"], 0),
            number(&row["lost"], 0),
            number(&row["gap_s"], 2),
            number(&row["command_s"], 1),
        ]
    });
    table(1, ["Change", "Requests", "Lost", "Longest time without a response, s", "Duration of the command, s"], rows)
}

pub fn databases(results: &Results) -> String {
    let cases = [
        ("PostgreSQL", "PostgreSql", "Baton"),
        ("PostgreSQL", "PostgreSql", "Patroni"),
        ("PostgreSQL", "PostgreSql", "tuned Patroni"),
        ("MariaDB", "MariaDb", "Baton"),
        ("Redis", "Redis", "Baton"),
        ("Redis", "Redis", "Sentinel"),
        ("Redis", "Redis", "tuned Sentinel"),
    ];
    let rows = cases.map(|(label, database, manager)| {
        let faults = ["Move", "PowerCut"]
            .map(|fault| results.row(&json!({ "database": database, "manager": manager, "fault": fault })));
        let lost: Option<u64> = faults.iter().map(|row| row["lost"].as_u64()).sum();
        let [switchover, power_cut] = faults.map(time_without_writes);
        [format!("{label} with {manager}"), switchover, power_cut, number(&json!(lost), 0)]
    });
    table(1, ["System", "Switchover", "Power cut", "Confirmed writes lost"], rows)
}

/// Formats the worst trial in a row of the `database` benchmark.
pub fn time_without_writes(row: &Value) -> String {
    time_or_never(row["gaps_s"].as_array().and_then(|gaps| gaps.last()), 1, " s")
}

pub fn evacuation(results: &Results) -> String {
    let rows = [64, 128, 256].map(|groups| {
        let row = results.row(&json!({ "groups": groups }));
        [groups.to_string(), number(&row["vips"], 0), number(&row["median_ms"], 0), number(&row["max_ms"], 0)]
    });
    table(0, ["Groups", "VIPs", "Median", "Max"], rows)
}

pub fn idle(results: &Results) -> String {
    let rows = ["Owner", "Standby", "Arbiter"].map(|role| {
        let row = results.row(&json!({ "role": role.to_lowercase() }));
        [role.to_owned(), number(&row["cpu_percent"], 2), number(&row["resident_mib"], 1)]
    });
    table(1, ["Role", "CPU, % of one core", "Resident memory, MiB"], rows)
}

pub fn overhead(results: &Results) -> String {
    let mut rows = Vec::new();
    for (connections, mode) in [("Keep-alive", "keep-alive"), ("One per request", "close")] {
        for (label, metric, decimals) in [("Requests per second", "per_second", 0), ("p99 latency", "p99_ms", 2)] {
            let row = results.row(&json!({ "mode": mode, "metric": metric }));
            let [without, with] = ["without", "with"].map(|side| number(&row[side], decimals));
            rows.push([connections.to_owned(), label.to_owned(), without, with, change(&row["percent"])]);
        }
        let share = number(&results.row(&json!({ "mode": mode, "metric": "programs_percent" }))["with"], 1);
        rows.push([connections, "BPF programs, % of the CPU", "", &share, ""].map(str::to_owned));
    }
    table(2, ["Connections", "Measurement", "Without Baton", "With Baton", "Change (95% interval)"], rows)
}
