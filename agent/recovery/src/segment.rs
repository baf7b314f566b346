//! Builds and parses the TCP segments of a reset, as IP packets.

use std::net::{IpAddr, SocketAddr};

use etherparse::checksum::Sum16BitWords;

use crate::connection::Connection;

pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const ACK: u8 = 0x10;

const TCP: u8 = 6;
const TCP_HEADER_BYTES: u8 = 20;
const HOP_LIMIT: u8 = 64;
/// A window of 0 would make a client that accepts the segment stop sending.
const WINDOW: u16 = 1024;

/// A TCP segment without data or options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    pub connection: Connection,
    pub flags: u8,
    pub sequence: u32,
    pub acknowledgment: u32,
}

impl Segment {
    /// Returns the IP packet that carries this segment from the VIP to the client.
    pub fn to_client(self) -> Vec<u8> {
        let key = self.connection.key;
        let mut packet = Vec::with_capacity(60);
        let addresses = match self.connection.vip {
            IpAddr::V4(vip) => {
                // The "don't fragment" flag is set, so the identification may be 0 (RFC 6864).
                packet.extend([0x45, 0, 0, 20 + TCP_HEADER_BYTES, 0, 0, 0x40, 0, HOP_LIMIT, TCP, 0, 0]);
                packet.extend(vip.octets().iter().chain(&key.client.octets()[12..]));
                let checksum = Sum16BitWords::new().add_slice(&packet).ones_complement();
                packet[10..12].copy_from_slice(&checksum.to_ne_bytes());
                12
            }
            IpAddr::V6(vip) => {
                packet.extend([0x60, 0, 0, 0, 0, TCP_HEADER_BYTES, TCP, HOP_LIMIT]);
                packet.extend(vip.octets().iter().chain(&key.client.octets()));
                8
            }
        };
        let tcp = packet.len();
        packet.extend([key.vip_port, key.client_port].map(u16::to_be_bytes).as_flattened());
        packet.extend([self.sequence, self.acknowledgment].map(u32::to_be_bytes).as_flattened());
        packet.extend([(TCP_HEADER_BYTES / 4) << 4, self.flags]);
        packet.extend([WINDOW, 0, 0].map(u16::to_be_bytes).as_flattened());
        // The addresses directly precede the TCP header. The rest of the pseudo-header is constant.
        let constant = Sum16BitWords::new().add_4bytes([0, TCP, 0, TCP_HEADER_BYTES]);
        let checksum = constant.add_slice(&packet[addresses..]).ones_complement();
        packet[tcp + 16..tcp + 18].copy_from_slice(&checksum.to_ne_bytes());
        packet
    }

    /// Parses the start of an IP packet from a client. IPv6 extension headers are not supported.
    pub fn from_client(packet: &[u8]) -> Option<Self> {
        let (client, vip, tcp): (IpAddr, IpAddr, _) = match packet.first()? >> 4 {
            4 if *packet.get(9)? == TCP && u16::from_be_bytes(field(packet, 6)?) & 0x3fff == 0 => {
                let tcp = packet.get(usize::from(packet[0] & 0x0f) * 4..)?;
                (field::<4>(packet, 12)?.into(), field::<4>(packet, 16)?.into(), tcp)
            }
            6 if *packet.get(6)? == TCP => {
                (field::<16>(packet, 8)?.into(), field::<16>(packet, 24)?.into(), packet.get(40..)?)
            }
            _ => return None,
        };
        let port = |at| field(tcp, at).map(u16::from_be_bytes);
        Some(Self {
            connection: Connection::new(SocketAddr::new(vip, port(2)?), SocketAddr::new(client, port(0)?)),
            flags: *tcp.get(13)?,
            sequence: u32::from_be_bytes(field(tcp, 4)?),
            acknowledgment: u32::from_be_bytes(field(tcp, 8)?),
        })
    }
}

/// Returns the connection that an IP packet opens, if the packet is a whole SYN without data. The
/// data of TCP Fast Open must not be delivered twice.
pub fn parse_bare_syn(packet: &[u8]) -> Option<Connection> {
    let segment = Segment::from_client(packet).filter(|segment| segment.flags & (SYN | RST | ACK) == SYN)?;
    let length_at = |at| field(packet, at).map(u16::from_be_bytes).map(usize::from);
    let (tcp, total) = match packet.first()? {
        first @ 0x40..0x50 => (usize::from(first & 0x0f) * 4, length_at(2)?),
        _ => (40, 40 + length_at(4)?),
    };
    let headers = tcp + usize::from(packet.get(tcp + 12)? >> 4) * 4;
    (total == headers && total >= tcp + usize::from(TCP_HEADER_BYTES) && tcp >= 20 && total <= packet.len())
        .then_some(segment.connection)
}

/// Returns a bare SYN as it would be on a wire. A virtual interface leaves only the sum of the pseudo-header in the
/// checksum field. Any other wrong checksum stays wrong.
pub fn with_whole_checksum(syn: &[u8]) -> Vec<u8> {
    let (addresses, tcp) = if syn[0] >> 4 == 4 { (12..20, usize::from(syn[0] & 0x0f) * 4) } else { (8..40, 40) };
    let length = syn[tcp + 12] >> 4 << 2;
    let mut packet = syn[..tcp + usize::from(length)].to_vec();
    let pseudo_header = Sum16BitWords::new().add_4bytes([0, TCP, 0, length]).add_slice(&packet[addresses]);
    if field(&packet, tcp + 16) == Some((!pseudo_header.ones_complement()).to_ne_bytes()) {
        let checksum = Sum16BitWords::new().add_slice(&packet[tcp..]).ones_complement();
        packet[tcp + 16..tcp + 18].copy_from_slice(&checksum.to_ne_bytes());
    }
    packet
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at + N)?.try_into().ok()
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("tcp_segment", |bytes| {
    drop(Segment::from_client(bytes).map(Segment::to_client));
    parse_bare_syn(bytes);
});

#[cfg(test)]
mod tests {
    use etherparse::PacketBuilder;

    use super::*;

    #[test]
    fn only_a_partial_checksum_is_completed() {
        let mut whole = Vec::new();
        PacketBuilder::ipv4([1; 4], [2; 4], 64).tcp(1, 80, 7, WINDOW).syn().write(&mut whole, &[]).unwrap();
        let with_checksum = |checksum: [u8; 2]| [&whole[..36], &checksum, &whole[38..]].concat();
        assert_eq!(with_whole_checksum(&with_checksum([6, 6 + TCP + 20])), whole);
        assert_eq!(with_whole_checksum(&with_checksum([1, 2])), with_checksum([1, 2]));
        assert_eq!(with_whole_checksum(&[&whole[..], &[0; 6]].concat()), whole);
    }

    #[test]
    fn only_a_whole_syn_without_data_is_bare() {
        for ip in [|| PacketBuilder::ipv4([1; 4], [2; 4], 64), || PacketBuilder::ipv6([1; 16], [2; 16], 64)] {
            let syn = || ip().tcp(1, 80, 0, WINDOW).syn().ece().cwr().options_raw(&[2, 4, 5, 0]).unwrap();
            let [mut bare, mut with_data, mut with_ack] = [(); 3].map(|()| Vec::new());
            syn().write(&mut bare, &[]).unwrap();
            syn().write(&mut with_data, b"x").unwrap();
            syn().ack(1).write(&mut with_ack, &[]).unwrap();
            let padded = [&bare[..], &[0; 2]].concat();
            let packets = [&bare[..], &padded, &bare[..bare.len() - 1], &with_data, &with_ack];
            assert_eq!(packets.map(|packet| parse_bare_syn(packet).is_some()), [true, true, false, false, false]);
        }
    }

    #[test]
    fn packets_match_a_packet_builder_and_known_checksums_and_parse_back() {
        let cases = [
            ("192.0.2.1:80", "255.254.253.9:65535", [0x32, 0xfc]),
            ("[2001:db8::1]:80", "[2001:db8:ffff::9]:65535", [0x96, 0x8a]),
        ];
        for (vip, client, checksum) in cases {
            let (vip, client) = (vip.parse().unwrap(), client.parse().unwrap());
            let connection = Connection::new(vip, client);
            let segment = Segment { connection, flags: SYN | ACK, sequence: 0xfedc_ba98, acknowledgment: 7 };
            let ip = match (vip.ip(), client.ip()) {
                (IpAddr::V4(vip), IpAddr::V4(client)) => PacketBuilder::ipv4(vip.octets(), client.octets(), 64),
                (IpAddr::V6(vip), IpAddr::V6(client)) => PacketBuilder::ipv6(vip.octets(), client.octets(), 64),
                _ => unreachable!(),
            };
            let mut expected = Vec::new();
            ip.tcp(80, 65535, segment.sequence, WINDOW).syn().ack(7).write(&mut expected, &[]).unwrap();
            assert_eq!(segment.to_client(), expected);
            assert_eq!(field(&expected, expected.len() - 4), Some(checksum));
            let mirrored = Segment { connection: Connection::new(client, vip), ..segment };
            assert_eq!(Segment::from_client(&expected), Some(mirrored));
        }
    }
}
