//! `overhead`: the request rate and latency of a saturated HAProxy, with and without Baton.
//!
//! A real node runs one agent and no observers. The owner therefore gets a dedicated CPU, and the
//! client, the other members and the observers share a second one.

use std::{
    fs,
    io::Write as _,
    process::{self, Command},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    load::proxy::{self, PORT},
    lock::Exclusive,
    manual::Manual,
    process::Proc,
    scene::{Builder, Scene},
    topology::{Spec, VIP4, VIP6},
    wait,
};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use rustix::thread::{CpuSet, sched_getaffinity};
use serde_json::json;

use crate::{
    affinity::{pin_machine, pin_process},
    moves::first_lines,
    stats::estimate,
    wrk::{self, Report},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause in which the agents finish starting, and the kernel removes the previous lab.
const SETTLE: Duration = Duration::from_millis(2_200);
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
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(i64::from(TRIALS_MIN)..))]
    trials: u8,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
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

struct Comparison {
    owner_cpu: usize,
    other_cpu: usize,
    seconds: u64,
}

impl Comparison {
    /// The order alternates, so that a drift of the machine's speed favors neither side.
    fn trial(&self, number: u8) -> Result<Trial> {
        if number.is_multiple_of(2) {
            let with = self.with_baton()?;
            return Ok(Trial { with, without: self.without_baton()? });
        }
        let without = self.without_baton()?;
        Ok(Trial { with: self.with_baton()?, without })
    }

    fn lab(&self) -> Result<Builder> {
        // Processes inherit the CPUs, and start faster on both.
        pin_process(process::id(), &[self.owner_cpu, self.other_cpu])?;
        let builder = Scene::builder(Spec::standard("overhead"))?.without_probe();
        for node in &builder.lab.nodes {
            proxy::prepare(node)?;
            // HAProxy is its own backend server. On the other CPU, a server would limit the rate.
            let configuration = format!(
                "global\n  nbthread 1\n  maxconn 1000\n  stats socket {} mode 600 level admin\n\
                 defaults\n  mode http\n  timeout connect 2s\n  timeout client 10s\n  timeout server 10s\n\
                 frontend web\n  bind {VIP4}:{PORT}\n  default_backend servers\n\
                 backend servers\n  http-reuse always\n  server local 127.0.0.1:8080\n\
                 frontend origin\n  bind 127.0.0.1:8080\n  \
                 http-request return status 200 content-type text/plain string ok\n",
                proxy::socket(&builder.lab, node).display()
            );
            fs::write(proxy::file(&builder.lab, node), configuration)?;
        }
        Ok(builder)
    }

    fn with_baton(&self) -> Result<Vec<Report>> {
        let builder = self.lab()?;
        let lab = &builder.lab;
        let files: Vec<_> =
            lab.nodes.iter().map(|node| format!("{} = \"{}\"", node.name, proxy::file(lab, node).display())).collect();
        let section = format!("[[group.haproxy]]\nconfig = {{ {} }}", files.join(", "));
        let mut scene = builder.start(Box::new(Baton::new(Profile::named("default")?).with_resources(&section)))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let failovers = scene.system.failover_count(&scene.lab)?;
        let reports = self.measure(&scene, owner)?;
        ensure!(scene.system.failover_count(&scene.lab)? == failovers, "the group moved during the trial");
        Ok(reports)
    }

    fn without_baton(&self) -> Result<Vec<Report>> {
        let scene = self.lab()?.start(Box::new(Manual { lease: TIMEOUT }))?;
        let (lab, node) = (&scene.lab, &scene.lab.nodes[0]);
        node.ns.ip(&format!("address add {VIP4}/32 dev front0\naddress add {VIP6}/128 dev front0 nodad\n"))?;
        let mut command = Command::new("haproxy");
        command.args(["-db", "-f"]).arg(proxy::file(lab, node));
        let _haproxy = Proc::spawn(lab.dir(), &node.ns, "haproxy", command)?;
        self.measure(&scene, 0)
    }

    fn measure(&self, scene: &Scene, owner: usize) -> Result<Vec<Report>> {
        let (lab, owner) = (&scene.lab, &scene.lab.nodes[owner]);
        wait::until(TIMEOUT, "HAProxy to be up", || Ok(proxy::worker(lab, owner).is_ok()))?;
        for machine in lab.voters().chain(&lab.clients) {
            pin_machine(machine, if machine.name == owner.name { self.owner_cpu } else { self.other_cpu })?;
        }
        // The observers are threads of this process, and wrk is its child.
        pin_process(process::id(), &[self.other_cpu])?;
        thread::sleep(SETTLE);
        let (client, url) = (scene.client()?, format!("http://{VIP4}:{PORT}/"));
        MODES.iter().map(|mode| wrk::run(&client, &url, mode, self.seconds)).collect()
    }
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let allowed = sched_getaffinity(None)?;
    let mut cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
    let (other_cpu, owner_cpu) = cpus.next().zip(cpus.next_back()).context("this benchmark needs two CPUs")?;
    let comparison = Comparison { owner_cpu, other_cpu, seconds: arguments.seconds };
    let mut trials = Vec::new();
    for number in 1..=arguments.trials {
        match comparison.trial(number) {
            Ok(trial) => {
                eprintln!("trial {number} of {}: {}", arguments.trials, json!(trial));
                trials.push(trial);
            }
            Err(error) => eprintln!("trial {number} of {}: failed: {}", arguments.trials, first_lines(&error)),
        }
    }
    ensure!(trials.len() >= TRIALS_MIN.into(), "too few trials produced a result; see the errors above");
    print(&trials, arguments)
}

fn print(trials: &[Trial], arguments: &Arguments) -> Result<()> {
    let (mut table, mut rows) = (Table::new(), Vec::new());
    table.load_preset(UTF8_FULL_CONDENSED);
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
            rows.push(json!({ "mode": mode, "metric": name, "without": without, "with": with, "percent": change }));
        }
    }
    let failed = usize::from(arguments.trials) - trials.len();
    eprintln!("{table}\nfailed trials: {failed}\ntarget: every change within 3%. More trials narrow the interval.");
    if arguments.json {
        writeln!(std::io::stdout(), "{}", json!({ "rows": rows, "trials": trials, "failed_trials": failed }))?;
    }
    Ok(())
}
