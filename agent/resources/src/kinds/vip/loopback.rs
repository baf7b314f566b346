//! A group's VIPs on the loopback interface. During a planned move, they accept the packets that
//! the peer forwards, and are not announced. IPv4 addresses have host scope and IPv6 addresses are
//! deprecated, so that the kernel never selects them as a source. In a VRF, the VRF's own interface
//! takes the place of loopback.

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
    vrf,
};

/// Loopback is the first interface of every network namespace (LOOPBACK_IFINDEX,
/// include/net/flow.h).
const INDEX: u32 = 1;

/// The prepared requests for the VIPs on the loopback interface.
#[derive(Debug)]
pub(super) struct Loopback {
    set: AddressSet,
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
                vrf::of_interface(interface).map_or(("lo".into(), INDEX), |vrf| (vrf.name.into(), vrf.index))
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
            }
        };
        Ok(Self {
            set: AddressSet::new(specs.map(address).collect())?,
            state: Presence::Some,
            backlog: None,
            failed: false,
        })
    }

    /// Adds all addresses and keeps existing ones. A large set goes to the backlog.
    pub(super) fn add(&mut self, requests: &mut RequestSocket, errors: &mut ErrorList) {
        self.state = Presence::Some;
        self.begin(Backlog::Add(0..self.set.addresses().len()), requests, errors);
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
        devices.into_iter().map(|index| Ok(address::find(requests, index, &ours)?.len())).sum()
    }
}
