//! Generic netlink (linux/genetlink.h): a family's number by its name, and messages that are made
//! of attributes.

use netlink_packet_core::Emitable;

use super::{
    error::NetlinkError,
    socket::RequestSocket,
    wire::{align, attributes, text, u16_at, u32_at},
};

/// genlmsghdr: command, version, two bytes that are reserved.
pub(super) const HEADER_LEN: usize = 4;
/// The family that knows the others (GENL_ID_CTRL), and its words.
const CONTROL: u16 = 0x10;
const GET_FAMILY: u8 = 3;
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
const FAMILY_VERSION: u16 = 3;
const FAMILY_GROUPS: u16 = 7;
const GROUP_NAME: u16 = 1;
const GROUP_ID: u16 = 2;

/// A family, as the kernel knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Family {
    /// The type of its messages: another one after its module is loaded again.
    pub id: u16,
    /// The version of its messages.
    pub version: u8,
    groups: Vec<(String, u32)>,
}

impl Family {
    /// Asks for a family.
    ///
    /// # Errors
    /// [`NetlinkError::Refused`] with ENOENT when no module that is loaded has it.
    pub fn find(socket: &mut RequestSocket, name: &str) -> Result<Self, NetlinkError> {
        let mut zero_terminated = name.as_bytes().to_vec();
        zero_terminated.push(0);
        let request = Message::new(GET_FAMILY, 1, &[]).with(FAMILY_NAME, &zero_terminated);
        let object = format!("netlink family \"{name}\"");
        let (_, answer) = socket.get(CONTROL, &request, &object)?;
        Self::parse(&answer).ok_or(NetlinkError::Invalid { object, why: "the kernel's response contains no family ID" })
    }

    /// The number of one of its multicast groups.
    pub fn group(&self, name: &str) -> Option<u32> {
        self.groups.iter().find(|(known, _)| known == name).map(|(_, id)| *id)
    }

    pub(super) fn parse(payload: &[u8]) -> Option<Self> {
        let (mut id, mut version, mut groups) = (None, 0, Vec::new());
        for (kind, value) in attributes(payload, HEADER_LEN) {
            match kind {
                FAMILY_ID => id = u16_at(value, 0),
                FAMILY_VERSION => version = u32_at(value, 0).and_then(|v| u8::try_from(v).ok()).unwrap_or_default(),
                FAMILY_GROUPS => groups.extend(attributes(value, 0).filter_map(|(_, group)| {
                    let of = |wanted| attributes(group, 0).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
                    Some((text(of(GROUP_NAME)?), u32_at(of(GROUP_ID)?, 0)?))
                })),
                _ => {}
            }
        }
        Some(Self { id: id?, version, groups })
    }
}

/// A message: genlmsghdr, the family's own header, attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message(Vec<u8>);

impl Message {
    /// Without attributes.
    pub fn new(command: u8, version: u8, header: &[u8]) -> Self {
        let mut bytes = vec![command, version, 0, 0];
        bytes.extend(header);
        Self(bytes)
    }

    /// With one more attribute.
    #[must_use]
    pub fn with(mut self, kind: u16, value: &[u8]) -> Self {
        put(&mut self.0, kind, value);
        self
    }
}

/// Marks an attribute that holds a list of others (NLA_F_NESTED of linux/netlink.h): newer families
/// insist on it.
pub const NESTED: u16 = 1 << 15;

/// Appends an attribute. A value that is longer than an attribute can be is left out: the kernel
/// says what it misses.
pub fn put(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let Ok(length) = u16::try_from(4 + value.len()) else { return };
    bytes.resize(align(bytes.len()), 0);
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(align(bytes.len()), 0);
}

impl Emitable for Message {
    fn buffer_len(&self) -> usize {
        self.0.len()
    }

    fn emit(&self, buffer: &mut [u8]) {
        buffer[..self.0.len()].copy_from_slice(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The control family itself is in every kernel.
    #[test]
    fn a_family_is_found_by_its_name() {
        let mut socket = RequestSocket::open_generic().unwrap();
        let family = Family::find(&mut socket, "nlctrl").unwrap();
        assert_eq!(family.id, CONTROL);
        assert!(family.group("notify").is_some() && family.group("none").is_none(), "{family:?}");
        let error = Family::find(&mut socket, "baton-has-none").unwrap_err();
        assert_eq!(error.errno(), Some(rustix::io::Errno::NOENT), "{error}");
    }

    proptest! {
        #[test]
        fn any_answer_is_read_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            Family::parse(&bytes);
        }

        #[test]
        fn what_is_put_is_read(values in proptest::collection::vec((1u16..0x3fff, proptest::collection::vec(any::<u8>(), 0..9)), 0..9)) {
            let mut message = Message::new(1, 1, &[]);
            for (kind, value) in &values {
                message = message.with(*kind, value);
            }
            let read: Vec<_> = attributes(&message.0, HEADER_LEN).map(|(kind, value)| (kind, value.to_vec())).collect();
            prop_assert_eq!(read, values);
        }
    }
}
