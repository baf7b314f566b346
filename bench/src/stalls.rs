//! `stalls`: what an interruption of the owner costs the TCP clients of HAProxy, by its length.

use std::{io::Write as _, path::PathBuf, sync::Barrier, thread, time::Duration};

use anyhow::{Context, Result};
use baton_cluster::ids::Nanos;
use baton_config::duration;
use baton_lab::{
    baton::{Baton, Profile},
    interruption::{CONNECTIONS, Harm, Interruption},
    keepalived::Keepalived,
    load::{self, Proxied, proxy},
    lock::Exclusive,
    scene::Scene,
    system::System,
    topology::Spec,
};
use clap::ValueEnum;
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use serde_json::json;

use crate::{recovery::TIMEOUT, stalls_plot, stats::median};

/// Options of `stalls`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of trials for each system, fault and length.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    #[arg(long, value_delimiter = ',', default_value = "baton,keepalived,baton-fast,keepalived-fast")]
    systems: Vec<Contender>,
    #[arg(long, value_delimiter = ',', default_value = "pause,backplane,client-link")]
    faults: Vec<Interruption>,
    #[arg(long, value_delimiter = ',', default_value = "50ms,100ms,300ms,1s,2.5s,10s,forever", value_parser = Length::parse)]
    lengths: Vec<Length>,
    /// Number of systems that are measured at the same time.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=4))]
    jobs: u8,
    /// The SVG file for the plot.
    #[arg(long, default_value = "target/stalls.svg")]
    plot: PathBuf,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Contender {
    Baton,
    BatonFast,
    Keepalived,
    KeepalivedFast,
}

/// The length of a fault.
#[derive(Clone, Debug)]
pub struct Length {
    pub label: String,
    /// `None` means forever.
    duration: Option<Duration>,
}

impl Length {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let duration =
            if text == "forever" { None } else { Some(Duration::from_nanos(duration::parse_positive(text)?)) };
        Ok(Self { label: text.to_owned(), duration })
    }
}

/// The trials of one system with one fault of one length.
pub struct Cell {
    pub system: Contender,
    pub fault: Interruption,
    length: Length,
    trials: Vec<Harm>,
}

impl Cell {
    pub fn broken_percent(&self) -> f64 {
        100.0 * self.trials.iter().map(|harm| harm.broken).sum::<usize>() as f64
            / (self.trials.len() * CONNECTIONS) as f64
    }

    pub fn median_ms(&self, figure: fn(&Harm) -> Nanos) -> f64 {
        median(&self.trials.iter().map(figure).collect::<Vec<_>>()) as f64 / 1e6
    }

    fn name(&self) -> String {
        format!("{}, {}, {}", name_of(&self.system), name_of(&self.fault), self.length.label)
    }
}

impl Contender {
    const fn is_baton(self) -> bool {
        matches!(self, Self::Baton | Self::BatonFast)
    }

    fn start(self, job: usize) -> Result<Scene> {
        let system: Box<dyn System> = match self {
            Self::Baton => Box::new(Baton::new(Profile::adaptive()).with_haproxy("")),
            Self::BatonFast => Box::new(Baton::new(Profile::named("fast")?).with_haproxy("")),
            Self::Keepalived => Box::new(Keepalived::default_setting().on_client_network()),
            Self::KeepalivedFast => Box::new(Keepalived::fastest_realtime().on_client_network()),
        };
        let is_baton = self.is_baton();
        let spec = Spec { arbiter: is_baton, backplanes: 1, ..Spec::standard(&format!("bench-stalls{job}")) };
        let proxied = if is_baton { Proxied::BySystem } else { Proxied::ByLab };
        let mut scene = Scene::builder(spec)?.with_client_link().with_load(proxied).start(system)?;
        scene.wait_until_steady(TIMEOUT)?;
        Ok(scene)
    }

    /// Runs all trials on one cluster. Starting and stopping a cluster would disturb the other jobs.
    fn measure(self, job: usize, jobs: &Barrier, arguments: &Arguments) -> Result<Vec<Cell>> {
        let mut scene = self.start(job);
        jobs.wait();
        let cells = scene.as_mut().map_or(Ok(Vec::new()), |scene| self.run_trials(scene, arguments));
        jobs.wait();
        scene.and(cells)
    }

    fn run_trials(self, scene: &mut Scene, arguments: &Arguments) -> Result<Vec<Cell>> {
        let mut cells = Vec::new();
        for &fault in &arguments.faults {
            for length in &arguments.lengths {
                let mut cell = Cell { system: self, fault, length: length.clone(), trials: Vec::new() };
                for _ in 0..arguments.trials {
                    cell.trials.push(fault.run(scene, proxy::PORT, length.duration).with_context(|| cell.name())?);
                    // keepalived may still preempt, or have left the client with the wrong MAC address.
                    if !self.is_baton() && fault != Interruption::Backplane {
                        scene.system.stop()?;
                        scene.client()?.ip("neighbor flush all\n")?;
                        scene.system.start(&scene.lab)?;
                    }
                }
                eprintln!("{}: {:.0}% broken", cell.name(), cell.broken_percent());
                cells.push(cell);
            }
        }
        Ok(cells)
    }
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    load::raise_file_limit()?;
    let mut cells = Vec::new();
    for systems in arguments.systems.chunks(arguments.jobs.into()) {
        let barrier = &Barrier::new(systems.len());
        thread::scope(|scope| {
            let spawn =
                |(job, &system): (usize, &Contender)| scope.spawn(move || system.measure(job, barrier, arguments));
            for job in systems.iter().enumerate().map(spawn).collect::<Vec<_>>() {
                cells.extend(job.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
            }
            anyhow::Ok(())
        })?;
    }
    print(&cells, arguments.json)?;
    let plot = &arguments.plot;
    stalls_plot::draw(plot, &cells, &arguments.faults, &arguments.lengths)
        .with_context(|| format!("cannot write {}", plot.display()))?;
    eprintln!("The plot is in {}.", plot.display());
    Ok(())
}

fn summarize(trial: &Harm) -> serde_json::Value {
    json!({ "broken_percent": 100.0 * trial.broken as f64 / CONNECTIONS as f64, "gap_ms": trial.gap_ns as f64 / 1e6 })
}

fn print(cells: &[Cell], as_json: bool) -> Result<()> {
    let (mut table, mut rows) = (Table::new(), Vec::new());
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["row", "broken, %", "trials without any", "new: gap, ms", "new: slowest, ms", "new: failed"]);
    for cell in cells {
        let (gap, slowest) = (cell.median_ms(|harm| harm.gap_ns), cell.median_ms(|harm| harm.slowest_ns));
        let harmless = cell.trials.iter().filter(|harm| harm.broken == 0).count();
        let (broken, failed) = (cell.broken_percent(), cell.trials.iter().map(|harm| harm.failed).sum::<usize>());
        table.add_row([
            cell.name(),
            format!("{broken:.0}"),
            format!("{harmless} of {}", cell.trials.len()),
            format!("{gap:.0}"),
            format!("{slowest:.0}"),
            failed.to_string(),
        ]);
        rows.push(json!({
            "name": cell.name(),
            "trials": cell.trials.iter().map(summarize).collect::<Vec<_>>(),
            "broken_percent": broken,
            "gap_ms": gap,
            "slowest_ms": slowest,
            "failed": failed,
        }));
    }
    eprintln!("{table}");
    if as_json {
        writeln!(std::io::stdout(), "{}", json!({ "rows": rows }))?;
    }
    Ok(())
}
