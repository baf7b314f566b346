//! Simulates a backplane that is saturated with storage traffic, by throttling and overloading its
//! links.

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Result, ensure};

use crate::topology::{Lab, Machine};

/// The discard port (RFC 863), on which nothing listens.
const PORT: u16 = 9;
/// The send buffers of this many sockets queue almost a second of traffic at 10 Mbit/s.
const SOCKETS: usize = 8;

/// Limits all backplane links to 10 Mbit/s and keeps their queues full until it is dropped.
#[derive(Debug)]
pub struct Saturated {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    throttled: Vec<(Machine, String)>,
}

impl Saturated {
    /// Starts sending from every voter to the next one, on all backplane links.
    pub fn start(lab: &Lab) -> Result<Self> {
        let machines: Vec<Machine> = lab.voters().cloned().collect();
        let mut all = Self { stop: Arc::default(), threads: Vec::new(), throttled: Vec::new() };
        for machine in &machines {
            for interface in lab.backplanes() {
                narrow(machine, &interface)?;
                all.throttled.push((machine.clone(), interface));
            }
        }
        for (from, to) in machines.iter().zip(machines.iter().cycle().skip(1)) {
            for (from_address, to_address) in from.backplane.iter().zip(&to.backplane) {
                let (address, target) = (*from_address, *to_address);
                let sockets = from.ns.run(move || sockets(address))??;
                let stop = all.stop.clone();
                all.threads.push(thread::spawn(move || fill(&sockets, target, &stop)));
            }
        }
        Ok(all)
    }
}

impl Drop for Saturated {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
        for (machine, interface) in &self.throttled {
            // Ignore errors, because the link is removed with the lab anyway.
            drop(machine.ns.command("tc").args(["qdisc", "del", "dev", interface, "root"]).output());
        }
    }
}

/// Limits an interface to 10 Mbit/s, with the kernel's default queue in front of it.
fn narrow(machine: &Machine, interface: &str) -> Result<()> {
    for arguments in [
        &["root", "handle", "1:", "tbf", "rate", "10mbit", "burst", "16kb", "latency", "1s"][..],
        &["parent", "1:1", "handle", "2:", "pfifo_fast"],
    ] {
        let done = machine.ns.command("tc").args(["qdisc", "add", "dev", interface]).args(arguments).output()?;
        ensure!(done.status.success(), "tc: {}", String::from_utf8_lossy(&done.stderr));
    }
    Ok(())
}

fn sockets(address: Ipv4Addr) -> io::Result<Vec<UdpSocket>> {
    let open = || {
        let socket = UdpSocket::bind((address, 0))?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    };
    (0..SOCKETS).map(|_| open()).collect()
}

/// Sends as much as the sockets accept.
fn fill(sockets: &[UdpSocket], target: Ipv4Addr, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        let sent = sockets.iter().filter(|socket| socket.send_to(&[0; 1_400], (target, PORT)).is_ok()).count();
        if sent == 0 {
            thread::sleep(Duration::from_millis(1));
        }
    }
}
