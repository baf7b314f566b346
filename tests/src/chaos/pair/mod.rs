//! Runs a schedule of faults on a network pair.

pub mod schedule;

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_types::{ids::Nanos, time::nanos};

use self::schedule::{Episode, Kind, Network, Role, schedule};
use super::run::Plan;
use crate::{
    baton::{Baton, Profile},
    faults::NetworkFaults,
    lock::Exclusive,
    safety::Claimants,
    scene::Scene,
    topology::{CLIENT_NETWORK, Lab, Spec, VIP4},
};

const PROBE_INTERVAL: Nanos = 5_000_000;
const STEADY_TIMEOUT: Duration = Duration::from_secs(60);
/// One of two nodes that serve gives way within this time of any contact.
pub const YIELDING_TIME: Duration = Duration::from_secs(1);

/// Checks that a network pair has two owners only in a named risk, and is whole again after each episode. Returns the
/// number of episodes.
pub fn run_chaos(plan: Plan) -> Result<usize> {
    let _lock = Exclusive::take()?;
    let (seed, network) = (plan.seed, Network::of(plan.seed));
    let mut scene = baton_pair(network)?;
    let (began, mut passed) = (Instant::now(), 0);
    let episodes = schedule(seed).zip(1..).skip(plan.from.saturating_sub(1)).take(plan.steps);
    for (episode, number) in episodes.take_while(|_| began.elapsed() < plan.time) {
        let outage = run(&mut scene, network, &episode).with_context(|| {
            format!(
                "episode {number} has failed: {episode:?}\n\
                 to reproduce: cargo xtask chaos --pair --seed {seed} --from {number} --steps 1"
            )
        })?;
        eprintln!("{number}: {episode:?}: {outage:.2?}");
        passed += 1;
    }
    Ok(passed)
}

fn baton_pair(network: Network) -> Result<Scene> {
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard("chaos-pair") })?.with_gateway()?;
    build_network(&builder.lab, network)?;
    let agents = Baton::new(Profile::named("default")?).network_pair().with_drain_timeout(1);
    builder.probe_every(PROBE_INTERVAL).start(Box::new(agents))
}

pub fn build_network(lab: &Lab, network: Network) -> Result<()> {
    match network {
        Network::Switched => {}
        Network::DistributedGateway => lab.network_faults().distribute_gateway(lab.gateway()?),
        Network::NoFlooding => lab.network_faults().stop_flooding()?,
    }
    Ok(())
}

/// Returns the time for which the client was not served.
fn run(scene: &mut Scene, network: Network, episode: &Episode) -> Result<Duration> {
    // A node that resumes an old epoch has a tenure that spans its absence, so the wire is the evidence.
    scene.claimants = Claimants::Any;
    let owner = scene.wait_until_steady(STEADY_TIMEOUT)?;
    let began = clock::now();
    for instant in episode.instants() {
        thread::sleep(Duration::from_nanos((began + nanos(instant)).saturating_sub(clock::now())));
        advance(scene, episode, owner, instant)?;
    }
    scene.wait_until_steady(STEADY_TIMEOUT)?;
    let ended = clock::now() - 4 * PROBE_INTERVAL;
    let overlap = scene.overlap(began, ended)?;
    let allowed = if episode.has_named_risk(network) { nanos(YIELDING_TIME) } else { 0 };
    ensure!(overlap.wire_ns <= allowed, "two nodes have answered: {overlap:?}\n{}", scene.system.logs());
    Ok(Duration::from_nanos(scene.probe.report(began, ended).lost * PROBE_INTERVAL))
}

/// Adds the network faults that an episode has at an instant.
pub fn drop_frames(
    faults: &NetworkFaults,
    lab: &Lab,
    episode: &Episode,
    owner: usize,
    instant: Duration,
) -> Result<()> {
    for fault in episode.0.iter().filter(|fault| fault.router_outage().contains(&instant)) {
        faults.silence_gateway(lab)?;
        if fault.kind != Kind::Gateway {
            faults.cut_off(&lab.client()?.name, &[CLIENT_NETWORK])?;
        }
    }
    let mut active = episode.0.iter().filter(|fault| fault.time.contains(&instant));
    active.try_for_each(|fault| match fault.kind {
        Kind::PowerCut(role) | Kind::CutOff(role) | Kind::Pause(role) | Kind::Switch(role) => {
            faults.cut_off(&lab.nodes[role.node(owner)].name, &lab.networks())
        }
        Kind::Backplane => faults.cut_off(&lab.nodes[0].name, &lab.backplanes()),
        Kind::Filter => faults.pass_only_arp(&lab.nodes[0].name, &lab.nodes[1].name, &lab.networks()),
        Kind::Crash(_) | Kind::Gateway => Ok(()),
    })
}

/// Begins and ends the faults of one instant.
fn advance(scene: &mut Scene, episode: &Episode, owner: usize, instant: Duration) -> Result<()> {
    let node = |role: Role| role.node(owner);
    let ending = || episode.0.iter().filter(|fault| fault.time.end == instant).map(|fault| fault.kind);
    for kind in ending() {
        if let Kind::PowerCut(role) = kind {
            lose_memory(scene, node(role))?;
        }
    }
    let lab = &scene.lab;
    lab.network_faults().replace(|faults| drop_frames(faults, lab, episode, owner, instant))?;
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
