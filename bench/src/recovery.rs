//! `recovery`: the time from a fault until each TCP client of HAProxy has completed a new request.
//!
//! The clients reconnect as soon as they learn that their connection is gone, and have no timeout.
//! Every trial gets a new pair, and the systems alternate within each round.

use std::{collections::BTreeMap, io::Write as _, iter, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    hardware::{self, Wiring},
    keepalived::Keepalived,
    load::{
        self, Proxied, at_vips, proxy,
        reconnect::{Activity, Clients, host_behind_nat},
    },
    lock::Exclusive,
    pacemaker::{Method, Pacemaker},
    scene::Scene,
    system::System,
    topology::Spec,
    trial::Fault,
};
use clap::ValueEnum;
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use rustix::process::{Signal, kill_process};
use serde_json::json;

use crate::{
    recovery_scale,
    stats::{median, quantile},
};

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const NO_GRACE: &str = "connection_grace = \"0s\"";
/// How long the clients run before the fault.
const WARM_UP: Duration = Duration::from_secs(2);
/// The same under Pacemaker, whose portblock saves its list every 2 s.
const PORTBLOCK_WARM_UP: Duration = Duration::from_secs(5);
/// The clients of each path, per 100 established connections.
const MIX: [(Activity, usize); 5] = [
    (Activity::Waiting, 40),
    (Activity::Downloading, 2),
    (Activity::Idle, 48),
    (Activity::Busy, 10),
    (Activity::Connecting, 2),
];

/// Options of `recovery`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of trials per row.
    #[arg(long, default_value_t = 5)]
    trials: u32,
    /// Rows to run (default: all).
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of established connections, half of them behind a NAT router.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(200..=4_000))]
    connections: u32,
    /// Number of connections in the row `scale`.
    #[arg(long, default_value_t = 100_000)]
    scale: usize,
    /// Seconds after the failover at which a client counts as hanging.
    #[arg(long, default_value_t = 10)]
    timeout: u64,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Row {
    /// Baton with its default timing; the owner is cut off.
    Baton,
    /// The same on nodes that imitate physical machines with two network cards.
    BatonPhysical,
    /// The same with `connection_grace = "0s"`.
    BatonNoGrace,
    /// Baton; HAProxy is killed on the owner.
    BatonHaproxyKilled,
    /// Nothing fails, and all clients reconnect at once: the best that this machine can do.
    NoFailure,
    /// keepalived with an advertisement every 10 ms; the owner is cut off.
    Keepalived,
    /// The same with an advertisement every second.
    KeepalivedDefault,
    /// Pacemaker with portblock, which sends tickle ACKs; the owner is cut off.
    Pacemaker,
    /// The same with a token timeout of 500 ms.
    PacemakerTuned,
    /// Baton with very many idle connections: the time to reset them all, and the memory.
    Scale,
    /// The owner's connection rate with and without tracking.
    Rate,
}

impl Row {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// The results of a row's trials.
#[derive(Default)]
struct Samples {
    gaps: Vec<Nanos>,
    /// The clients by path and activity.
    clients: BTreeMap<(&'static str, Activity), Vec<Times>>,
}

/// How long after the fault a client noticed it, and had recovered. [`Nanos::MAX`] means never.
#[derive(Clone, Copy)]
struct Times {
    /// The position of the trial in [`Samples::gaps`].
    trial: usize,
    noticed: Nanos,
    recovered: Nanos,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    load::raise_file_limit()?;
    let rows = if arguments.rows.is_empty() { Row::value_variants() } else { &arguments.rows };
    let mut samples: BTreeMap<Row, Samples> = BTreeMap::new();
    for round in 1..=arguments.trials {
        for row in rows.iter().filter(|row| !matches!(row, Row::Scale | Row::Rate)) {
            eprintln!("round {round} of {}: {}", arguments.trials, row.name());
            trial(*row, arguments, samples.entry(*row).or_default()).with_context(|| row.name())?;
        }
    }
    let mut results = json!({ "rows": print_table(&samples) });
    if rows.contains(&Row::Scale) {
        results["scale"] = recovery_scale::reset_all(arguments.scale)?;
    }
    if rows.contains(&Row::Rate) {
        results["rate"] = recovery_scale::connection_rate(arguments.trials)?;
    }
    if arguments.json {
        writeln!(std::io::stdout(), "{results}")?;
    }
    Ok(())
}

pub fn baton() -> Result<Baton> {
    Ok(Baton::new(Profile::adaptive()))
}

fn trial(row: Row, arguments: &Arguments, samples: &mut Samples) -> Result<()> {
    let is_pacemaker = matches!(row, Row::Pacemaker | Row::PacemakerTuned);
    let is_baton = !is_pacemaker && !matches!(row, Row::Keepalived | Row::KeepalivedDefault);
    let system: Box<dyn System> = match row {
        Row::Keepalived => Box::new(Keepalived::fastest_realtime()),
        Row::Pacemaker => Box::new(Pacemaker::new(Method::Move).with_portblock(proxy::PORT)),
        Row::KeepalivedDefault => Box::new(Keepalived::default_setting()),
        Row::PacemakerTuned => Box::new(Pacemaker::new(Method::Move).tuned().with_portblock(proxy::PORT)),
        Row::BatonNoGrace => Box::new(baton()?.network_pair().with_group_settings(NO_GRACE).with_haproxy("")),
        _ => Box::new(baton()?.network_pair().with_haproxy("")),
    };
    let builder = Scene::builder(Spec { arbiter: false, clients: 2, ..Spec::standard("bench-recovery") })?;
    let builder = if is_baton { builder.with_gateway()? } else { builder };
    if row == Row::BatonPhysical {
        hardware::imitate(&builder.lab, Wiring::TwoCards)?;
    }
    let clients = &builder.lab.clients;
    let paths = [("direct", clients[0].ns.clone()), ("NAT", host_behind_nat(&builder.lab, &clients[1])?)];
    let proxied = if is_baton { Proxied::BySystem } else { Proxied::ByLab };
    let mut scene = builder.with_load(proxied).probe_every(MILLISECOND).start(system)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;

    // portblock supports only IPv4.
    let [target, _] = at_vips(proxy::PORT);
    let count = |share| share * arguments.connections as usize / 200;
    let mix = || MIX.into_iter().flat_map(|(activity, share)| iter::repeat_n((target, activity), count(share)));
    let clients = paths.iter().map(|(path, ns)| Ok((*path, Clients::start(ns, mix())?))).collect::<Result<Vec<_>>>()?;
    thread::sleep(if is_pacemaker { PORTBLOCK_WARM_UP } else { WARM_UP });
    ensure!(clients.iter().all(|(_, clients)| clients.broken() == 0), "connections broke before the fault");

    let (fault_at, served_at) = if row == Row::NoFailure {
        let now = clock::now();
        clients.iter().for_each(|(_, clients)| clients.reconnect_all());
        (now, now)
    } else {
        fail_over(row, &mut scene, owner)?
    };
    let trial = samples.gaps.len();
    samples.gaps.push(served_at - fault_at);

    let deadline = served_at + arguments.timeout * 1_000 * MILLISECOND;
    for (path, clients) in &clients {
        // Clients that hang are a result.
        clients.wait_until_recovered(Duration::from_nanos(deadline.saturating_sub(clock::now()))).ok();
        let since_fault = |at: Option<Nanos>| at.map_or(Nanos::MAX, |at| at.saturating_sub(fault_at));
        for ((activity, recovered), noticed) in clients.recoveries().zip(clients.notices()) {
            let times = Times { trial, noticed: since_fault(noticed), recovered: since_fault(recovered) };
            samples.clients.entry((path, activity)).or_default().push(times);
        }
    }
    scene.lab.network_faults().heal()
}

/// Injects the row's fault. Returns when it took effect, and when the new owner first responded.
fn fail_over(row: Row, scene: &mut Scene, owner: usize) -> Result<(Nanos, Nanos)> {
    let worker = proxy::worker(&scene.lab, &scene.lab.nodes[owner])?;
    let injected_at = clock::now();
    match row {
        Row::BatonHaproxyKilled => kill_process(worker, Signal::KILL)?,
        _ => Fault::CutOff.apply(scene, owner)?,
    }
    scene.wait_for_other_owner(owner, 20 * MILLISECOND, scene.system.failover_timeout())?;
    let served_at =
        scene.probe.first_response_from_other(injected_at, owner).context("the new owner did not respond")?;
    let gap = scene.probe.report(injected_at - 10 * MILLISECOND, served_at + 10 * MILLISECOND).gap_ns;
    // A network fault takes effect some milliseconds after its command starts. The probe shows when.
    let fault_at =
        if row == Row::BatonHaproxyKilled { injected_at } else { served_at.saturating_sub(gap).max(injected_at) };
    Ok((fault_at, served_at))
}

fn milliseconds(nanos: Nanos) -> Option<f64> {
    (nanos != Nanos::MAX).then_some(nanos as f64 / 1e6)
}

fn summarize_trials(clients: &[Times], trials: usize) -> Vec<serde_json::Value> {
    let mut summaries = Vec::new();
    for trial in 0..trials {
        let times: Vec<Nanos> =
            clients.iter().filter(|client| client.trial == trial).map(|client| client.recovered).collect();
        let hanging = times.iter().filter(|took| **took == Nanos::MAX).count();
        summaries.push(json!({
            "hanging_percent": 100.0 * hanging as f64 / times.len() as f64,
            "p50_ms": milliseconds(quantile(&times, 0.5)),
            "p99_ms": milliseconds(quantile(&times, 0.99)),
        }));
    }
    summaries
}

/// Prints the table, and returns its rows as JSON.
fn print_table(samples: &BTreeMap<Row, Samples>) -> Vec<serde_json::Value> {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        "row",
        "clients",
        "count",
        "hanging",
        "p50, ms",
        "p99, ms",
        "median gap, ms",
        "p99 of the reset, ms",
    ]);
    let mut rows = Vec::new();
    for (row, samples) in samples {
        let established = samples.clients.iter().filter(|((_, activity), _)| *activity != Activity::Connecting);
        let all = ("all established".to_owned(), established.flat_map(|(_, times)| times.clone()).collect::<Vec<_>>());
        let each =
            samples.clients.iter().map(|((path, activity), times)| (format!("{activity:?}, {path}"), times.clone()));
        for (clients, times) in iter::once(all).chain(each) {
            let trials = summarize_trials(&times, samples.gaps.len());
            let (noticed, times): (Vec<_>, Vec<_>) = times.iter().map(|t: &Times| (t.noticed, t.recovered)).unzip();
            let hanging = times.iter().filter(|took| **took == Nanos::MAX).count();
            let figures =
                [quantile(&times, 0.5), quantile(&times, 0.99), median(&samples.gaps), quantile(&noticed, 0.99)]
                    .map(milliseconds);
            let cells = figures.map(|figure| figure.map_or_else(|| "never".to_owned(), |ms| format!("{ms:.1}")));
            let labels = [row.name(), clients.to_lowercase(), times.len().to_string(), hanging.to_string()];
            rows.push(json!({
                "name": format!("{}: {}", labels[0], labels[1]),
            "trials": trials,
                "hanging": hanging,
                "hanging_percent": 100.0 * hanging as f64 / times.len() as f64,
                "p50_ms": figures[0],
                "p99_ms": figures[1],
                "gap_ms": figures[2],
                "reset_p99_ms": figures[3],
            }));
            table.add_row(labels.into_iter().chain(cells));
        }
    }
    if !samples.is_empty() {
        eprintln!("{table}\nA connecting client whose SYN is lost in the gap waits 1 s for its retransmission.");
    }
    rows
}
