//! `idle`: the CPU and memory usage of the agents in a healthy, idle cluster.
//!
//! The CPU time is the user and system time of the process. With network namespaces on one machine,
//! the sender is charged for a packet's entire path: the receiver's BPF programs and the returning
//! acknowledgment run inside the sending system call. Separate machines would share that cost.

use std::{io::Write, thread, time::Duration};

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
const SETTLE: Duration = Duration::from_secs(2);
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
    table.set_header(["machine", "role", "CPU, % of one core", "resident, MiB"]);
    let mut rows = Vec::new();
    for (n, machine) in scene.lab.voters().enumerate() {
        let role = match machine.client_addresses {
            None => "arbiter",
            Some(_) if n == owner => "owner",
            Some(_) => "standby",
        };
        let own: Vec<&Usage> = trials.iter().map(|trial| &trial[n]).collect();
        let cpu = estimate(own.iter().map(|usage| usage.cpu_percent)).context("no trials")?.median;
        let resident = own.iter().map(|usage| usage.resident_mib).fold(0.0, f64::max);
        table.add_row([machine.name.clone(), role.to_owned(), format!("{cpu:.2}"), format!("{resident:.1}")]);
        rows.push(json!({
            "machine": machine.name, "role": role, "cpu_percent": cpu, "resident_mib": resident, "trials": own,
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
}

/// Returns what each voter's agent uses during `span`.
fn measure(scene: &mut Scene, span: Duration) -> Result<Vec<Usage>> {
    let began = clock::now();
    let before = usages(scene)?;
    thread::sleep(span);
    let after = usages(scene)?;
    let elapsed = (clock::now() - began) as f64;
    let usage = |((cpu_before, _), (cpu_after, resident)): ((u64, u64), (u64, u64))| Usage {
        cpu_percent: 100.0 * (cpu_after - cpu_before) as f64 / elapsed,
        resident_mib: resident as f64 / f64::from(1 << 20),
    };
    Ok(before.into_iter().zip(after).map(usage).collect())
}

/// Returns the CPU time in nanoseconds and the resident memory in bytes of each voter's agent.
fn usages(scene: &mut Scene) -> Result<Vec<(u64, u64)>> {
    let agents = 0..scene.lab.voters().count();
    agents
        .map(|n| {
            let agent = scene.system.process(n).context("an agent is missing")?;
            ensure!(agent.is_running(), "{} exited unexpectedly", agent.name());
            let (_, resident) = agent.usage()?;
            Ok((cpu_time_ns(agent.pid())?, resident))
        })
        .collect()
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
