//! Ethernet addresses that a device takes beside its own, as
//! `bridge fdb add MAC dev DEVICE self permanent` has it. They stay when the agent ends: what it
//! left in the kernel may be serving.

use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::{
    AddressFamily,
    neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState},
};
use rustix::io::Errno;

use super::{batch::Batch, error::NetlinkError, link::Mac, socket::RequestSocket};

const RTM_NEWNEIGH: u16 = 28;

/// Makes a device take frames to these addresses. One that is taken already is no error.
///
/// # Errors
/// The first one that the kernel refused, or a transport error.
pub fn add_local_macs(
    socket: &mut RequestSocket,
    interface: &str,
    index: u32,
    macs: &[Mac],
) -> Result<(), NetlinkError> {
    let mut batch = Batch::new();
    for (tag, mac) in macs.iter().enumerate() {
        let mut message = NeighbourMessage::default();
        message.header.family = AddressFamily::Bridge;
        message.header.ifindex = index;
        message.header.state = NeighbourState::Permanent;
        message.header.flags = NeighbourFlags::Own;
        message.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac.0.to_vec())];
        batch.push(RTM_NEWNEIGH, NLM_F_CREATE, &message, tag);
    }
    let mut failure = None;
    socket.transact(&mut batch, 0..macs.len(), |tag, errno, detail| {
        if errno != Errno::EXIST && failure.is_none() {
            let object = macs.get(tag).map_or_else(String::new, |mac| format!("frames to {mac} on {interface}"));
            failure = Some(NetlinkError::Refused { action: "accept", object, errno, detail: detail.to_owned() });
        }
    })?;
    failure.map_or(Ok(()), Err)
}
