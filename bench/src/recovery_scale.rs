//! The rows `scale` and `rate` of `recovery`: what tracking and resetting connections costs.

use std::{
    fs, io,
    net::{SocketAddr, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_lab::{
    load::{server, session::HttpSession},
    metrics::Scrape,
    netns::NetNs,
    realtime,
    scene::Scene,
    topology::{Spec, VIP4},
    trial::Fault,
    wait,
};
use rustix::net::sockopt::set_socket_linger;
use serde_json::{Value, json};

use crate::{
    recovery::{NO_GRACE, TIMEOUT, baton},
    stats::{median, quantile},
};

/// The number of connections per thread. Each thread has its own table of file descriptors and its
/// own port, which keeps it within the usual limits on both.
const CONNECTIONS_PER_THREAD: usize = 4_000;
const FIRST_PORT: u16 = 10_000;
const RATE_CONNECTIONS: u64 = 50_000;

/// Listens in `server`, and moves the calling thread to `client`.
fn listen(server: &NetNs, client: &NetNs, port: u16) -> io::Result<TcpListener> {
    server.enter()?;
    let listener = TcpListener::bind((VIP4, port))?;
    client.enter()?;
    Ok(listener)
}

fn connect(listener: &TcpListener) -> io::Result<[TcpStream; 2]> {
    Ok([TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0])
}

/// Opens connections that stay open until the returned sender is dropped.
fn hold(server: &NetNs, client: &NetNs, port: u16, count: usize) -> Result<mpsc::Sender<()>> {
    let (server, client) = (server.clone(), client.clone());
    let ((opened, result), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    thread::spawn(move || {
        // SAFETY: the descriptors that this thread opens from here on never leave it.
        let open = match unsafe { libc::unshare(libc::CLONE_FILES) } {
            0 => listen(&server, &client, port)
                .and_then(|listener| (0..count).map(|_| connect(&listener)).collect::<io::Result<Vec<_>>>()),
            _ => Err(io::Error::last_os_error()),
        };
        opened.send(open.as_ref().map(drop).map_err(ToString::to_string)).ok();
        released.recv().ok();
    });
    result.recv()?.map_err(anyhow::Error::msg).context("cannot open the connections")?;
    Ok(release)
}

/// Returns the number of established TCP connections in a namespace.
fn established(ns: &NetNs) -> Result<usize> {
    let text = ns.run(|| fs::read_to_string("/proc/thread-self/net/snmp"))??;
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let (names, values) = lines.next().zip(lines.next()).context("/proc/net/snmp has no TCP counters")?;
    Ok(names.zip(values).find(|(name, _)| *name == "CurrEstab").context("CurrEstab is missing")?.1.parse()?)
}

fn resident_bytes(scene: &mut Scene, node: usize) -> Result<u64> {
    Ok(scene.system.process(node).context("the agent is not running")?.usage()?.1)
}

/// Measures the agents' memory for `count` connections, and how fast a failover resets them.
pub fn reset_all(count: usize) -> Result<Value> {
    let mut scene = Scene::new(
        Spec { clients: 2, ..Spec::standard("bench-scale") },
        Box::new(baton()?.with_group_settings(NO_GRACE)),
    )?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (old, new) = (scene.lab.nodes[owner].clone(), scene.lab.nodes[1 - owner].clone());
    let (newcomer, client) = (scene.lab.clients[0].ns.clone(), scene.lab.clients[1].ns.clone());
    let _server = server::Server::start(&new.ns, 0)?;
    let before = [resident_bytes(&mut scene, owner)?, resident_bytes(&mut scene, 1 - owner)?];
    let sizes = (0..count).step_by(CONNECTIONS_PER_THREAD).map(|first| CONNECTIONS_PER_THREAD.min(count - first));
    let _held =
        sizes.zip(FIRST_PORT..).map(|(size, port)| hold(&old.ns, &client, port, size)).collect::<Result<Vec<_>>>()?;
    wait::until(TIMEOUT, "the standby to know all connections", || {
        thread::sleep(Duration::from_millis(200));
        Ok(Scrape::of(&new)?.sum("baton_connections_replicated", "") as usize == count)
    })?;
    let mebibytes = |after: u64, before: u64| after.saturating_sub(before) as f64 / f64::from(1 << 20);
    let owner_mib = mebibytes(resident_bytes(&mut scene, owner)?, before[0]);
    let standby_mib = mebibytes(resident_bytes(&mut scene, 1 - owner)?, before[1]);

    let injected_at = clock::now();
    Fault::CutOff.apply(&mut scene, owner)?;
    scene.wait_for_other_owner(owner, 5 * MILLISECOND, TIMEOUT)?;
    let served_at =
        scene.probe.first_response_from_other(injected_at, owner).context("the new owner did not respond")?;
    let (mut delays, mut peak) = (Vec::new(), 0);
    // This thread measures, and must not wait for the CPU.
    realtime::enter(realtime::LOAD)?;
    wait::until(TIMEOUT, "all connections to be reset", || {
        let began = clock::now();
        HttpSession::open(&newcomer, SocketAddr::from((VIP4, server::PORT)))?.request()?;
        delays.push(clock::now() - began);
        peak = peak.max(resident_bytes(&mut scene, 1 - owner)?);
        thread::sleep(Duration::from_millis(10));
        Ok(established(&client)? == 0)
    })?;
    let done_at = clock::now();
    realtime::reset_priority(rustix::thread::gettid())?;
    let milliseconds = |nanos: Nanos| nanos as f64 / 1e6;
    let results = json!({
        "connections": count,
        "all_reset_ms": milliseconds(done_at - served_at),
        "new_connection_p50_ms": milliseconds(median(&delays)),
        "new_connection_max_ms": milliseconds(quantile(&delays, 1.0)),
        "probes_lost_meanwhile": scene.probe.report(served_at, done_at - 5 * MILLISECOND).lost,
        "owner_mib": owner_mib,
        "standby_mib": standby_mib,
        "new_owner_peak_mib": mebibytes(peak, before[1]),
    });
    eprintln!("scale: {results:#}");
    scene.lab.network_faults().heal()?;
    Ok(results)
}

/// Measures how many connections per second one thread opens and closes, with and without tracking.
pub fn connection_rate(trials: u32) -> Result<Value> {
    let mut durations = [Vec::new(), Vec::new()];
    for trial in 0..2 * trials as usize {
        let is_tracked = trial % 2 == 1;
        let agents = baton()?.with_group_settings(&format!("reset_connections = {is_tracked}"));
        let mut scene =
            Scene::builder(Spec::standard("bench-rate"))?.probe_every(10 * MILLISECOND).start(Box::new(agents))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (server, client) = (scene.lab.nodes[owner].ns.clone(), scene.lab.client()?.ns.clone());
        let took = scene.lab.client()?.ns.run(move || {
            let (listener, began) = (listen(&server, &client, FIRST_PORT)?, clock::now());
            for _ in 0..RATE_CONNECTIONS {
                // An RST leaves no socket in TIME_WAIT, so the ports last.
                set_socket_linger(&connect(&listener)?[0], Some(Duration::ZERO))?;
            }
            io::Result::Ok(clock::now() - began)
        })??;
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "the group moved during the trial");
        durations[usize::from(is_tracked)].push(took);
    }
    let [without, with] = durations.map(|durations| RATE_CONNECTIONS as f64 * 1e9 / median(&durations) as f64);
    let results =
        json!({ "untracked_per_s": without, "tracked_per_s": with, "cost_percent": 100.0 * (1.0 - with / without) });
    eprintln!("rate: {results:#}");
    Ok(results)
}
