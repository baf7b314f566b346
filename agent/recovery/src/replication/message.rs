//! The wire format. Integers are big-endian, and a client's address has the family of its VIP.
//!
//! ```text
//! message  0xc1 | kind u8 | session u64 | sequence u64 | section*
//! section  length of the VIP u8 | VIP | epoch u64 | flags u8 | draining node u8 | count u16 | record*
//! record   change u8 | client address | client port u16 | VIP port u16
//! ```

use std::net::{IpAddr, SocketAddr};

use baton_types::ids::{Epoch, VoterId};
use bytes::{Buf, BufMut, Bytes};

use crate::connection::{Change, Connection, Endpoint, Key};

/// The first byte of a message. It occurs in no UTF-8 text, which distinguishes these messages from
/// the JSON messages on the same channel.
pub const MAGIC: u8 = 0xc1;
/// The maximum number of records in a section, which then has at most 11 KiB.
const RECORDS_MAX: usize = 512;

const BEGINS_LISTING: u8 = 1;
const ENDS_LISTING: u8 = 2;
const RECOVERED: u8 = 4;
const HAS_DRAINING_NODE: u8 = 8;

/// Returns whether a message from a peer belongs to this protocol.
pub fn is_replication_message(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MAGIC)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Carries sections. Sequence numbers begin at 1.
    Update = 0,
    /// Asks for an acknowledgment of the last update. With the sequence number 0, opens a session.
    Probe = 1,
    Ack = 2,
    /// Asks for a new session.
    Restart = 3,
    /// An `Ack` from a receiver that has had an early copy since its last one.
    AckWithCopies = 4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub kind: Kind,
    pub session: u64,
    pub sequence: u64,
}

impl Header {
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = vec![MAGIC, self.kind as u8];
        bytes.put_u64(self.session);
        bytes.put_u64(self.sequence);
        bytes
    }
}

/// The state of the sender's gate for a VIP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tenure {
    pub epoch: Epoch,
    /// The sender owns the VIP and has reset the connections of earlier epochs, except for those of
    /// the `draining` node.
    pub recovered: bool,
    pub draining: Option<VoterId>,
}

/// Changes to the table of one VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    pub vip: IpAddr,
    pub tenure: Tenure,
    pub begins_listing: bool,
    pub ends_listing: bool,
    pub records: Vec<(Key, Change)>,
}

/// Encodes records as one or more sections. A `listing` replaces the receiver's table.
pub fn encode_sections(
    vip: IpAddr,
    tenure: Tenure,
    listing: bool,
    records: impl Iterator<Item = (Key, Change)>,
) -> Vec<Bytes> {
    let address = match vip {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let (mut records, mut sections) = (records.peekable(), Vec::new());
    while sections.is_empty() || records.peek().is_some() {
        let chunk: Vec<_> = records.by_ref().take(RECORDS_MAX).collect();
        let mut bytes = Vec::with_capacity(13 + address.len() + chunk.len() * (5 + address.len()));
        bytes.put_u8(address.len() as u8);
        bytes.put_slice(&address);
        bytes.put_u64(tenure.epoch);
        bytes.put_u8(
            flag(listing && sections.is_empty(), BEGINS_LISTING)
                | flag(listing && records.peek().is_none(), ENDS_LISTING)
                | flag(tenure.recovered, RECOVERED)
                | flag(tenure.draining.is_some(), HAS_DRAINING_NODE),
        );
        bytes.put_u8(tenure.draining.map_or(0, |node| node.0));
        bytes.put_u16(chunk.len() as u16);
        for (key, change) in chunk {
            bytes.put_u8(match change {
                Change::Closed => 0,
                Change::Opened(Endpoint::Socket) => 1,
                Change::Opened(Endpoint::Translated) => 2,
            });
            bytes.put_slice(&key.client.octets()[16 - address.len()..]);
            bytes.put_u16(key.client_port);
            bytes.put_u16(key.vip_port);
        }
        sections.push(bytes.into());
    }
    sections
}

/// Decodes a message. Returns `None` if any part of it is invalid.
pub fn decode(bytes: &[u8]) -> Option<(Header, Vec<Section>)> {
    let mut rest = bytes.strip_prefix(&[MAGIC])?;
    let kind = *[Kind::Update, Kind::Probe, Kind::Ack, Kind::Restart, Kind::AckWithCopies]
        .get(usize::from(rest.try_get_u8().ok()?))?;
    let header = Header { kind, session: rest.try_get_u64().ok()?, sequence: rest.try_get_u64().ok()? };
    let mut sections = Vec::new();
    while !rest.is_empty() {
        sections.push(decode_section(&mut rest)?);
    }
    Some((header, sections))
}

fn decode_section(rest: &mut &[u8]) -> Option<Section> {
    let length = rest.try_get_u8().ok()?;
    let vip = decode_address(rest, length)?;
    let (epoch, flags, draining) = (rest.try_get_u64().ok()?, rest.try_get_u8().ok()?, rest.try_get_u8().ok()?);
    let records = (0..rest.try_get_u16().ok()?).map(|_| {
        let changes = [Change::Closed, Change::Opened(Endpoint::Socket), Change::Opened(Endpoint::Translated)];
        let change = *changes.get(usize::from(rest.try_get_u8().ok()?))?;
        let client = SocketAddr::new(decode_address(rest, length)?, rest.try_get_u16().ok()?);
        Some((Connection::new(SocketAddr::new(vip, rest.try_get_u16().ok()?), client).key, change))
    });
    Some(Section {
        vip,
        tenure: Tenure {
            epoch,
            recovered: flags & RECOVERED != 0,
            draining: (flags & HAS_DRAINING_NODE != 0).then_some(VoterId(draining)),
        },
        begins_listing: flags & BEGINS_LISTING != 0,
        ends_listing: flags & ENDS_LISTING != 0,
        records: records.collect::<Option<_>>()?,
    })
}

fn decode_address(rest: &mut &[u8], length: u8) -> Option<IpAddr> {
    match length {
        4 => Some(rest.try_get_u32().ok()?.to_be_bytes().into()),
        16 => Some(rest.try_get_u128().ok()?.to_be_bytes().into()),
        _ => None,
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("connection_update", |bytes| drop(decode(bytes)));

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: Header = Header { kind: Kind::Update, session: 7, sequence: 1 };

    #[test]
    fn the_wire_format_is_stable() {
        let connection = Connection::new("192.0.2.1:80".parse().unwrap(), "10.0.0.9:258".parse().unwrap());
        let tenure = Tenure { epoch: 3, recovered: true, draining: Some(VoterId(2)) };
        let records = [(connection.key, Change::Opened(Endpoint::Socket))];
        let sections = encode_sections(connection.vip, tenure, true, records.into_iter());
        let expected: [&[u8]; 3] = [
            &[0xc1, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 1],
            &[4, 192, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0, 3, 15, 2, 0, 1],
            &[1, 10, 0, 0, 9, 1, 2, 0, 80],
        ];
        let message = [HEADER.encode(), sections.concat()].concat();
        assert_eq!(message, expected.concat());
        assert!((19..message.len()).all(|length| decode(&message[..length]).is_none()));
    }

    #[test]
    fn a_long_ipv6_listing_round_trips_in_several_sections() {
        let vip: SocketAddr = "[2001:db8::1]:443".parse().unwrap();
        let key = |port| Connection::new(vip, SocketAddr::new("2001:db8::9".parse().unwrap(), port)).key;
        let records: Vec<_> = (0..1100).map(|port| (key(port), Change::Opened(Endpoint::Translated))).collect();
        let sections = encode_sections(vip.ip(), Tenure::default(), true, records.iter().copied());
        let (header, sections) = decode(&[HEADER.encode(), sections.concat()].concat()).unwrap();
        let flags: Vec<_> = sections.iter().map(|section| (section.begins_listing, section.ends_listing)).collect();
        assert_eq!((header, flags), (HEADER, vec![(true, false), (false, false), (false, true)]));
        assert_eq!(sections.into_iter().flat_map(|section| section.records).collect::<Vec<_>>(), records);
    }
}
