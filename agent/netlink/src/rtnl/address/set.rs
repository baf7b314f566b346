//! A set of addresses whose requests are encoded in advance and sent in as few system calls as
//! possible.

use std::{ops::Range, sync::atomic::Ordering::SeqCst};

use libc::{RTM_DELADDR, RTM_DELROUTE, RTM_NEWADDR, RTM_NEWROUTE};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::route::RouteAttribute;
use rustix::io::Errno;

use super::{
    Address,
    blocks::blocks,
    renewal::{ADDITIONS, deletions},
    seconds,
};
use crate::{NetlinkError, RequestSocket, batch::Batch, route::Route};

/// The result of a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The number of addresses that already existed (add) or did not exist (delete). These count as
    /// successes.
    pub unchanged: usize,
    /// One error for each address that the kernel refused.
    pub failures: Vec<NetlinkError>,
}

impl Outcome {
    pub fn merge(&mut self, other: Self) {
        self.unchanged += other.unchanged;
        self.failures.extend(other.failures);
    }
}

/// A list of addresses with pre-encoded requests, which can be added or deleted in one or two
/// system calls.
#[derive(Clone, Debug)]
pub struct AddressSet {
    addresses: Vec<Address>,
    add: Batch,
    delete: Batch,
    /// The local routes of the IPv6 addresses.
    add_ipv6_routes: Batch,
    delete_ipv6_routes: Batch,
    /// The position of each address's first request in the IPv6 route batches, plus the end
    /// position.
    route_starts: Vec<usize>,
    /// The local routes of the IPv4 addresses, one per block.
    add_ipv4_routes: Batch,
    delete_ipv4_routes: Batch,
}

impl AddressSet {
    /// Encodes the requests for these addresses.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Invalid`] for the first invalid address.
    pub fn new(addresses: Vec<Address>) -> Result<Self, NetlinkError> {
        let mut set = Self {
            add: Batch::new(),
            delete: Batch::new(),
            add_ipv6_routes: Batch::new(),
            delete_ipv6_routes: Batch::new(),
            route_starts: Vec::with_capacity(addresses.len() + 1),
            add_ipv4_routes: Batch::new(),
            delete_ipv4_routes: Batch::new(),
            addresses,
        };
        for (tag, address) in set.addresses.iter().enumerate() {
            address.validate()?;
            set.route_starts.push(set.add_ipv6_routes.len());
            let message = address.message();
            set.add.push(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, &message, tag);
            if let Some(route) = address.local_route() {
                let mut message = route.message();
                set.delete_ipv6_routes.push(RTM_DELROUTE, 0, &message, tag);
                if address.lifetime.is_some() {
                    // The kernel's own route has replaced this one by then, so it is never renewed.
                    message.attributes.push(RouteAttribute::Expires(seconds(address.lifetime)));
                }
                // NLM_F_EXCL would refuse the route while another interface has the address, as
                // when the old owner moves its VIPs to loopback during a switchover.
                set.add_ipv6_routes.push(RTM_NEWROUTE, NLM_F_CREATE, &message, tag);
            }
        }
        set.route_starts.push(set.add_ipv6_routes.len());
        for block in blocks(&set.addresses) {
            let message = Route { prefix: block.prefix, ..Route::local(block.first.into(), block.index) }.message();
            set.add_ipv4_routes.push(RTM_NEWROUTE, NLM_F_CREATE, &message, block.position);
            set.delete_ipv4_routes.push(RTM_DELROUTE, 0, &message, block.position);
        }
        for (tag, address) in set.addresses.iter().enumerate().rev() {
            set.delete.push(RTM_DELADDR, 0, &address.message(), tag);
        }
        Ok(set)
    }

    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Adds all addresses. An address that already exists counts as a success.
    ///
    /// # Errors
    /// Returns a transport error if the outcome is unknown. Refusals are listed in the [`Outcome`].
    /// The other methods that send requests behave the same way.
    pub fn add(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        self.add_range(socket, 0..self.addresses.len())
    }

    /// Adds a range of the addresses, so that announcements can be interleaved.
    pub fn add_range(&mut self, socket: &mut RequestSocket, range: Range<usize>) -> Result<Outcome, NetlinkError> {
        let outcome = self.add_with_routes(socket, range);
        // A listing that has missed these addresses began before this.
        ADDITIONS.fetch_add(1, SeqCst);
        outcome
    }

    fn add_with_routes(&mut self, socket: &mut RequestSocket, range: Range<usize>) -> Result<Outcome, NetlinkError> {
        let routes = request_range(&self.route_starts, &range);
        let mut outcome = self.add_ipv6_route_range(socket, routes)?;
        // Count only the addresses as unchanged, not their routes.
        outcome.unchanged = 0;
        let added = run(socket, &mut self.add, range, &self.addresses, "add", |errno| errno == Errno::EXIST)?;
        // A route and its address fail for the same reason, so report only one of them.
        if added.failures.is_empty() {
            outcome.merge(added);
            Ok(outcome)
        } else {
            Ok(added)
        }
    }

    /// Adds local routes, so that packets to all IPv6 addresses are accepted before the addresses
    /// are added. This is fast even for large sets.
    pub fn add_ipv6_routes(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        self.add_ipv6_route_range(socket, 0..self.add_ipv6_routes.len())
    }

    fn add_ipv6_route_range(
        &mut self,
        socket: &mut RequestSocket,
        routes: Range<usize>,
    ) -> Result<Outcome, NetlinkError> {
        run(socket, &mut self.add_ipv6_routes, routes, &self.addresses, "accept packets to", |errno| {
            errno == Errno::EXIST
        })
    }

    /// Adds temporary local routes, so that packets to all IPv4 addresses are accepted before the
    /// addresses are added. Call [`Self::delete_ipv4_routes`] afterward.
    pub fn add_ipv4_routes(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        let all = 0..self.add_ipv4_routes.len();
        run(socket, &mut self.add_ipv4_routes, all, &self.addresses, "accept packets to", |errno| errno == Errno::EXIST)
    }

    /// Deletes the routes that [`Self::add_ipv4_routes`] added.
    pub fn delete_ipv4_routes(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        let all = 0..self.add_ipv4_routes.len();
        run(socket, &mut self.delete_ipv4_routes, all, &self.addresses, "refuse packets to", is_not_found)
    }

    /// Deletes all addresses. A missing address or interface counts as a success.
    pub fn delete(&mut self, socket: &mut RequestSocket) -> Result<Outcome, NetlinkError> {
        self.delete_range(socket, 0..self.addresses.len())
    }

    /// Deletes a range of the addresses, in reverse order.
    pub fn delete_range(&mut self, socket: &mut RequestSocket, range: Range<usize>) -> Result<Outcome, NetlinkError> {
        let mut deletions = deletions();
        *deletions += 1;
        let routes = request_range(&self.route_starts, &range);
        let mut outcome =
            run(socket, &mut self.delete_ipv6_routes, routes, &self.addresses, "refuse packets to", is_not_found)?;
        if range.start == 0 && !range.is_empty() {
            // An agent that died while adding a large set may have left its temporary routes.
            outcome.merge(self.delete_ipv4_routes(socket)?);
        }
        outcome.unchanged = 0;
        let count = self.addresses.len();
        let reversed = count.saturating_sub(range.end)..count.saturating_sub(range.start);
        outcome.merge(run(socket, &mut self.delete, reversed, &self.addresses, "delete", is_not_found)?);
        Ok(outcome)
    }
}

/// Maps a range of addresses to the range of their requests.
fn request_range(starts: &[usize], addresses: &Range<usize>) -> Range<usize> {
    let at = |address: usize| starts.get(address).or(starts.last()).copied().unwrap_or_default();
    at(addresses.start)..at(addresses.end)
}

/// Returns whether an error means that the object to delete does not exist.
fn is_not_found(errno: Errno) -> bool {
    matches!(errno, Errno::ADDRNOTAVAIL | Errno::NODEV | Errno::SRCH | Errno::NOENT | Errno::NETUNREACH)
}

/// Sends a range of a batch and collects the refusals.
fn run(
    socket: &mut RequestSocket,
    batch: &mut Batch,
    request_range: Range<usize>,
    addresses: &[Address],
    action: &'static str,
    harmless: impl Fn(Errno) -> bool,
) -> Result<Outcome, NetlinkError> {
    let mut outcome = Outcome::default();
    socket.transact(batch, request_range, |tag, errno, detail| {
        if harmless(errno) {
            outcome.unchanged += 1;
        } else {
            let object = addresses.get(tag).map_or_else(String::new, Address::describe);
            outcome.failures.push(NetlinkError::Refused { action, object, errno, detail: detail.to_owned() });
        }
    })?;
    Ok(outcome)
}
