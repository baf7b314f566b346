//! `pair`: failover between two nodes that have no arbiter and fence each other over IPMI, compared
//! with Pacemaker using the same BMCs.

use std::{fs, io::Write, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    burn::Burners,
    ipmi::{Bmc, PASSWORD},
    lock::Exclusive,
    pacemaker::{Method, Pacemaker},
    scene::Scene,
    system::System,
    topology::{Lab, Spec},
    wait,
};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use serde_json::json;

use crate::stats::{median, quantile};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Both systems test their fence devices at startup, which would delay an early fencing action.
const SETTLE: Duration = Duration::from_secs(3);
/// How long the other node must be the only one to respond before it counts as the owner.
const SERVED: Nanos = 20 * MILLISECOND;
const BURNERS: usize = 8;

/// Options of `pair`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of owner failures per system.
    #[arg(long, default_value_t = 10)]
    trials: u32,
    /// Seconds to run a healthy Baton pair alongside eight busy loops, to detect false fencing; 0 skips this test.
    #[arg(long, default_value_t = 600)]
    load_seconds: u64,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Creates a system whose nodes are fenced through the given BMCs.
type SystemFactory = fn(&Lab, &[Bmc]) -> Result<Box<dyn System>>;

/// A running two-node cluster and its BMCs.
struct FencedPair {
    // Declared first, so that the BMCs are dropped before their lab.
    bmcs: Vec<Bmc>,
    scene: Scene,
    owner: usize,
}

impl FencedPair {
    fn new(factory: SystemFactory) -> Result<Self> {
        let builder = Scene::builder(Spec { arbiter: false, backends: 1, ..Spec::standard("pair") })?;
        let lab = &builder.lab;
        let bmcs = lab.nodes.iter().zip(0..).map(|(node, n)| Bmc::start(lab.dir(), &lab.backends[0], &node.name, n));
        let bmcs = bmcs.collect::<Result<Vec<_>>>()?;
        let system = factory(lab, &bmcs)?;
        let mut scene = builder.start(system)?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        thread::sleep(SETTLE);
        Ok(Self { bmcs, scene, owner })
    }

    /// Simulates a power failure by cutting a node off all networks at the same instant.
    fn kill(&mut self, node: usize) -> Result<()> {
        let lab = &self.scene.lab;
        lab.network_faults().cut_off(&lab.nodes[node].name, &lab.networks())?;
        self.scene.system.pause(node)
    }

    /// Kills the owner and returns the client's downtime.
    fn measure_owner_failure(&mut self) -> Result<Nanos> {
        let from = clock::now();
        self.kill(self.owner)?;
        self.scene.wait_for_other_owner(self.owner, SERVED, TIMEOUT).with_context(|| self.scene.system.logs())?;
        let gap = self.scene.probe.report(from, clock::now()).gap_ns;
        ensure!(self.bmcs[self.owner].power_off_count() > 0, "the other node is serving, but the owner was not fenced");
        self.scene.system.kill(self.owner)?;
        Ok(gap)
    }

    /// Kills the standby and returns the number of lost probes.
    fn measure_standby_failure(&mut self) -> Result<u64> {
        let (from, standby) = (clock::now(), 1 - self.owner);
        self.kill(standby)?;
        wait::until(TIMEOUT, "the standby to be fenced", || Ok(self.bmcs[standby].power_off_count() > 0))?;
        thread::sleep(SETTLE);
        self.scene.system.kill(standby)?;
        Ok(self.scene.probe.report(from, clock::now() - 100 * MILLISECOND).lost)
    }

    /// Saturates the CPUs without injecting a fault. Returns the number of fencing actions and the
    /// longest stall of the test machine.
    fn under_load(&self, duration: Duration) -> Result<(usize, Nanos)> {
        let (lab, from) = (&self.scene.lab, clock::now());
        let _burners = Burners::start(lab.dir(), &lab.client()?.ns, BURNERS)?;
        thread::sleep(duration);
        Ok((self.bmcs.iter().map(Bmc::power_off_count).sum(), self.scene.stall.worst(from, clock::now())))
    }
}

fn baton(lab: &Lab, bmcs: &[Bmc]) -> Result<Box<dyn System>> {
    // Only Baton needs a gateway. With one that forwards nothing, Pacemaker takes minutes to start.
    lab.add_gateway()?;
    let password = lab.dir().path().join("password");
    fs::write(&password, PASSWORD)?;
    let sections = lab.nodes.iter().zip(bmcs).map(|(node, bmc)| {
        format!(
            "\n[[fence_device]]\nname = \"ipmi-{0}\"\nnodes = [\"{0}\"]\n{1}",
            node.name,
            bmc.fence_device_config(&password)
        )
    });
    Ok(Box::new(Baton::new(Profile::adaptive()).two_nodes_with(sections.collect())))
}

fn pacemaker(lab: &Lab, bmcs: &[Bmc]) -> Result<Box<dyn System>> {
    Ok(Box::new(Pacemaker::new(Method::Move).fenced_by(lab, bmcs)))
}

fn tuned_pacemaker(lab: &Lab, bmcs: &[Bmc]) -> Result<Box<dyn System>> {
    Ok(Box::new(Pacemaker::new(Method::Move).tuned().fenced_by(lab, bmcs)))
}

/// Parses the agent log for the time from calling the fence agent to the confirmed power-off.
fn fence_ns(log: &str) -> Option<Nanos> {
    let field = |event: &str, key: &str| Some(log.lines().find(|line| line.contains(event))?.split_once(key)?.1);
    // The second wording is that of agents older than 0.2.0.
    let rest = field("powered off and confirmed off", "duration=").or_else(|| field("and seen to be off", "took="))?;
    let took = rest.split_whitespace().next()?.strip_suffix('s')?;
    let (number, unit) = took.strip_suffix('m').map_or((took, 1e9), |number| (number, 1e6));
    Some((number.parse::<f64>().ok()? * unit) as Nanos)
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let [mut gaps, mut fences, mut remainders, mut peers, mut tuned_peers] = [const { Vec::new() }; 5];
    for trial in 1..=arguments.trials {
        eprintln!("trial {trial} of {}", arguments.trials);
        peers.push(FencedPair::new(pacemaker)?.measure_owner_failure()?);
        tuned_peers.push(FencedPair::new(tuned_pacemaker)?.measure_owner_failure()?);
        let mut site = FencedPair::new(baton)?;
        let gap = site.measure_owner_failure()?;
        let log = site.scene.system.process(1 - site.owner).context("the new owner has no agent")?.output();
        let fence = fence_ns(&log).with_context(|| format!("the agent log has no fencing duration:\n{log}"))?;
        gaps.push(gap);
        fences.push(fence);
        remainders.push(gap.saturating_sub(fence));
    }
    let lost = FencedPair::new(baton)?.measure_standby_failure()?;
    let mut under_load = None;
    if arguments.load_seconds > 0 {
        eprintln!("{BURNERS} busy loops for {} s", arguments.load_seconds);
        under_load = Some(FencedPair::new(baton)?.under_load(Duration::from_secs(arguments.load_seconds))?);
    }

    let ms = |ns: Nanos| ns as f64 / 1e6;
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(["owner failure, ms", "median", "min", "max", "target"]);
    let mut rows = Vec::new();
    for (name, values, target) in [
        ("baton: gap", &gaps, ""),
        ("baton: the fence", &fences, ""),
        ("baton: gap without the fence", &remainders, "≤ 1400"),
        ("pacemaker: gap", &peers, ""),
        ("tuned pacemaker: gap", &tuned_peers, ""),
    ] {
        let [median, min, max] = [median(values), quantile(values, 0.0), quantile(values, 1.0)].map(ms);
        table.add_row([name, &format!("{median:.0}"), &format!("{min:.0}"), &format!("{max:.0}"), target]);
        rows.push(json!({ "name": name, "trials": values.len(), "median_ms": median, "min_ms": min, "max_ms": max }));
    }
    eprintln!("{table}\nstandby failure: {lost} probes lost (target 0)");
    if let Some((false_fences, stall)) = under_load {
        eprintln!("under load: {false_fences} false fencing actions (target 0); worst stall {:.1} ms", ms(stall));
    }
    if arguments.json {
        let false_fences = under_load.map(|(count, _)| count);
        let all = json!({ "rows": rows, "standby_dies_lost": lost, "false_fences": false_fences });
        writeln!(std::io::stdout(), "{all}")?;
    }
    Ok(())
}
