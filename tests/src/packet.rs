//! Builds and parses the frames that the wire observer needs: ARP (RFC 826) and neighbor discovery
//! (RFC 4861).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::checksum::Sum16BitWords;

use crate::topology::Mac;

const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The solicited flag of a neighbor advertisement (RFC 4861, section 4.4).
const SOLICITED: u8 = 0x40;

/// A frame's claim that a MAC address has an IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub address: IpAddr,
    /// The MAC address of the claimant.
    pub mac: Mac,
    /// Whether the frame is a reply, rather than a gratuitous ARP or unsolicited advertisement.
    pub solicited: bool,
    /// The destination MAC address.
    pub to: Mac,
}

/// Builds a broadcast ARP request or a multicast neighbor solicitation for `target`.
pub fn build_request(mac: Mac, source: (Ipv4Addr, Ipv6Addr), target: IpAddr) -> Vec<u8> {
    match target {
        IpAddr::V4(target) => arp_request(mac, source.0, target),
        IpAddr::V6(target) => solicitation(mac, source.1, target),
    }
}

fn arp_request(mac: Mac, source: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut frame = Vec::with_capacity(42);
    frame.extend([0xff; 6]);
    frame.extend(mac);
    frame.extend(ETHERTYPE_ARP);
    frame.extend([0, 1, 8, 0, 6, 4, 0, 1]);
    frame.extend(mac);
    frame.extend(source.octets());
    frame.extend([0; 6]);
    frame.extend(target.octets());
    frame
}

fn solicitation(mac: Mac, source: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    let t = target.octets();
    let group = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, t[13], t[14], t[15]];
    let mut body = vec![SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    body.extend(t);
    body.extend([1, 1]);
    body.extend(mac);
    // The checksum includes a pseudo-header (RFC 8200, section 8.1).
    let addresses = Sum16BitWords::new().add_16bytes(source.octets()).add_16bytes(group);
    let sum = addresses.add_slice(&[0, body.len() as u8, 0, ICMPV6]).add_slice(&body).ones_complement();
    body[2..4].copy_from_slice(&sum.to_ne_bytes());

    let mut frame = vec![0x33, 0x33, 0xff, t[13], t[14], t[15]];
    frame.extend(mac);
    frame.extend(ETHERTYPE_IPV6);
    frame.extend([0x60, 0, 0, 0, 0, body.len() as u8, ICMPV6, 255]);
    frame.extend(source.octets());
    frame.extend(group);
    frame.extend(body);
    frame
}

/// Returns the claim in an ARP reply, a gratuitous ARP or a neighbor advertisement.
pub fn parse_claim(frame: &[u8]) -> Option<Claim> {
    match frame.get(12..14)?.try_into().ok()? {
        ETHERTYPE_ARP => arp_claim(frame),
        ETHERTYPE_IPV6 => nd_claim(frame),
        _ => None,
    }
}

fn arp_claim(frame: &[u8]) -> Option<Claim> {
    let arp = frame.get(14..42)?;
    if arp[..6] != [0, 1, 8, 0, 6, 4] {
        return None;
    }
    let mac: Mac = arp[8..14].try_into().ok()?;
    let sender: [u8; 4] = arp[14..18].try_into().ok()?;
    let target: [u8; 4] = arp[24..28].try_into().ok()?;
    let gratuitous = sender == target;
    match arp[6..8] {
        [0, 1] if gratuitous => {}
        [0, 2] => {}
        _ => return None,
    }
    Some(Claim { address: Ipv4Addr::from(sender).into(), mac, solicited: !gratuitous, to: receiver(frame)? })
}

fn nd_claim(frame: &[u8]) -> Option<Claim> {
    let ip = frame.get(14..54)?;
    let body = frame.get(54..)?;
    if ip[6] != ICMPV6 || *body.first()? != ADVERTISEMENT {
        return None;
    }
    let target: [u8; 16] = body.get(8..24)?.try_into().ok()?;
    // Use the target link-layer address option if present, and otherwise the frame's source.
    let mac = match body.get(24..32) {
        Some([2, 1, mac @ ..]) => mac.try_into().ok()?,
        _ => frame[6..12].try_into().ok()?,
    };
    Some(Claim {
        address: Ipv6Addr::from(target).into(),
        mac,
        solicited: body[4] & SOLICITED != 0,
        to: receiver(frame)?,
    })
}

fn receiver(frame: &[u8]) -> Option<Mac> {
    frame.get(..6)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arp_reply_is_parsed_as_a_claim() {
        let sender = ([2; 6], (Ipv4Addr::new(192, 0, 2, 9), Ipv6Addr::LOCALHOST));
        let mut frame = build_request(sender.0, sender.1, Ipv4Addr::new(192, 0, 2, 100).into());
        assert_eq!(parse_claim(&frame), None, "a request is not a claim");
        frame[21] = 2;
        let read = parse_claim(&frame).unwrap();
        assert_eq!(read, Claim { address: sender.1.0.into(), mac: [2; 6], solicited: true, to: [0xff; 6] });
    }

    #[test]
    fn solicitation_has_the_known_checksum_and_destination() {
        use etherparse::{NetSlice, SlicedPacket, TransportSlice};
        let (source, target) = ("2001:db8::9".parse().unwrap(), "2001:db8::100".parse().unwrap());
        let frame = solicitation([2; 6], source, target);
        let packet = SlicedPacket::from_ethernet(&frame).unwrap();
        let Some(NetSlice::Ipv6(ip)) = packet.net else { panic!("not IPv6") };
        let Some(TransportSlice::Icmpv6(icmp)) = packet.transport else { panic!("not ICMPv6") };
        let header = ip.header();
        assert_eq!(icmp.checksum(), 0x161e);
        assert_eq!(header.destination_addr(), "ff02::1:ff00:100".parse::<Ipv6Addr>().unwrap());
    }

    #[test]
    fn truncated_frames_yield_no_claim() {
        for length in 0..60 {
            assert_eq!(parse_claim(&vec![0xff; length]), None);
            let mut arp = vec![0; length];
            if length > 13 {
                arp[12..14].copy_from_slice(&ETHERTYPE_ARP);
            }
            assert_eq!(parse_claim(&arp), None);
        }
    }
}
