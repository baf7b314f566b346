//! Creates a [`Scene`]: the lab first, then the observers and servers, and the system last.

use std::net::IpAddr;

use anyhow::Result;
use baton_host::clock;
use baton_types::ids::{MILLISECOND, Nanos};

use super::Scene;
use crate::{
    addresses::AddressRecorder,
    load::{Proxied, Servers},
    probe::Probe,
    responder::Responder,
    safety::Claimants,
    stall::StallMeter,
    system::System,
    topology::{Lab, Spec, VIP4, VIP6},
    wire::WireObserver,
};

/// A lab in which nothing runs yet.
pub struct Builder {
    /// The machines and networks. A test may prepare them before it starts the system.
    pub lab: Lab,
    vips: Vec<IpAddr>,
    probe_interval_ns: Option<Nanos>,
    probes_ipv6: bool,
    load: Option<Proxied>,
}

impl Builder {
    pub(super) fn new(spec: Spec) -> Result<Self> {
        let (lab, vips) = (Lab::new(spec)?, Lab::vips().to_vec());
        Ok(Self { lab, vips, probe_interval_ns: Some(MILLISECOND), probes_ipv6: false, load: None })
    }

    /// Sets the interval of the client's probes. The default is 1 ms.
    #[must_use]
    pub fn probe_every(mut self, interval_ns: Nanos) -> Self {
        self.probe_interval_ns = Some(interval_ns);
        self
    }

    /// Also probes the IPv6 VIP.
    #[must_use]
    pub fn dual_stack(mut self) -> Self {
        self.probes_ipv6 = true;
        self
    }

    /// Sends no probes. The wire observer then identifies the owner.
    #[must_use]
    pub fn without_probe(mut self) -> Self {
        self.probe_interval_ns = None;
        self
    }

    /// Runs the servers of [`crate::load`] on every node. This disables the probe, whose flows
    /// would keep a drain from finishing. A later [`Builder::probe_every`] enables it again.
    #[must_use]
    pub fn with_load(mut self, proxied: Proxied) -> Self {
        self.load = Some(proxied);
        self.without_probe()
    }

    /// Makes the client network the nodes' last backplane link, as `baton cluster init` does.
    #[must_use]
    pub fn with_client_link(mut self) -> Self {
        for node in &mut self.lab.nodes {
            node.backplane.extend(node.client_addresses.map(|(address, _)| address));
        }
        self
    }

    /// Gives the nodes a default gateway, and heartbeats on the client network.
    pub fn with_gateway(self) -> Result<Self> {
        self.lab.add_gateway()?;
        Ok(self.with_client_link())
    }

    /// Includes another VIP in the safety checks.
    #[must_use]
    pub fn watching(mut self, vip: IpAddr) -> Self {
        self.vips.push(vip);
        self
    }

    /// Starts the observers and then the system. Call [`Scene::wait_until_steady`] to wait until
    /// the system serves.
    pub fn start(self, mut system: Box<dyn System>) -> Result<Scene> {
        let Self { mut lab, vips, probe_interval_ns, probes_ipv6, load } = self;
        let began = clock::now();
        let stall = StallMeter::start()?;
        let addresses = AddressRecorder::start(&lab)?;
        let mut responders = Vec::new();
        // A guest runs its own responder.
        if probe_interval_ns.is_some() && !lab.spec.guests {
            for (machine, node) in lab.nodes.iter().zip(0..) {
                for vip in Lab::vips() {
                    responders.push(Responder::start(&machine.ns, vip, node)?);
                }
            }
        }
        let servers = load.map(|proxied| Servers::start(&lab, proxied)).transpose()?;
        let wire = WireObserver::start(&lab, &vips)?;
        lab.is_observed = true;
        system.start(&lab)?;

        let start_probe = |vip: IpAddr| match probe_interval_ns {
            Some(interval_ns) => Probe::start(&lab.client()?.ns, vip, interval_ns),
            None => Ok(Probe::disabled()),
        };
        let probe = start_probe(VIP4.into())?;
        let probe6 = probes_ipv6.then(|| start_probe(VIP6.into())).transpose()?;
        let claimants = Claimants::One;
        Ok(Scene {
            system,
            probe,
            probe6,
            wire,
            addresses,
            stall,
            servers,
            _responders: responders,
            lab,
            claimants,
            began,
        })
    }
}
