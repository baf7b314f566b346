//! The cost of steering a flow: added latency compared with a backplane round trip, and upload
//! throughput.
//!
//! During a drain, one connection is served by the old owner, so its packets pass through the new
//! owner and the backplane. A second connection is served directly by the new owner. Requests on
//! both are interleaved with round trips over the backplane.

use std::{
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    gates,
    load::{Proxied, at_vips, server, session::HttpSession},
    scene::Scene,
    topology::{Machine, Spec},
};

use crate::stats::{median, quantile};

const TIMEOUT: Duration = Duration::from_secs(60);
const ECHO_PORT: u16 = 7009;
const UPLOAD_BYTES: u64 = 100 << 20;
/// The number of initial rounds that are discarded while caches and TCP windows warm up.
const WARM_UP: usize = 50;

/// The measured times, in nanoseconds.
#[derive(Clone, Debug, Default)]
pub struct Steering {
    /// Requests on the direct connection.
    direct: Vec<Nanos>,
    /// Requests on the steered connection.
    steered: Vec<Nanos>,
    /// UDP round trips between two processes over the backplane.
    backplane: Vec<Nanos>,
    /// Uploads of 100 MiB on the direct connection.
    upload_direct: Vec<Nanos>,
    /// Uploads of 100 MiB on the steered connection.
    upload_steered: Vec<Nanos>,
}

/// Measures `rounds` requests and `uploads` uploads on each connection.
pub fn measure(profile: &Profile, rounds: usize, uploads: usize) -> Result<Steering> {
    let agents = Baton::new(profile.clone());
    let mut scene = Scene::builder(Spec::standard("steering"))?.with_load(Proxied::No).start(Box::new(agents))?;
    let old = scene.wait_until_steady(TIMEOUT)?;
    let (client, target) = (scene.client()?, at_vips(server::PORT)[0]);
    let mut steered = HttpSession::open(&client, target)?;
    ensure!(steered.request()?.by == old, "the response did not come from the owner");
    let (owner, standby) = (&scene.lab.nodes[old], &scene.lab.nodes[1 - old]);
    let arbiter = scene.lab.arbiter.as_ref().context("the lab has no arbiter")?;
    Baton::command(&scene.lab, arbiter, &["move", "--no-drain", GROUP, &standby.name])?;
    let mut direct = HttpSession::open(&client, target)?;
    ensure!(
        direct.request()?.by == 1 - old && steered.request()?.by == old,
        "a connection is served by the wrong node"
    );

    let echo = EchoServer::start(owner)?;
    let backplane = echo.connect(standby)?;
    let mut results = Steering::default();
    let before = gates::counters(&scene.lab, 1 - old)?.steered;
    for round in 0..rounds + WARM_UP {
        let took = [direct.request()?.took_ns, steered.request()?.took_ns, round_trip(&backplane)?];
        if round >= WARM_UP {
            results.direct.push(took[0]);
            results.steered.push(took[1]);
            results.backplane.push(took[2]);
        }
    }
    for _ in 0..uploads {
        results.upload_direct.push(direct.upload(UPLOAD_BYTES)?);
        results.upload_steered.push(steered.upload(UPLOAD_BYTES)?);
    }
    let passed = gates::counters(&scene.lab, 1 - old)?.steered - before;
    ensure!(passed >= rounds as u64, "only {passed} packets were forwarded");
    ensure!(steered.request()?.by == old, "the forwarded connection left the old owner");
    Ok(results)
}

impl Steering {
    /// Prints a summary on standard error.
    pub fn print(&self) {
        let us = |values: &[Nanos], q: f64| format!("{:.1}", quantile(values, q) as f64 / 1e3);
        let line = |what: &str, values: &[Nanos]| {
            eprintln!("  {what}: median {} µs, p99 {} µs", us(values, 0.5), us(values, 0.99));
        };
        eprintln!("forwarding during a drain ({} requests of each type, interleaved):", self.direct.len());
        line("direct request", &self.direct);
        line("forwarded request", &self.steered);
        line("backplane round trip between two processes", &self.backplane);
        let added = median(&self.steered) as f64 - median(&self.direct) as f64;
        let trip = median(&self.backplane) as f64;
        eprintln!(
            "  latency added by forwarding: {:.1} µs, {:.2} of a backplane round trip (target: ≤ 1)",
            added / 1e3,
            added / trip
        );
        let rate = |values: &[Nanos]| UPLOAD_BYTES as f64 / (1 << 20) as f64 / (median(values) as f64 / 1e9);
        let (direct, steered) = (rate(&self.upload_direct), rate(&self.upload_steered));
        eprintln!(
            "  100 MiB upload ({} of each type): {direct:.0} MiB/s direct, {steered:.0} MiB/s forwarded, {:.0}% \
             (target: ≥ 95%)",
            self.upload_direct.len(),
            100.0 * steered / direct
        );
    }
}

/// A UDP echo server on the backplane.
struct EchoServer {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl EchoServer {
    fn start(machine: &Machine) -> Result<Self> {
        let address = SocketAddr::new(
            (*machine.backplane.first().context("the machine has no backplane address")?).into(),
            ECHO_PORT,
        );
        let socket = machine.ns.run(move || UdpSocket::bind(address))??;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = thread::spawn(move || {
            let mut bytes = [0; 64];
            while !stopped.load(Ordering::Relaxed) {
                if let Ok((count, client)) = socket.recv_from(&mut bytes) {
                    // If the send fails, the client times out and aborts the measurement.
                    socket.send_to(&bytes[..count], client).ok();
                }
            }
        });
        Ok(Self { address, stop, thread: Some(thread) })
    }

    fn connect(&self, from: &Machine) -> Result<UdpSocket> {
        let (to, own) = (self.address, *from.backplane.first().context("the machine has no backplane address")?);
        let socket = from.ns.run(move || UdpSocket::bind((own, 0)).and_then(|s| s.connect(to).map(|()| s)))??;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        Ok(socket)
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

fn round_trip(socket: &UdpSocket) -> Result<Nanos> {
    let began = clock::now();
    socket.send(&[1; 16])?;
    socket.recv(&mut [0; 64]).context("no response over the backplane")?;
    Ok(clock::now().saturating_sub(began))
}
