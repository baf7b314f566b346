//! Generic netlink: resolving a family, and building messages with a family-specific header.

use netlink_packet_core::{Emitable, NlasIterator, Parseable as _};
use netlink_packet_generic::{
    GenlHeader, GenlMessage,
    constants::{CTRL_ATTR_FAMILY_ID, CTRL_ATTR_MCAST_GROUPS, CTRL_ATTR_VERSION, GENL_HDRLEN, GENL_ID_CTRL},
    ctrl::{
        GenlCtrl, GenlCtrlCmd,
        nlas::{GenlCtrlAttrs, McastGrpAttrs},
    },
};

use crate::{
    error::{NetlinkError, UNDECODABLE},
    transport::{NetlinkSocket, wire::put},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Family {
    /// The type of the family's messages. It changes when the module is reloaded.
    pub id: u16,
    pub version: u8,
    groups: Vec<Vec<McastGrpAttrs>>,
}

impl Family {
    /// Looks up a family by name. Fails with ENOENT if no loaded module provides it.
    pub(super) fn find(socket: &mut NetlinkSocket, name: &str) -> Result<Self, NetlinkError> {
        let request = GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![GenlCtrlAttrs::FamilyName(name.to_owned())] };
        let object = format!("netlink family \"{name}\"");
        Self::parse(&socket.get(GENL_ID_CTRL, &GenlMessage::from_payload(request), &object)?).ok_or(UNDECODABLE)
    }

    /// Returns the ID of one of the family's multicast groups.
    pub(super) fn group(&self, name: &str) -> Option<u32> {
        let group = self.groups.iter().find(|group| group.contains(&McastGrpAttrs::Name(name.to_owned())))?;
        group.iter().find_map(|attribute| if let McastGrpAttrs::Id(id) = attribute { Some(*id) } else { None })
    }

    /// Decodes the attributes that are needed. `GenlCtrl` would reject a message with an unknown one.
    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let mut family = Self::default();
        let attributes = NlasIterator::new(payload.get(GENL_HDRLEN..)?).map_while(Result::ok);
        let needed = [CTRL_ATTR_FAMILY_ID, CTRL_ATTR_VERSION, CTRL_ATTR_MCAST_GROUPS];
        for attribute in attributes.filter(|attribute| needed.contains(&attribute.kind())) {
            match GenlCtrlAttrs::parse(&attribute) {
                Ok(GenlCtrlAttrs::FamilyId(id)) => family.id = id,
                Ok(GenlCtrlAttrs::Version(version)) => family.version = version.try_into().unwrap_or_default(),
                Ok(GenlCtrlAttrs::McastGroups(groups)) => family.groups = groups,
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
        let mut bytes = [&[0; GENL_HDRLEN], family_header].concat();
        GenlHeader { cmd, version }.emit(&mut bytes);
        Self(bytes)
    }

    /// Appends an attribute.
    pub(super) fn with(mut self, kind: u16, value: &[u8]) -> Self {
        put(&mut self.0, kind, value);
        self
    }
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
    use netlink_sys::protocols::NETLINK_GENERIC;
    use proptest::prelude::*;

    use super::*;

    /// Every kernel has the control family.
    #[test]
    fn family_is_found_by_name() {
        let mut socket = NetlinkSocket::open(NETLINK_GENERIC).unwrap();
        let family = Family::find(&mut socket, "nlctrl").unwrap();
        assert_eq!(family.id, GENL_ID_CTRL);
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
