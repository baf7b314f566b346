//! `pair`: two machines without an arbiter, which switch each other off by IPMI, beside Pacemaker with the same controllers.

use std::{fs, io::Write, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    burn::Burners,
    gates,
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

const LIMIT: Duration = Duration::from_secs(90);
/// Both systems try their devices when they start, which a fence would wait for.
const SETTLE: Duration = Duration::from_secs(3);
/// So long the other node must have answered alone.
const SERVED: Nanos = 20 * MILLISECOND;
const BURNERS: usize = 8;

/// Options of `pair`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of owner failures per system.
    #[arg(long, default_value_t = 10)]
    trials: u32,
    /// Seconds to run a healthy Baton pair alongside eight busy loops, to detect false fencing.
    #[arg(long, default_value_t = 600)]
    load_seconds: u64,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Makes a system whose nodes are switched by these controllers.
type Make = fn(&Lab, &[Bmc]) -> Result<Box<dyn System>>;

/// A pair that serves.
struct Site {
    // They end before their lab.
    bmcs: Vec<Bmc>,
    scene: Scene,
    owner: usize,
}

impl Site {
    fn new(make: Make) -> Result<Self> {
        let lab = Lab::new(Spec { arbiter: false, back_ends: 1, ..Spec::usual("pair") })?;
        let bmcs = lab.nodes.iter().zip(0..).map(|(node, n)| Bmc::start(lab.home(), &lab.back_ends[0], &node.name, n));
        let bmcs = bmcs.collect::<Result<Vec<_>>>()?;
        let system = make(&lab, &bmcs)?;
        let mut scene = Scene::around(lab, system, MILLISECOND)?;
        let owner = scene.steady(LIMIT)?;
        thread::sleep(SETTLE);
        Ok(Self { bmcs, scene, owner })
    }

    /// A node falls silent on all networks at one instant, as without power.
    fn kill(&mut self, node: usize) -> Result<()> {
        let lab = &self.scene.lab;
        lab.wires().cut_off(&lab.nodes[node].name, &lab.networks())?;
        self.scene.system.pause(node)
    }

    /// The client's gap when the owner dies.
    fn owner_dies(&mut self) -> Result<Nanos> {
        let from = clock::now();
        self.kill(self.owner)?;
        self.scene.served_by_another(self.owner, SERVED, LIMIT).with_context(|| self.scene.system.logs())?;
        let gap = self.scene.probe.report(from, clock::now()).gap_ns;
        ensure!(self.bmcs[self.owner].cuts() > 0, "the other node is serving, but the owner was not fenced");
        self.scene.system.kill(self.owner)?;
        Ok(gap)
    }

    /// The questions that get no answer when the standby dies.
    fn standby_dies(&mut self) -> Result<u64> {
        let (from, standby) = (clock::now(), 1 - self.owner);
        self.kill(standby)?;
        wait::until(LIMIT, "the standby to be fenced", || Ok(self.bmcs[standby].cuts() > 0))?;
        thread::sleep(SETTLE);
        self.scene.system.kill(standby)?;
        Ok(self.scene.probe.report(from, clock::now() - 100 * MILLISECOND).lost)
    }

    /// The fences while nothing fails and the processors are saturated, and the machine's longest stall.
    fn under_load(&self, lasts: Duration) -> Result<(usize, Nanos)> {
        let (lab, from) = (&self.scene.lab, clock::now());
        let _burners = Burners::start(lab.home(), &lab.client()?.ns, BURNERS)?;
        thread::sleep(lasts);
        Ok((self.bmcs.iter().map(Bmc::cuts).sum(), self.scene.stall.worst(from, clock::now())))
    }
}

fn baton(lab: &Lab, bmcs: &[Bmc]) -> Result<Box<dyn System>> {
    // Only Baton needs a gateway. With one that forwards nothing, Pacemaker takes minutes to start.
    lab.add_gateway()?;
    let password = lab.home().path().join("password");
    fs::write(&password, PASSWORD)?;
    let sections = lab.nodes.iter().zip(bmcs).map(|(node, bmc)| {
        format!("\n[[fence_device]]\nname = \"ipmi-{0}\"\nnodes = [\"{0}\"]\n{1}", node.name, bmc.device(&password))
    });
    Ok(Box::new(Baton::new(Profile::named("default")?, gates::INSPECT).two_nodes_with(sections.collect())))
}

fn pacemaker(lab: &Lab, bmcs: &[Bmc]) -> Result<Box<dyn System>> {
    Ok(Box::new(Pacemaker::new(Method::Move).fenced_by(lab, bmcs)))
}

/// How long Baton's fence took, from the call of the agent to the proof, by its log.
fn fence_ns(log: &str) -> Option<Nanos> {
    let field = |event: &str, key: &str| Some(log.lines().find(|line| line.contains(event))?.split_once(key)?.1);
    // The second wording is that of agents older than 0.2.0.
    let rest = field("powered off and confirmed off", "duration=").or_else(|| field("and seen to be off", "took="))?;
    let took = rest.split_whitespace().next()?.strip_suffix('s')?;
    let (number, unit) = took.strip_suffix('m').map_or((took, 1e9), |number| (number, 1e6));
    Some((number.parse::<f64>().ok()? * unit) as Nanos)
}

/// The verb.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _one = Exclusive::take()?;
    let [mut gaps, mut fences, mut rests, mut peers] = [const { Vec::new() }; 4];
    for trial in 1..=arguments.trials {
        eprintln!("trial {trial} of {}", arguments.trials);
        peers.push(Site::new(pacemaker)?.owner_dies()?);
        let mut site = Site::new(baton)?;
        let gap = site.owner_dies()?;
        let log = site.scene.system.process(1 - site.owner).context("the new owner has no agent")?.output();
        let fence = fence_ns(&log).with_context(|| format!("the agent log has no fencing duration:\n{log}"))?;
        gaps.push(gap);
        fences.push(fence);
        rests.push(gap.saturating_sub(fence));
    }
    let lost = Site::new(baton)?.standby_dies()?;
    eprintln!("{BURNERS} busy loops for {} s", arguments.load_seconds);
    let (false_fences, stall) = Site::new(baton)?.under_load(Duration::from_secs(arguments.load_seconds))?;

    let ms = |ns: Nanos| ns as f64 / 1e6;
    let mut table = Table::new();
    table.load_preset(UTF8_FULL_CONDENSED).set_header(["owner failure, ms", "median", "min", "max", "target"]);
    let mut rows = Vec::new();
    for (name, values, target) in [
        ("baton: gap", &gaps, ""),
        ("baton: the fence", &fences, ""),
        ("baton: gap without the fence", &rests, "≤ 1400"),
        ("pacemaker: gap", &peers, ""),
    ] {
        let [median, min, max] = [median(values), quantile(values, 0.0), quantile(values, 1.0)].map(ms);
        table.add_row([name, &format!("{median:.0}"), &format!("{min:.0}"), &format!("{max:.0}"), target]);
        rows.push(json!({ "name": name, "median_ms": median, "min_ms": min, "max_ms": max }));
    }
    eprintln!("{table}\nstandby failure: {lost} probes lost (target 0)");
    eprintln!("under load: {false_fences} false fencing actions (target 0); worst stall {:.1} ms", ms(stall));
    if arguments.json {
        let all = json!({ "rows": rows, "standby_dies_lost": lost, "false_fences": false_fences });
        writeln!(std::io::stdout(), "{all}")?;
    }
    Ok(())
}
