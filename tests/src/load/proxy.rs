//! Debian's HAProxy on every node, in front of the node's load server. It binds the VIPs even if
//! the node does not have them.

use std::{
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::process::Pid;

use super::{
    production::{self, Production},
    server,
};
use crate::{
    process::Proc,
    realtime,
    topology::{Lab, Machine, VIP4, VIP6},
    wait,
};

pub const PORT: u16 = 80;
const TIMEOUT: Duration = Duration::from_secs(20);

/// HAProxy processes that run until they are dropped.
#[derive(Debug)]
pub(super) struct Proxies {
    _processes: Vec<Proc>,
}

impl Proxies {
    /// Starts a proxy on each node.
    pub fn start(lab: &Lab) -> Result<Self> {
        Ok(Self { _processes: lab.nodes.iter().map(|machine| start(lab, machine)).collect::<Result<_>>()? })
    }
}

/// Returns the path of the stats socket of a node's proxy.
pub fn socket(lab: &Lab, machine: &Machine) -> PathBuf {
    lab.dir().path().join(format!("haproxy-{}.sock", machine.name))
}

/// Returns the PID of the HAProxy worker on a node.
pub fn worker(lab: &Lab, machine: &Machine) -> Result<Pid> {
    worker_at(&socket(lab, machine))
}

/// Sends a command to a stats socket, and returns HAProxy's response.
pub fn query(socket: &Path, command: &str) -> Result<String> {
    let mut stream = UnixStream::connect(socket).context("cannot connect to HAProxy's stats socket")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("{command}\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Returns the PID that HAProxy reports on a stats socket.
pub fn worker_at(socket: &Path) -> Result<Pid> {
    let info = query(socket, "show info")?;
    let pid = info.lines().find_map(|line| line.strip_prefix("Pid: "));
    pid.and_then(|pid| Pid::from_raw(pid.trim().parse().ok()?))
        .with_context(|| format!("HAProxy reported no PID: {info}"))
}

/// Gives the HAProxy workers on all nodes the load's real-time priority, so that a test measures
/// the switchover and not the scheduling of a busy machine.
///
/// The master processes keep their priority. While a master reads its configuration, it would
/// starve other tasks of the same real-time priority for up to 100 ms.
pub fn raise_priority(lab: &Lab) -> Result<()> {
    for machine in &lab.nodes {
        let named =
            |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim_end() == "haproxy");
        let all: Vec<u32> = machine.ns.processes()?.into_iter().filter(named).collect();
        let masters: Vec<u32> = all.iter().filter_map(|pid| parent(*pid)).collect();
        for pid in all.iter().filter(|pid| !masters.contains(pid)) {
            // The process may have exited already.
            realtime::raise_priority(*pid).ok();
        }
    }
    Ok(())
}

/// Returns the parent PID of a process.
fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

/// Returns the path of the configuration file of a node's proxy.
pub fn file(lab: &Lab, machine: &Machine) -> PathBuf {
    lab.dir().path().join(format!("haproxy-{}.conf", machine.name))
}

/// Writes the files of a node's proxy, and returns the path of its configuration.
///
/// With `idle-close-on-response`, a soft stop closes an idle connection together with a response
/// instead of between two requests. `close-spread-time` spreads the closes over a period that is
/// longer than the keep-alive timeout.
pub fn configuration(lab: &Lab, machine: &Machine) -> Result<PathBuf> {
    let file = file(lab, machine);
    let directory = lab.dir().path().join("haproxy-data");
    if !directory.exists() {
        fs::create_dir(&directory)?;
        production::data_files()?.iter().try_for_each(|(name, text)| fs::write(directory.join(name), text))?;
    }
    let production = Production {
        directory: &directory,
        socket: &socket(lab, machine),
        node: &machine.name,
        peers: lab.nodes.iter().filter_map(|node| Some((&*node.name, (*node.backplane.first()?).into()))).collect(),
        hosts: &[VIP4.to_string(), format!("[{VIP6}]")],
        server_port: server::PORT,
        global: "  close-spread-time 6s\n",
        defaults: "  option idle-close-on-response\n  timeout client 2m\n  timeout server 2m\n  \
                   timeout http-keep-alive 2s\n  timeout tunnel 1h\n",
    };
    fs::write(&file, production.text()?)?;
    Ok(file)
}

/// Enables non-local binds, so that a standby can bind the VIPs that it does not have.
pub fn prepare(machine: &Machine) -> Result<()> {
    machine.ns.sysctl("net/ipv4/ip_nonlocal_bind", "1")?;
    machine.ns.sysctl("net/ipv6/ip_nonlocal_bind", "1")
}

fn start(lab: &Lab, machine: &Machine) -> Result<Proc> {
    prepare(machine)?;
    let file = configuration(lab, machine)?;
    let socket = socket(lab, machine);
    fs::remove_file(&socket).ok();
    let mut command = Command::new("haproxy");
    command.arg("-db").arg("-f").arg(&file);
    // Baton does the same for its HAProxy, so the systems stay comparable.
    let reserved = baton_host::descriptors::reserve_for_children(u16::MAX)?;
    let mut process = Proc::spawn(lab.dir(), &machine.ns, &format!("haproxy-{}", machine.name), command)?;
    drop(reserved);

    wait::until(TIMEOUT, "HAProxy to be up", || {
        anyhow::ensure!(process.is_running(), "HAProxy exited unexpectedly:\n{}", process.output());
        Ok(socket.exists())
    })?;
    Ok(process)
}
