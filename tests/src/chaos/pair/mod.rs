//! Runs a schedule of faults on a network pair, alone or beside a keepalived pair with its defaults.

mod schedule;

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_host::clock;
use baton_types::{ids::Nanos, time::nanos};

pub use self::schedule::KINDS;
use self::schedule::{Episode, Kind, Network, Role, schedule};
use super::run::Plan;
use crate::{
    baton::{Baton, Profile},
    keepalived::Keepalived,
    lock::Exclusive,
    safety::Claimants,
    scene::Scene,
    topology::{CLIENT_NETWORK, Spec, VIP4},
};

const PROBE_INTERVAL: Nanos = 5_000_000;
const STEADY_TIMEOUT: Duration = Duration::from_secs(60);
/// By how much Baton's outage may exceed keepalived's.
const TOLERANCE: Duration = Duration::from_secs(1);
/// One of two nodes that serve gives way within this time of any contact.
const YIELDING_TIME: Duration = Duration::from_secs(1);

/// What the client has seen in one episode.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    outage: Duration,
    /// Whether two nodes answered before the first repair. keepalived briefly has two after most repairs.
    had_two_owners: bool,
    stalls: Duration,
}

/// Checks that a network pair has two owners only in a named risk, and is whole again after each episode. Returns the
/// number of episodes.
pub fn run_chaos(plan: Plan) -> Result<usize> {
    let _lock = Exclusive::take()?;
    let (seed, network) = (plan.seed, Network::of(plan.seed));
    let mut scene = baton_pair(network)?;
    let (began, mut passed) = (Instant::now(), 0);
    let episodes = schedule(seed).zip(1..).skip(plan.from.saturating_sub(1)).take(plan.steps);
    for (episode, number) in episodes.take_while(|_| began.elapsed() < plan.time) {
        let outcome = run(&mut scene, network, &episode).with_context(|| {
            format!(
                "episode {number} has failed: {episode:?}\n\
                 to reproduce: cargo xtask chaos --pair --seed {seed} --from {number} --steps 1"
            )
        })?;
        eprintln!("{number}: {episode:?}: {:.2?}", outcome.outage);
        passed += 1;
    }
    Ok(passed)
}

/// Also checks that its clients are never without service for much longer than keepalived's.
pub fn run_differential(seed: u64, from: usize, episodes: usize) -> Result<()> {
    let planned: Vec<_> = schedule(seed).zip(1..).skip(from.saturating_sub(1)).take(episodes).collect();
    let network = Network::of(seed);
    let run_all = |scene: &mut Scene| -> Result<Vec<Outcome>> {
        let mut outcomes = Vec::new();
        for (episode, number) in &planned {
            outcomes.push(
                run(scene, network, episode).with_context(|| format!("seed {seed}, episode {number}: {episode:?}"))?,
            );
        }
        Ok(outcomes)
    };
    let (ours, theirs) = thread::scope(|scope| {
        let control = scope.spawn(|| run_all(&mut keepalived_pair(network)?));
        (baton_pair(network).and_then(|mut scene| run_all(&mut scene)), control.join())
    });
    let theirs = theirs.map_err(|_| anyhow!("the run with keepalived panicked"))?.context("with keepalived")?;
    let mut worse = Vec::new();
    for (((episode, number), ours), theirs) in planned.iter().zip(ours?).zip(theirs) {
        let excess = ours.outage.saturating_sub(theirs.outage + TOLERANCE + ours.stalls);
        let verdict = match episode.named_case() {
            _ if excess.is_zero() => "not worse",
            Some(case) if excess <= case.cost => case.name,
            _ if theirs.had_two_owners => "keepalived had two owners",
            _ => {
                worse.push(number);
                "WORSE"
            }
        };
        eprintln!("{number}: {episode:?}: Baton {:.2?}, keepalived {:.2?}: {verdict}", ours.outage, theirs.outage);
    }
    ensure!(worse.is_empty(), "with seed {seed}, Baton was worse than keepalived in the episodes {worse:?}");
    Ok(())
}

fn lab(name: &str, network: Network) -> Result<crate::scene::Builder> {
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard(name) })?.with_gateway()?;
    match network {
        Network::Switched => {}
        Network::DistributedGateway => builder.lab.network_faults().distribute_gateway(builder.lab.gateway()?),
        Network::NoFlooding => builder.lab.network_faults().stop_flooding()?,
    }
    Ok(builder.probe_every(PROBE_INTERVAL))
}

fn baton_pair(network: Network) -> Result<Scene> {
    lab("chaos-pair", network)?
        .start(Box::new(Baton::new(Profile::named("default")?).network_pair().with_drain_timeout(1)))
}

fn keepalived_pair(network: Network) -> Result<Scene> {
    lab("chaos-vrrp", network)?.start(Box::new(Keepalived::default_setting().on_client_network()))
}

fn run(scene: &mut Scene, network: Network, episode: &Episode) -> Result<Outcome> {
    // A node that resumes an old epoch has a tenure that spans its absence, so the wire is the evidence.
    scene.claimants = Claimants::Any;
    let owner = scene.wait_until_steady(STEADY_TIMEOUT)?;
    let changes = episode.0.iter().flat_map(|fault| [fault.time.start, fault.router_outage().end, fault.time.end]);
    let mut instants: Vec<_> = changes.collect();
    instants.sort_unstable();
    instants.dedup();
    let began = clock::now();
    for instant in instants {
        thread::sleep(Duration::from_nanos((began + nanos(instant)).saturating_sub(clock::now())));
        advance(scene, episode, owner, instant)?;
    }
    // keepalived preempts only after its master-down interval.
    thread::sleep(4 * scene.system.period());
    scene.wait_until_steady(STEADY_TIMEOUT)?;
    let ended = clock::now() - 4 * PROBE_INTERVAL;
    if scene.system.lease().is_some() {
        let overlap = scene.overlap(began, ended)?;
        let allowed = if episode.has_named_risk(network) { nanos(YIELDING_TIME) } else { 0 };
        ensure!(overlap.wire_ns <= allowed, "two nodes have answered: {overlap:?}\n{}", scene.system.logs());
    }
    let first_repair = episode.0.iter().map(|fault| fault.time.end).min().unwrap_or_default();
    Ok(Outcome {
        outage: Duration::from_nanos(scene.probe.report(began, ended).lost * PROBE_INTERVAL),
        had_two_owners: scene.overlap(began, began + nanos(first_repair))?.wire_ns > 0,
        stalls: Duration::from_nanos(scene.stall.worst(began, ended)),
    })
}

/// Begins and ends the faults of one instant.
fn advance(scene: &mut Scene, episode: &Episode, owner: usize, instant: Duration) -> Result<()> {
    let node = |role| if role == Role::Owner { owner } else { 1 - owner };
    let ending = || episode.0.iter().filter(|fault| fault.time.end == instant).map(|fault| fault.kind);
    for kind in ending() {
        if let Kind::PowerCut(role) = kind {
            lose_memory(scene, node(role))?;
        }
    }
    let lab = &scene.lab;
    lab.network_faults().replace(|faults| {
        for fault in episode.0.iter().filter(|fault| fault.router_outage().contains(&instant)) {
            faults.silence_gateway(lab)?;
            if fault.kind != Kind::Gateway {
                faults.cut_off(&lab.client()?.name, &[CLIENT_NETWORK])?;
            }
        }
        let mut active = episode.0.iter().filter(|fault| fault.time.contains(&instant));
        active.try_for_each(|fault| match fault.kind {
            Kind::PowerCut(role) | Kind::CutOff(role) | Kind::Pause(role) | Kind::Switch(role) => {
                faults.cut_off(&lab.nodes[node(role)].name, &lab.networks())
            }
            Kind::Backplane => faults.cut_off(&lab.nodes[0].name, &lab.backplanes()),
            Kind::Filter => faults.pass_only_arp(&lab.nodes[0].name, &lab.nodes[1].name, &lab.networks()),
            Kind::Crash(_) | Kind::Gateway => Ok(()),
        })
    })?;
    for kind in ending() {
        match kind {
            Kind::PowerCut(_) | Kind::Crash(_) => scene.system.start(&scene.lab)?,
            Kind::Pause(role) => scene.system.resume(node(role))?,
            _ => {}
        }
    }
    for fault in episode.0.iter().filter(|fault| fault.time.start == instant) {
        match fault.kind {
            // The daemon of a machine that is off stays paused, so that no other repair starts it.
            Kind::PowerCut(role) | Kind::Pause(role) => scene.pause(node(role))?,
            Kind::Crash(role) => scene.system.kill(node(role))?,
            _ => {}
        }
    }
    Ok(())
}

/// Stops both nodes at the same moment, so that neither takes over from the other.
pub fn cut_power_of_both(scene: &mut Scene) -> Result<()> {
    (0..2).try_for_each(|node| scene.system.pause(node))?;
    (0..2).try_for_each(|node| lose_memory(scene, node))
}

/// Ends a node's daemon, and removes what a reboot would.
pub fn lose_memory(scene: &mut Scene, node: usize) -> Result<()> {
    scene.system.kill(node)?;
    let machine = &scene.lab.nodes[node];
    for file in ["may-fence", "tie-breaker.json"] {
        // keepalived has neither.
        fs::remove_file(Baton::dir(&scene.lab, machine).join("run").join(file)).ok();
    }
    machine.ns.ip(&format!("address flush dev front0 to {VIP4}"))
}
