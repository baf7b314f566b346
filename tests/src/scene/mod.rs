//! The fixture of the tests, the benchmarks, the chaos and soak runs, and the demo: a lab, a system
//! under test, and all observers.

mod builder;
mod losses;

use std::{thread, time::Duration};

use anyhow::{Context, Result};
use baton_types::ids::Nanos;

pub use self::{builder::Builder, losses::CounterSnapshot};
use crate::{
    addresses::AddressRecorder,
    load::{Servers, proxy},
    netns::NetNs,
    overlap::{self, Tenure},
    probe::Probe,
    responder::Responder,
    safety::{self, Claimants},
    stall::StallMeter,
    system::System,
    topology::{Lab, Spec, VIP4, VIP6},
    wait,
    wire::WireObserver,
};

/// How long one node must be the only one to respond before the cluster counts as steady.
const STEADY_NS: Nanos = 60_000_000;
/// The pause between two checks of whether the cluster is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cluster with its observers. Dropping it checks the safety invariants and removes the lab.
pub struct Scene {
    // The fields are dropped in this order: the system first, the lab last.
    pub system: Box<dyn System>,
    /// The client's probe of the IPv4 VIP.
    pub probe: Probe,
    /// The client's probe of the IPv6 VIP, with [`Builder::dual_stack`].
    pub probe6: Option<Probe>,
    /// Records which nodes answer ARP and neighbor discovery.
    pub wire: WireObserver,
    /// Records which nodes have the addresses.
    pub addresses: AddressRecorder,
    /// Records the stalls of the test machine.
    pub stall: StallMeter,
    servers: Option<Servers>,
    _responders: Vec<Responder>,
    pub lab: Lab,
    /// Who may answer for a VIP at the same time. The teardown checks this, however the test ends.
    pub claimants: Claimants,
    began: Nanos,
}

/// The time during which two nodes served concurrently, according to each observer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overlap {
    /// The overlap according to the gates, if the system records tenures.
    pub kernel_ns: Option<Nanos>,
    /// The overlap according to the wire observer.
    pub wire_ns: Nanos,
    /// The pairs of tenures that share an instant, from the wire observer and the gates.
    pub conflicts: Vec<(Tenure, Tenure)>,
}

impl Overlap {
    /// Returns the overlap according to the gates if available, and otherwise the wire observer.
    pub fn ns(&self) -> Nanos {
        self.kernel_ns.unwrap_or(self.wire_ns)
    }
}

impl Scene {
    /// Creates a lab, in which [`Builder::start`] starts a system.
    pub fn builder(spec: Spec) -> Result<Builder> {
        Builder::new(spec)
    }

    /// Starts a system with the builder's defaults.
    pub fn new(spec: Spec, system: Box<dyn System>) -> Result<Self> {
        Self::builder(spec)?.start(system)
    }

    /// Returns the namespace of the first client.
    pub fn client(&self) -> Result<NetNs> {
        Ok(self.lab.client()?.ns.clone())
    }

    /// Waits until exactly one node serves and the system is ready for a fault. Returns that node.
    /// An error includes the members' logs.
    pub fn wait_until_steady(&mut self, timeout: Duration) -> Result<usize> {
        let found = self.wait_for_single_owner(timeout);
        found.with_context(|| format!("the members' logs:\n{}", self.system.logs()))
    }

    /// Like [`Scene::wait_until_steady`], but does not add the logs to an error.
    pub fn wait_for_single_owner(&mut self, timeout: Duration) -> Result<usize> {
        let owner = wait::until_some(timeout, "a cluster that serves from one node and is ready", || {
            let Some(owner) = self.observed_owner() else { return Ok(None) };
            if self.is_ready(owner)? {
                return Ok(Some(owner));
            }
            // Querying the members uses the CPU time that they need to become ready.
            thread::sleep(POLL_INTERVAL);
            Ok(None)
        });
        let owner = owner.with_context(|| self.describe_observations())?;
        if self.servers.is_some() {
            proxy::raise_priority(&self.lab)?;
        }
        Ok(owner)
    }

    /// Tells a cluster that does not serve from one that only does not report that it is ready.
    fn describe_observations(&self) -> String {
        format!(
            "{} is not steady: the client is served by node {:?}, and the nodes {:?} answer ARP",
            self.system.name(),
            self.probe.steady_owner(STEADY_NS),
            self.wire.answering(VIP4.into(), STEADY_NS)
        )
    }

    /// Returns the node on which the probes and the wire observer agree.
    fn observed_owner(&self) -> Option<usize> {
        let answering = self.wire.answering(VIP4.into(), STEADY_NS);
        if !self.probe.is_enabled() {
            let &[owner] = answering.as_slice() else { return None };
            return (self.wire.answering(VIP6.into(), STEADY_NS) == [owner]).then_some(owner);
        }
        let owner = self.probe.steady_owner(STEADY_NS)?;
        // On a routed network, the owner need not answer ARP.
        let is_only_claimant = self.lab.fabric.is_some() || answering == [usize::from(owner)];
        let ipv6_agrees = self.probe6.as_ref().is_none_or(|probe| probe.steady_owner(STEADY_NS) == Some(owner));
        (is_only_claimant && ipv6_agrees).then_some(usize::from(owner))
    }

    /// Returns whether the system is ready for a fault. Without a probe, whose flows keep a drain
    /// open, the last switchover must also have finished.
    fn is_ready(&mut self, owner: usize) -> Result<bool> {
        if self.probe.is_enabled() {
            return self.system.ready(&self.lab);
        }
        Ok(self.system.settled(&self.lab)? && self.system.owner(&self.lab)? == Some(owner))
    }

    /// Waits until a node other than `excluded` has served the client for `span_ns`, and returns
    /// it.
    pub fn wait_for_other_owner(&self, excluded: usize, span_ns: Nanos, timeout: Duration) -> Result<usize> {
        wait::until_some(timeout, "another node to serve the client", || {
            let owner = self.probe.steady_owner(span_ns).map(usize::from);
            Ok(owner.filter(|o| *o != excluded))
        })
    }

    /// Pauses the member on `node`, or its whole machine if that is a guest.
    ///
    /// Replies that have passed a guest's gate leave it when it resumes, so the wire observer
    /// ignores them. A reply to any request that is sent after the pause still counts.
    pub fn pause(&mut self, node: usize) -> Result<()> {
        let Some(guests) = self.system.guests() else {
            return self.system.pause(node);
        };
        guests.guest(node)?.machine().pause_and_wait()?;
        self.wire.discard_pending_replies();
        Ok(())
    }

    /// Returns how long two nodes served concurrently in a time window.
    pub fn overlap(&mut self, from: Nanos, to: Nanos) -> Result<Overlap> {
        let mut found = Overlap::default();
        for vip in Lab::vips() {
            let answers = self.wire.tenures(vip, from, to);
            found.wire_ns = found.wire_ns.max(overlap::overlap_ns(&answers));
            found.conflicts.extend(overlap::conflicts(&answers));
        }
        if let Some(tenures) = self.system.tenures(&self.lab)? {
            let tenures = overlap::within(&tenures, from, to);
            found.kernel_ns = Some(overlap::overlap_ns(&tenures));
            found.conflicts.extend(overlap::conflicts(&tenures));
        }
        Ok(found)
    }

    /// Checks the safety invariants now. Only a run that discards old observations needs to call
    /// this.
    pub fn check_safety(&mut self) -> Result<()> {
        safety::ensure_one_owner(self.system.as_mut(), &self.lab, &self.wire, self.claimants, self.began)
    }

    /// Returns the time at which the observers started.
    pub fn began(&self) -> Nanos {
        self.began
    }

    /// Prepares the end of booted machines. Their gates end with them, but their addresses stay. A VIP that a
    /// killed agent has left would then count as a second owner, and hide the error of the test.
    pub fn disconnect_nodes(&self) {
        for node in &self.lab.nodes {
            // A test may have removed the interface.
            node.ns.ip("link set front0 down").ok();
        }
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        safety::teardown(self);
    }
}
