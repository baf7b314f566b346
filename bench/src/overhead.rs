//! `overhead`: the request rate and latency of a saturated HAProxy, with and without Baton.
//!
//! The speed of a virtual CPU varies far more than the overhead, so short measurements alternate
//! between the owner and a machine without Baton. The measured machine gets a dedicated CPU, and
//! all others share a second one.

use std::{
    ffi::OsStr,
    fs,
    io::Write as _,
    net::Ipv4Addr,
    path::Path,
    process::{self, Command},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use aya::{
    programs::ProgramInfo,
    sys::{Stats, enable_stats},
};
use baton_lab::{
    baton::{Baton, Profile},
    load::proxy::{self, PORT},
    lock::Exclusive,
    process::Proc,
    scene::Scene,
    topology::{Lab, Machine, Spec, VIP4},
    wait,
};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use rustix::thread::{CpuSet, sched_getaffinity};
use serde_json::json;

use crate::{
    affinity::{pin_machine, pin_process},
    stats::estimate,
    wrk::{self, Report},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause in which the agents finish starting.
const SETTLE: Duration = Duration::from_millis(2_200);
/// The duration of one measurement. wrk notices its end only every 100 ms.
const SLICE: Duration = Duration::from_millis(180);
/// The duration of the measurement of the BPF programs.
const PROGRAMS_TIME: Duration = Duration::from_secs(3);
/// The values of the `Connection` header.
const MODES: [&str; 2] = ["keep-alive", "close"];
/// The fewest trials that give a 95% confidence interval.
const TRIALS_MIN: u8 = 6;

type Metric = fn(&Report) -> f64;
const METRICS: [(&str, Metric); 2] = [("per_second", |report| report.per_second), ("p99_ms", |report| report.p99_ms)];

/// Options of `overhead`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of trials, each of which measures once with Baton and once without.
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u8).range(i64::from(TRIALS_MIN)..))]
    trials: u8,
    /// Run the nodes without BPF, so that nftables is the gate.
    #[arg(long)]
    nftables: bool,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// One report for each of the [`MODES`], on both sides of the comparison.
#[derive(serde::Serialize)]
struct Trial {
    with: Vec<Report>,
    without: Vec<Report>,
}

fn configure_haproxy(lab: &Lab, machine: &Machine, address: Ipv4Addr) -> Result<()> {
    proxy::prepare(machine)?;
    // HAProxy is its own backend server. On the other CPU, a server would limit the rate.
    let configuration = format!(
        "global\n  nbthread 1\n  maxconn 1000\n  stats socket {} mode 600 level admin\n\
         defaults\n  mode http\n  timeout connect 2s\n  timeout client 10s\n  timeout server 10s\n\
         frontend web\n  bind {address}:{PORT}\n  default_backend servers\n\
         backend servers\n  http-reuse always\n  server local 127.0.0.1:8080\n\
         frontend origin\n  bind 127.0.0.1:8080\n  \
         http-request return status 200 content-type text/plain string ok\n",
        proxy::socket(lab, machine).display()
    );
    Ok(fs::write(proxy::file(lab, machine), configuration)?)
}

/// Starts the pair, and HAProxy on a machine without Baton, whose address is returned.
fn start(has_nftables: bool) -> Result<(Scene, Proc, Ipv4Addr)> {
    let spec = Spec { arbiter: false, backends: 1, ..Spec::standard("overhead") };
    let builder = Scene::builder(spec)?.with_gateway()?.without_probe();
    let (lab, plain) = (&builder.lab, &builder.lab.backends[0]);
    let (address, address6) = plain.client_addresses.context("the machine is not on the client network")?;
    configure_haproxy(lab, plain, address)?;
    let mut command = Command::new("haproxy");
    command.args(["-db", "-f"]).arg(proxy::file(lab, plain));
    let haproxy = Proc::spawn(lab.dir(), &plain.ns, "haproxy", command)?;

    lab.nodes.iter().try_for_each(|node| configure_haproxy(lab, node, VIP4))?;
    let files: Vec<_> =
        lab.nodes.iter().map(|node| format!("{} = \"{}\"", node.name, proxy::file(lab, node).display())).collect();
    let section = format!("[[group.haproxy]]\nconfig = {{ {} }}", files.join(", "));
    let mut agents = Baton::new(Profile::adaptive()).network_pair().with_resources(&section);
    if has_nftables {
        agents = lab.nodes.iter().fold(agents, |agents, node| agents.with_nftables_gate(&node.name));
    }
    // Both machines answer the same number of the observer's requests.
    let scene = builder.watching(address.into()).watching(address6.into()).start(Box::new(agents))?;
    Ok((scene, haproxy, address))
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let allowed = sched_getaffinity(None)?;
    let mut cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
    let (shared_cpu, dedicated_cpu) = cpus.next().zip(cpus.next_back()).context("this benchmark needs two CPUs")?;
    let (mut scene, _haproxy, plain_address) = start(arguments.nftables)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let failovers = scene.system.failover_count(&scene.lab)?;
    let (lab, client) = (&scene.lab, scene.client()?);
    let sides = [(&lab.nodes[owner], VIP4), (&lab.backends[0], plain_address)];
    wait::until(TIMEOUT, "HAProxy to be up", || {
        Ok(sides.iter().all(|(machine, _)| proxy::worker(lab, machine).is_ok()))
    })?;
    lab.voters().chain(&lab.clients).chain(&lab.backends).try_for_each(|machine| pin_machine(machine, shared_cpu))?;
    // The observers are threads of this process, and wrk is its child.
    pin_process(process::id(), &[shared_cpu])?;
    thread::sleep(SETTLE);

    let measure = |side: usize| -> Result<Vec<Report>> {
        let (machine, address) = sides[side];
        pin_machine(machine, dedicated_cpu)?;
        let url = format!("http://{address}:{PORT}/");
        let reports = MODES.iter().map(|mode| wrk::run(&client, &url, mode, SLICE)).collect();
        pin_machine(machine, shared_cpu)?;
        reports
    };
    let trial = |number: u8| -> Result<Trial> {
        // The order alternates, so that a drift of the machine's speed favors neither side.
        Ok(if number.is_multiple_of(2) {
            Trial { with: measure(0)?, without: measure(1)? }
        } else {
            Trial { without: measure(1)?, with: measure(0)? }
        })
    };
    let trials = (0..arguments.trials).map(trial).collect::<Result<Vec<_>>>()?;
    // The kernel's statistics slow every program down, so they are enabled only now.
    let _statistics = enable_stats(Stats::RunTime)?;
    pin_machine(&lab.nodes[owner], dedicated_cpu)?;
    let mut program_shares = Vec::new();
    for mode in MODES.iter().filter(|_| !arguments.nftables) {
        let before = time_in_programs(&Baton::bpffs(lab, &lab.nodes[owner]))?;
        let began = Instant::now();
        wrk::run(&client, &format!("http://{VIP4}:{PORT}/"), mode, PROGRAMS_TIME)?;
        let spent = time_in_programs(&Baton::bpffs(lab, &lab.nodes[owner]))? - before;
        program_shares.push(100.0 * spent.div_duration_f64(began.elapsed()));
    }
    ensure!(scene.system.failover_count(&scene.lab)? == failovers, "the group has moved; repeat the benchmark");
    print(&trials, &program_shares, arguments)
}

/// Returns the total run time of the programs that are pinned below a directory.
fn time_in_programs(directory: &Path) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            total += time_in_programs(&path)?;
        } else if let Ok(program) = ProgramInfo::from_pin(&path)
            // Maps and links are pinned here too, and a program's pin has its name.
            && program.name_as_str().map(OsStr::new) == path.file_name()
        {
            total += program.run_time();
        }
    }
    Ok(total)
}

fn print(trials: &[Trial], program_shares: &[f64], arguments: &Arguments) -> Result<()> {
    let (mut table, mut rows) = (Table::new(), Vec::new());
    let gate = if arguments.nftables { "nftables" } else { "ebpf" };
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["connection", "metric", "without Baton", "with Baton", "change, %", "95% interval"]);
    for (index, mode) in MODES.into_iter().enumerate() {
        for (name, metric) in METRICS {
            let pairs = || trials.iter().map(|trial| (metric(&trial.without[index]), metric(&trial.with[index])));
            let without = estimate(pairs().map(|(without, _)| without)).context("no trials")?.median;
            let with = estimate(pairs().map(|(_, with)| with)).context("no trials")?.median;
            let change =
                estimate(pairs().map(|(without, with)| 100.0 * (with / without - 1.0))).context("no trials")?;
            table.add_row([
                mode.to_owned(),
                name.to_owned(),
                format!("{without:.2}"),
                format!("{with:.2}"),
                format!("{:+.1}", change.median),
                format!("{:+.1} to {:+.1}", change.low, change.high),
            ]);
            let worse = if name == "per_second" { f64::min } else { f64::max };
            rows.push(json!({
                "gate": gate, "mode": mode, "metric": name,
                "trials": trials.len(), "without": without, "with": with, "percent": change,
                "worst_without": pairs().map(|(without, _)| without).reduce(worse),
                "worst_with": pairs().map(|(_, with)| with).reduce(worse),
            }));
        }
        if let Some(share) = program_shares.get(index) {
            table.add_row([mode, "BPF programs, % of the CPU", "", &format!("{share:.2}")]);
            rows.push(json!({ "gate": gate, "mode": mode, "metric": "programs_percent", "with": share }));
        }
    }

    eprintln!(
        "{table}\ntarget: a loss of at most 3% of the requests, and 1% for the programs. More trials narrow the interval."
    );
    if arguments.json {
        writeln!(std::io::stdout(), "{}", json!({ "rows": rows, "trials": trials }))?;
    }
    Ok(())
}
