//! `idle`: the CPU time, memory, wake-ups and frames of the agents in a healthy, idle cluster.
//!
//! The CPU time is the user and system time of the process. With network namespaces on one machine,
//! the sender is charged for a packet's entire path: the receiver's BPF programs and the returning
//! acknowledgment run inside the sending system call. Separate machines would share that cost.

use std::{fs, io::Write, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    scene::Scene,
    topology::Spec,
};
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use serde_json::json;

use crate::stats::estimate;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause that keeps the work of starting out of the measurement.
const SETTLE: Duration = Duration::from_secs(10);
/// The targets for the `default` profile and two backplane links.
const CPU_TARGET_PERCENT: f64 = 1.2;
const RESIDENT_TARGET_MIB: f64 = 20.0;

/// Options of `idle`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Timing profile: default, quick or fast.
    #[arg(long, default_value = "default")]
    profile: String,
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
    let program = Baton::binary()?;
    let baton = Baton::new(Profile::named(&arguments.profile)?);
    let spec = Spec { backplanes: 2, ..Spec::standard("idle") };
    let mut scene = Scene::builder(spec)?.without_probe().start(Box::new(baton))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    thread::sleep(SETTLE);
    eprintln!("measuring {}", program.display());
    let span = Duration::from_secs(arguments.seconds);
    let trials = (0..arguments.trials).map(|_| measure(&mut scene, span)).collect::<Result<Vec<_>>>()?;

    let mut table = Table::new();
    table.load_preset(UTF8_FULL_CONDENSED);
    table.set_header(["machine", "role", "CPU, % of one core", "resident, MiB", "wake-ups/s", "frames/s"]);
    let mut rows = Vec::new();
    for (n, machine) in scene.lab.voters().enumerate() {
        let role = match machine.client_addresses {
            None => "arbiter",
            Some(_) if n == owner => "owner",
            Some(_) => "standby",
        };
        let own: Vec<&Usage> = trials.iter().map(|trial| &trial[n]).collect();
        let median = |of: fn(&Usage) -> f64| estimate(own.iter().map(|usage| of(usage))).map(|it| it.median);
        let cpu = median(|usage| usage.cpu_percent).context("no trials")?;
        let wakeups = median(|usage| usage.wakeups).context("no trials")?;
        let frames = median(|usage| usage.frames).context("no trials")?;
        let resident = own.iter().map(|usage| usage.resident_mib).fold(0.0, f64::max);
        let figures = [format!("{cpu:.2}"), format!("{resident:.1}"), format!("{wakeups:.0}"), format!("{frames:.0}")];
        table.add_row([machine.name.clone(), role.to_owned()].into_iter().chain(figures));
        rows.push(json!({
            "machine": machine.name, "role": role, "cpu_percent": cpu, "resident_mib": resident, "trials": own,
            "wakeups": wakeups, "frames": frames,
        }));
    }
    for column in table.column_iter_mut().skip(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    eprintln!("{table}");
    eprintln!(
        "targets with the default profile: at most {CPU_TARGET_PERCENT}% CPU and {RESIDENT_TARGET_MIB} MiB.\n\
         CPU: user and system time of the agent. All machines share one kernel, so the sender of a heartbeat\n\
         is also charged for the receiver's BPF programs and for the acknowledgment."
    );
    if arguments.json {
        let targets = json!({ "cpu_percent": CPU_TARGET_PERCENT, "resident_mib": RESIDENT_TARGET_MIB });
        let all = json!({ "profile": arguments.profile, "rows": rows, "targets": targets });
        writeln!(std::io::stdout(), "{all}")?;
    }
    Ok(())
}

#[derive(serde::Serialize)]
struct Usage {
    cpu_percent: f64,
    resident_mib: f64,
    /// Per second. Unlike the CPU time, these do not depend on the machine.
    wakeups: f64,
    frames: f64,
}

/// The totals of one agent and its machine.
struct Reading {
    cpu_ns: u64,
    resident_bytes: u64,
    wakeups: u64,
    frames: u64,
}

/// Returns what each voter's agent uses during `span`.
fn measure(scene: &mut Scene, span: Duration) -> Result<Vec<Usage>> {
    let began = clock::now();
    let before = usages(scene)?;
    thread::sleep(span);
    let after = usages(scene)?;
    let elapsed = (clock::now() - began) as f64;
    // A thread that exits takes its wake-ups with it.
    let rate = |before: u64, after: u64| after.saturating_sub(before) as f64 / elapsed;
    let usage = |(before, after): (Reading, Reading)| Usage {
        cpu_percent: 100.0 * rate(before.cpu_ns, after.cpu_ns),
        resident_mib: after.resident_bytes as f64 / f64::from(1 << 20),
        wakeups: 1e9 * rate(before.wakeups, after.wakeups),
        frames: 1e9 * rate(before.frames, after.frames),
    };
    Ok(before.into_iter().zip(after).map(usage).collect())
}

fn usages(scene: &mut Scene) -> Result<Vec<Reading>> {
    let agents = 0..scene.lab.voters().count();
    agents
        .map(|n| {
            let agent = scene.system.process(n).context("an agent is missing")?;
            ensure!(agent.is_running(), "{} exited unexpectedly", agent.name());
            let (pid, (_, resident_bytes)) = (agent.pid(), agent.usage()?);
            Ok(Reading { cpu_ns: cpu_time_ns(pid)?, resident_bytes, wakeups: wakeups(pid)?, frames: sent_frames(pid)? })
        })
        .collect()
}

/// Returns how often the threads of a process have gone to sleep.
fn wakeups(pid: u32) -> Result<u64> {
    let of_thread = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse::<u64>().ok()
    };
    Ok(fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter_map(of_thread).sum())
}

/// Returns how many frames a process's machine has sent on its backplane links. The lab's observers use the others.
fn sent_frames(pid: u32) -> Result<u64> {
    const SENT_FRAMES_COLUMN: usize = 9;
    let table = fs::read_to_string(format!("/proc/{pid}/net/dev"))?;
    let rows = table.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim().starts_with("bp"));
    Ok(rows.filter_map(|(_, row)| row.split_whitespace().nth(SENT_FRAMES_COLUMN)?.parse::<u64>().ok()).sum())
}

/// Reads the CPU clock of a process. /proc/PID/stat rounds the same time to ticks of 10 ms.
fn cpu_time_ns(pid: u32) -> Result<u64> {
    let pid = libc::pid_t::try_from(pid)?;
    let (mut id, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: Both calls write only to the local variable that they are given.
    let has_succeeded =
        unsafe { libc::clock_getcpuclockid(pid, &raw mut id) == 0 && libc::clock_gettime(id, &raw mut time) == 0 };
    ensure!(has_succeeded, "cannot read the CPU clock of process {pid}");
    Ok(u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec)?)
}
