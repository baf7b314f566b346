//! The fixture for switchovers under load: a lab, a system under test, and the load's servers.
//!
//! Unlike a [`crate::scene::Scene`], it has no UDP probe, whose flows would keep a drain from
//! finishing.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use anyhow::{Context, Result};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_kernel::GateCounters;

use super::{
    netstat::reasons,
    proxy::{self, Proxies},
    report::Report,
    server::Server,
    udp,
};
use crate::{
    gates,
    netns::NetNs,
    safety::{self, Claimants},
    stall::StallMeter,
    system::System,
    topology::{Lab, Spec, VIP4, VIP6},
    wait,
    wire::WireObserver,
};

/// How long one node must be the only one to answer ARP before the cluster counts as steady.
const STEADY_NS: Nanos = 60_000_000;

/// Which component starts HAProxy on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxied {
    /// The stage starts HAProxy, independently of the system under test.
    ByStage,
    /// The system under test starts HAProxy, with the files that [`proxy::configuration`] writes.
    BySystem,
    /// There is no proxy, and clients connect to the servers directly.
    No,
}

/// A timestamped snapshot of each machine's kernel counters that can explain packet loss.
#[derive(Clone, Debug)]
pub struct CounterSnapshot {
    at: Nanos,
    machines: Vec<(String, BTreeMap<&'static str, u64>, Option<GateCounters>)>,
}

/// A cluster with the load's servers. Dropping it checks the safety invariants and removes the lab.
pub struct Stage {
    // The fields are dropped in this order: the system first, the lab last.
    pub system: Box<dyn System>,
    /// The proxies that the stage started.
    pub proxies: Option<Proxies>,
    /// Records which nodes answer ARP and neighbor discovery.
    pub wire: WireObserver,
    /// Records the stalls of the test machine.
    pub stall: StallMeter,
    _servers: Vec<Server>,
    _udp: Vec<udp::Server>,
    pub lab: Lab,
    began: Nanos,
}

impl Stage {
    /// Creates the lab, starts the servers on all nodes, and then starts the system.
    pub fn new(spec: Spec, mut system: Box<dyn System>, proxied: Proxied) -> Result<Self> {
        let lab = Lab::new(spec)?;
        let began = clock::now();
        let stall = StallMeter::start()?;
        let (mut servers, mut udp) = (Vec::new(), Vec::new());
        for (machine, node) in lab.nodes.iter().zip(0..) {
            proxy::prepare(machine)?;
            servers.push(Server::start(&machine.ns, node)?);
            for vip in Lab::vips() {
                udp.push(udp::Server::start(&machine.ns, vip, node)?);
            }
        }
        let wire = WireObserver::start(&lab, &Lab::vips())?;
        let proxies = (proxied == Proxied::ByStage).then(|| Proxies::start(&lab)).transpose()?;
        system.start(&lab)?;
        Ok(Self { system, proxies, wire, stall, _servers: servers, _udp: udp, lab, began })
    }

    /// Returns the client's namespace.
    pub fn client(&self) -> Result<NetNs> {
        Ok(self.lab.client()?.ns.clone())
    }

    /// Waits until exactly one node answers for the VIPs and the system is ready for a switchover.
    /// Returns that node.
    pub fn wait_until_steady(&mut self, timeout: Duration) -> Result<usize> {
        let Self { system, wire, lab, .. } = self;
        let found = wait::until_some(timeout, "a cluster that serves from one node and is ready", || {
            let ipv4_nodes = wire.answering(VIP4.into(), STEADY_NS);
            let [owner] = ipv4_nodes.as_slice() else { return Ok(None) };
            let ipv6_nodes = wire.answering(VIP6.into(), STEADY_NS);
            let ready = *ipv6_nodes == ipv4_nodes && system.settled(lab)? && system.owner(lab)? == Some(*owner);
            Ok(ready.then_some(*owner))
        });
        let owner = found.with_context(|| format!("the members' logs:\n{}", self.system.logs()))?;
        proxy::raise_priority(&self.lab)?;
        Ok(owner)
    }

    /// Reads the kernel counters of the client and the nodes.
    pub fn counters(&self) -> Result<CounterSnapshot> {
        let mut machines = vec![("client".to_owned(), reasons(&self.client()?)?, None)];
        for (node, machine) in self.lab.nodes.iter().enumerate() {
            // Systems other than Baton have no gate counters.
            machines.push((machine.name.clone(), reasons(&machine.ns)?, gates::counters(&self.lab, node).ok()));
        }
        Ok(CounterSnapshot { at: clock::now(), machines })
    }

    /// Fails if the report shows any loss, and adds the kernel counters since `before` to the
    /// error.
    pub fn ensure_no_loss(&mut self, report: &Report, before: &CounterSnapshot) -> Result<()> {
        report.ensure_no_loss().or_else(|lost| Err(lost.context(self.describe_losses_since(before)?)))
    }

    /// Describes where packets were lost since `before`, and the longest stall of the test machine.
    /// After a stall that is longer than the lease, the gate drops packets.
    pub fn describe_losses_since(&mut self, before: &CounterSnapshot) -> Result<String> {
        let now = self.counters()?;
        let mut text =
            format!("longest stall of the test machine: {} ms\n", self.stall.worst(before.at, now.at) / MILLISECOND);
        for ((name, tcp, gate), (_, earlier, gate_earlier)) in now.machines.iter().zip(&before.machines) {
            let grown = tcp.iter().map(|(reason, count)| (reason, count - earlier.get(reason).unwrap_or(&0)));
            let grown: BTreeMap<_, _> = grown.filter(|(_, count)| *count > 0).collect();
            text += &format!("{name}: TCP counters {grown:?}; gate counters {gate_earlier:?} before, {gate:?} now\n");
        }
        Ok(text)
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        safety::teardown(self.system.as_mut(), &self.lab, &self.wire, Claimants::One, self.began);
    }
}

/// Returns the socket addresses for `port` on the IPv4 and IPv6 VIPs.
pub fn at_vips(port: u16) -> [SocketAddr; 2] {
    [IpAddr::V4(VIP4), IpAddr::V6(VIP6)].map(|vip| SocketAddr::new(vip, port))
}
