//! The packets with which the agent changes the sets of its gate.
//!
//! A transaction would wait for those of other programs, which can take seconds. One for each heartbeat would also
//! make `nft` and `iptables` start over endlessly on a large ruleset. Rules therefore take the changes from packets
//! on the loopback interface, and then drop these packets.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
};

use baton_ebpf::layout::Control;
use baton_netlink::{
    nftables::{Field, Payload},
    packet::PacketSocket,
};
use socket2::SockRef;

use super::{protocol::Protocol, slices};
use crate::interfaces::LOOPBACK;

const ETHERNET_BYTES: usize = 14;
const UDP_HEADER_BYTES: u32 = 8;
const ARP_BYTES: u32 = 28;
/// The EtherType, and the beginning of an ARP packet for Ethernet and IPv4. Its operation stays 0.
const ARP_HEADER: [u8; 8] = [8, 6, 0, 1, 8, 0, 6, 4];
const DATA_OFFSET: usize = ETHERNET_BYTES + ARP_BYTES as usize;
/// A renewal is the longest packet.
const DATA_BYTES_MAX: usize = 8 * slices::COUNT;
// Most kernels refuse an offset above 255.
const _: () = assert!(ARP_BYTES as usize + DATA_BYTES_MAX <= 255);

/// The packet marks of one member. Setting a mark needs privileges.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marks {
    pub renewal: u32,
    pub command: u32,
    pub test: u32,
}

impl Marks {
    pub fn of(control: &Control) -> Self {
        let member = (control.cluster.load() ^ control.me.load() << 20) as u32;
        let renewal = member | 0x8000_0001;
        // A test packet passes the host's firewall, where Kubernetes acts on the low half of a mark.
        Self { renewal, command: renewal ^ 2, test: member & 0xffff_0000 | 0x8000_0000 }
    }
}

/// Returns where a rule finds a part of the data that [`Sender::send`] has sent.
pub(super) fn data(protocol: Protocol, offset: u32, length: u32) -> Payload {
    if protocol == Protocol::Arp {
        Payload { after: Field::Network, offset: ARP_BYTES + offset, length }
    } else {
        Payload { after: Field::Transport, offset: UDP_HEADER_BYTES + offset, length }
    }
}

/// Sends packets with one mark.
#[derive(Debug)]
pub(super) struct Sender {
    ipv4: UdpSocket,
    /// `None` if IPv6 is disabled.
    ipv6: Option<UdpSocket>,
    arp: PacketSocket,
}

impl Sender {
    pub fn open(mark: u32) -> io::Result<Self> {
        let udp = |address: IpAddr| {
            let socket = UdpSocket::bind((address, 0))?;
            SockRef::from(&socket).set_mark(mark)?;
            socket.connect(socket.local_addr()?)?;
            socket.set_nonblocking(true)?;
            io::Result::Ok(socket)
        };
        let arp = PacketSocket::open(LOOPBACK).map_err(io::Error::other)?;
        SockRef::from(&arp).set_mark(mark)?;
        Ok(Self { ipv4: udp(Ipv4Addr::LOCALHOST.into())?, ipv6: udp(Ipv6Addr::LOCALHOST.into()).ok(), arp })
    }

    /// Does not block or allocate. An IP packet has had its effect when this succeeds, but the kernel may delay
    /// or lose an ARP packet.
    pub fn send(&self, protocol: Protocol, data: &[u8]) -> io::Result<()> {
        let socket = match protocol {
            Protocol::Ipv4 => &self.ipv4,
            Protocol::Ipv6 => self.ipv6.as_ref().ok_or(io::ErrorKind::Unsupported)?,
            Protocol::Arp => return self.send_arp(data),
        };
        match socket.send(data) {
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(io::Error::other("no rule took the packet")),
        }
    }

    fn send_arp(&self, data: &[u8]) -> io::Result<()> {
        let mut buffer = [0; DATA_OFFSET + DATA_BYTES_MAX];
        let frame = buffer.get_mut(..DATA_OFFSET + data.len()).ok_or(io::ErrorKind::InvalidInput)?;
        frame[12..20].copy_from_slice(&ARP_HEADER);
        frame[DATA_OFFSET..].copy_from_slice(data);
        Ok(self.arp.send_bytes(frame)?)
    }
}
