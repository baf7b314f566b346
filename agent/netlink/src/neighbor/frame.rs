//! Builds the frames that announce an address (gratuitous ARP and unsolicited NA) and the frames
//! that probe for its owner.
//!
//! See RFC 826 and RFC 5227 for ARP, RFC 4861 (4.3, 4.4 and 7.2.6) for neighbor discovery, and RFC
//! 8200 (8.1) for the checksum.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::checksum::Sum16BitWords;

use crate::{link::Mac, membership::solicited_node};

/// The length of an Ethernet header and an ARP packet.
pub const ARP_LEN: usize = 14 + 28;
/// The length of the Ethernet and IPv6 headers, a neighbor advertisement, and its link-layer
/// address option.
pub const ADVERTISEMENT_LEN: usize = 14 + 40 + 24 + 8;
/// The all-nodes address, to which unsolicited advertisements are sent (RFC 4861, 7.2.6). Routers
/// receive it too, so those that implement RFC 9131 create their entries from the same packet.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The multicast MAC address of ff02::1 (RFC 2464, 7).
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
const BROADCAST_MAC: [u8; 6] = [0xff; 6];
/// The offset and length of the ICMPv6 message in a frame.
const ICMPV6_OFFSET: usize = 14 + 40;
const ICMPV6_LEN: u8 = 24 + 8;
pub(super) const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
pub(super) const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
pub(super) const NEXT_HEADER_ICMPV6: u8 = 58;
const TYPE_SOLICITATION: u8 = 135;
pub(super) const TYPE_ADVERTISEMENT: u8 = 136;
/// Receivers drop neighbor discovery with any other hop limit. This value proves that no router
/// forwarded the packet (RFC 4861, 7.1.2).
pub(super) const HOP_LIMIT: u8 = 255;
const FLAG_ROUTER: u8 = 0x80;
/// Makes receivers replace their cached link-layer address (RFC 4861, 4.4).
const FLAG_OVERRIDE: u8 = 0x20;
const OPTION_SOURCE_LINK_LAYER: u8 = 1;
const OPTION_TARGET_LINK_LAYER: u8 = 2;

/// A frame in a fixed-size buffer, which avoids allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    bytes: [u8; ADVERTISEMENT_LEN],
    len: usize,
}

impl Frame {
    /// Builds the frame that announces `address` at `mac`. `router` must be true if the node
    /// forwards IPv6, or neighbors stop using it as their default router (RFC 4861, 7.2.6).
    pub fn announcement(address: IpAddr, mac: Mac, router: bool) -> Self {
        match address {
            IpAddr::V4(address) => Self::arp(address, mac),
            IpAddr::V6(address) => Self::advertisement(address, mac, router),
        }
    }

    /// Builds the ARP request or neighbor solicitation with which the host `from` asks who has `address`.
    /// Returns `None` if their families differ.
    pub fn probe(address: IpAddr, mac: Mac, from: IpAddr) -> Option<Self> {
        match (address, from) {
            (IpAddr::V4(address), IpAddr::V4(from)) => Some(Self::request(None, mac, from, address)),
            (IpAddr::V6(address), IpAddr::V6(from)) => Some(Self::solicitation(address, mac, from)),
            _ => None,
        }
    }

    /// Addresses the frame to one machine.
    #[must_use]
    pub fn only_to(mut self, recipient: Mac) -> Self {
        self.bytes[..6].copy_from_slice(&recipient.0);
        self
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or(&self.bytes)
    }

    /// Builds a gratuitous ARP request. Linux applies it even within the neighbor locktime (1 s),
    /// during which it ignores replies whose target differs from their sender.
    fn arp(address: Ipv4Addr, mac: Mac) -> Self {
        Self::request(None, mac, address, address)
    }

    pub(super) fn request(recipient: Option<Mac>, mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Self {
        let mut frame = Self::empty();
        frame.put(&recipient.map_or(BROADCAST_MAC, |to| to.0)).put(&mac.0).put(&ETHERTYPE_ARP);
        // Hardware type Ethernet, protocol IPv4, their address lengths, and the request opcode.
        frame.put(&[0, 1, 0x08, 0, 6, 4, 0, 1]);
        frame.put(&mac.0).put(&sender.octets()).put(&[0; 6]).put(&target.octets());
        frame
    }

    fn advertisement(address: Ipv6Addr, mac: Mac, router: bool) -> Self {
        let flags = FLAG_OVERRIDE | if router { FLAG_ROUTER } else { 0 };
        let head = [TYPE_ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0];
        Self::discovery((address, ALL_NODES), ALL_NODES_MAC, head, address, OPTION_TARGET_LINK_LAYER, mac)
    }

    fn solicitation(address: Ipv6Addr, mac: Mac, from: Ipv6Addr) -> Self {
        let group = solicited_node(address);
        let [.., a, b, c, d] = group.octets();
        let head = [TYPE_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
        Self::discovery((from, group), [0x33, 0x33, a, b, c, d], head, address, OPTION_SOURCE_LINK_LAYER, mac)
    }

    /// Builds a neighbor discovery message whose only option is the link-layer address.
    fn discovery(
        (from, to): (Ipv6Addr, Ipv6Addr),
        to_mac: [u8; 6],
        head: [u8; 8],
        target: Ipv6Addr,
        option: u8,
        mac: Mac,
    ) -> Self {
        let mut frame = Self::empty();
        frame.put(&to_mac).put(&mac.0).put(&ETHERTYPE_IPV6);
        frame.put(&[0x60, 0, 0, 0, 0, ICMPV6_LEN, NEXT_HEADER_ICMPV6, HOP_LIMIT]);
        frame.put(&from.octets()).put(&to.octets());
        frame.put(&head).put(&target.octets());
        // The option's length is in units of eight bytes.
        frame.put(&[option, 1]).put(&mac.0);
        let pseudo_header = Sum16BitWords::new().add_16bytes(from.octets()).add_16bytes(to.octets()).add_4bytes([
            0,
            ICMPV6_LEN,
            0,
            NEXT_HEADER_ICMPV6,
        ]);
        let sum = pseudo_header.add_slice(&frame.bytes[ICMPV6_OFFSET..]).ones_complement();
        frame.bytes[ICMPV6_OFFSET + 2..ICMPV6_OFFSET + 4].copy_from_slice(&sum.to_ne_bytes());
        frame
    }

    const fn empty() -> Self {
        Self { bytes: [0; ADVERTISEMENT_LEN], len: 0 }
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> &mut Self {
        let end = self.len + bytes.len();
        debug_assert!(end <= ADVERTISEMENT_LEN, "frame lengths are constant");
        if let Some(place) = self.bytes.get_mut(self.len..end) {
            place.copy_from_slice(bytes);
            self.len = end;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use etherparse::{Icmpv6Type, NetSlice, SlicedPacket, TransportSlice};

    use super::*;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 0x2a]);

    #[test]
    fn arp_is_a_request_for_its_own_address() {
        let frame = Frame::announcement("192.0.2.10".parse().unwrap(), MAC, false);
        assert_eq!(frame.as_bytes().len(), ARP_LEN);
        let packet = SlicedPacket::from_ethernet(frame.as_bytes()).unwrap();
        let Some(NetSlice::Arp(arp)) = packet.net else { panic!("not ARP: {packet:?}") };
        assert_eq!(arp.operation(), etherparse::ArpOperation::REQUEST);
        assert_eq!(arp.sender_hw_addr(), MAC.0);
        assert_eq!(arp.sender_protocol_addr(), [192, 0, 2, 10]);
        assert_eq!(arp.target_protocol_addr(), [192, 0, 2, 10]);
        assert_eq!(&frame.as_bytes()[..6], [0xff; 6]);
    }

    #[test]
    fn probes_do_not_claim_the_address() {
        let own: Ipv6Addr = "fe80::1".parse().unwrap();
        let probe = Frame::probe("192.0.2.10".parse().unwrap(), MAC, [192, 0, 2, 1].into()).unwrap();
        let packet = SlicedPacket::from_ethernet(probe.as_bytes()).unwrap();
        let Some(NetSlice::Arp(arp)) = packet.net else { panic!("not ARP: {packet:?}") };
        assert_eq!(
            (arp.sender_protocol_addr(), arp.target_protocol_addr()),
            (&[192, 0, 2, 1][..], &[192, 0, 2, 10][..])
        );

        let vip: Ipv6Addr = "2001:db8::ff:10".parse().unwrap();
        let question = Frame::probe(vip.into(), MAC, own.into()).unwrap();
        let packet = SlicedPacket::from_ethernet(question.as_bytes()).unwrap();
        let Some(NetSlice::Ipv6(ip)) = &packet.net else { panic!("not IPv6: {packet:?}") };
        assert_eq!((ip.header().source_addr(), ip.header().destination_addr()), (own, solicited_node(vip)));
        let Some(TransportSlice::Icmpv6(icmp)) = &packet.transport else { panic!("not ICMPv6: {packet:?}") };
        assert_eq!(icmp.checksum(), 0x491c);
        assert_eq!(icmp.payload()[..16], vip.octets());
    }

    #[test]
    fn advertisement_has_override_flag_and_valid_checksum() {
        let vip: Ipv6Addr = "2001:db8::ff:10".parse().unwrap();
        for (router, checksum) in [(false, 0xf6e5), (true, 0x76e5)] {
            let frame = Frame::announcement(vip.into(), MAC, router);
            let packet = SlicedPacket::from_ethernet(frame.as_bytes()).unwrap();
            let Some(NetSlice::Ipv6(ip)) = &packet.net else { panic!("not IPv6: {packet:?}") };
            assert_eq!(ip.header().hop_limit(), 255);
            assert_eq!(ip.header().source_addr(), vip);
            assert_eq!(ip.header().destination_addr(), ALL_NODES);
            let Some(TransportSlice::Icmpv6(icmp)) = &packet.transport else { panic!("not ICMPv6: {packet:?}") };
            assert_eq!(icmp.checksum(), checksum);
            let Icmpv6Type::NeighborAdvertisement(advertisement) = icmp.icmp_type() else {
                panic!("not an advertisement: {:?}", icmp.icmp_type())
            };
            assert!(advertisement.r#override);
            assert!(!advertisement.solicited);
            assert_eq!(advertisement.router, router);
            let payload = icmp.payload();
            assert_eq!(payload[..16], vip.octets());
            assert_eq!(payload[16..], [2, 1, 2, 0, 0, 0, 0, 0x2a]);
        }
    }
}
