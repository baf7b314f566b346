//! The tables of the results page. Their rows are fixed, so that a missing result remains visible.

use serde_json::json;

use super::{
    figure::{Figure, trials},
    markdown::{change, number, table},
    results::Results,
};

pub fn stalls(results: &Results) -> String {
    let systems = [("Baton", "baton"), ("keepalived", "keepalived"), ("Tuned keepalived", "keepalived-fast")];
    let mut rows = Vec::new();
    for (pause, length) in [("1 s", "1s"), ("2.5 s", "2.5s"), ("10 s", "10s")] {
        for (label, system) in systems {
            let row = results.named(&format!("{system}, pause, {length}"));
            rows.push([
                format!("Paused for {pause}"),
                label.to_owned(),
                trials(row),
                Figure::of_trials(row, "broken_percent").show(0, "%"),
                Figure::of_trials(row, "gap_ms").show(0, ""),
            ]);
        }
    }
    table(2, ["Owner", "System", "Trials", "Broken connections", "New clients not served for"], rows)
}

pub fn recovery(results: &Results) -> String {
    let cases = [
        ("Baton", "baton"),
        ("Baton on imitated physical machines", "baton-physical"),
        ("keepalived", "keepalived-default"),
        ("Tuned keepalived", "keepalived"),
        ("Pacemaker with portblock", "pacemaker"),
        ("Tuned Pacemaker with portblock", "pacemaker-tuned"),
        ("Baton, when only HAProxy is killed", "baton-haproxy-killed"),
        ("No failure; all clients reconnect", "no-failure"),
    ];
    let rows = cases.map(|(label, name)| {
        let row = results.named(&format!("{name}: all established"));
        let connecting = results.named(&format!("{name}: connecting, direct"));
        [
            label.to_owned(),
            trials(row),
            Figure::of_trials(row, "hanging_percent").show(1, "%"),
            Figure::of_trials(row, "p50_ms").show(0, ""),
            Figure::of_trials(row, "p99_ms").show(0, ""),
            Figure::of_trials(connecting, "p50_ms").show(0, ""),
        ]
    });
    table(1, ["System", "Trials", "Clients that hang", "Half recovered", "99% recovered", "Connecting clients"], rows)
}

pub fn failover(results: &Results) -> String {
    let systems = [
        ("Baton", "baton-default"),
        ("Baton on two machines", "baton-pair"),
        ("keepalived", "keepalived-default"),
        ("Tuned keepalived", "keepalived-floor"),
    ];
    let profiles = [
        ("Baton `quick`", "baton-quick"),
        ("Baton `quick` on two machines", "baton-pair-quick"),
        ("Baton `fast`", "baton-fast"),
    ];
    let events = [
        ("All networks lost", "cut-off", profiles.as_slice()),
        ("Daemon killed", "sigkill", &[]),
        ("Client-facing link down", "front-down", &[]),
        ("Backplane lost", "backplane", &[]),
    ];
    let mut rows = Vec::new();
    for (event, fault, more_systems) in events {
        for (position, &(label, contender)) in systems.iter().chain(more_systems).enumerate() {
            let row = results.row(&json!({ "fault": fault, "contender": contender }));
            let heading = if position == 0 { event } else { "" };
            rows.push([
                heading.to_owned(),
                label.to_owned(),
                trials(row),
                Figure::of_statistics(&row["gap_ms"]).show(0, ""),
                number(&row["max_overlap_ms"], 1),
                number(&row["max_stall_ms"], 0),
            ]);
        }
    }
    table(
        2,
        ["Event on the owner", "System", "Trials", "Downtime", "Longest split brain", "Longest machine stall"],
        rows,
    )
}

pub fn routed(results: &Results) -> String {
    let cases = [
        ("Baton with BIRD", "baton-bird"),
        ("Tuned keepalived with BIRD", "keepalived-bird"),
        ("Baton with FRR", "baton-frr"),
        ("Tuned keepalived with FRR", "keepalived-frr"),
    ];
    let rows = cases.map(|(label, contender)| {
        let row = results.row(&json!({ "fault": "cut-off", "contender": contender }));
        [
            label.to_owned(),
            trials(row),
            Figure::of_statistics(&row["gap_ms"]).show(0, ""),
            number(&row["lost_probes"], 0),
        ]
    });
    table(1, ["System", "Trials", "Downtime", "Lost probes, median"], rows)
}

pub fn takeover(results: &Results) -> String {
    let rows = [1, 1_000].map(|vips| {
        let row = |phase: &str| results.row(&json!({ "fault": "sigkill", "vips": vips, "until": phase }));
        let time = |phase: &str| Figure::of_statistics(&row(phase)["ms"]).show(1, "");
        [number(&json!(vips), 0), trials(row("announced")), time("announced"), time("first_answer")]
    });
    table(0, ["VIPs", "Trials", "All gratuitous ARPs sent", "First response"], rows)
}

pub fn switchover(results: &Results) -> String {
    let cases = [
        ("`baton move`", "baton", "move"),
        ("The same with `drain = \"leave\"`", "baton", "move-leave"),
        ("keepalived: stop the daemon", "keepalived-1s", "stop"),
        ("Tuned keepalived: lower the priority", "keepalived-0.01s", "priority"),
        ("Pacemaker: move the resource", "pacemaker", "move"),
    ];
    let rows = cases.map(|(label, system, method)| {
        let row = results.row(&json!({ "system": system, "method": method }));
        let cell = |key: &str, unit: &str| Figure::of_trials(row, key).show(0, unit);
        [
            label.to_owned(),
            trials(row),
            cell("broken", ""),
            cell("failed", ""),
            cell("slowest_ms", ""),
            cell("baseline_ms", ""),
            cell("stall_ms", ""),
            cell("busy_percent", "%"),
        ]
    });
    let header = [
        "Method",
        "Trials",
        "Broken connections",
        "Failed requests",
        "Slowest request",
        "Slowest before",
        "Machine stall",
        "CPUs busy",
    ];
    table(1, header, rows)
}

pub fn pair(results: &Results) -> String {
    let cases = [
        ("Baton", "baton: gap"),
        ("Baton, the part spent fencing", "baton: the fence"),
        ("Pacemaker", "pacemaker: gap"),
        ("Tuned Pacemaker", "tuned pacemaker: gap"),
    ];
    let rows = cases.map(|(label, name)| {
        let row = results.named(name);
        [label.to_owned(), trials(row), Figure::new(&row["median_ms"], &row["max_ms"]).show(0, "")]
    });
    table(1, ["System", "Trials", "Downtime"], rows)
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
            trials(row),
            number(&row["requests"], 0),
            number(&row["lost"], 0),
            number(&row["gap_s"], 2),
            number(&row["command_s"], 1),
        ]
    });
    table(1, ["Change", "Trials", "Requests", "Lost", "Longest time without a response, s", "Longest command, s"], rows)
}

pub fn handoff(results: &Results) -> String {
    let rows = crate::handoff::SIZES.map(|size| {
        let row = results.field(size.name);
        let time = |key: &str| Figure::new(&row[key]["median"], &row[key]["max"]).show(0, "");
        [
            size.name.to_owned(),
            trials(row),
            time("move_ms"),
            time("server_ms"),
            time("add_ms"),
            time("set_ms"),
            number(&row["cpu_percent"], 1),
            number(&row["resident_mib"], 0),
        ]
    });
    table(
        1,
        ["Configuration", "Trials", "`baton move`", "`set server`", "`add map`", "`set map`", "CPU, %", "Memory, MiB"],
        rows,
    )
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
        let gaps = faults.map(|row| row["gaps_s"].as_array());
        let count = gaps.iter().map(|gaps| gaps.map(Vec::len)).min();
        let [switchover, power_cut] = gaps.map(|gaps| Figure::of_values(gaps.into_iter().flatten()).show(1, " s"));
        [format!("{label} with {manager}"), number(&json!(count), 0), switchover, power_cut, number(&json!(lost), 0)]
    });
    table(1, ["System", "Trials of each", "Switchover", "Power cut", "Confirmed writes lost"], rows)
}

pub fn evacuation(results: &Results) -> String {
    let rows = [64, 128, 256].map(|groups| {
        let row = results.row(&json!({ "groups": groups }));
        [
            groups.to_string(),
            number(&row["vips"], 0),
            trials(row),
            Figure::new(&row["median_ms"], &row["max_ms"]).show(0, ""),
        ]
    });
    table(0, ["Groups", "VIPs", "Trials", "Time"], rows)
}

pub fn tunnel(results: &Results) -> String {
    let rows = [("1 Gbit/s", "1000 Mbit/s"), ("10 Gbit/s", "10000 Mbit/s"), ("No limit", "unlimited")];
    let rows = rows.map(|(label, link)| {
        let [direct, tunnel] = ["direct", "tunnel"].map(|path| results.row(&json!({ "path": path, "link": link })));
        let [direct_rate, tunnel_rate] =
            [direct, tunnel].map(|row| Figure::new(&row["median"], &row["worst"]).show(0, ""));
        [label.to_owned(), trials(tunnel), direct_rate, tunnel_rate]
    });
    table(1, ["Client's link", "Trials", "Direct, Mbit/s", "Tunnel, Mbit/s"], rows)
}

pub fn idle(results: &Results) -> String {
    let roles = ["Owner", "Standby", "Arbiter", "keepalived master", "keepalived backup"];
    let rows = roles.map(|role| {
        let row = results.row(&json!({ "role": role.to_lowercase() }));
        let [cpu, resident, wakeups, frames] = [("cpu_percent", 2), ("resident_mib", 1), ("wakeups", 0), ("frames", 0)]
            .map(|(key, decimals)| Figure::of_trials(row, key).show(decimals, ""));
        [role.to_owned(), trials(row), cpu, resident, wakeups, frames]
    });
    table(
        1,
        ["Role", "Trials", "CPU, % of one core", "Resident memory, MiB", "Wake-ups per second", "Frames per second"],
        rows,
    )
}

pub fn overhead(results: &Results) -> String {
    let mut rows = Vec::new();
    for gate in ["eBPF", "nftables"] {
        for (connections, mode) in [("Keep-alive", "keep-alive"), ("One per request", "close")] {
            for (label, metric, decimals) in [("Requests per second", "per_second", 0), ("p99 latency", "p99_ms", 2)] {
                let row = results.row(&json!({ "gate": gate.to_lowercase(), "mode": mode, "metric": metric }));
                let [without, with] = ["without", "with"]
                    .map(|side| Figure::new(&row[side], &row[format!("worst_{side}")]).show(decimals, ""));
                let [gate, connections, label] = [gate, connections, label].map(str::to_owned);
                rows.push([gate, connections, label, trials(row), without, with, change(&row["percent"])]);
            }
        }
    }
    let header =
        ["Gate", "Connections", "Measurement", "Trials", "Without Baton", "With Baton", "Change (95% interval)"];
    table(3, header, rows)
}
