//! Interrupts the owner for a while, and counts the harm to TCP clients.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use anyhow::Result;
use baton_host::clock;
use baton_types::ids::Nanos;

use crate::{
    load::{at_vips, idle::IdleConnections, session::HttpSession},
    netns::NetNs,
    pause::PausedMachine,
    scene::Scene,
    topology::CLIENT_NETWORK,
};

/// The connections over each address family that send constantly, and those that are silent.
const BUSY: usize = 3;
const IDLE: usize = 5;
/// The number of established connections in a trial.
pub const CONNECTIONS: usize = 2 * (BUSY + IDLE);
/// The interval of the busy connections' requests, and of new connections.
const PERIOD: Duration = Duration::from_millis(10);
/// How long the clients run before and after the fault.
const MARGIN: Duration = Duration::from_millis(300);
/// A connection that has no response for this long counts as broken.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a fault without an end is watched. Every system has failed over by then.
const FOREVER: Duration = Duration::from_secs(6);
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Interruption {
    /// The owner's whole machine is paused.
    Pause,
    /// The owner's backplane ports pass nothing.
    Backplane,
    /// The owner's client-facing link loses its carrier.
    ClientLink,
}

/// What the clients have noticed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Harm {
    /// How many of the [`CONNECTIONS`] no longer work.
    pub broken: usize,
    /// The longest time in which no new connection was served.
    pub gap_ns: Nanos,
    /// The longest wait of a new connection that was served. A lost SYN costs 1 s.
    pub slowest_ns: Nanos,
    /// The number of new connections that were not served.
    pub failed: usize,
}

impl Interruption {
    /// Interrupts the owner for `length`, or with `None` until the harm has been counted.
    pub fn run(self, scene: &mut Scene, port: u16, length: Option<Duration>) -> Result<Harm> {
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (machine, mut paused) = (scene.lab.nodes[owner].clone(), None);
        let repair = |scene: &Scene, paused: Option<PausedMachine>| match paused {
            Some(paused) => paused.resume(&scene.lab),
            None => scene.lab.network_faults().heal(),
        };
        let harm = measure(scene, port, |scene| {
            let faults = scene.lab.network_faults();
            match self {
                Self::Pause => paused = Some(PausedMachine::new(&scene.lab, &machine)?),
                Self::Backplane => faults.cut_off(&machine.name, &scene.lab.backplanes())?,
                Self::ClientLink => faults.link_down(&machine.name, CLIENT_NETWORK)?,
            }
            thread::sleep(length.unwrap_or(FOREVER));
            if length.is_some() { repair(scene, paused.take()) } else { Ok(()) }
        });
        repair(scene, paused)?;
        harm
    }
}

/// Runs `fault` while clients use `port` of the VIPs. The idle connections are tried last, once the
/// busy and the new ones have had their responses.
pub fn measure(scene: &mut Scene, port: u16, fault: impl FnOnce(&mut Scene) -> Result<()>) -> Result<Harm> {
    let (client, stop) = (scene.client()?, AtomicBool::new(false));
    let open = |count: usize| -> Result<Vec<IdleConnections>> {
        let targets = at_vips(port).repeat(count).into_iter();
        let all = targets.map(|target| IdleConnections::open(&client, target, 1)).collect::<Result<Vec<_>>>()?;
        all.iter().try_for_each(|connection| connection.set_timeout(PATIENCE))?;
        Ok(all)
    };
    let (mut busy, mut idle) = (open(BUSY)?, open(IDLE)?);
    thread::scope(|scope| {
        let busy: Vec<_> = busy.iter_mut().map(|connection| scope.spawn(|| works_until(&stop, connection))).collect();
        let newcomers = scope.spawn(|| connect_until(&stop, &client, port));
        thread::sleep(MARGIN);
        let outcome = fault(scene);
        thread::sleep(MARGIN);
        stop.store(true, Relaxed);
        let (broken, harm) = (count_broken(busy), newcomers.join());
        let harm = harm.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let idle = idle.iter_mut().map(|connection| scope.spawn(|| works_until(&stop, connection))).collect();
        outcome.map(|()| Harm { broken: broken + count_broken(idle), ..harm })
    })
}

fn count_broken(clients: Vec<thread::ScopedJoinHandle<'_, bool>>) -> usize {
    clients.into_iter().map(|client| usize::from(!client.join().unwrap_or(false))).sum()
}

/// Sends at least one request, and returns whether all had a response.
fn works_until(stop: &AtomicBool, connection: &mut IdleConnections) -> bool {
    while connection.exchange("ping").is_empty() {
        if stop.load(Relaxed) {
            return true;
        }
        thread::sleep(PERIOD);
    }
    false
}

fn connect_until(stop: &AtomicBool, client: &NetNs, port: u16) -> Harm {
    let attempt = || -> Result<(Nanos, Nanos)> {
        let began = clock::now();
        HttpSession::open(client, at_vips(port)[0])?.request()?;
        Ok((began, clock::now()))
    };
    thread::scope(|scope| {
        let mut attempts = Vec::new();
        while !stop.load(Relaxed) {
            attempts.push(scope.spawn(attempt));
            thread::sleep(PERIOD);
        }
        let (count, stopped_at) = (attempts.len(), clock::now());
        let served: Vec<_> = attempts.into_iter().filter_map(|attempt| attempt.join().ok()?.ok()).collect();
        let mut times: Vec<Nanos> = served.iter().map(|(_, at)| *at).collect();
        times.sort_unstable();
        // The last attempts only show when a gap has ended that was open at the stop.
        let last = served.last().map_or(stopped_at, |(began, _)| *began);
        let gaps = times.windows(2).filter(|pair| pair[0] < last).map(|pair| pair[1] - pair[0]);
        Harm {
            broken: 0,
            gap_ns: gaps.max().unwrap_or(0).max(stopped_at.saturating_sub(last)),
            slowest_ns: served.iter().map(|(began, at)| at - began).max().unwrap_or(0),
            failed: count - served.len(),
        }
    })
}
