//! The sockets of a sweep. They are open only while one runs.
//!
//! Everything that is sent here passes tc egress, and therefore the gate. Responses are read after
//! tc ingress and before netfilter, so a segment that the gate drops or steers is never seen.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, BorrowedFd},
};

use baton_host::process::Process;
use baton_netlink::{NetlinkError, RequestSocket, address, sock_diag::TcpSockets, translations::Translations};
use libc::{BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, ETH_P_IP, ETH_P_IPV6};
use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};
use tracing::{debug, warn};

use super::packet::{self, instruction};
use crate::{
    connection::{Connection, Endpoint},
    segment::Segment,
    sweep::{Hop, Network},
};

/// The size of each socket's queue. Tickles for a neighbor that does not respond to ARP stay charged
/// to the socket for seconds.
const QUEUE_BYTES: usize = 8 << 20;
/// The longest IP and TCP headers together. A longer packet carries data, and is not a response.
const HEADERS_MAX: u32 = 120;
/// The maximum number of packets that are read from a socket between two bursts.
const READS_MAX: usize = 1024;

/// The sockets of one address family.
struct Family {
    ethertype: u16,
    /// Sends by the routing table.
    raw: Socket,
    /// The address that `raw` is bound to, which policy routing may depend on.
    bound: Option<IpAddr>,
    /// The interface of each VIP that has needed one for a link-local address.
    scopes: HashMap<IpAddr, u32>,
    packet: Socket,
}

impl Family {
    fn open(vip: IpAddr) -> io::Result<Self> {
        // The offsets of the length and the protocol in the IP header, and the bytes before the length counts.
        let (domain, ethertype, length, protocol, uncounted) = match vip {
            IpAddr::V4(_) => (Domain::IPV4, ETH_P_IP as u16, 2, 9, 0),
            IpAddr::V6(_) => (Domain::IPV6, ETH_P_IPV6 as u16, 4, 6, 40),
        };
        let raw = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW)))?;
        let packet = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(i32::from(ethertype.to_be()).into()))?;
        packet.attach_filter(&[
            instruction(BPF_LD | BPF_B | BPF_ABS, 0, 0, protocol),
            instruction(BPF_JMP | BPF_JEQ, 0, 3, libc::IPPROTO_TCP as u32),
            instruction(BPF_LD | BPF_H | BPF_ABS, 0, 0, length),
            instruction(BPF_JMP | BPF_JGT, 1, 0, HEADERS_MAX - uncounted),
            instruction(BPF_RET, 0, 0, HEADERS_MAX),
            instruction(BPF_RET, 0, 0, 0),
        ])?;
        // Without the privilege, the default sizes only lose more packets.
        sockopt::set_socket_send_buffer_size_force(&raw, QUEUE_BYTES).ok();
        sockopt::set_socket_recv_buffer_size_force(&packet, QUEUE_BYTES).ok();
        Ok(Self { ethertype, raw, bound: None, scopes: HashMap::new(), packet })
    }

    fn route(&mut self, segment: Segment) -> io::Result<()> {
        let (vip, mut client) = (segment.connection.vip, SocketAddr::new(segment.connection.client().ip(), 0));
        if let SocketAddr::V6(client) = &mut client
            && client.ip().is_unicast_link_local()
        {
            client.set_scope_id(self.scope(vip)?);
        }
        // Binding to a link-local address would tie the socket to its interface for good.
        let is_link_local = matches!(vip, IpAddr::V6(vip) if vip.is_unicast_link_local());
        if self.bound != Some(vip) && !is_link_local {
            self.raw.bind(&SocketAddr::new(vip, 0).into())?;
            self.bound = Some(vip);
        }
        self.raw.send_to(&segment.to_client(), &client.into()).map(drop)
    }

    /// Returns the index of a VIP's interface. After a move, the VIP may also be on loopback, which has
    /// the lowest index.
    fn scope(&mut self, vip: IpAddr) -> io::Result<u32> {
        if let Some(index) = self.scopes.get(&vip) {
            return Ok(*index);
        }
        let assigned =
            RequestSocket::open().and_then(|mut socket| address::list(&mut socket, 0)).map_err(io::Error::other)?;
        let index = assigned.iter().filter(|found| found.ip == vip).map(|found| found.index).max();
        Ok(*self.scopes.entry(vip).or_insert(index.ok_or(io::ErrorKind::AddrNotAvailable)?))
    }

    fn reply(&self, segment: Segment, hop: Hop) -> io::Result<()> {
        packet::send(&self.packet, &segment.to_client(), self.ethertype, hop)
    }

    fn receive(&self, visit: &mut impl FnMut(Segment, Hop)) {
        let mut buffer = [0_u8; HEADERS_MAX as usize];
        for _ in 0..READS_MAX {
            let Ok((received, from)) = packet::receive(&self.packet, &mut buffer) else { return };
            if from.sll_pkttype == libc::PACKET_HOST
                && let Some(segment) = Segment::from_client(received)
            {
                let [mac @ .., _, _] = from.sll_addr;
                visit(segment, Hop { ifindex: from.sll_ifindex as u32, mac });
            }
        }
    }
}

/// Each socket is opened when it is first needed.
#[derive(Default)]
pub struct SweepSockets {
    /// IPv4 and IPv6.
    families: [Option<Family>; 2],
    sockets: Option<TcpSockets>,
    translations: Option<Translations>,
    has_conntrackd: Option<bool>,
    has_warned: bool,
}

impl SweepSockets {
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.families.iter().flatten().map(|family| family.packet.as_fd())
    }

    /// Passes the segments that have arrived to `visit`.
    pub fn receive(&self, mut visit: impl FnMut(Segment, Hop)) {
        self.families.iter().flatten().for_each(|family| family.receive(&mut visit));
    }

    fn send(&mut self, connection: Connection, send: impl FnOnce(&mut Family) -> io::Result<()>) {
        let family = &mut self.families[usize::from(connection.vip.is_ipv6())];
        if let Err(error) = get_or_open(family, || Family::open(connection.vip)).and_then(send) {
            self.warn_once(connection, &error);
        }
    }

    fn look_up(&mut self, connection: Connection, endpoint: Endpoint, ifindex: u32) -> Result<bool, NetlinkError> {
        let (server, client) = (connection.server(), connection.client());
        Ok(get_or_open(&mut self.sockets, TcpSockets::open)?.is_connected(server, client, ifindex)?
            || (endpoint == Endpoint::Translated
                && get_or_open(&mut self.translations, Translations::open)?.is_forwarded(client, server)?))
    }

    fn warn_once(&mut self, connection: Connection, error: &dyn std::fmt::Display) {
        if std::mem::replace(&mut self.has_warned, true) {
            debug!(client = %connection.client(), %error, "cannot reset a connection");
        } else {
            let (vip, client) = (connection.server(), connection.client());
            warn!(%vip, %client, %error, "cannot reset a connection of the previous owner");
        }
    }
}

impl Network for SweepSockets {
    fn route(&mut self, segment: Segment) {
        self.send(segment.connection, |family| family.route(segment));
    }

    fn reply(&mut self, segment: Segment, hop: Hop) {
        self.send(segment.connection, |family| family.reply(segment, hop));
    }

    fn is_alive(&mut self, connection: Connection, endpoint: Endpoint, ifindex: u32) -> bool {
        self.look_up(connection, endpoint, ifindex).unwrap_or_else(|error| {
            self.warn_once(connection, &error);
            true
        })
    }

    fn has_conntrackd(&mut self) -> bool {
        let is_conntrackd = |process: Process| process.name().is_ok_and(|name| name == "conntrackd");
        *self.has_conntrackd.get_or_insert_with(|| Process::in_current_netns().any(is_conntrackd))
    }
}

fn get_or_open<T, E>(slot: &mut Option<T>, open: impl FnOnce() -> Result<T, E>) -> Result<&mut T, E> {
    match slot {
        Some(opened) => Ok(opened),
        None => Ok(slot.insert(open()?)),
    }
}
