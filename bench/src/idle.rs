//! `idle`: the CPU time, memory, wake-ups and frames of the agents in a healthy, idle cluster, beside those of
//! keepalived at its fastest.
//!
//! The CPU time is the user and system time of the process. With network namespaces on one machine,
//! the sender is charged for a packet's entire path: the receiver's BPF programs and the returning
//! acknowledgment run inside the sending system call. Separate machines would share that cost.

use std::{
    collections::VecDeque,
    io::Write,
    net::{Ipv4Addr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use aya::programs::{SchedClassifier, TcAttachType};
use baton_lab::{
    baton::{Baton, Profile},
    keepalived::Keepalived,
    lock::Exclusive,
    scene::Scene,
    system::System,
    topology::{Machine, Spec, VIP4},
};
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use serde_json::json;

use crate::{
    counts::Counts,
    stats::estimate,
    usage::{Reading, Usage},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause that keeps the work of starting out of the measurement.
const SETTLE: Duration = Duration::from_secs(10);
/// The load for the connection tracking: 200 connections per second, each for 30 ms.
const CONNECTION_INTERVAL: Duration = Duration::from_millis(5);
const OPEN_CONNECTIONS: usize = 6;
const RESIDENT_TARGET_MIB: f64 = 20.0;

/// Options of `idle`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Timing profile: default, quick or fast.
    #[arg(long, default_value = "default")]
    profile: String,
    /// Run two nodes with the network as their tie-breaker.
    #[arg(long)]
    pair: bool,
    /// Number of consecutive measurements.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let baton = Baton::new(Profile::named(&arguments.profile)?);
    let baton = if arguments.pair { baton.network_pair() } else { baton };
    let (scene, owner) = start("idle", !arguments.pair, Box::new(baton))?;
    let (rival, master) = start("idle-vrrp", false, Box::new(Keepalived::fastest_realtime()))?;
    thread::sleep(SETTLE);
    eprintln!("measuring {}", Baton::binary()?.display());

    let mut members = vec![("owner", &scene.lab.nodes[owner]), ("standby", &scene.lab.nodes[1 - owner])];
    members.extend(scene.lab.voters().filter(|voter| !scene.lab.is_node(voter)).map(|voter| ("arbiter", voter)));
    let agents = members.len();
    members.push(("keepalived master", &rival.lab.nodes[master]));
    members.push(("keepalived backup", &rival.lab.nodes[1 - master]));
    let span = Duration::from_secs(arguments.seconds);
    let wait = || {
        thread::sleep(span);
        Ok(())
    };
    let trials = (0..arguments.trials).map(|_| measure(&members, wait)).collect::<Result<Vec<_>>>()?;
    let busy = measure(&members, || connect(&scene, owner, 2 * span))?;

    let (mut table, mut rows, mut idle) = (Table::new(), Vec::new(), Vec::new());
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["role", "CPU, % of one core", "resident, MiB", "wake-ups/s", "frames/s"]);
    for (n, (role, machine)) in members.iter().enumerate() {
        let own: Vec<Usage> = trials.iter().map(|trial| trial[n]).collect();
        let usage = summarize(&own).context("no trials")?;
        let Usage { cpu_percent, resident_mib, wakeups, frames, .. } = usage;
        let figures = [(cpu_percent, 2), (resident_mib, 1), (wakeups, 0), (frames, 0)];
        table.add_row([role.to_string()].into_iter().chain(figures.map(|(it, decimals)| format!("{it:.decimals$}"))));
        rows.push(json!({
            "machine": machine.name, "role": role, "cpu_percent": cpu_percent, "resident_mib": resident_mib,
            "trials": own, "wakeups": wakeups, "frames": frames,
        }));
        idle.push(usage);
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }

    let mut counts = Counts::default();
    for (n, (role, _)) in members[..agents].iter().enumerate() {
        counts.add(format!("{role}: wake-ups/s"), idle[n].wakeups, if n == 0 { 125.0 } else { 50.0 });
    }
    for (n, (role, _)) in members[..2].iter().enumerate() {
        counts.add(format!("{role}: wake-ups/s for 200 connections/s"), busy[n].wakeups - idle[n].wakeups, 120.0);
        let realtime = busy[n].realtime_wakeups - idle[n].realtime_wakeups;
        counts.add(format!("{role}: of those, in real time"), realtime, 20.0);
    }
    counts.add("all members: frames/s", idle[..agents].iter().map(|usage| usage.frames).sum(), 600.0);
    if let Some(programs) = programs_per_packet(members[0].1)? {
        counts.add("owner: programs per packet", programs as f64, 1.0);
    }
    counts.add("owner: resident MiB", idle[0].resident_mib, RESIDENT_TARGET_MIB);
    counts.add("owner: CPU, as a multiple of keepalived's", idle[0].cpu_percent / idle[agents].cpu_percent, 1.0);
    eprintln!("{table}\n{counts}\nThe targets apply to the default profile.");
    if arguments.json {
        let targets = json!({ "cpu_percent": idle[agents].cpu_percent, "resident_mib": RESIDENT_TARGET_MIB });
        let all = json!({ "profile": arguments.profile, "rows": rows, "counts": counts, "targets": targets });
        writeln!(std::io::stdout(), "{all}")?;
    }
    Ok(())
}

/// Returns a steady lab and its owner.
fn start(name: &str, has_arbiter: bool, system: Box<dyn System>) -> Result<(Scene, usize)> {
    let builder = Scene::builder(Spec { backplanes: 2, arbiter: has_arbiter, ..Spec::standard(name) })?;
    let builder = if has_arbiter { builder } else { builder.with_gateway()? };
    let mut scene = builder.without_probe().start(system)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    Ok((scene, owner))
}

/// Returns what each member uses during an action.
fn measure(members: &[(&str, &Machine)], action: impl FnOnce() -> Result<()>) -> Result<Vec<Usage>> {
    let read = || members.iter().map(|(_, machine)| Reading::take(machine)).collect::<Result<Vec<_>>>();
    let before = read()?;
    action()?;
    Ok(read()?.iter().zip(&before).map(|(after, before)| after.usage_since(before)).collect())
}

/// Returns the medians, and the largest memory.
fn summarize(trials: &[Usage]) -> Option<Usage> {
    let median = |of: fn(&Usage) -> f64| estimate(trials.iter().map(of)).map(|it| it.median);
    Some(Usage {
        cpu_percent: median(|usage| usage.cpu_percent)?,
        resident_mib: trials.iter().map(|usage| usage.resident_mib).reduce(f64::max)?,
        wakeups: median(|usage| usage.wakeups)?,
        realtime_wakeups: median(|usage| usage.realtime_wakeups)?,
        frames: median(|usage| usage.frames)?,
    })
}

/// Opens short connections to the VIP for some time.
fn connect(scene: &Scene, owner: usize, span: Duration) -> Result<()> {
    let listener = scene.lab.nodes[owner].ns.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))??;
    let port = listener.local_addr()?.port();
    scene.client()?.run(move || {
        let (began, mut open) = (Instant::now(), VecDeque::new());
        for due in (1..).map(|n| n * CONNECTION_INTERVAL).take_while(|due| *due < span) {
            open.push_front((TcpStream::connect((VIP4, port))?, listener.accept()?));
            open.truncate(OPEN_CONNECTIONS);
            thread::sleep(due.saturating_sub(began.elapsed()));
        }
        Ok(())
    })?
}

/// Returns the longer of the two chains on the client interface, or `None` on a kernel without TCX.
fn programs_per_packet(node: &Machine) -> Result<Option<usize>> {
    node.ns.run(|| {
        let chain = |side| SchedClassifier::query_tcx(c"front0", side).ok().map(|(_, programs)| programs.len());
        Some(chain(TcAttachType::Ingress)?.max(chain(TcAttachType::Egress)?))
    })
}
