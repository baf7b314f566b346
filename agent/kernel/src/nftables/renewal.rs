//! Renews the lease in nftables with two packets on the loopback interface, whose slices a rule adds to
//! a set. A transaction for each heartbeat would wait for other programs' transactions, and would make
//! `nft` and `iptables` start over endlessly on a large ruleset.

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use baton_ebpf::layout::Control;
use baton_host::clock;
use baton_netlink::packet::PacketSocket;
use baton_types::ids::Nanos;
use socket2::SockRef;

use super::slices;
use crate::interfaces::LOOPBACK;

pub(super) const UDP_HEADER_BYTES: u32 = 8;
pub(super) const ARP_BYTES: u32 = 28;
/// The EtherType, and the beginning of an ARP packet for Ethernet and IPv4. Its operation stays 0.
const ARP_HEADER: [u8; 8] = [8, 6, 0, 1, 8, 0, 6, 4];
const SLICES_OFFSET: usize = 14 + ARP_BYTES as usize;

/// The packet marks of one member's renewals and test packets. Setting a mark needs privileges.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marks {
    pub renewal: u32,
    pub test: u32,
}

impl Marks {
    pub fn of(control: &Control) -> Self {
        let member = (control.cluster.load() ^ control.me.load() << 20) as u32;
        // A test packet passes the host's firewall, where Kubernetes acts on the low half of a mark.
        Self { renewal: member | 0x8000_0001, test: member & 0xffff_0000 | 0x8000_0000 }
    }
}

#[derive(Debug)]
pub(crate) struct Renewer {
    ip: UdpSocket,
    arp: PacketSocket,
    renewed_until: AtomicU64,
}

impl Renewer {
    pub fn open(control: &Control) -> io::Result<Self> {
        let ip = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        let arp = PacketSocket::open(LOOPBACK).map_err(io::Error::other)?;
        let mark = Marks::of(control).renewal;
        SockRef::from(&ip).set_mark(mark)?;
        SockRef::from(&arp).set_mark(mark)?;
        ip.connect(ip.local_addr()?)?;
        ip.set_nonblocking(true)?;
        Ok(Self { ip, arp, renewed_until: AtomicU64::new(0) })
    }

    /// Extends the lease in nftables to the one in `control`, without blocking or allocating.
    pub fn renew(&self, control: &Control) {
        let length = control.slice_ns.load();
        let lease_end = control.lease_end.load();
        if length == 0
            || !slices::is_due(clock::now(), self.renewed_until.load(Relaxed), lease_end, control.lease_ns.load())
        {
            return;
        }
        // A failure closes the gate, and the next test of the gate reports it.
        if slices::until(lease_end, length).is_some_and(|slices| self.send(slices).is_ok()) {
            self.renewed_until.store(lease_end, Relaxed);
        }
    }

    /// Fails unless a renewal takes effect. The slice of this one passed decades ago.
    pub fn test(&self) -> io::Result<()> {
        self.send([clock::now() | 1; slices::COUNT])
    }

    fn send(&self, slices: [Nanos; slices::COUNT]) -> io::Result<()> {
        let mut frame = [0; SLICES_OFFSET + 8 * slices::COUNT];
        frame[12..20].copy_from_slice(&ARP_HEADER);
        frame[SLICES_OFFSET..].copy_from_slice(slices.map(u64::to_ne_bytes).as_flattened());
        match self.ip.send(&frame[SLICES_OFFSET..]) {
            // The rule drops the packet when it has added the slices.
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => Ok(self.arp.send_bytes(&frame)?),
            Err(error) => Err(error),
            Ok(_) => Err(io::Error::other("no rule took the renewal")),
        }
    }
}
