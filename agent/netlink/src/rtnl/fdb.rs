//! Additional MAC addresses that an interface receives, as with
//! `bridge fdb add MAC dev INTERFACE self permanent`. The entries outlive the agent, because the
//! node may still be serving after it exits.

use netlink_packet_route::neighbour::NeighbourFlags;
use rtnetlink::NeighbourMessageBuilder;
use rustix::io::Errno;

use crate::{NetlinkError, RequestSocket, link::Mac};

/// Makes an interface receive frames to these addresses. An existing entry is not an error.
///
/// # Errors
/// Returns the first error, after trying all addresses.
pub fn add_local_macs(
    socket: &mut RequestSocket,
    interface: &str,
    index: u32,
    macs: &[Mac],
) -> Result<(), NetlinkError> {
    let mut result = Ok(());
    for mac in macs {
        let entry = NeighbourMessageBuilder::new().ifindex(index).link_layer_address(&mac.0).flags(NeighbourFlags::Own);
        let request = socket.handle().neighbour().add(entry.build());
        let object = format!("frames to {mac} on {interface}");
        result = result.and(socket.execute("accept", &object, &[Errno::EXIST], request.execute()));
    }
    result
}
