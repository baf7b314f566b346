//! Holds the SYNs that arrive after this node has closed a gate, and relays them to the next owner.
//!
//! When a service crashes, its clients are reset and reconnect before the VIP has moved. The closed
//! gate drops their SYNs, and each client would wait a second for its retransmission. To the next
//! owner, a relayed SYN is an ordinary packet that the network has delayed.
//!
//! This needs no BPF and nothing of the next owner, so it serves where [`crate::late_syns`] cannot.

use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
};

use baton_ebpf::late_syn::HOLD_NS;
use baton_netlink::{claim::Claim, link::Mac};
use baton_types::ids::{MILLISECOND, Nanos};

use crate::{connection::Key, segment};

/// How long to continue after the announcement, for routers that take a moment to process it.
const LINGER_TIME: Nanos = 100 * MILLISECOND;
/// The maximum number of SYNs per failover. Further clients wait for their retransmission.
const SYNS_MAX: usize = 16_384;
const ETHERNET_BYTES: usize = 14;

/// An Ethernet frame with its interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub ifindex: u32,
    /// The kernel's `virtio_net_hdr`. A frame from a virtual interface can have a partial checksum,
    /// which this header makes the kernel complete.
    pub offload: [u8; 10],
    pub bytes: Vec<u8>,
}

impl Frame {
    /// Addresses a received frame from this node to `next_hop`.
    fn forwarded_to(mut self, next_hop: Mac) -> Self {
        self.bytes.copy_within(..6, 6);
        self.bytes[..6].copy_from_slice(&next_hop.0);
        self
    }
}

#[derive(Debug)]
struct ReleasedVip {
    slot: u32,
    ifindex: u32,
    until: Nanos,
    next_owner: Option<Mac>,
    /// Each connection is relayed once, so that no SYN can circle between two nodes.
    seen: HashSet<Key>,
    held: Vec<Frame>,
}

#[derive(Debug, Default)]
pub struct Relay {
    vips: BTreeMap<IpAddr, ReleasedVip>,
    /// The number of SYNs since the relay was last idle.
    accepted: usize,
}

impl Relay {
    /// Starts to hold the SYNs for a VIP, whose group has the given row in the gate.
    pub fn hold(&mut self, now: Nanos, slot: u32, vip: IpAddr, ifindex: u32) {
        let (until, seen, held) = (now + HOLD_NS, HashSet::new(), Vec::new());
        self.vips.insert(vip, ReleasedVip { slot, ifindex, until, next_owner: None, seen, held });
    }

    /// Handles a received frame, and returns the frames to send.
    ///
    /// Nothing is relayed unless `is_closed` is true for the row. A node that has regained its group
    /// may have accepted the SYN, and may still be draining that connection.
    pub fn receive(&mut self, now: Nanos, frame: Frame, is_closed: impl Fn(u32) -> bool) -> Vec<Frame> {
        let claim = Claim::parse(&frame.bytes);
        let syn = frame.bytes.get(ETHERNET_BYTES..).and_then(segment::parse_bare_syn);
        let address = claim.map(|claim| claim.address).or(syn.map(|syn| syn.vip));
        let vip = address.and_then(|address| self.vips.get_mut(&address));
        let Some(vip) = vip.filter(|vip| vip.ifindex == frame.ifindex && now < vip.until && is_closed(vip.slot)) else {
            return Vec::new();
        };
        if let Some(claim) = claim {
            (vip.next_owner, vip.until) = (Some(claim.mac), vip.until.min(now + LINGER_TIME));
        } else if self.accepted < SYNS_MAX && syn.is_some_and(|syn| vip.seen.insert(syn.key)) {
            self.accepted += 1;
            vip.held.push(frame);
        }
        vip.next_owner.map_or_else(Vec::new, |mac| vip.held.drain(..).map(|syn| syn.forwarded_to(mac)).collect())
    }

    /// Forgets the VIPs whose time is over. Returns when the last one ends, or `None` if none is left.
    pub fn expire(&mut self, now: Nanos) -> Option<Nanos> {
        self.vips.retain(|_, vip| now < vip.until);
        if self.vips.is_empty() {
            self.accepted = 0;
        }
        self.vips.values().map(|vip| vip.until).max()
    }
}

#[cfg(test)]
mod tests {
    use etherparse::PacketBuilder;

    use super::*;

    const VIP: [u8; 4] = [192, 0, 2, 100];
    const ROUTER: [u8; 6] = [2, 0, 0, 0, 0, 9];
    const OLD: [u8; 6] = [2, 0, 0, 0, 0, 1];
    const NEW: [u8; 6] = [2, 0, 0, 0, 0, 2];

    fn syn(from: [u8; 6], to: [u8; 6], port: u16) -> Frame {
        let (mut bytes, ip) = (Vec::new(), PacketBuilder::ethernet2(from, to).ipv4([198, 51, 100, 7], VIP, 64));
        ip.tcp(port, 80, 1, 1024).syn().write(&mut bytes, &[]).unwrap();
        Frame { ifindex: 2, offload: [1; 10], bytes }
    }

    fn announcement() -> Frame {
        let bytes = baton_netlink::frame::Frame::announcement(VIP.into(), Mac(NEW), false).as_bytes().to_vec();
        Frame { ifindex: 2, offload: [0; 10], bytes }
    }

    fn holding(ports: impl IntoIterator<Item = u16>) -> Relay {
        let mut relay = Relay::default();
        relay.hold(0, 0, VIP.into(), 2);
        ports.into_iter().for_each(|port| assert_eq!(relay.receive(0, syn(ROUTER, OLD, port), |_| true), []));
        relay
    }

    #[test]
    fn each_connection_is_relayed_once_to_the_node_that_announces_the_vip() {
        let mut relay = holding([1, 2, 1]);
        assert_eq!(relay.receive(5, announcement(), |_| true), [syn(OLD, NEW, 1), syn(OLD, NEW, 2)]);
        assert_eq!(relay.receive(6, syn(ROUTER, OLD, 3), |_| true), [syn(OLD, NEW, 3)]);
        assert_eq!(relay.receive(7, syn(NEW, OLD, 3), |_| true), []);
        assert_eq!(relay.receive(8, announcement(), |_| true), []);
        assert_eq!([relay.expire(8), relay.expire(5 + LINGER_TIME)], [Some(5 + LINGER_TIME), None]);
    }

    #[test]
    fn nothing_is_relayed_late_between_interfaces_or_after_the_gate_has_reopened() {
        assert_eq!(holding([1]).receive(HOLD_NS, announcement(), |_| true), []);
        assert_eq!(holding([1]).receive(1, Frame { ifindex: 3, ..announcement() }, |_| true), []);
        assert_eq!(holding([1]).receive(1, announcement(), |_| false), []);
        let mut relay = holding([]);
        relay.receive(0, Frame { ifindex: 3, ..syn(ROUTER, OLD, 1) }, |_| true);
        relay.receive(0, syn(ROUTER, OLD, 2), |_| false);
        assert_eq!(relay.receive(1, announcement(), |_| true), []);
    }

    #[test]
    fn a_flood_is_bounded_and_does_not_affect_the_next_failover() {
        let mut relay = holding(0..20_000);
        assert_eq!(relay.receive(1, announcement(), |_| true).len(), SYNS_MAX);
        relay.expire(HOLD_NS);
        relay.hold(HOLD_NS, 0, VIP.into(), 2);
        relay.receive(HOLD_NS, syn(ROUTER, OLD, 1), |_| true);
        assert_eq!(relay.receive(HOLD_NS, announcement(), |_| true).len(), 1);
    }
}
