//! The kernel's table of the neighbors' MAC addresses.

use std::net::IpAddr;

use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};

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
    use NeighbourState::{Delay, Probe, Reachable, Stale};
    let mut messages = socket.dump("neighbors", |handle| handle.neighbours().get().execute())?;
    messages.retain(|message| matches!(message.header.state, Reachable | Stale | Delay | Probe));
    messages.sort_by_key(|message| message.header.state != Reachable);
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
        let request = socket.handle().neighbours().add(self.index, self.ip).link_layer_address(&self.mac.0);
        socket.execute("change", &format!("neighbor {}", self.ip), &[], request.state(state).replace().execute())
    }
}
