//! `takeover`: the phases between the failover decision and the client's first response, with one
//! VIP and with a thousand.
//!
//! The timestamps come from the flight recorder, the gate and the client's kernel. The regular
//! probe's interval of 1 ms is too coarse, so a denser probe runs during the takeover.

use std::{fmt, net::IpAddr, thread, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    probe::Probe,
    realtime, records,
    scene::Scene,
    system,
    topology::{Spec, VIP4},
    trial::{Fault, TrialOptions},
    wait,
};
use rand::{RngExt, rngs::SmallRng, seq::SliceRandom};

use crate::{
    takeover_report::{self, Cells, Sample},
    timeline::{Span, Timeline},
};

/// The interval of the regular probe, which detects when the cluster is steady.
const PROBE_INTERVAL_NS: Nanos = 1_000_000;
/// The interval of the dense probe.
const DENSE_INTERVAL_NS: Nanos = 100_000;
/// How long another node must be the only one to respond before it counts as the new owner.
const SERVED_NS: Nanos = 20_000_000;
/// The flight recorder publishes a record at most 2 s after the change of owner.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `takeover`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of trials per fault with one VIP.
    #[arg(long, default_value_t = 30)]
    trials: u32,
    /// Number of trials per fault with many VIPs.
    #[arg(long, default_value_t = 10)]
    many_trials: u32,
    /// Number of IPv4 VIPs in the group for the trials with many VIPs.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(2..=4_096))]
    many: u16,
    /// Faults to inject with one VIP.
    #[arg(long, value_delimiter = ',', default_values = ["cut-off", "sigkill", "move"])]
    faults: Vec<Fault>,
    /// Faults to inject with many VIPs.
    #[arg(long, value_delimiter = ',', default_values = ["sigkill", "move"])]
    many_faults: Vec<Fault>,
    /// Timing profile: default, quick or fast.
    #[arg(long, default_value = "quick")]
    profile: String,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// The parameters of a row in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    /// The number of VIPs in the group.
    pub vips: u16,
    /// The fault that causes the failover.
    pub fault: Fault,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} VIPs", self.fault.name(), self.vips)
    }
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let profile = Profile::named(&arguments.profile)?;
    let mut cells = Cells::new();
    run_rows(1, &arguments.faults, arguments.trials, &profile, &mut cells)?;
    run_rows(arguments.many, &arguments.many_faults, arguments.many_trials, &profile, &mut cells)?;
    takeover_report::print_table(&cells);
    if arguments.json {
        takeover_report::print_json(&arguments.profile, &cells)?;
    }
    let trials: usize = cells.values().map(|cell| cell.samples.len()).sum();
    ensure!(trials > 0, "no trial produced a result; see the errors above");
    Ok(())
}

/// Runs all trials with `vips` VIPs, interleaving the faults. The cluster is reused as long as it
/// recovers.
fn run_rows(vips: u16, faults: &[Fault], trials: u32, profile: &Profile, cells: &mut Cells) -> Result<()> {
    let mut scene: Option<Scene> = None;
    let mut random = rand::make_rng::<SmallRng>();
    for round in 1..=trials {
        let mut faults = faults.to_vec();
        faults.shuffle(&mut random);
        for fault in faults {
            let row = Row { vips, fault };
            let cell = cells.entry(row).or_default();
            let stage = match &mut scene {
                Some(stage) => stage,
                None => {
                    let baton = Baton::new(profile.clone()).with_vips(addresses(vips));
                    let stage = scene.insert(
                        Scene::builder(Spec::standard("takeover"))?
                            .probe_every(PROBE_INTERVAL_NS)
                            .start(Box::new(baton))?,
                    );
                    // This benchmark does not use the address events.
                    stage.addresses.stop();
                    stage
                }
            };
            match trial(stage, fault, &mut random) {
                Ok(sample) => {
                    eprintln!("round {round} of {trials}: {row}: {}", takeover_report::line(&sample));
                    cell.samples.push(sample);
                }
                Err(error) => {
                    // The error may contain whole logs, so print only the first lines.
                    let lines: Vec<_> = error.chain().map(|e| first_two_lines(&e.to_string())).collect();
                    eprintln!("round {round} of {trials}: {row}: failed: {}", lines.join(": "));
                    cell.failed += 1;
                    scene = None;
                }
            }
        }
    }
    Ok(())
}

/// Joins the first two lines. `baton` prints what it is about to do before it prints an error.
fn first_two_lines(text: &str) -> String {
    text.lines().take(2).collect::<Vec<_>>().join("; ")
}

/// Returns `count` addresses: the lab's VIP, followed by addresses from the benchmarking range of
/// RFC 2544.
fn addresses(count: u16) -> Vec<IpAddr> {
    let extra = (1..count).map(|n| {
        let [high, low] = n.to_be_bytes();
        IpAddr::from([198, 18, high, low])
    });
    std::iter::once(IpAddr::from(VIP4)).chain(extra).collect()
}

/// Measures one takeover and repairs the cluster.
fn trial(scene: &mut Scene, fault: Fault, random: &mut SmallRng) -> Result<Sample> {
    let limit = TrialOptions::default().steady_timeout;
    let before = scene.wait_until_steady(limit)?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    // This probe uses half a CPU, so it runs at a lower priority than the agents. Any delay of the
    // probe counts against them.
    let dense = Probe::with_priority(&scene.lab.client()?.ns, VIP4.into(), DENSE_INTERVAL_NS, realtime::LOAD)?;
    wait::until(limit, "a response to the high-frequency probe", || Ok(dense.first_response(0).is_some()))?;
    thread::sleep(scene.system.period().mul_f64(random.random_range(0.0..2.0)));

    let start = clock::now();
    fault.apply(scene, before).with_context(|| format!("cannot inject fault `{}`", fault.name()))?;
    let after = scene.wait_for_other_owner(before, SERVED_NS, scene.system.failover_timeout())?;
    let answered = dense.first_response_from_other(start, before);
    drop(dense);
    let name = scene.lab.nodes[after].name.clone();
    let found = wait::until_some(RECORD_TIMEOUT, "the failover record", || {
        let records = records::of_all(&scene.lab);
        let newest = records.iter().filter(|r| r.epoch > epoch && r.to.as_deref() == Some(name.as_str()));
        let newest = newest.map(|r| r.epoch).max();
        Ok(newest.and_then(|epoch| Timeline::from_records(&records, epoch, &name, answered)))
    });
    let stall_ns = found.as_ref().map_or(0, |timeline| scene.stall.worst(timeline.decided, timeline.end()));
    let limit_ns = system::stall_limit_ns(scene.system.as_ref());
    fault.repair(scene, before)?;
    // In a switchover, the old owner responds until the new one does, so no client waits for the
    // first response.
    let timeline = if fault == Fault::Move { found?.without_clients() } else { found? };
    if timeline.since_decision(Span::Announced).is_none() {
        bail!("the failover record has no gratuitous ARP phase");
    }
    Ok(Sample { timeline, stall_ns, stall_free: stall_ns <= limit_ns })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn error_is_shortened_to_one_line() {
        assert_eq!(first_two_lines("move failed: note\nerror: why\nlog"), "move failed: note; error: why");
        assert_eq!(first_two_lines("gone"), "gone");
    }

    #[test]
    fn addresses_are_unique_and_include_the_probed_vip() {
        let all = addresses(4_096);
        assert_eq!((all.len(), all[0]), (4_096, IpAddr::from(VIP4)));
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 4_096);
        assert_eq!(all[256], IpAddr::from([198, 18, 1, 0]));
        assert_eq!(addresses(1), [IpAddr::from(VIP4)]);
    }
}
