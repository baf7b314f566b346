//! `evacuate`: how the time of `baton standby` grows with the number of groups.

use std::{
    io::Write as _,
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    many_groups,
    scene::Scene,
    topology::Spec,
};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use serde_json::json;

use crate::stats::{median, quantile};

const TIMEOUT: Duration = Duration::from_secs(90);
const PROBE_INTERVAL_NS: u64 = 10_000_000;
const GROUPS: [usize; 3] = [64, 128, 256];
const VIPS_PER_GROUP: usize = 16;
/// The pause after a move, in which the previous owner drains and removes its addresses.
const DRAIN: Duration = Duration::from_secs(6);

/// Options of `evacuate`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of evacuations for each size.
    #[arg(long, default_value_t = 5)]
    trials: usize,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Returns the time from the command until the other node has all VIPs, in nanoseconds, for each
/// trial.
fn measure(groups: usize, trials: usize) -> Result<Vec<u64>> {
    let vips = groups * VIPS_PER_GROUP;
    let baton = many_groups::configure(Baton::new(Profile::adaptive()), groups, vips);
    let mut scene =
        Scene::builder(Spec::standard("evacuate"))?.probe_every(PROBE_INTERVAL_NS).start(Box::new(baton))?;
    scene.wait_until_steady(TIMEOUT)?;
    let mut times = Vec::new();
    for trial in 0..=trials {
        let (from, to) = (&scene.lab.nodes[trial % 2], &scene.lab.nodes[1 - trial % 2]);
        Baton::command(&scene.lab, to, &["online", &to.name])?;
        thread::sleep(DRAIN);
        let began = Instant::now();
        Baton::command(&scene.lab, from, &["standby", "--no-wait", &from.name])?;
        many_groups::wait_for_all(to, vips, TIMEOUT)?;
        // The first round only gathers all groups on one node.
        times.extend((trial > 0).then_some(u64::try_from(began.elapsed().as_nanos())?));
    }
    Ok(times)
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(["groups", "VIPs", "median, ms", "max, ms", "per group, ms"]);
    let mut rows = Vec::new();
    for groups in GROUPS {
        let times = measure(groups, arguments.trials)?;
        let [median, max] = [median(&times), quantile(&times, 1.0)].map(|ns| ns as f64 / 1e6);
        let (vips, each) = (groups * VIPS_PER_GROUP, median / groups as f64);
        table.add_row([
            format!("{groups}"),
            format!("{vips}"),
            format!("{median:.0}"),
            format!("{max:.0}"),
            format!("{each:.1}"),
        ]);
        rows.push(json!({ "groups": groups, "vips": vips, "trials": times.len(), "median_ms": median, "max_ms": max }));
    }
    eprintln!("{table}\ntarget: 256 groups take at most 6 times as long as 64, in the worst trial");
    if arguments.json {
        writeln!(std::io::stdout(), "{}", json!({ "rows": rows }))?;
    }
    Ok(())
}
