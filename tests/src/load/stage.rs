//! A stage for moves under load: a lab, a system under test in it, the service on its nodes, and those observers alone that
//! send nothing to the VIPs (a probe over UDP would be a flow that never ends).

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

/// For so long one node alone must have answered ARP before a cluster counts as steady.
const STEADY_NS: Nanos = 60_000_000;

/// Who starts HAProxy on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxied {
    /// The stage: the system under test knows nothing of it.
    ByStage,
    /// The system itself, from the files that [`proxy::configuration`] writes.
    BySystem,
    /// Nobody: clients ask the servers.
    No,
}

/// What the kernels had counted at some time that tells where packets were lost, by machine.
#[derive(Clone, Debug)]
pub struct Counted {
    at: Nanos,
    machines: Vec<(String, BTreeMap<&'static str, u64>, Option<GateCounters>)>,
}

/// All of it. Dropping it ends everything.
pub struct Stage {
    // Dropped in this order: the system first, the lab last.
    /// The system under test.
    pub system: Box<dyn System>,
    /// The proxies that the stage started.
    pub proxies: Option<Proxies>,
    /// Who answers ARP and neighbour discovery.
    pub wire: WireObserver,
    /// How long the machine stood still.
    pub stall: StallMeter,
    _servers: Vec<Server>,
    _udp: Vec<udp::Server>,
    /// The networks and machines.
    pub lab: Lab,
    began: Nanos,
}

impl Stage {
    /// Makes the lab, starts the service on all nodes, then the system.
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

    /// The client's namespace.
    pub fn client(&self) -> Result<NetNs> {
        Ok(self.lab.client()?.ns.clone())
    }

    /// Waits until one node alone answers for the VIPs, and the system says that it is ready for a move. Returns that node.
    pub fn steady(&mut self, limit: Duration) -> Result<usize> {
        let Self { system, wire, lab, .. } = self;
        let found = wait::until_some(limit, "a cluster that serves from one node and is ready", || {
            let four = wire.answering(VIP4.into(), STEADY_NS);
            let [owner] = four.as_slice() else { return Ok(None) };
            let six = wire.answering(VIP6.into(), STEADY_NS);
            let ready = *six == four && system.settled(lab)? && system.owner(lab)? == Some(*owner);
            Ok(ready.then_some(*owner))
        });
        let owner = found.with_context(|| format!("the members' logs:\n{}", self.system.logs()))?;
        proxy::favour(&self.lab)?;
        Ok(owner)
    }

    /// What the kernels of the client and of the nodes have counted.
    pub fn counted(&self) -> Result<Counted> {
        let mut machines = vec![("client".to_owned(), reasons(&self.client()?)?, None)];
        for (node, machine) in self.lab.nodes.iter().enumerate() {
            // A system without gates has no counters of theirs.
            machines.push((machine.name.clone(), reasons(&machine.ns)?, gates::counters(&self.lab, node).ok()));
        }
        Ok(Counted { at: clock::now(), machines })
    }

    /// An error if clients lost something since then, with what the kernels say of it.
    pub fn nothing_lost(&mut self, seen: &Report, before: &Counted) -> Result<()> {
        seen.nothing_lost().or_else(|lost| Err(lost.context(self.since(before)?)))
    }

    /// For the reader of a failure: where packets were lost since then, and whether the machine stood still. Who stands still for
    /// longer than a lease drops what comes next.
    pub fn since(&mut self, before: &Counted) -> Result<String> {
        let now = self.counted()?;
        let mut text =
            format!("the machine stood still for {} ms at most\n", self.stall.worst(before.at, now.at) / MILLISECOND);
        for ((name, tcp, gate), (_, earlier, gate_earlier)) in now.machines.iter().zip(&before.machines) {
            let grown = tcp.iter().map(|(reason, count)| (reason, count - earlier.get(reason).unwrap_or(&0)));
            let grown: BTreeMap<_, _> = grown.filter(|(_, count)| *count > 0).collect();
            text += &format!("{name}: TCP counted {grown:?}; the gate {gate_earlier:?} before, {gate:?} now\n");
        }
        Ok(text)
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        safety::teardown(self.system.as_mut(), &self.lab, &self.wire, Claimants::One, self.began);
    }
}

/// A port at the IPv4 VIP and at the IPv6 VIP.
pub fn at_vips(port: u16) -> [SocketAddr; 2] {
    [IpAddr::V4(VIP4), IpAddr::V6(VIP6)].map(|vip| SocketAddr::new(vip, port))
}
