//! Parses address claims from ARP packets (RFC 826) and neighbor advertisements (RFC 4861, 4.4).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::{
    frame::{ETHERTYPE_ARP, ETHERTYPE_IPV6, HOP_LIMIT, NEXT_HEADER_ICMPV6, TYPE_ADVERTISEMENT},
    link::Mac,
};

const ETHERNET_LEN: usize = 14;
/// The hardware type, protocol type and address lengths for IPv4 over Ethernet (RFC 826).
const ARP_HEAD: [u8; 6] = [0, 1, 0x08, 0, 6, 4];
const ARP_REPLY: [u8; 2] = [0, 2];
/// The flag of an advertisement that responds to a solicitation (RFC 4861, 4.4).
const SOLICITED: u8 = 0x40;

/// A host's claim to have an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub address: IpAddr,
    pub mac: Mac,
    /// Whether the claim is a response to a request, rather than an announcement or the sender
    /// field of a request.
    pub solicited: bool,
}

impl Claim {
    /// Parses the claim in an Ethernet frame, if there is one. Every ARP packet claims its sender
    /// address (RFC 5227, 2.4), except a probe, whose sender is 0.0.0.0.
    pub fn parse(frame: &[u8]) -> Option<Self> {
        let payload = frame.get(ETHERNET_LEN..)?;
        match *frame.get(12..ETHERNET_LEN)? {
            [a, b] if [a, b] == ETHERTYPE_ARP => Self::from_arp(payload),
            [a, b] if [a, b] == ETHERTYPE_IPV6 => Self::from_advertisement(payload, frame.get(6..12)?),
            _ => None,
        }
    }

    fn from_arp(packet: &[u8]) -> Option<Self> {
        if packet.get(..6)? != ARP_HEAD {
            return None;
        }
        let address = Ipv4Addr::from(<[u8; 4]>::try_from(packet.get(14..18)?).ok()?);
        let mac = Mac(packet.get(8..14)?.try_into().ok()?);
        let solicited = packet.get(6..8)? == ARP_REPLY && packet.get(14..18) != packet.get(24..28);
        (!address.is_unspecified()).then_some(Self { address: address.into(), mac, solicited })
    }

    fn from_advertisement(packet: &[u8], sender: &[u8]) -> Option<Self> {
        let (next, hops, kind) = (*packet.get(6)?, *packet.get(7)?, *packet.get(40)?);
        if (next, hops, kind) != (NEXT_HEADER_ICMPV6, HOP_LIMIT, TYPE_ADVERTISEMENT) {
            return None;
        }
        let address = Ipv6Addr::from(<[u8; 16]>::try_from(packet.get(48..64)?).ok()?);
        // Use the target link-layer address option if it comes first, as it does with all known
        // senders. Otherwise, use the frame's source.
        let mac = match packet.get(64..72) {
            Some([2, 1, mac @ ..]) => mac,
            _ => sender,
        };
        Some(Self {
            address: address.into(),
            mac: Mac(mac.try_into().ok()?),
            solicited: packet.get(44)? & SOLICITED != 0,
        })
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("claim", |bytes| {
    Claim::parse(bytes);
    crate::beacon::BeaconFrame::parse(bytes);
});

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame::Frame;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 0x2a]);

    #[test]
    fn announcements_are_claims_and_probes_are_not() {
        for (address, from) in [("192.0.2.10", "0.0.0.0"), ("2001:db8::10", "fe80::1")] {
            let address = address.parse().unwrap();
            let announced = Frame::announcement(address, MAC, false);
            assert_eq!(Claim::parse(announced.as_bytes()), Some(Claim { address, mac: MAC, solicited: false }));
            let question = Frame::probe(address, MAC, from.parse().unwrap()).unwrap();
            assert_eq!(Claim::parse(question.as_bytes()), None);
        }
    }

    #[test]
    fn reply_is_distinguished_from_announcement() {
        let mut reply = Frame::announcement("192.0.2.10".parse().unwrap(), MAC, false).as_bytes().to_vec();
        reply[ETHERNET_LEN + 7] = 2;
        assert!(!Claim::parse(&reply).unwrap().solicited, "a gratuitous reply");
        // A reply to a probe has the target address 0.0.0.0.
        reply[ETHERNET_LEN + 24..ETHERNET_LEN + 28].fill(0);
        assert!(Claim::parse(&reply).unwrap().solicited);
        let mut solicited = Frame::announcement("2001:db8::10".parse().unwrap(), MAC, false).as_bytes().to_vec();
        solicited[ETHERNET_LEN + 44] |= SOLICITED;
        assert!(Claim::parse(&solicited).unwrap().solicited);
    }

    #[test]
    fn forwarded_advertisement_is_ignored() {
        let announced = Frame::announcement("2001:db8::10".parse().unwrap(), MAC, false);
        let mut bytes = announced.as_bytes().to_vec();
        bytes[ETHERNET_LEN + 7] = 254;
        assert_eq!(Claim::parse(&bytes), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..100), v6 in any::<bool>()) {
            if let Some(kind) = bytes.get_mut(12..14) {
                kind.copy_from_slice(if v6 { &ETHERTYPE_IPV6 } else { &ETHERTYPE_ARP });
            }
            Claim::parse(&bytes);
        }
    }
}
