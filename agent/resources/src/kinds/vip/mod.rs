//! The `vip` kind: all virtual addresses of a group as one resource, IPv4 and IPv6, on any number
//! of interfaces.
//!
//! Everything is prepared in advance: requests are encoded, frames built, sockets opened and
//! multicast groups joined. `start` then takes a few system calls and completes synchronously. The
//! exception is an interface with more than [`INLINE_IPV4_MAX`] or [`INLINE_IPV6_MAX`] addresses,
//! which the kernel adds slowly (see [`baton_netlink::address`]). A future adds those in short time
//! slices, after packets are accepted and all addresses are announced.
//!
//! Each VIP is added as /32 or /128, regardless of its configured prefix length. With a shorter
//! prefix, the VIP could become the primary address of its subnet. The kernel would then make the
//! node's own address secondary and add no route to the subnet, so no client would get a response.
//! [`subnets`] adds the route that the prefix would provide if the node lacks it.

mod announcer;
mod backlog;
mod capabilities;
mod check;
mod errors;
mod health;
mod interface;
mod loopback;
mod repair;
mod routes;
mod shared_listing;
mod spec;
mod subnets;

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use rustix::io::Errno;
use tracing::warn;

pub use self::{
    announcer::{Announcer, Selection, check_provider},
    backlog::{INLINE_IPV4_MAX, INLINE_IPV6_MAX},
    check::{check_local_addresses, check_virtual_macs, enslaved_interface_warning},
    routes::RoutingSpec,
    spec::{VipKind, VipSpec},
};
use self::{
    announcer::{Announcers, NeighborAnnouncer},
    errors::ErrorList,
    interface::VipInterface,
    loopback::Loopback,
    repair::{Expected, Repair},
    routes::Routing,
    subnets::VipUsage,
};
use crate::{Context, Health, Milestones, Operation, Resource, ResourceError, Timeouts, Work};
use baton_host::clock;
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, AddressSet},
    exported,
    watch::Event,
};
use baton_types::ids::Epoch;

/// The interval of the periodic check, which backs up the immediate netlink notifications.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds the time slices for thousands of IPv6 addresses. Nothing else is awaited.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A group's virtual addresses.
#[derive(Debug)]
pub struct Vip {
    name: String,
    requests: RequestSocket,
    interfaces: Vec<VipInterface>,
    loopback: Loopback,
    /// The VIPs that are local routes instead of addresses, because FRR exports no route to an
    /// address of its own node.
    local_routes: Vec<IpAddr>,
    routing: Routing,
    announcers: Announcers,
    expected: Expected,
    /// The epoch of the last start.
    epoch: Epoch,
    repairs: u64,
    milestones: Milestones,
}

impl Vip {
    /// Prepares a group's VIPs. A missing interface is not an error: it is prepared when it
    /// appears, and [`Self::missing_interfaces`] lists it until then.
    ///
    /// # Errors
    /// Fails if an address or an interface's settings are unusable, or if a socket cannot be
    /// opened.
    pub fn new(name: &str, specs: Vec<VipSpec>) -> Result<Self, NetlinkError> {
        Self::with_announcers(name, specs, vec![Box::new(NeighborAnnouncer::new(name))])
    }

    /// Like [`Self::new`], with these announcers instead of ARP and NDP.
    pub fn with_announcers(
        name: &str,
        specs: Vec<VipSpec>,
        all: Vec<Box<dyn Announcer>>,
    ) -> Result<Self, NetlinkError> {
        let mut requests = RequestSocket::open()?;
        let loopback = Loopback::new(specs.iter())?;
        let milestones = Milestones { addresses: specs.len(), ..Milestones::default() };
        let mut announcers = Announcers::new(name);
        all.into_iter().for_each(|announcer| announcers.push(announcer));
        let mut by_interface: Vec<(Arc<str>, Vec<VipSpec>)> = Vec::new();
        for spec in specs {
            match by_interface.iter_mut().find(|(name, _)| *name == spec.interface) {
                Some((_, specs)) => specs.push(spec),
                None => by_interface.push((Arc::clone(&spec.interface), vec![spec])),
            }
        }
        let mut interfaces: Vec<_> =
            by_interface.into_iter().map(|(interface, specs)| VipInterface::new(name, interface, specs)).collect();
        for interface in &mut interfaces {
            match interface.prepare(&mut requests) {
                Ok(()) => {}
                Err(error) if error.errno() == Some(Errno::NODEV) => {
                    // Validate the addresses anyway, using a dummy interface index.
                    AddressSet::new(interface.addresses(0))?;
                }
                Err(error) => return Err(error),
            }
            interface.prepare_announcers(&mut announcers)?;
        }
        let routing = Routing::new(RoutingSpec::default(), &mut requests)?;
        let name = name.to_owned();
        let expected = Expected::Unknown;
        Ok(Self {
            name,
            requests,
            interfaces,
            loopback,
            local_routes: Vec::new(),
            routing,
            announcers,
            expected,
            epoch: 0,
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
        self.expected == Expected::Present
    }

    fn start_now(&mut self, operation: Operation) -> Result<(), ResourceError> {
        self.expected = Expected::Present;
        let mut errors = ErrorList::default();
        self.set_local_routes(true, &mut errors);
        self.install_routing(&mut errors);
        for interface in &mut self.interfaces {
            interface.bring_up(self.loopback.has_all(), &mut self.requests, &mut errors);
            errors.failures.extend(interface.prepare_announcers(&mut self.announcers).err());
        }
        let added = clock::now();
        // Announce only once packets are accepted. A client that learns the route too early loses
        // its SYN and waits for 1 s.
        self.announcers.announce(self.epoch, Selection::All);
        if !self.local_routes.is_empty() || self.interfaces.iter().any(|interface| interface.prepared.is_some()) {
            self.milestones.added = added;
            self.milestones.announced = clock::now();
        }
        for interface in &mut self.interfaces {
            interface.inspect(&mut self.requests, &mut errors);
        }
        errors.into_result(&self.name, operation)
    }

    fn set_local_routes(&mut self, present: bool, errors: &mut ErrorList) {
        errors.failures.extend(exported::set_local(&mut self.requests, &self.local_routes, present).err());
    }

    /// Installs the routes and rules. This precedes the announcement, because the first response
    /// needs them. A VIP that is the source of a route is added before that route.
    fn install_routing(&mut self, errors: &mut ErrorList) {
        self.apply_subnets(VipUsage::Owner, errors);
        let sources = self.routing.sources();
        if !sources.is_empty() {
            for interface in &mut self.interfaces {
                interface.add_early(&sources, &mut self.requests);
            }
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
        // After a drain, an event has reported every VIP that was added since, so no list of all addresses is needed.
        let was_absent = std::mem::replace(&mut self.expected, Expected::Absent) == Expected::Absent;
        self.announcers.withdraw();
        let mut errors = ErrorList::default();
        self.routing.remove(&mut self.requests, &mut errors);
        self.set_local_routes(false, &mut errors);
        self.apply_subnets(VipUsage::Stopped, &mut errors);
        for interface in &mut self.interfaces {
            interface.take_down(false, &mut self.requests, &mut errors);
            let is_clean = was_absent && interface.is_inspected();
            if !is_clean && !interface.unfinished() {
                interface.sweep(&mut self.requests, &mut errors);
            }
        }
        self.loopback.remove(&mut self.requests, &mut errors);
        errors.into_result(&self.name, Operation::Stop)
    }

    /// Accepts packets for the VIPs without announcing them, on the target of a planned move.
    fn receive_now(&mut self) -> Result<(), ResourceError> {
        let mut errors = ErrorList::default();
        self.loopback.add(&mut self.requests, &mut errors);
        self.set_local_routes(true, &mut errors);
        self.apply_subnets(VipUsage::Moving, &mut errors);
        self.routing.install_moving(&mut self.requests, &mut errors);
        errors.into_result(&self.name, Operation::Receive)
    }

    /// Removes the VIPs from the client interfaces but keeps accepting their packets, on the old
    /// owner of a planned move.
    fn drain_now(&mut self) -> Result<(), ResourceError> {
        let was_stopped = std::mem::replace(&mut self.expected, Expected::Absent) == Expected::Absent;
        // A route stays until the stop, because the new owner's may not have reached all routers.
        self.announcers.retreat();
        let mut errors = ErrorList::default();
        self.loopback.add(&mut self.requests, &mut errors);
        // After a failover, a stop has removed what the routes depend on.
        self.set_local_routes(true, &mut errors);
        if was_stopped {
            self.apply_subnets(VipUsage::Moving, &mut errors);
        }
        self.routing.install_moving(&mut self.requests, &mut errors);
        for interface in &mut self.interfaces {
            interface.take_down(self.loopback.unfinished(), &mut self.requests, &mut errors);
        }
        self.apply_subnets(VipUsage::Moving, &mut errors);
        // The kernel removes all routes of an interface with its last address.
        self.routing.restore_moving(&mut self.requests, &mut errors);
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
        health::check(&self.interfaces, &self.loopback, &mut self.requests, address::find)
            .map_err(|error| ResourceError::Network { resource: self.name.clone(), operation, failures: vec![error] })
    }

    /// Adds the routes and rules that are missing.
    fn restore_routing(&mut self, errors: &mut ErrorList) {
        for interface in &mut self.interfaces {
            interface.subnets.check_routes(&mut self.requests, errors);
        }
        if self.started() {
            self.set_local_routes(true, errors);
        }
        let lost = if self.started() { self.routing.restore(&mut self.requests, errors) } else { 0 };
        if lost > 0 {
            self.repairs += 1;
            warn!(resource = %self.name, lost, "restored missing routes or rules");
        }
    }

    /// Repairs and announces the VIPs after an event. Returns whether routes may have been lost.
    fn repair_addresses(&mut self, event: &Event, errors: &mut ErrorList) -> bool {
        let mut lost_routes = false;
        for interface in &mut self.interfaces {
            // Do this first, so that the node's own address is no longer secondary to a VIP.
            interface.subnets.network_changed(event, &mut self.requests, errors);
            let repair = Repair::for_event(event, self.expected, interface, &mut self.requests);
            let repair = repair.map_err(|error| errors.push(error)).unwrap_or(Repair::Nothing);
            let restored = repair.apply(&self.name, interface, &mut self.loopback, &mut self.requests, errors);
            errors.failures.extend(interface.prepare_announcers(&mut self.announcers).err());
            if let Some(selection) = repair.to_announce(interface) {
                self.announcers.announce(self.epoch, selection);
            }
            if repair == Repair::All {
                interface.inspect(&mut self.requests, errors);
            }
            self.repairs += u64::from(restored);
            lost_routes |= restored || repair == Repair::Reorder;
        }
        lost_routes
    }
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
        if !self.started() && found == Ok(Health::Stopped) {
            self.interfaces.iter_mut().for_each(VipInterface::set_inspected);
            self.expected = Expected::Absent;
        }
        Work::Done(found)
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        self.epoch = context.epoch;
        let done = self.start_now(Operation::Start);
        self.work(done, Operation::Start)
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.stop_now();
        self.work(done, Operation::Stop)
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        // An old listing may confirm the VIPs, but must never cause a repair.
        let found = match health::check(&self.interfaces, &self.loopback, &mut self.requests, shared_listing::find) {
            Ok(Health::Running) if self.started() => Ok(Health::Running),
            _ => self.health(Operation::Monitor),
        };
        if !self.started() || !matches!(found, Ok(Health::Stopped | Health::Failed(_))) {
            let mut errors = ErrorList::default();
            self.restore_routing(&mut errors);
            return Work::Done(errors.into_result(&self.name, Operation::Monitor).and(found));
        }
        self.repairs += 1;
        let reason = match &found {
            Ok(Health::Failed(why)) => why.as_str(),
            _ => "no address is assigned",
        };
        warn!(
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

    fn monitor_interval(&self) -> Option<Duration> {
        Some(MONITOR_INTERVAL)
    }
}
