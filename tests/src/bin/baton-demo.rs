//! The demo: the pair that the README installs runs HAProxy with two backends behind a VIP. The owner fails
//! in several ways while a client sends 1,000 probes per second. A paused owner and a failover with
//! waiting TCP clients follow, and then switchovers under load, which must not lose any request.

#![forbid(unsafe_code)]

use std::{
    io::{IsTerminal, Write},
    time::Duration,
};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    haproxy::Proxies,
    http::{Backend, HttpClient, RequestCounts},
    interruption::{self, Harm, Interruption},
    load::{
        Proxied, at_vips,
        http::{Load, Spec as LoadSpec},
        proxy,
        reconnect::{Activity, Clients},
        report::Report,
    },
    lock::Exclusive,
    scene::Scene,
    topology::{Spec, VIP4},
    trial::{self, Fault, Outcome, TrialOptions},
    wait,
};
use clap::Parser;
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The faults to inject on the owner, in order, and their titles.
const STEPS: [(Fault, &str); 7] = [
    (Fault::CutOff, "All networks lost"),
    (Fault::Kill, "Baton killed (SIGKILL)"),
    (Fault::Stop, "Baton frozen (SIGSTOP)"),
    (Fault::ClientLinkDown, "Client-facing link down"),
    (Fault::Backplane, "Both heartbeat links down"),
    (Fault::OneLink, "One heartbeat link down"),
    (Fault::Move, "Planned switchover"),
];

/// The number of TCP clients that wait silently during a failover.
const WAITING_CLIENTS: usize = 200;
const PAUSE: Duration = Duration::from_secs(1);
/// The number of switchovers under load.
const MOVES: usize = 4;
/// The share of the standard load (500 connections, and 200 new ones per second) that a small
/// machine can sustain alongside the cluster.
const LOAD_FRACTION: f64 = 0.2;

#[derive(Parser)]
#[command(about = "Run a cluster on this machine and demonstrate failovers")]
struct Arguments {
    /// Print one JSON object on standard output; progress stays on standard error.
    #[arg(long)]
    json: bool,
    /// Timing profile: default, quick or fast.
    #[arg(long, default_value = "default")]
    profile: String,
}

struct Step {
    fault: Fault,
    title: &'static str,
    outcome: Outcome,
    requests: RequestCounts,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let profile = Profile::named(&arguments.profile)?;
    let progress = Progress::new(STEPS.len() as u64 + 3);
    let steps = run(profile.clone(), &progress)?;
    let pause = paused_owner(profile.clone(), &progress)?;
    let recovery_ms = waiting_clients(profile, &progress)? as f64 / 1e6;
    let moved = planned_moves(&progress)?;
    progress.done();
    if arguments.json {
        print_json(&steps, pause, recovery_ms, &moved)?;
    } else {
        print_table(&steps)?;
        writeln!(std::io::stdout(), "\nThat machine is paused for {PAUSE:?}, as by a snapshot:")?;
        writeln!(std::io::stdout(), "  Open connections: {} of {} broken", pause.broken, interruption::CONNECTIONS)?;
        writeln!(std::io::stdout(), "  New connections:  served again after {:.1} ms", pause.gap_ns as f64 / 1e6)?;
        writeln!(std::io::stdout(), "\nAll networks lost while {WAITING_CLIENTS} TCP clients wait for a response:")?;
        writeln!(
            std::io::stdout(),
            "  All reconnected after {recovery_ms:.1} ms, including a wait for the machine to return"
        )?;
        print_switchovers(&moved)?;
    }
    moved.ensure_no_loss().context("a switchover lost requests or connections")?;
    let overlap = steps.iter().find(|s| s.outcome.overlap.ns() > 0);
    baton_lab::ensure_safe!(
        overlap.is_none(),
        "two nodes served the VIP in scenario `{}`",
        overlap.map_or("", |s| s.title)
    );
    Ok(())
}

fn run(profile: Profile, progress: &Progress) -> Result<Vec<Step>> {
    let _lock = Exclusive::take()?;
    progress.print("Creating a test cluster in network namespaces:");
    progress
        .print("  load balancers lb1 and lb2, connected by two heartbeat links, with the gateway as their tie-breaker");
    progress.print("  web servers web1 and web2, and a client");
    let spec = Spec { backends: 2, arbiter: false, ..Spec::standard("demo") };
    let mut scene = Scene::builder(spec)?.with_gateway()?.start(Box::new(Baton::new(profile).network_pair()))?;
    let back_ends = scene.lab.backends.iter().map(|m| Backend::start(&m.ns, &m.name)).collect::<Result<Vec<_>>>()?;
    let proxies = Proxies::start(&scene.lab)?;
    let http_client = HttpClient::start(&scene.lab.client()?.ns, VIP4.into())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let began = clock::now();
    wait::until(TIMEOUT, "HAProxy to answer at the VIP", || Ok(http_client.report(began, clock::now()).answered > 10))?;
    progress.print(&format!("HAProxy is serving the virtual IP (VIP) {VIP4} on {}.", scene.lab.nodes[owner].name));
    progress.print("The client sends a probe to the VIP every millisecond, and also HTTP requests.");
    progress.print("Each scenario affects the node that has the VIP (the owner), and is then repaired.\n");

    let mut steps = Vec::new();
    for (fault, title) in STEPS {
        progress.begin(title);
        let from = clock::now();
        let watch = TrialOptions { steady_timeout: TIMEOUT, ..TrialOptions::default() };
        let outcome = trial::run(&mut scene, fault, watch).with_context(|| format!("scenario `{title}` failed"))?;
        let requests = http_client.report(from, clock::now());
        let name = |node: Option<usize>| node.map_or("no node", |n| scene.lab.nodes[n].name.as_str());
        let (before, after) = (name(Some(outcome.before)), name(outcome.after));
        let vip =
            if before == after { format!("stayed on {before}") } else { format!("moved from {before} to {after}") };
        let gap = outcome.gap_ns as f64 / 1e6;
        progress.end(&format!("  VIP {vip}; longest gap between responses: {gap:.1} ms"));
        steps.push(Step { fault, title, outcome, requests });
    }
    progress.print("\nEach of the remaining scenarios gets a new cluster.\n");
    drop((http_client, proxies, back_ends, scene));
    Ok(steps)
}

fn paused_owner(profile: Profile, progress: &Progress) -> Result<Harm> {
    let _lock = Exclusive::take()?;
    progress.begin("Paused owner");
    let harm = Interruption::Pause.run(&mut with_haproxy("demo-pause", profile)?, proxy::PORT, Some(PAUSE))?;
    progress.end("  The standby has served the new clients, and the old owner has returned.\n");
    Ok(harm)
}

fn with_haproxy(name: &str, profile: Profile) -> Result<Scene> {
    Scene::builder(Spec { arbiter: false, ..Spec::standard(name) })?
        .with_gateway()?
        .with_load(Proxied::BySystem)
        .start(Box::new(Baton::new(profile).network_pair().with_haproxy("")))
}

/// Cuts the owner off while clients wait without a timeout, and returns the time in nanoseconds until
/// the last of them has completed a request on the new owner.
fn waiting_clients(profile: Profile, progress: &Progress) -> Result<u64> {
    let _lock = Exclusive::take()?;
    progress.begin("Failover with waiting TCP clients");
    let mut scene = with_haproxy("demo-waiting", profile)?;
    scene.wait_until_steady(TIMEOUT)?;
    let clients = Clients::start(&scene.client()?, [(at_vips(proxy::PORT)[0], Activity::Waiting); WAITING_CLIENTS])?;
    // The requests must have been acknowledged, or the clients would not be silent.
    std::thread::sleep(Duration::from_millis(500));
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let injected_at = clock::now();
    scene.lab.network_faults().cut_off(&scene.lab.nodes[owner].name, &scene.lab.networks())?;
    clients.wait_until_recovered(TIMEOUT)?;
    let recovered_at = clients.recoveries().filter_map(|(_, at)| at).max().unwrap_or(injected_at);
    progress.end("  The new owner has reset the lost connections, and all clients have reconnected.\n");
    Ok(recovered_at.saturating_sub(injected_at))
}

/// Moves a group with HAProxy back and forth under load, and returns the client's report.
fn planned_moves(progress: &Progress) -> Result<Report> {
    let _lock = Exclusive::take()?;
    progress.begin("Switchovers under HTTP load");
    // This part shows switchovers, not failure detection, so use a lease that outlasts the stalls
    // of a small machine.
    let profile = Profile::custom(Duration::from_millis(20), Duration::from_millis(100));
    let mut scene = with_haproxy("demo-moves", profile)?;
    let mut owner = scene.wait_until_steady(TIMEOUT)?;
    let spec = LoadSpec::standard(at_vips(proxy::PORT)[0]).scaled(LOAD_FRACTION);
    let from = clock::now();
    let load = Load::start(&scene.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    for _ in 0..MOVES {
        let to = 1 - owner;
        let name = &scene.lab.nodes[to].name;
        let output = Baton::move_group(&scene.lab, &scene.lab.nodes[owner], GROUP, name, &[])?;
        progress.print(&format!("$ baton move {GROUP} {name}\n  {}", output.trim_end().replace('\n', "\n  ")));
        owner = to;
    }
    let report = load.finish(from)?;
    progress.end("Switchovers complete.\n");
    Ok(report)
}

fn print_table(steps: &[Step]) -> Result<()> {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header([
        "Scenario",
        "Gap\n(ms)",
        "Lost\nprobes",
        "Split\nbrain\n(ms)",
        "HTTP\nOK",
        "HTTP\nfailed",
        "Host\nstall\n(ms)",
    ]);
    for step in steps {
        let ms = |ns: u64| format!("{:.1}", ns as f64 / 1e6);
        table.add_row([
            step.title.to_owned(),
            ms(step.outcome.gap_ns),
            step.outcome.lost.to_string(),
            ms(step.outcome.overlap.ns()),
            step.requests.answered.to_string(),
            step.requests.failed.to_string(),
            ms(step.outcome.stall_ns),
        ]);
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    writeln!(
        std::io::stdout(),
        "What a client sees when the load balancer that has the virtual IP (VIP) fails:\n\
         {table}\n\
         Gap:         longest time without a response to a probe sent every millisecond\n\
         Split brain: time during which two nodes served the VIP (must be 0)\n\
         Host stall:  longest scheduling delay on this machine; can lengthen the gap"
    )?;
    Ok(())
}

/// Prints what the HTTP clients observed during the switchovers.
fn print_switchovers(report: &Report) -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "\n{MOVES} switchovers under HTTP load, through HAProxy:")?;
    writeln!(out, "  Requests:        {} answered, {} failed", report.answered, report.failed)?;
    writeln!(out, "  Connections:     {} opened, {} broken", report.opened, report.lost() + report.failed_connects)?;
    writeln!(out, "  Slowest request: {:.1} ms", report.slowest_ns() as f64 / 1e6)?;
    Ok(())
}

#[derive(Serialize)]
struct Json {
    failovers: Vec<JsonStep>,
    broken_by_pause: usize,
    waiting_clients_ms: f64,
    planned_moves: JsonMoves,
}

#[derive(Serialize)]
struct JsonMoves {
    moves: usize,
    requests: u64,
    failed_requests: u64,
    broken_connections: u64,
    slowest_ms: f64,
}

#[derive(Serialize)]
struct JsonStep {
    kind: &'static str,
    gap_ms: f64,
    lost_probes: u64,
    overlap_ms: f64,
}

fn print_json(steps: &[Step], pause: Harm, waiting_clients_ms: f64, moved: &Report) -> Result<()> {
    let ms = |ns: u64| (ns as f64 / 1e4).round() / 100.0;
    let one = |step: &Step| JsonStep {
        kind: step.fault.name(),
        gap_ms: ms(step.outcome.gap_ns),
        lost_probes: step.outcome.lost,
        overlap_ms: ms(step.outcome.overlap.ns()),
    };
    let failovers = steps.iter().map(one).collect();
    let planned_moves = JsonMoves {
        moves: MOVES,
        requests: moved.answered,
        failed_requests: moved.failed,
        broken_connections: moved.broken + moved.failed_connects + moved.idle_closed,
        slowest_ms: ms(moved.slowest_ns()),
    };
    writeln!(
        std::io::stdout(),
        "{}",
        serde_json::to_string(&Json { failovers, broken_by_pause: pause.broken, waiting_clients_ms, planned_moves })?
    )?;
    Ok(())
}

/// Reports progress on standard error: as a bar on a terminal, and as plain lines otherwise.
struct Progress {
    bar: Option<ProgressBar>,
}

impl Progress {
    fn new(steps: u64) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let bar = ProgressBar::new(steps);
            if let Ok(style) = ProgressStyle::with_template("{spinner} [{bar:24}] {pos}/{len}") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Self { bar }
    }

    fn print(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.println(line),
            None => eprintln!("{line}"),
        }
    }

    fn begin(&self, title: &str) {
        self.print(&format!("{title}:"));
    }

    fn end(&self, line: &str) {
        self.print(line);
        if let Some(bar) = &self.bar {
            bar.inc(1);
        }
    }

    fn done(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
