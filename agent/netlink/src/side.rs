//! Datagrams that share the heartbeats' UDP port, so that they need no further rule in any firewall.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    os::fd::{AsFd, BorrowedFd},
};

use baton_ebpf::wire::SIDE_MAGIC;
use etherparse::UdpHeader;
use socket2::{Domain, Protocol, Socket, Type};

use crate::{
    listener::{IF_EQUAL, LOAD_BYTE, LOAD_TWO_BYTES, RETURN, attach_filter, instruction},
    vrf,
};

/// The most bytes that a [`SideSocket`] receives of a packet.
const PACKET_BYTES_MAX: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A part of a frame in the tunnel between two nodes.
    Tunnel = 1,
    /// A member's current address.
    AddressNotice = 2,
    /// The test of the ports while a machine joins.
    PortTest = 3,
    /// A [beacon](crate::beacon) is signed like these datagrams, but travels in an ARP request.
    Beacon = 4,
    /// A part of a frame in the tunnel that the receiver still has to segment or to checksum.
    OffloadedTunnel = 5,
    /// A message that waits until its receiver looks for it.
    Quiet = 6,
}

impl Kind {
    /// Returns the first bytes of such a datagram.
    pub const fn header(self) -> [u8; 5] {
        let [a, b, c, d] = SIDE_MAGIC;
        [a, b, c, d, self as u8]
    }
}

/// Sends and receives the short datagrams of one kind. As a raw socket, it gets a copy of each one that
/// passes the firewall, and takes nothing away from the sockets that have the port.
#[derive(Debug)]
pub struct SideSocket {
    /// This type works with any message-oriented socket.
    socket: UdpSocket,
    local: SocketAddr,
    kind: Kind,
}

impl SideSocket {
    /// Opens a non-blocking socket. Requires CAP_NET_RAW.
    pub fn bind(local: SocketAddr, kind: Kind) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(local), Type::RAW.nonblocking(), Some(Protocol::UDP))?;
        let udp = udp_offset(local) as u32;
        let filter = [
            instruction(LOAD_TWO_BYTES, 0, 0, udp + 2),
            instruction(IF_EQUAL, 0, 5, local.port().into()),
            instruction(LOAD_BYTE, 0, 0, udp + 8),
            instruction(IF_EQUAL, 0, 3, SIDE_MAGIC[0].into()),
            instruction(LOAD_BYTE, 0, 0, udp + 8 + SIDE_MAGIC.len() as u32),
            instruction(IF_EQUAL, 0, 1, kind as u32),
            instruction(RETURN, 0, 0, u32::MAX),
            instruction(RETURN, 0, 0, 0),
        ];
        attach_filter(&socket, &filter)?;
        vrf::enter(&socket, local.ip())?;
        socket.set_broadcast(true)?;
        socket.bind(&SocketAddr::new(local.ip(), 0).into())?;
        Ok(Self { socket: socket.into(), local, kind })
    }

    /// Sends to the same port of another machine. The port in `to` must be 0.
    pub fn send(&self, to: SocketAddr, body: &[u8]) -> io::Result<()> {
        let payload = [&self.kind.header(), body].concat();
        let port = self.local.port();
        let mut header = UdpHeader::without_ipv4_checksum(port, port, payload.len()).map_err(io::Error::other)?;
        if let (IpAddr::V6(from), IpAddr::V6(to)) = (self.local.ip(), to.ip()) {
            header.checksum =
                header.calc_checksum_ipv6_raw(from.octets(), to.octets(), &payload).map_err(io::Error::other)?;
        }
        self.socket.send_to(&[&header.to_bytes()[..], &payload].concat(), to).map(drop)
    }

    /// Returns the sender and the body of the next datagram, if one has arrived and is well-formed.
    pub fn receive(&self) -> Option<(IpAddr, Vec<u8>)> {
        let mut packet = [0; PACKET_BYTES_MAX];
        let (length, from) = self.socket.recv_from(&mut packet).ok()?;
        Some((from.ip(), body_of(packet.get(..length)?, self.local, self.kind)?.to_vec()))
    }
}

impl AsFd for SideSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn body_of(packet: &[u8], local: SocketAddr, kind: Kind) -> Option<&[u8]> {
    packet.get(udp_offset(local) + UdpHeader::LEN..)?.strip_prefix(&kind.header())
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("side_datagram", |bytes| {
    for local in [IpAddr::from([0; 4]), IpAddr::from([0; 16])] {
        body_of(bytes, SocketAddr::new(local, 0), Kind::AddressNotice);
    }
    crate::beacon::BeaconFrame::parse(bytes);
});

/// A raw socket receives the IPv4 header, but not the IPv6 header. Members send no IP options.
const fn udp_offset(local: SocketAddr) -> usize {
    if local.is_ipv4() { 20 } else { 0 }
}
