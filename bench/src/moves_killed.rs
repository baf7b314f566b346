//! Kills HAProxy on the owner, and measures the time until the other node responds on a new
//! connection and the errors that clients see.

use std::{thread, time::Duration};

use anyhow::{Context, Result};
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    load::{
        Proxied, at_vips,
        http::{self, Load},
        proxy,
        record::Kind,
    },
    realtime, records,
    scene::Scene,
    topology::{Lab, Spec},
    wait,
};
use baton_telemetry::record::PhaseName;
use rustix::process::{Signal, kill_process};

use crate::{
    moves::first_lines,
    moves_report::{KillSample, KilledRow},
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check for the other node's first response. Responses carry their own timestamps, so
/// this does not limit the resolution.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long clients are observed after the kill.
const OBSERVATION_TIME: Duration = Duration::from_secs(6);
/// The phases to print for each kill, with the time at which any node first reached them.
const PHASES: [(PhaseName, &str); 7] = [
    (PhaseName::ResourceFailed, "detected"),
    (PhaseName::GateClosed, "gate closed"),
    (PhaseName::Released, "released"),
    (PhaseName::Committed, "committed"),
    (PhaseName::GateOpen, "gate open"),
    (PhaseName::Announced, "gratuitous ARP sent"),
    (PhaseName::FirstPacket, "first packet"),
];
/// The connection rate of the client that detects the first response. It sets the resolution.
const DENSE_CONNECTIONS_PER_SECOND: u32 = 1_000;

/// Kills HAProxy on the current owner `trials` times, in one cluster.
pub fn trials(profile: &Profile, trials: u32, kept: usize, new: u32) -> Result<KilledRow> {
    // Raise the restart limit, so that the repeated kills do not mark HAProxy as failed.
    let agents = Baton::new(profile.clone()).with_haproxy("restarts = 1000\nrestart_window = \"10s\"");
    let mut scene = Scene::builder(Spec::standard("killed"))?.with_load(Proxied::BySystem).start(Box::new(agents))?;
    let mut row = KilledRow { connections: kept, killed: Vec::new(), failed: 0 };
    for trial in 1..=trials {
        match run_trial(&mut scene, kept, new) {
            Ok(killed) => {
                let ms = killed.took_ns as f64 / 1e6;
                eprintln!(
                    "HAProxy killed, {trial} of {trials}: the other node responded after {ms:.1} ms; {}",
                    killed.report
                );
                row.killed.push(killed);
            }
            Err(error) => {
                eprintln!("HAProxy killed, {trial} of {trials}: failed: {}", first_lines(&error));
                row.failed += 1;
            }
        }
    }
    Ok(row)
}

fn run_trial(scene: &mut Scene, kept: usize, new: u32) -> Result<KillSample> {
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let client = scene.client()?;
    let usual = http::Spec::standard(at_vips(proxy::PORT)[0]);
    let spec = http::Spec { persistent: kept, new_per_second: new, ..usual.clone() };
    let load = Load::start(&client, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    let ramp = Duration::from_millis(100);
    let dense = Load::start(
        &client,
        http::Spec { persistent: 0, new_per_second: DENSE_CONNECTIONS_PER_SECOND, ramp, ..usual },
    )?;
    thread::sleep(Duration::from_secs(1));
    let worker = proxy::worker(&scene.lab, &scene.lab.nodes[owner])?;
    realtime::reset_priority(worker)?;
    let killed = clock::now();
    kill_process(worker, Signal::KILL).context("cannot kill HAProxy")?;
    let first = wait::until_some(TIMEOUT, "the other node to answer", || {
        thread::sleep(POLL_INTERVAL);
        Ok(dense.first_response(killed, Kind::New, 1 - owner))
    })?;
    drop(dense);
    thread::sleep(OBSERVATION_TIME);
    let report = load.report(killed, clock::now())?;
    eprintln!("after the kill, in ms: {}", format_phases(&scene.lab, killed));
    // Without a cleanup, the node that released the group would refuse it for 30 s.
    let arbiter = scene.lab.arbiter.as_ref().context("the lab has no arbiter")?;
    Baton::command(&scene.lab, arbiter, &["group", "cleanup", GROUP])?;
    Ok(KillSample { took_ns: first.saturating_sub(killed), report })
}

/// Formats the phases that the agents recorded after the kill. They share the benchmark's clock.
fn format_phases(lab: &Lab, killed: Nanos) -> String {
    let records = records::of_all(lab);
    let formatted: Vec<String> = PHASES
        .iter()
        .filter_map(|(name, label)| {
            let instants = records.iter().flat_map(|r| &r.phases).filter(|p| p.phase == *name && p.at_ns >= killed);
            let first = instants.map(|p| p.at_ns).min()?;
            Some(format!("{label} {:.1}", (first - killed) as f64 / 1e6))
        })
        .collect();
    formatted.join(", ")
}
