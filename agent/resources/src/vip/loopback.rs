//! A group's addresses on loopback: there they accept what the peer forwards during a planned move, and no neighbour is told of
//! them. IPv4 with host scope and IPv6 deprecated, so that nothing here chooses them as a source.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use super::{
    Tally, VipSpec,
    turns::{INLINE_IPV4_MAX, INLINE_IPV6_MAX, Progress, Rest},
};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, Address, AddressSet, Scope},
};

/// Loopback is the first device of every network namespace (LOOPBACK_IFINDEX, include/net/flow.h).
const INDEX: u32 = 1;

/// The addresses, prepared.
#[derive(Debug)]
pub(super) struct Loopback {
    set: AddressSet,
    state: State,
    /// What is left for turns, and whether the kernel has refused something of what is under way.
    rest: Option<Rest>,
    failed: bool,
}

/// Which of the addresses are there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    None,
    /// Perhaps some: so it is at first.
    Some,
    All,
}

impl Loopback {
    pub(super) fn new<'a>(specs: impl Iterator<Item = &'a VipSpec>) -> Result<Self, NetlinkError> {
        let device: Arc<str> = Arc::from("lo");
        let address = |spec: &VipSpec| Address {
            ip: spec.ip,
            prefix: address::host_prefix(spec.ip),
            device: Arc::clone(&device),
            index: INDEX,
            label: None,
            scope: Scope::Host,
            prefix_route: false,
            preferred: false,
        };
        Ok(Self { set: AddressSet::new(specs.map(address).collect())?, state: State::Some, rest: None, failed: false })
    }

    /// Adds all of them; those that are there stay. Many are left to turns.
    pub(super) fn add(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        self.state = State::Some;
        self.begin(Rest::Add(0..self.set.addresses().len()), requests, tally);
    }

    /// Removes all of them. Many are left to turns.
    pub(super) fn remove(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        if self.state != State::None {
            self.state = State::Some;
            self.begin(Rest::Delete(0..self.set.addresses().len()), requests, tally);
        }
    }

    fn begin(&mut self, all: Rest, requests: &mut RequestSocket, tally: &mut Tally) {
        (self.rest, self.failed) = (Some(all), false);
        let v4 = self.set.addresses().iter().filter(|address| address.ip.is_ipv4()).count();
        if v4 <= INLINE_IPV4_MAX && self.set.addresses().len() - v4 <= INLINE_IPV6_MAX {
            self.finish(requests, tally);
        }
    }

    /// Does at once all that was left to turns.
    pub(super) fn finish(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        while self.unfinished() {
            self.turn(requests, tally);
        }
    }

    /// Whether turns are needed to finish ([`Self::turn`]).
    pub(super) fn unfinished(&self) -> bool {
        self.rest.is_some()
    }

    /// Goes on for one turn with what was left.
    pub(super) fn turn(&mut self, requests: &mut RequestSocket, tally: &mut Tally) {
        let Some(rest) = self.rest.take() else { return };
        let before = tally.failures.len();
        let progress = rest.turn(&mut self.set, requests, tally);
        self.failed |= tally.failures.len() > before;
        match progress {
            Progress::Left(rest) => self.rest = Some(rest),
            Progress::Added if !self.failed => self.state = State::All,
            Progress::Deleted if !self.failed => self.state = State::None,
            Progress::Added | Progress::Deleted | Progress::Broken => {}
        }
    }

    /// Whether all were put there, so that packets to them are accepted.
    pub(super) fn has_all(&self) -> bool {
        self.state == State::All
    }

    /// How many of them are there.
    ///
    /// # Errors
    /// As [`address::list`].
    pub(super) fn count(&self, requests: &mut RequestSocket) -> Result<usize, NetlinkError> {
        let ours: BTreeSet<IpAddr> = self.set.addresses().iter().map(|address| address.ip).collect();
        Ok(address::list(requests, INDEX)?.into_iter().filter(|present| ours.contains(&present.ip)).count())
    }
}
