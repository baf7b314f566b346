//! The kernel's table of the neighbors' MAC addresses.

use std::net::IpAddr;

use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use rtnetlink::NeighbourMessageBuilder;

use crate::{NetlinkError, RequestSocket, link::Mac};

/// An entry that the kernel has learned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbor {
    /// The ifindex.
    pub index: u32,
    pub ip: IpAddr,
    pub mac: Mac,
}

/// Returns the learned entries of all interfaces, beginning with those that were confirmed recently.
pub fn list(socket: &mut RequestSocket) -> Result<Vec<Neighbor>, NetlinkError> {
    let learned = NeighbourState::Reachable | NeighbourState::Stale | NeighbourState::Delay | NeighbourState::Probe;
    let mut messages = socket.dump("neighbors", |handle| handle.neighbour().dump().execute())?;
    messages.retain(|message| message.header.state.intersects(learned));
    messages.sort_by_key(|message| message.header.state != NeighbourState::Reachable);
    Ok(messages.into_iter().filter_map(Neighbor::from_message).collect())
}

impl Neighbor {
    fn from_message(message: NeighbourMessage) -> Option<Self> {
        let (mut ip, mut mac) = (None, None);
        for attribute in message.attributes {
            match attribute {
                NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => ip = Some(address.into()),
                NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => ip = Some(address.into()),
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.try_into().ok().map(Mac),
                _ => {}
            }
        }
        Some(Self { index: message.header.ifindex, ip: ip?, mac: mac? })
    }

    /// Keeps the entry unchanged until [`Self::unfreeze`].
    pub fn freeze(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.set_state(socket, NeighbourState::Permanent)
    }

    /// Makes the kernel resolve the address again when it needs it.
    pub fn unfreeze(&self, socket: &mut RequestSocket) -> Result<(), NetlinkError> {
        self.set_state(socket, NeighbourState::Failed)
    }

    fn set_state(&self, socket: &mut RequestSocket, state: NeighbourState) -> Result<(), NetlinkError> {
        let entry = NeighbourMessageBuilder::new().ifindex(self.index).destination(self.ip);
        let request = socket.handle().neighbour().replace(entry.link_layer_address(&self.mac.0).state(state).build());
        socket.execute("change", &format!("neighbor {}", self.ip), &[], request.execute())
    }
}
