//! Builds IPv4 and IPv6 packets between a client and a VIP. They are addressed to loopback's MAC
//! address, so that the kernel treats them as local in a test run.

#![allow(dead_code, reason = "each test uses only some helpers")]

use super::address6;

/// The MAC address of the client or its router.
pub const CLIENT_MAC: [u8; 6] = [2, 0, 0, 0, 0, 9];
pub const CLIENT: [u8; 4] = [192, 0, 2, 50];
pub const VIP: [u8; 4] = [192, 0, 2, 10];

pub const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const ACK: u8 = 0x10;

const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
const ICMPV6: u8 = 58;

/// `V6Options` is IPv6 with a hop-by-hop header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
    V6Options,
}

pub const FAMILIES: [Family; 3] = [Family::V4, Family::V6, Family::V6Options];

pub fn client6() -> [u8; 16] {
    address6(0x50)
}

pub fn vip6() -> [u8; 16] {
    address6(0x10)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    ToVip,
    FromVip,
}

fn ethernet(ethertype: u16, payload: &[u8]) -> Vec<u8> {
    [&[0; 6][..], &CLIENT_MAC, &ethertype.to_be_bytes(), payload].concat()
}

/// Builds an IP packet without an Ethernet header.
fn ip(family: Family, direction: Direction, next: u8, payload: &[u8]) -> Vec<u8> {
    let sides = |client: &[u8], vip: &[u8]| match direction {
        Direction::ToVip => [client, vip].concat(),
        Direction::FromVip => [vip, client].concat(),
    };
    if family == Family::V4 {
        let length = (20 + payload.len() as u16).to_be_bytes();
        let head = [0x45, 0, length[0], length[1], 0, 0, 0, 0, 64, next, 0, 0];
        return [&head[..], &sides(&CLIENT, &VIP), payload].concat();
    }
    let options = [next, 0, 1, 4, 0, 0, 0, 0];
    let (first, options) = if family == Family::V6Options { (0, &options[..]) } else { (next, &[][..]) };
    let length = ((options.len() + payload.len()) as u16).to_be_bytes();
    let head = [0x60, 0, 0, 0, length[0], length[1], first, 64];
    [&head[..], &sides(&client6(), &vip6()), options, payload].concat()
}

fn framed(family: Family, packet: &[u8]) -> Vec<u8> {
    ethernet(if family == Family::V4 { 0x0800 } else { 0x86dd }, packet)
}

fn ports(direction: Direction, client: u16, vip: u16) -> [u8; 4] {
    let (client, vip) = (client.to_be_bytes(), vip.to_be_bytes());
    let [from, to] = if direction == Direction::ToVip { [client, vip] } else { [vip, client] };
    [from[0], from[1], to[0], to[1]]
}

fn segment(direction: Direction, client: u16, vip: u16, flags: u8) -> Vec<u8> {
    [&ports(direction, client, vip)[..], &[0, 0, 0, 1, 0, 0, 0, 1, 0x50, flags, 0xff, 0xff, 0, 0, 0, 0]].concat()
}

fn datagram(direction: Direction, client: u16, vip: u16) -> Vec<u8> {
    [&ports(direction, client, vip)[..], &[0, 16, 0, 0], b"datagram"].concat()
}

/// Builds a TCP segment to or from port 80 of the VIP.
pub fn tcp(family: Family, direction: Direction, client: u16, flags: u8) -> Vec<u8> {
    framed(family, &ip(family, direction, TCP, &segment(direction, client, 80, flags)))
}

/// Builds a TCP segment to the VIP.
pub fn to_vip(family: Family, client: u16, flags: u8) -> Vec<u8> {
    tcp(family, Direction::ToVip, client, flags)
}

/// Builds a UDP datagram to port 5060 of the VIP.
pub fn udp(family: Family, client: u16) -> Vec<u8> {
    framed(family, &ip(family, Direction::ToVip, UDP, &datagram(Direction::ToVip, client, 5060)))
}

/// Builds a UDP datagram to the VIP's DNS port.
pub fn dns(family: Family, client: u16) -> Vec<u8> {
    framed(family, &ip(family, Direction::ToVip, UDP, &datagram(Direction::ToVip, client, 53)))
}

/// Builds a packet of a protocol without ports.
pub fn gre(family: Family) -> Vec<u8> {
    framed(family, &ip(family, Direction::ToVip, 47, &[0; 16]))
}

/// Builds an echo request to the VIP.
pub fn echo(family: Family) -> Vec<u8> {
    let (protocol, kind) = if family == Family::V4 { (ICMP, 8) } else { (ICMPV6, 128) };
    framed(family, &ip(family, Direction::ToVip, protocol, &[kind, 0, 0, 0, 0, 1, 0, 1]))
}

/// Builds an ICMP "packet too big" error that quotes a packet from the VIP.
fn too_big(family: Family, quoted: &[u8]) -> Vec<u8> {
    let (protocol, kind) = if family == Family::V4 { (ICMP, [3, 4]) } else { (ICMPV6, [2, 0]) };
    let error = [&kind[..], &[0; 6], quoted].concat();
    framed(family, &ip(family, Direction::ToVip, protocol, &error))
}

/// Builds an ICMP error that quotes the first 8 bytes of a TCP segment.
pub fn segment_error(family: Family, client: u16) -> Vec<u8> {
    let quoted = segment(Direction::FromVip, client, 80, ACK);
    too_big(family, &ip(family, Direction::FromVip, TCP, &quoted[..8]))
}

/// Builds an ICMP error that quotes a UDP datagram.
pub fn datagram_error(family: Family, client: u16) -> Vec<u8> {
    too_big(family, &ip(family, Direction::FromVip, UDP, &datagram(Direction::FromVip, client, 5060)))
}

/// Builds an ICMP error that quotes an echo reply.
pub fn echo_error(family: Family) -> Vec<u8> {
    let (protocol, kind) = if family == Family::V4 { (ICMP, 0) } else { (ICMPV6, 129) };
    too_big(family, &ip(family, Direction::FromVip, protocol, &[kind, 0, 0, 0, 0, 1, 0, 1]))
}

/// Builds a fragment of a UDP datagram. Only the first fragment contains the ports.
pub fn fragment(family: Family, client: u16, id: u16, later: bool) -> Vec<u8> {
    let payload = if later { vec![0xff; 24] } else { datagram(Direction::ToVip, client, 5060) };
    let bits: u16 = if later { 2 << 3 } else { 0 };
    if family == Family::V4 {
        let mut packet = ip(family, Direction::ToVip, UDP, &payload);
        packet[4..6].copy_from_slice(&id.to_be_bytes());
        let more = if later { 0 } else { 0x2000 };
        packet[6..8].copy_from_slice(&(bits >> 3 | more).to_be_bytes());
        return framed(family, &packet);
    }
    let bits = (bits | u16::from(!later)).to_be_bytes();
    let id = u32::from(id).to_be_bytes();
    let header = [UDP, 0, bits[0], bits[1], id[0], id[1], id[2], id[3]];
    framed(family, &ip(family, Direction::ToVip, 44, &[&header[..], &payload].concat()))
}

pub fn arp(operation: u8, sender: [u8; 4], target: [u8; 4]) -> Vec<u8> {
    let body = [&[0, 1, 8, 0, 6, 4, 0, operation][..], &CLIENT_MAC, &sender, &[0; 6], &target].concat();
    ethernet(0x0806, &body)
}

/// Builds a neighbor discovery message about `target`.
pub fn discovery(direction: Direction, kind: u8, target: [u8; 16]) -> Vec<u8> {
    let body = [&[kind, 0, 0, 0, 0, 0, 0, 0][..], &target].concat();
    framed(Family::V6, &ip(Family::V6, direction, ICMPV6, &body))
}

/// Inserts a VLAN tag.
pub fn tagged(mut frame: Vec<u8>) -> Vec<u8> {
    frame.splice(12..12, [0x81, 0x00, 0x00, 0x0a]);
    frame
}

/// Replaces the source MAC address.
pub fn from(mut frame: Vec<u8>, source: [u8; 6]) -> Vec<u8> {
    frame[6..12].copy_from_slice(&source);
    frame
}
