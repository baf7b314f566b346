//! Watching the kernel's network configuration: links that come and go, addresses, routes and rules that somebody removes.
//!
//! The watch keeps the state that it has reported, and reports differences to it. When the kernel's queue overflows
//! (ENOBUFS) it reads the whole state afresh and reports what changed meanwhile, so a reader that was late ends right.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    net::IpAddr,
};

use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};
use tokio::io::{Interest, unix::AsyncFd};

use super::{
    address::{self, AssignedAddress},
    error::NetlinkError,
    link::{self, Link},
    listener::{IF_EQUAL, LOAD_BYTE, LOAD_TWO_BYTES, RETURN, attach_filter, instruction},
    route::{GROUP_PROTOCOL, RTM_DELROUTE, RTM_NEWROUTE},
    rule::RTM_DELRULE,
    socket::{RequestSocket, errno_of, force_receive_queue},
    wire,
};

/// Groups of linux/rtnetlink.h (RTNLGRP_*).
const GROUPS: [u32; 3] = [1, 5, 9];
/// Those of routes and rules, IPv4 and IPv6.
const ROUTING_GROUPS: [u32; 4] = [7, 8, 11, 19];
/// A thousand addresses that change at once, both ways, while the reader is held up: about 1 KiB each.
const RECEIVE_QUEUE_BYTES: usize = 8 << 20;
const BUFFER_BYTES: usize = 64 << 10;
/// Datagrams read at most in one turn, so that a storm of changes does not starve the other tasks of the thread.
const READS_PER_TURN: usize = 64;
/// Datagrams thrown away at most before a resync: what the queue can hold.
const DRAIN_MAX: usize = 1 << 16;

/// A change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A device is new, or its state, name or Ethernet address changed. A device that is made again has a new index.
    Link {
        /// As it is now.
        now: Link,
        /// As it was.
        before: Option<Link>,
    },
    /// A device is gone, and its addresses with it.
    LinkRemoved(Link),
    /// An address was added.
    Address(AssignedAddress),
    /// An address was removed.
    AddressRemoved(AssignedAddress),
    /// A rule was removed, or a route that may be a group's or lead to a connected network.
    RouteOrRuleRemoved,
    /// The queue overflowed, the differences were reported before this. What came and went unseen was not: whoever depends
    /// on something checks it now.
    Resynced,
}

/// By device, address and prefix length: an IPv4 address may stand on a device with several.
type Addresses = BTreeMap<(u32, IpAddr, u8), AssignedAddress>;

/// The watch.
#[derive(Debug)]
pub struct Watch {
    socket: AsyncFd<Watched>,
    requests: RequestSocket,
    links: BTreeMap<u32, Link>,
    addresses: Addresses,
    queue: VecDeque<Event>,
    resyncs: u64,
    /// Set when events may have been lost, and cleared only by a successful resync.
    out_of_sync: bool,
    buffer: Vec<u8>,
}

/// A subscribed socket, with a Debug form.
pub(super) struct Watched(pub(super) Socket);

impl std::fmt::Debug for Watched {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Watched")
    }
}

impl std::os::fd::AsRawFd for Watched {
    fn as_raw_fd(&self) -> std::os::fd::RawFd {
        self.0.as_raw_fd()
    }
}

/// Subscribe to multicast groups of a netlink protocol. Must be called within a tokio runtime.
///
/// # Errors
/// [`NetlinkError::Setup`].
pub(super) fn subscribe(protocol: isize, groups: &[u32]) -> Result<AsyncFd<Watched>, NetlinkError> {
    let setup = |what| move |e: io::Error| NetlinkError::Setup { what, errno: errno_of(&e) };
    let mut socket = Socket::new(protocol).map_err(setup("the netlink monitor socket"))?;
    socket.bind(&SocketAddr::new(0, 0)).map_err(setup("the netlink monitor socket's address"))?;
    socket.set_non_blocking(true).map_err(setup("the netlink monitor socket"))?;
    force_receive_queue(&socket, RECEIVE_QUEUE_BYTES)?;
    for group in groups {
        socket.add_membership(*group).map_err(setup("the netlink subscription"))?;
    }
    // SAFETY: `Watched` owns the socket, never swaps or closes it, and gives the same descriptor each time until dropped.
    unsafe { AsyncFd::register_with_interest(Watched(socket), Interest::READABLE) }
        .map_err(|e| setup("polling of the netlink monitor socket")(e.into()))
}

impl Watch {
    /// Begin to watch in the calling thread's network namespace. The state of now is known at once ([`Self::links`]) and
    /// gives no events.
    ///
    /// # Errors
    /// [`NetlinkError::Setup`] for the sockets, or an error of the first dump. Must be called within a tokio runtime.
    pub fn open() -> Result<Self, NetlinkError> {
        // Subscribe first and read the state after: a change in between is seen twice rather than never.
        let mut socket = subscribe(NETLINK_ROUTE, &GROUPS)?;
        let setup = |errno| NetlinkError::Setup { what: "monitoring of routes and rules", errno };
        // Before the subscription: a router may change a million routes.
        attach_filter(socket.get_ref(), &route_filter()).map_err(setup)?;
        for group in ROUTING_GROUPS {
            socket.get_mut().0.add_membership(group).map_err(|error| setup(errno_of(&error)))?;
        }
        let mut watch = Self {
            socket,
            requests: RequestSocket::open()?,
            links: BTreeMap::new(),
            addresses: BTreeMap::new(),
            queue: VecDeque::new(),
            resyncs: 0,
            out_of_sync: false,
            buffer: vec![0; BUFFER_BYTES],
        };
        watch.resync()?;
        watch.queue.clear();
        Ok(watch)
    }

    /// The devices as last reported, by ifindex.
    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.values()
    }

    /// A device as last reported.
    pub fn link(&self, name: &str) -> Option<&Link> {
        self.links.values().find(|link| link.has_name(name))
    }

    /// Whether an address stands on a device, as last reported.
    pub fn has_address(&self, index: u32, ip: IpAddr) -> bool {
        self.addresses.range((index, ip, 0)..=(index, ip, u8::MAX)).next().is_some()
    }

    /// All addresses, as last reported.
    pub fn addresses(&self) -> impl Iterator<Item = &AssignedAddress> {
        self.addresses.values()
    }

    /// How often the queue overflowed and the whole state was read afresh.
    pub fn resyncs(&self) -> u64 {
        self.resyncs
    }

    /// The next change. Cancel-safe: a change that was read is kept for the next call.
    ///
    /// # Errors
    /// A transport error. No change is lost: the next call reads the whole state again.
    pub async fn next(&mut self) -> Result<Event, NetlinkError> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Ok(event);
            }
            if self.out_of_sync {
                if let Err(error) = self.resync() {
                    // The socket may be in the middle of a dump, and would refuse the next one.
                    self.requests = RequestSocket::open()?;
                    return Err(error);
                }
                self.out_of_sync = false;
                self.resyncs += 1;
                self.queue.push_back(Event::Resynced);
                continue;
            }
            let ready = self.socket.readable().await;
            let mut guard = ready.map_err(|e| NetlinkError::Transport { action: "wait", errno: errno_of(&e) })?;
            for _ in 0..READS_PER_TURN {
                match recv(&guard.get_inner().0, &mut self.buffer[..], RecvFlags::empty()) {
                    Ok((length, _)) => {
                        let datagram = self.buffer.get(..length).unwrap_or(&[]);
                        let state = State { links: &mut self.links, addresses: &mut self.addresses };
                        state.apply(datagram, &mut self.queue);
                    }
                    Err(Errno::INTR) => {}
                    Err(Errno::AGAIN) => {
                        guard.clear_ready();
                        break;
                    }
                    Err(Errno::NOBUFS) => {
                        self.out_of_sync = true;
                        break;
                    }
                    Err(errno) => {
                        self.out_of_sync = true;
                        return Err(NetlinkError::Transport { action: "receive", errno });
                    }
                }
            }
        }
    }

    /// Read the whole state and queue the differences.
    fn resync(&mut self) -> Result<(), NetlinkError> {
        // What is still queued is older than the dump.
        for _ in 0..DRAIN_MAX {
            match recv(&self.socket.get_ref().0, &mut self.buffer[..], RecvFlags::empty()) {
                Ok(_) | Err(Errno::INTR | Errno::NOBUFS) => {}
                Err(Errno::AGAIN) => break,
                Err(errno) => {
                    return Err(NetlinkError::Transport { action: "receive", errno });
                }
            }
        }
        let links = link::list(&mut self.requests)?;
        let addresses = address::list(&mut self.requests, 0)?;
        let mut state = State { links: &mut self.links, addresses: &mut self.addresses };
        let known: BTreeSet<u32> = links.iter().map(|l| l.index).collect();
        let gone: Vec<u32> = state.links.keys().copied().filter(|index| !known.contains(index)).collect();
        for index in gone {
            state.remove_link(index, &mut self.queue);
        }
        for link in links {
            state.link(link, &mut self.queue);
        }
        let present: BTreeSet<_> = addresses.iter().map(key).collect();
        let lost: Vec<AssignedAddress> =
            state.addresses.iter().filter(|(key, _)| !present.contains(key)).map(|(_, value)| *value).collect();
        for address in lost {
            state.remove_address(address, &mut self.queue);
        }
        for address in addresses {
            state.address(address, &mut self.queue);
        }
        Ok(())
    }
}

/// What the watch has reported so far.
struct State<'a> {
    links: &'a mut BTreeMap<u32, Link>,
    addresses: &'a mut Addresses,
}

impl State<'_> {
    fn apply(mut self, datagram: &[u8], queue: &mut VecDeque<Event>) {
        for message in wire::messages(datagram) {
            match message.kind {
                link::RTM_NEWLINK => {
                    if let Some(link) = link::parse(message.payload) {
                        self.link(link, queue);
                    }
                }
                link::RTM_DELLINK => {
                    if let Some(link) = link::parse(message.payload) {
                        self.remove_link(link.index, queue);
                    }
                }
                address::RTM_NEWADDR => {
                    if let Some(address) = address::parse(message.payload) {
                        self.address(address, queue);
                    }
                }
                address::RTM_DELADDR => {
                    if let Some(address) = address::parse(message.payload) {
                        self.remove_address(address, queue);
                    }
                }
                RTM_DELROUTE | RTM_DELRULE if queue.back() != Some(&Event::RouteOrRuleRemoved) => {
                    queue.push_back(Event::RouteOrRuleRemoved);
                }
                _ => {}
            }
        }
    }

    fn link(&mut self, now: Link, queue: &mut VecDeque<Event>) {
        let before = self.links.insert(now.index, now.clone());
        if before.as_ref() != Some(&now) {
            queue.push_back(Event::Link { now, before });
        }
    }

    fn remove_link(&mut self, index: u32, queue: &mut VecDeque<Event>) {
        self.addresses.retain(|(of, ..), _| *of != index);
        if let Some(link) = self.links.remove(&index) {
            queue.push_back(Event::LinkRemoved(link));
        }
    }

    fn address(&mut self, address: AssignedAddress, queue: &mut VecDeque<Event>) {
        if self.addresses.insert(key(&address), address) != Some(address) {
            queue.push_back(Event::Address(address));
        }
    }

    fn remove_address(&mut self, address: AssignedAddress, queue: &mut VecDeque<Event>) {
        // Reported even when it was never seen: the kernel announces a new IPv6 address from a workqueue, and an address
        // that is removed before that gives this message alone.
        let known = self.addresses.remove(&key(&address));
        queue.push_back(Event::AddressRemoved(known.unwrap_or(address)));
    }
}

fn key(address: &AssignedAddress) -> (u32, IpAddr, u8) {
    (address.index, address.ip, address.prefix)
}

/// Of the changes of routes, passes only the removal of a group's route, or of a unicast route that the kernel made for a connected network.
fn route_filter() -> [libc::sock_filter; 10] {
    /// The offsets of nlmsg_type (linux/netlink.h), rtm_protocol and rtm_type (linux/rtnetlink.h).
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
    use super::*;

    #[test]
    fn a_failed_resync_is_repeated_and_reports_the_lost_changes() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut watch = Watch::open().unwrap();
            // An overflow has lost the message about loopback, and this socket cannot list links.
            watch.links.remove(&1).unwrap();
            watch.out_of_sync = true;
            watch.requests = RequestSocket::open_diagnostics().unwrap();
            assert!(watch.next().await.is_err());
            let mut events = Vec::new();
            while events.last() != Some(&Event::Resynced) {
                events.push(watch.next().await.unwrap());
            }
            assert!(events.iter().any(|event| matches!(event, Event::Link { now, .. } if now.index == 1)));
        });
    }
}
