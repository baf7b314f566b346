//! A group's VIPs on the loopback interface. During a planned move, they accept the packets that
//! the peer forwards, and are not announced. IPv4 addresses have host scope and IPv6 addresses are
//! deprecated, so that the kernel never selects them as a source. In a VRF, the VRF's own interface
//! takes the place of loopback.
//!
//! The kernel needs quadratic time for a long list of addresses, so many IPv4 VIPs become local routes
//! instead. A few remain addresses, for services that open a socket for each address that they find.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use super::{
    ErrorList, VipSpec,
    backlog::{Backlog, INLINE_IPV4_MAX, INLINE_IPV6_MAX, Progress},
};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, Address, AddressSet, Scope},
    link::LOOPBACK,
    route, vrf,
};

/// A group with more IPv4 VIPs uses local routes for them.
const IPV4_ADDRESSES_MAX: usize = 8;

/// The prepared requests for the VIPs on the loopback interface.
#[derive(Debug)]
pub(super) struct Loopback {
    set: AddressSet,
    /// The number of VIPs at the beginning of the set that are local routes.
    routed: usize,
    state: Presence,
    /// The remaining work, and whether the kernel has refused part of the current operation.
    backlog: Option<Backlog>,
    failed: bool,
}

/// Which of the addresses are present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    None,
    /// Some may be present. This is the initial state.
    Some,
    All,
}

impl Loopback {
    pub(super) fn new<'a>(specs: impl Iterator<Item = &'a VipSpec>) -> Result<Self, NetlinkError> {
        let mut devices: BTreeMap<Arc<str>, (Arc<str>, u32)> = BTreeMap::new();
        let address = |spec: &VipSpec| {
            let (device, index) = devices.entry(Arc::clone(&spec.interface)).or_insert_with_key(|interface| {
                vrf::of_interface(interface).map_or(("lo".into(), LOOPBACK), |vrf| (vrf.name.into(), vrf.index))
            });
            Address {
                ip: spec.ip,
                prefix: address::host_prefix(spec.ip),
                interface: Arc::clone(device),
                index: *index,
                label: None,
                scope: Scope::Host,
                prefix_route: false,
                preferred: false,
                lifetime: spec.lifetime,
            }
        };
        let (ipv4, ipv6): (Vec<_>, Vec<_>) = specs.map(address).partition(|address| address.ip.is_ipv4());
        let uses_routes = ipv4.len() > IPV4_ADDRESSES_MAX && ipv4.iter().all(|address| address.index == LOOPBACK);
        Ok(Self {
            routed: if uses_routes { ipv4.len() } else { 0 },
            set: AddressSet::new([ipv4, ipv6].concat())?,
            state: Presence::Some,
            backlog: None,
            failed: false,
        })
    }

    /// Adds all addresses and keeps existing ones. A large set goes to the backlog.
    pub(super) fn add(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        self.state = Presence::Some;
        let has_routes =
            self.routed > 0 && self.set.add_ipv4_routes(requests).is_ok_and(|outcome| outcome.failures.is_empty());
        let first = if has_routes { self.routed } else { 0 };
        self.begin(Backlog::Add(first..self.set.addresses().len()), requests, errors);
    }

    /// Removes all addresses. A large set goes to the backlog.
    pub(super) fn remove(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        if self.state != Presence::None {
            self.state = Presence::Some;
            self.begin(Backlog::Delete(0..self.set.addresses().len()), requests, errors);
        }
    }

    fn begin(&mut self, all: Backlog, requests: &mut RequestSocket, errors: &mut ErrorList) {
        self.backlog = Some(all);
        self.failed = false;
        let v4 = self.set.addresses().iter().filter(|address| address.ip.is_ipv4()).count();
        if v4 <= INLINE_IPV4_MAX && self.set.addresses().len() - v4 <= INLINE_IPV6_MAX {
            self.finish(requests, errors);
        }
    }

    /// Completes the backlog synchronously.
    pub(super) fn finish(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        while self.unfinished() {
            self.run_slice(requests, errors);
        }
    }

    /// Returns whether [`Self::run_slice`] has work left.
    pub(super) fn unfinished(&self) -> bool {
        self.backlog.is_some()
    }

    /// Works on the backlog for one time slice.
    pub(super) fn run_slice(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        let Some(rest) = self.backlog.take() else { return };
        let before = errors.failures.len();
        let progress = rest.run_slice(&mut self.set, requests, errors);
        self.failed |= errors.failures.len() > before;
        match progress {
            Progress::Remaining(rest) => self.backlog = Some(rest),
            Progress::Added if !self.failed => self.state = Presence::All,
            Progress::Deleted if !self.failed => self.state = Presence::None,
            Progress::Added | Progress::Deleted | Progress::SocketFailed => {}
        }
    }

    /// Returns whether all addresses were added, so that packets for them are accepted.
    pub(super) fn has_all(&self) -> bool {
        self.state == Presence::All
    }

    /// Returns the number of VIPs on the loopback interface.
    pub(super) fn count(&self, requests: &mut RequestSocket) -> Result<usize, NetlinkError> {
        let ours: BTreeSet<IpAddr> = self.set.addresses().iter().map(|address| address.ip).collect();
        let devices: BTreeSet<u32> = self.set.addresses().iter().map(|address| address.index).collect();
        let mut count = 0;
        for index in devices {
            count += address::find(requests, index, &ours)?.len();
        }
        // One system call adds or deletes all routes, so the first one stands for the others.
        let first = self.set.addresses().first().filter(|_| self.routed > 0);
        if first.and_then(|first| route::next_hop(requests, first.ip, None)).is_some_and(|hop| hop.index == LOOPBACK) {
            count += self.routed;
        }
        Ok(count.min(ours.len()))
    }
}
