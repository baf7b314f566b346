//! Many addresses at once: their requests are encoded ahead of time, and run in as few system calls as possible.

use std::ops::Range;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use rustix::io::Errno;

use super::{Address, RTM_DELADDR, RTM_NEWADDR, blocks::blocks};
use crate::{
    batch::Batch,
    error::NetlinkError,
    route::{self, Route},
    socket::RequestSocket,
};

/// What a batch did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Addresses that were there already (add) or not there (delete): success.
    pub unchanged: usize,
    /// The addresses that the kernel refused, each with device, errno and remedy.
    pub failures: Vec<NetlinkError>,
}

impl Outcome {
    /// Add another batch's outcome to this one.
    pub fn merge(&mut self, other: Self) {
        self.unchanged += other.unchanged;
        self.failures.extend(other.failures);
    }
}

/// A list of addresses with its requests encoded, ready to be added or removed in one or two system calls.
#[derive(Clone, Debug)]
pub struct AddressSet {
    addresses: Vec<Address>,
    add: Batch,
    delete: Batch,
    /// The local routes of the IPv6 addresses.
    accept: Batch,
    refuse: Batch,
    /// Where the routes of address i begin in `accept` and `refuse`; one more entry than addresses.
    route_starts: Vec<usize>,
    /// The local routes of the IPv4 addresses, one for each block of them.
    early: Batch,
    not_early: Batch,
}

impl AddressSet {
    /// Encode the requests for these addresses.
    ///
    /// # Errors
    /// [`NetlinkError::Invalid`] for the first address that cannot be expressed.
    pub fn new(addresses: Vec<Address>) -> Result<Self, NetlinkError> {
        let mut set = Self {
            add: Batch::new(),
            delete: Batch::new(),
            accept: Batch::new(),
            refuse: Batch::new(),
            route_starts: Vec::with_capacity(addresses.len() + 1),
            early: Batch::new(),
            not_early: Batch::new(),
            addresses,
        };
        for (tag, address) in set.addresses.iter().enumerate() {
            address.validate()?;
            set.route_starts.push(set.accept.len());
            let message = address.message();
            set.add.push(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, &message, tag);
            if let Some(route) = address.local_route() {
                let message = route.message();
                // Without NLM_F_EXCL, which refuses it where another device has the address: as a planned move's old owner
                // hands its addresses from the front to loopback.
                set.accept.push(route::RTM_NEWROUTE, NLM_F_CREATE, &message, tag);
                set.refuse.push(route::RTM_DELROUTE, 0, &message, tag);
            }
        }
        set.route_starts.push(set.accept.len());
        for block in blocks(&set.addresses) {
            let message = Route { prefix: block.prefix, ..Route::local(block.first.into(), block.index) }.message();
            set.early.push(route::RTM_NEWROUTE, NLM_F_CREATE, &message, block.position);
            set.not_early.push(route::RTM_DELROUTE, 0, &message, block.position);
        }
        for (tag, address) in set.addresses.iter().enumerate().rev() {
            set.delete.push(RTM_DELADDR, 0, &address.message(), tag);
        }
        Ok(set)
    }

    /// The addresses, in the order of the requests.
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Add all addresses. One that is there already counts as success.
    ///
    /// # Errors
    /// A transport error when the outcome is unknown; what the kernel refused is in the [`Outcome`].
    pub fn add(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        self.add_range(socket, 0..self.addresses.len())
    }

    /// Add the addresses of a range only, so that announcements can be interleaved.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn add_range(&mut self, socket: &mut RequestSocket, range: Range<usize>) -> Result<Outcome, NetlinkError> {
        let routes = requests(&self.route_starts, &range);
        let mut outcome = self.accept_range(socket, routes)?;
        // The address itself is the better witness of what was there before.
        outcome.unchanged = 0;
        let added = run(socket, &mut self.add, range, &self.addresses, "add", |errno| errno == Errno::EXIST)?;
        // A route and its address fail for one reason: named once.
        if added.failures.is_empty() {
            outcome.merge(added);
            Ok(outcome)
        } else {
            Ok(added)
        }
    }

    /// Accept packets to all IPv6 addresses before they are added: quick, however many they are.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn accept(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        self.accept_range(socket, 0..self.accept.len())
    }

    fn accept_range(&mut self, socket: &mut RequestSocket, routes: Range<usize>) -> Result<Outcome, NetlinkError> {
        run(socket, &mut self.accept, routes, &self.addresses, "accept packets to", |errno| errno == Errno::EXIST)
    }

    /// Accept packets to all IPv4 addresses before they are added. [`Self::end_early`] must follow once they are.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn accept_early(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        let all = 0..self.early.len();
        run(socket, &mut self.early, all, &self.addresses, "accept packets to", |errno| errno == Errno::EXIST)
    }

    /// From now on packets are accepted by the addresses alone.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn end_early(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        let all = 0..self.early.len();
        run(socket, &mut self.not_early, all, &self.addresses, "refuse packets to", is_gone)
    }

    /// Remove all addresses. One that is not there, or whose device is gone, counts as success.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn delete(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        self.delete_range(socket, 0..self.addresses.len())
    }

    /// Remove the addresses of a range only, the last one first.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn delete_range(&mut self, socket: &mut RequestSocket, range: Range<usize>) -> Result<Outcome, NetlinkError> {
        let routes = requests(&self.route_starts, &range);
        let mut outcome = run(socket, &mut self.refuse, routes, &self.addresses, "refuse packets to", is_gone)?;
        if range.start == 0 && !range.is_empty() {
            // An agent that ended while many were added has left those of IPv4.
            outcome.merge(self.end_early(socket)?);
        }
        outcome.unchanged = 0;
        let count = self.addresses.len();
        let reversed = count.saturating_sub(range.end)..count.saturating_sub(range.start);
        outcome.merge(run(socket, &mut self.delete, reversed, &self.addresses, "delete", is_gone)?);
        Ok(outcome)
    }
}

/// The requests of some addresses, by where those of each begin.
fn requests(starts: &[usize], addresses: &Range<usize>) -> Range<usize> {
    let at = |address: usize| starts.get(address).or(starts.last()).copied().unwrap_or_default();
    at(addresses.start)..at(addresses.end)
}

/// Whether what was to be removed is not there.
fn is_gone(errno: Errno) -> bool {
    matches!(errno, Errno::ADDRNOTAVAIL | Errno::NODEV | Errno::SRCH | Errno::NOENT | Errno::NETUNREACH)
}

/// Run a part of a batch.
fn run(
    socket: &mut RequestSocket,
    batch: &mut Batch,
    requests: Range<usize>,
    addresses: &[Address],
    action: &'static str,
    harmless: impl Fn(Errno) -> bool,
) -> Result<Outcome, NetlinkError> {
    let mut outcome = Outcome::default();
    socket.transact(batch, requests, |tag, errno, detail| {
        if harmless(errno) {
            outcome.unchanged += 1;
        } else {
            let object = addresses.get(tag).map_or_else(String::new, Address::describe);
            outcome.failures.push(NetlinkError::Refused { action, object, errno, detail: detail.to_owned() });
        }
    })?;
    Ok(outcome)
}
