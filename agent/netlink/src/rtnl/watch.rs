//! Reports changes of links and addresses, and the removal of routes and rules.
//!
//! The watch remembers the state that it has reported. If notifications are lost, it lists the
//! whole state again and reports the differences, so a slow reader still ends up with the truth.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    net::IpAddr,
};

use baton_host::tasks::{Blocking, spawn_blocking};
use libc::{RTM_DELROUTE, RTM_NEWROUTE};
use netlink_packet_route::RouteNetlinkMessage;
use rtnetlink::MulticastGroup::{self, Ipv4Ifaddr, Ipv4Route, Ipv4Rule, Ipv6Ifaddr, Ipv6Route, Ipv6Rule};
use rustix::io::Errno;

use crate::{
    NetlinkError, RequestSocket,
    address::{self, AssignedAddress},
    link::{self, Link},
    listener::{IF_EQUAL, LOAD_BYTE, LOAD_TWO_BYTES, RETURN, instruction},
    route::GROUP_PROTOCOL,
    transport::{connection::Notifications, subscription::Delivery},
};

const GROUPS: [MulticastGroup; 7] =
    [MulticastGroup::Link, Ipv4Ifaddr, Ipv6Ifaddr, Ipv4Route, Ipv6Route, Ipv4Rule, Ipv6Rule];

/// A change of the network configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// An interface was created or changed. An interface that is re-created has a new index.
    Link {
        now: Link,
        before: Option<Link>,
    },
    /// An interface was removed, along with its addresses.
    LinkRemoved(Link),
    /// An address was added or its flags changed.
    Address(AssignedAddress),
    AddressRemoved(AssignedAddress),
    /// A rule, a group's route or a connected route was removed.
    RouteOrRuleRemoved,
    /// Notifications were lost, and the preceding events reported the differences. Changes that
    /// were undone in the meantime were not reported, so receivers should check their state.
    Resynced,
}

/// A subscription to the network configuration of one namespace.
pub struct Watch {
    notifications: Notifications,
    /// The listing that is in progress after notifications were lost.
    listing: Option<Blocking<Result<Listing, NetlinkError>>>,
    state: State,
    /// Set when events may have been lost, and cleared only by a successful resync.
    out_of_sync: bool,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("state", &self.state).finish_non_exhaustive()
    }
}

impl Watch {
    /// Starts watching the calling thread's network namespace. The current state is available
    /// immediately and produces no events. Requires a tokio runtime.
    pub fn open() -> Result<Self, NetlinkError> {
        // Subscribe before listing, so that a change in between is seen twice rather than never.
        let notifications = Notifications::open(&GROUPS, &route_filter())?;
        let mut state = State::default();
        let (links, addresses) = list(RequestSocket::open()?)?;
        state.replace(links, addresses);
        state.events.clear();
        Ok(Self { notifications, listing: None, state, out_of_sync: false })
    }

    /// Returns the last known interfaces, ordered by ifindex.
    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.state.links.values()
    }

    pub fn link(&self, name: &str) -> Option<&Link> {
        self.links().find(|link| link.has_name(name))
    }

    pub fn has_address(&self, index: u32, ip: IpAddr) -> bool {
        self.state.addresses.range((index, ip, 0)..=(index, ip, u8::MAX)).next().is_some()
    }

    pub fn addresses(&self) -> impl Iterator<Item = &AssignedAddress> {
        self.state.addresses.values()
    }

    /// Waits for the next change. This method is cancel-safe.
    ///
    /// # Errors
    /// An error loses no change, because the next call lists the whole state again.
    pub async fn next(&mut self) -> Result<Event, NetlinkError> {
        loop {
            if let Some(event) = self.state.events.pop_front() {
                return Ok(event);
            }
            if self.out_of_sync {
                self.resync().await?;
                self.out_of_sync = false;
                self.state.events.push_back(Event::Resynced);
                continue;
            }
            let delivery = self.notifications.receive(|message| self.state.apply(message)).await;
            self.out_of_sync = delivery != Ok(Delivery::Complete);
            delivery?;
        }
    }

    /// A listing waits for the kernel's routing lock, which any program can hold, so another thread makes it.
    async fn resync(&mut self) -> Result<(), NetlinkError> {
        let listing = match &mut self.listing {
            Some(listing) => listing,
            none => {
                // Queued notifications are older than the listing.
                self.notifications.discard()?;
                let socket = RequestSocket::open()?;
                none.insert(spawn_blocking(move || list(socket)))
            }
        };
        let listed = listing.await;
        self.listing = None;
        let (links, addresses) =
            listed.map_err(|_| NetlinkError::Transport { action: "list", errno: Errno::CANCELED })??;
        self.state.replace(links, addresses);
        Ok(())
    }
}

type Listing = (Vec<Link>, BTreeSet<AssignedAddress>);

fn list(mut socket: RequestSocket) -> Result<Listing, NetlinkError> {
    Ok((link::list(&mut socket)?, address::list(&mut socket, 0)?))
}

/// The last known configuration, and the events that have not been returned yet.
#[derive(Debug, Default)]
struct State {
    links: BTreeMap<u32, Link>,
    /// The key includes the prefix length, because an interface can have an IPv4 address with several.
    addresses: BTreeMap<(u32, IpAddr, u8), AssignedAddress>,
    events: VecDeque<Event>,
}

impl State {
    fn apply(&mut self, message: RouteNetlinkMessage) {
        use RouteNetlinkMessage::{DelAddress, DelLink, DelRoute, DelRule, NewAddress, NewLink};
        match message {
            NewLink(link) => Link::from_message(link).into_iter().for_each(|link| self.update_link(link)),
            DelLink(link) => Link::from_message(link).into_iter().for_each(|link| self.remove_link(link.index)),
            NewAddress(new) => AssignedAddress::from_message(&new).into_iter().for_each(|new| self.update_address(new)),
            DelAddress(old) => AssignedAddress::from_message(&old).into_iter().for_each(|old| self.remove_address(old)),
            DelRoute(_) | DelRule(_) if self.events.back() != Some(&Event::RouteOrRuleRemoved) => {
                self.events.push_back(Event::RouteOrRuleRemoved);
            }
            _ => {}
        }
    }

    /// Replaces the whole state, and queues the differences.
    fn replace(&mut self, links: Vec<Link>, addresses: BTreeSet<AssignedAddress>) {
        let indexes: BTreeSet<u32> = links.iter().map(|link| link.index).collect();
        let removed: Vec<u32> = self.links.keys().copied().filter(|index| !indexes.contains(index)).collect();
        removed.into_iter().for_each(|index| self.remove_link(index));
        links.into_iter().for_each(|link| self.update_link(link));

        let keys: BTreeSet<_> = addresses.iter().map(key).collect();
        let removed: Vec<_> = self.addresses.values().copied().filter(|known| !keys.contains(&key(known))).collect();
        removed.into_iter().for_each(|address| self.remove_address(address));
        addresses.into_iter().for_each(|address| self.update_address(address));
    }

    fn update_link(&mut self, now: Link) {
        let before = self.links.insert(now.index, now.clone());
        if before.as_ref() != Some(&now) {
            self.events.push_back(Event::Link { now, before });
        }
    }

    fn remove_link(&mut self, index: u32) {
        self.addresses.retain(|(of, ..), _| *of != index);
        self.events.extend(self.links.remove(&index).map(Event::LinkRemoved));
    }

    fn update_address(&mut self, address: AssignedAddress) {
        if self.addresses.insert(key(&address), address) != Some(address) {
            self.events.push_back(Event::Address(address));
        }
    }

    fn remove_address(&mut self, address: AssignedAddress) {
        // Report the removal even if the address is unknown. The kernel announces a new IPv6 address
        // from a workqueue, so one that is removed quickly produces only this message.
        let known = self.addresses.remove(&key(&address));
        self.events.push_back(Event::AddressRemoved(known.unwrap_or(address)));
    }
}

fn key(address: &AssignedAddress) -> (u32, IpAddr, u8) {
    (address.index, address.ip, address.prefix)
}

/// Returns a socket filter that drops all route notifications except the removal of a group's route
/// or of a connected route. A router may change a million routes.
fn route_filter() -> [libc::sock_filter; 10] {
    // The offsets of nlmsg_type (linux/netlink.h), rtm_protocol and rtm_type (linux/rtnetlink.h).
    const KIND: u32 = 4;
    const PROTOCOL: u32 = 16 + 5;
    const TYPE: u32 = 16 + 7;
    let kind = |kind: u16| u32::from(kind.to_be());
    [
        instruction(LOAD_TWO_BYTES, 0, 0, KIND),
        instruction(IF_EQUAL, 7, 0, kind(RTM_NEWROUTE)),
        instruction(IF_EQUAL, 0, 5, kind(RTM_DELROUTE)),
        instruction(LOAD_BYTE, 0, 0, PROTOCOL),
        instruction(IF_EQUAL, 3, 0, u32::from(GROUP_PROTOCOL)),
        instruction(IF_EQUAL, 0, 3, u32::from(libc::RTPROT_KERNEL)),
        instruction(LOAD_BYTE, 0, 0, TYPE),
        instruction(IF_EQUAL, 0, 1, u32::from(libc::RTN_UNICAST)),
        instruction(RETURN, 0, 0, u32::MAX),
        instruction(RETURN, 0, 0, 0),
    ]
}

#[cfg(test)]
mod tests {
    use libc::NETLINK_SOCK_DIAG;

    use super::*;
    use crate::transport::NetlinkSocket;

    #[test]
    fn a_failed_resync_is_repeated_and_reports_the_lost_changes() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut watch = Watch::open().unwrap();
            // Simulate an overrun that lost loopback, with a socket that cannot list links.
            watch.state.links.remove(&1).unwrap();
            watch.out_of_sync = true;
            let socket = RequestSocket::new(NetlinkSocket::open(NETLINK_SOCK_DIAG).unwrap());
            watch.listing = Some(spawn_blocking(move || list(socket)));
            assert!(watch.next().await.is_err());
            let mut events = Vec::new();
            while events.last() != Some(&Event::Resynced) {
                events.push(watch.next().await.unwrap());
            }
            assert!(events.iter().any(|event| matches!(event, Event::Link { now, .. } if now.index == 1)));
        });
    }
}
