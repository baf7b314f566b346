//! The `vip` kind: all virtual addresses of a group as one resource, IPv4 and IPv6, on any number
//! of interfaces.
//!
//! Everything is prepared in advance: requests are encoded, frames built, sockets opened and
//! multicast groups joined. `start` then takes a few system calls and completes synchronously. The
//! exception is an interface with more than [`INLINE_IPV4_MAX`] or [`INLINE_IPV6_MAX`] addresses,
//! which the kernel adds slowly (see [`address`]). A future adds those in short time slices, after
//! packets are accepted and all addresses are announced.
//!
//! Each VIP is added as /32 or /128, regardless of its configured prefix length. With a shorter
//! prefix, the VIP could become the primary address of its subnet. The kernel would then make the
//! node's own address secondary and add no route to the subnet, so no client would get a response.
//! [`subnets`] adds the route that the prefix would provide if the node lacks it.

mod backlog;
mod check;
mod interface;
mod loopback;
mod network;
mod routes;
mod subnets;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

pub use backlog::{INLINE_IPV4_MAX, INLINE_IPV6_MAX};
pub use check::{check_local_addresses, enslaved_interface_warning};
use interface::{Timestamps, VipInterface};
use loopback::Loopback;
use routes::Routing;
pub use routes::RoutingSpec;
use rustix::io::Errno;
use subnets::VipUsage;

use super::{Context, Health, Milestone, Operation, Resource, ResourceError, Timeouts, Work};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, AddressSet, AssignedAddress, Outcome, Scope},
    announce::SendReport,
    watch::Event,
};

/// The interval of the periodic check, which backs up the immediate netlink notifications.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds the time slices for thousands of IPv6 addresses. Nothing else is awaited.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One VIP on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipSpec {
    pub ip: IpAddr,
    /// The prefix length of the VIP's subnet.
    pub prefix: u8,
    pub interface: Arc<str>,
    /// The IPv4 address label.
    pub label: Option<String>,
    pub scope: Scope,
    /// Whether the kernel may select the address as a source.
    pub preferred: bool,
}

impl VipSpec {
    /// Returns a host address on an interface, with the recommended settings.
    pub fn host(ip: IpAddr, device: &str) -> Self {
        Self {
            ip,
            prefix: address::host_prefix(ip),
            interface: Arc::from(device),
            label: None,
            scope: Scope::Universe,
            preferred: false,
        }
    }
}

/// A group's virtual addresses.
#[derive(Debug)]
pub struct Vip {
    name: String,
    requests: RequestSocket,
    interfaces: Vec<VipInterface>,
    loopback: Loopback,
    routing: Routing,
    started: bool,
    /// Whether the VIPs are known to be absent from the client interfaces. This is false while a
    /// previous agent may have left them there.
    known_absent: bool,
    repairs: u64,
    milestones: [Milestone; 2],
}

impl Vip {
    /// Prepares a group's VIPs. A missing interface is not an error: it is prepared when it
    /// appears, and [`Self::missing_interfaces`] lists it until then.
    ///
    /// # Errors
    /// Fails if an address or an interface's settings are unusable, or if a socket cannot be
    /// opened.
    pub fn new(name: &str, specs: Vec<VipSpec>) -> Result<Self, NetlinkError> {
        let mut requests = RequestSocket::open()?;
        let loopback = Loopback::new(specs.iter())?;
        let mut by_device: Vec<(Arc<str>, Vec<VipSpec>)> = Vec::new();
        for spec in specs {
            match by_device.iter_mut().find(|(device, _)| *device == spec.interface) {
                Some((_, specs)) => specs.push(spec),
                None => by_device.push((Arc::clone(&spec.interface), vec![spec])),
            }
        }
        let mut interfaces: Vec<_> =
            by_device.into_iter().map(|(device, specs)| VipInterface::new(name, device, specs)).collect();
        for interface in &mut interfaces {
            match interface.prepare(&mut requests) {
                Ok(()) => {}
                Err(error) if error.errno() == Some(Errno::NODEV) => {
                    // Validate the addresses anyway, using a dummy interface index.
                    AddressSet::new(interface.addresses(0))?;
                }
                Err(error) => return Err(error),
            }
        }
        let milestones = [Milestone { phase: "address", at: 0 }, Milestone { phase: "announce", at: 0 }];
        let paths = Routing::new(RoutingSpec::default(), &mut requests)?;
        let name = name.to_owned();
        Ok(Self {
            name,
            requests,
            interfaces,
            loopback,
            routing: paths,
            started: false,
            known_absent: false,
            repairs: 0,
            milestones,
        })
    }

    /// Adds the routes and rules that move with the VIPs.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Invalid`] for an invalid route or rule, or a transport error.
    pub fn with_routing(mut self, specs: RoutingSpec) -> Result<Self, NetlinkError> {
        self.routing = Routing::new(specs, &mut self.requests)?;
        Ok(self)
    }

    /// Restricts VIPs and routes to the interfaces with these indexes, to which the gate is
    /// attached. An interface that is re-created has a new index and no gate.
    pub fn restrict_to_gated(&mut self, gated: &BTreeSet<u32>) -> Result<(), NetlinkError> {
        for interface in &mut self.interfaces {
            interface.restrict_to_gated(gated);
        }
        self.routing.restrict_to_gated(gated, &mut self.requests)
    }

    pub fn missing_interfaces(&self) -> Vec<&str> {
        self.interfaces
            .iter()
            .filter(|interface| interface.prepared.is_none())
            .map(|interface| &*interface.name)
            .collect()
    }

    /// Returns how often a lost address, route or rule was restored.
    pub fn repairs(&self) -> u64 {
        self.repairs
    }

    /// Returns whether the VIPs should be on this node.
    pub fn started(&self) -> bool {
        self.started
    }

    fn start_now(&mut self, operation: Operation) -> Result<(), ResourceError> {
        (self.started, self.known_absent) = (true, false);
        let mut errors = ErrorList::default();
        let mut stamps = Timestamps::default();
        self.install_routing(&mut errors);
        for interface in &mut self.interfaces {
            interface.bring_up(self.loopback.has_all(), &mut self.requests, &mut stamps, &mut errors);
        }
        self.milestones[0].at = stamps.added;
        self.milestones[1].at = stamps.announced;
        errors.into_result(&self.name, operation)
    }

    /// Installs the routes and rules. This precedes the announcement, because the first response
    /// needs them. A VIP that is the source of a route is added before that route.
    fn install_routing(&mut self, errors: &mut ErrorList) {
        self.apply_subnets(VipUsage::Owner, errors);
        let sources = self.routing.sources();
        for interface in self.interfaces.iter_mut().filter(|_| !sources.is_empty()) {
            interface.add_unannounced(&sources, &mut self.requests);
        }
        self.routing.install_owner(&mut self.requests, errors);
    }

    /// Installs what the VIPs' subnets need on this node. A gateway of the group's routes may be in
    /// one of them.
    fn apply_subnets(&mut self, usage: VipUsage, errors: &mut ErrorList) {
        for interface in &mut self.interfaces {
            interface.subnets.apply(usage, &mut self.requests, errors);
        }
    }

    fn stop_now(&mut self) -> Result<(), ResourceError> {
        self.started = false;
        let mut errors = ErrorList::default();
        self.routing.remove(&mut self.requests, &mut errors);
        self.apply_subnets(VipUsage::Stopped, &mut errors);
        for interface in &mut self.interfaces {
            interface.take_down(false, &mut self.requests, &mut errors);
        }
        self.loopback.remove(&mut self.requests, &mut errors);
        self.known_absent = true;
        errors.into_result(&self.name, Operation::Stop)
    }

    /// Accepts packets for the VIPs without announcing them, on the target of a planned move.
    fn receive_now(&mut self) -> Result<(), ResourceError> {
        let mut errors = ErrorList::default();
        self.loopback.add(&mut self.requests, &mut errors);
        self.apply_subnets(VipUsage::Moving, &mut errors);
        self.routing.install_moving(&mut self.requests, &mut errors);
        errors.into_result(&self.name, Operation::Receive)
    }

    /// Removes the VIPs from the client interfaces but keeps accepting their packets, on the old
    /// owner of a planned move.
    fn drain_now(&mut self) -> Result<(), ResourceError> {
        self.started = false;
        let mut errors = ErrorList::default();
        self.loopback.add(&mut self.requests, &mut errors);
        self.routing.install_moving(&mut self.requests, &mut errors);
        for interface in &mut self.interfaces {
            interface.take_down(self.loopback.unfinished(), &mut self.requests, &mut errors);
        }
        self.apply_subnets(VipUsage::Moving, &mut errors);
        // The kernel removes all routes of an interface with its last address.
        self.routing.restore_moving(&mut self.requests, &mut errors);
        self.known_absent = true;
        errors.into_result(&self.name, Operation::Drain)
    }

    /// Combines the synchronous result with a future for the backlog, if there is one.
    fn work(&mut self, done: Result<(), ResourceError>, operation: Operation) -> Work<'_, ()> {
        if self.unfinished() {
            Work::pending(async move {
                let rest = self.finish(operation).await;
                done.and(rest)
            })
        } else {
            Work::Done(done)
        }
    }

    /// Works off the backlog in time slices. The number of addresses bounds the work, and the
    /// caller enforces the timeout.
    async fn finish(&mut self, operation: Operation) -> Result<(), ResourceError> {
        let mut errors = ErrorList::default();
        while self.unfinished() {
            tokio::task::yield_now().await;
            // During a drain, no VIP leaves a client interface before it is on the loopback
            // interface.
            if self.loopback.unfinished() {
                self.loopback.run_slice(&mut self.requests, &mut errors);
                continue;
            }
            for interface in &mut self.interfaces {
                interface.run_slice(&mut self.requests, &mut errors);
            }
        }
        errors.into_result(&self.name, operation)
    }

    fn unfinished(&self) -> bool {
        self.loopback.unfinished() || self.interfaces.iter().any(VipInterface::unfinished)
    }

    fn health(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let (mut there, mut mismatched, mut all, mut problem) = (0, 0, 0, None);
        let left = self
            .loopback
            .count(&mut self.requests)
            .map_err(|error| network_error(&self.name, operation, vec![error]))?;
        for interface in &self.interfaces {
            all += interface.specs.len();
            let Some(ready) = &interface.prepared else {
                problem.get_or_insert_with(|| format!("interface {} does not exist", interface.name));
                continue;
            };
            let present = address::list(&mut self.requests, ready.link.index)
                .map_err(|error| network_error(&self.name, operation, vec![error]))?;
            // If an address exists several times, the correct form is listed last and wins.
            let present = present.iter().filter(|found| !interface.subnets.is_twin(found));
            let found: BTreeMap<IpAddr, &AssignedAddress> = present.map(|found| (found.ip, found)).collect();
            for spec in &interface.specs {
                match found.get(&spec.ip) {
                    Some(found) if !interface.is_mismatched(found) => there += 1,
                    Some(found) => {
                        mismatched += 1;
                        let how = if found.unusable {
                            "is tentative or a duplicate"
                        } else {
                            "has a subnet prefix instead of a host prefix"
                        };
                        problem.get_or_insert_with(|| format!("{}/{} {how}", spec.ip, found.prefix));
                    }
                    None => {
                        problem.get_or_insert_with(|| format!("{} is missing on {}", spec.ip, interface.name));
                    }
                }
            }
        }
        Ok(match (there, problem) {
            (_, None) => Health::Running,
            (0, _) if left == 0 && mismatched == 0 => Health::Stopped,
            (0, _) if left > 0 => Health::Failed(format!(
                "{left} of {all} addresses are on the loopback interface, as during connection draining"
            )),
            (_, Some(problem)) => Health::Failed(format!("{there} of {all} addresses are assigned ({problem})")),
        })
    }
}

/// Collects the errors from several interfaces.
#[derive(Debug, Default)]
struct ErrorList {
    failures: Vec<NetlinkError>,
}

impl ErrorList {
    fn collect(&mut self, result: Result<Outcome, NetlinkError>) {
        match result {
            Ok(outcome) => self.failures.extend(outcome.failures),
            Err(error) => self.failures.push(error),
        }
    }

    fn push(&mut self, error: NetlinkError) {
        self.failures.push(error);
    }

    fn merge(&mut self, other: Self) {
        self.failures.extend(other.failures);
    }

    /// Logs announcements that could not be sent. They do not fail the start, because they are
    /// repeated on a schedule.
    fn announced(&mut self, announced: SendReport) {
        for failure in announced.failures {
            tracing::warn!(error = %failure, "gratuitous ARP or unsolicited NA not yet sent for some VIPs");
        }
    }

    fn into_result(self, resource: &str, operation: Operation) -> Result<(), ResourceError> {
        if self.failures.is_empty() { Ok(()) } else { Err(network_error(resource, operation, self.failures)) }
    }
}

fn network_error(resource: &str, operation: Operation, failures: Vec<NetlinkError>) -> ResourceError {
    ResourceError::Network { resource: resource.to_owned(), operation, failures }
}

impl Resource for Vip {
    fn name(&self) -> &str {
        &self.name
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(TIMEOUT)
    }

    fn probe(&mut self) -> Work<'_, Health> {
        let found = self.health(Operation::Probe);
        self.known_absent |= !self.started && matches!(found, Ok(Health::Stopped));
        Work::Done(found)
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.start_now(Operation::Start);
        self.work(done, Operation::Start)
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.stop_now();
        self.work(done, Operation::Stop)
    }

    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.receive_now();
        self.work(done, Operation::Receive)
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.drain_now();
        self.work(done, Operation::Drain)
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let found = self.health(Operation::Monitor);
        if !self.started || !matches!(found, Ok(Health::Stopped | Health::Failed(_))) {
            return Work::Done(self.restore_routing().and(found));
        }
        self.repairs += 1;
        let reason = match &found {
            Ok(Health::Failed(why)) => why.as_str(),
            _ => "no address is assigned",
        };
        tracing::warn!(
            resource = %self.name,
            reason,
            "restoring missing VIPs; check whether a network manager or script manages the interface"
        );
        let repaired = self.start_now(Operation::Monitor);
        // An error from the repair is more informative than the list of missing addresses.
        if self.unfinished() {
            return Work::pending(async move {
                let rest = self.finish(Operation::Monitor).await;
                repaired.and(rest).and_then(|()| self.health(Operation::Monitor))
            });
        }
        Work::Done(repaired.and_then(|()| self.health(Operation::Monitor)))
    }

    fn announce(&mut self) -> Work<'_, ()> {
        let mut errors = ErrorList::default();
        for interface in &self.interfaces {
            interface.announce(&mut errors);
        }
        Work::Done(errors.into_result(&self.name, Operation::Announce))
    }

    fn on_network(&mut self, event: &Event) -> Work<'_, ()> {
        let done = self.network_changed(event);
        self.work(done, Operation::Monitor)
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(MONITOR_INTERVAL)
    }

    fn milestones(&self) -> &[Milestone] {
        &self.milestones
    }
}
