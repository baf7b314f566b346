//! Generic netlink: resolving a family, and building messages with a family-specific header.

use libc::{CTRL_ATTR_FAMILY_ID, CTRL_ATTR_MCAST_GROUPS, CTRL_ATTR_VERSION};
use netlink_packet_core::{EmitWriter, Emitable, EncodeError, Parseable as _, append_bytes};
use netlink_packet_generic::{
    GenlCtrlAttr, GenlCtrlCmd, GenlCtrlMcastGroupSet, GenlCtrlMessage, GenlHeader, GenlMessage,
};

use crate::{
    error::{NetlinkError, UNDECODABLE},
    transport::{
        NetlinkSocket,
        wire::{decodable_attributes, put},
    },
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Family {
    /// The type of the family's messages. It changes when the module is reloaded.
    pub id: u16,
    pub version: u8,
    groups: Vec<GenlCtrlMcastGroupSet>,
}

impl Family {
    /// Looks up a family by name. Fails with ENOENT if no loaded module provides it.
    pub(super) fn find(socket: &mut NetlinkSocket, name: &str) -> Result<Self, NetlinkError> {
        let request = GenlCtrlMessage::new(GenlCtrlCmd::GetFamily, vec![GenlCtrlAttr::FamilyName(name.to_owned())]);
        let object = format!("netlink family \"{name}\"");
        Self::parse(&socket.get(GenlCtrlMessage::FAMILY_ID, &GenlMessage::from_payload(request), &object)?)
            .ok_or(UNDECODABLE)
    }

    /// Returns the ID of one of the family's multicast groups.
    pub(super) fn group(&self, name: &str) -> Option<u32> {
        self.groups.iter().find(|group| group.name() == Some(name))?.id()
    }

    /// Decodes the attributes that are needed. `GenlCtrlMessage` would reject a message with a changed one.
    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let mut family = Self::default();
        let attributes = decodable_attributes(payload, GenlHeader::LEN);
        let needed = [CTRL_ATTR_FAMILY_ID, CTRL_ATTR_VERSION, CTRL_ATTR_MCAST_GROUPS];
        for attribute in attributes.filter(|attribute| needed.contains(&attribute.kind_bare().into())) {
            match GenlCtrlAttr::parse(&attribute) {
                Ok(GenlCtrlAttr::FamilyId(id)) => family.id = id,
                Ok(GenlCtrlAttr::Version(version)) => family.version = version.try_into().unwrap_or_default(),
                Ok(GenlCtrlAttr::McastGroups(groups)) => family.groups = groups,
                _ => {}
            }
        }
        (family.id != 0).then_some(family)
    }
}

/// An encoded message: the generic header, the family's own header, and attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Message(Vec<u8>);

impl Message {
    pub(super) fn new(cmd: u8, version: u8, family_header: &[u8]) -> Self {
        // `struct genlmsghdr` ends with two reserved bytes.
        Self([&[cmd, version, 0, 0], family_header].concat())
    }

    /// Appends an attribute.
    pub(super) fn with(mut self, kind: u16, value: &[u8]) -> Self {
        put(&mut self.0, kind, value);
        self
    }
}

impl Emitable for Message {
    fn emit_value(&self, out: &mut EmitWriter<'_>) -> Result<(), EncodeError> {
        append_bytes(out, &self.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use libc::NETLINK_GENERIC;
    use proptest::prelude::*;

    use super::*;

    /// Every kernel has the control family.
    #[test]
    fn family_is_found_by_name() {
        let mut socket = NetlinkSocket::open(NETLINK_GENERIC).unwrap();
        let family = Family::find(&mut socket, "nlctrl").unwrap();
        assert_eq!(family.id, GenlCtrlMessage::FAMILY_ID);
        assert!(family.group("notify").is_some() && family.group("none").is_none(), "{family:?}");
        let error = Family::find(&mut socket, "baton-has-none").unwrap_err();
        assert_eq!(error.errno(), Some(rustix::io::Errno::NOENT), "{error}");
    }

    proptest! {
        #[test]
        fn arbitrary_response_is_parsed_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            Family::parse(&bytes);
        }
    }
}
