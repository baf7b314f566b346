//! Disconnects guests and containers from the network. They use their own addresses, which the gate
//! does not cover.

use std::io;

use baton_netlink::guest_ports::GuestPorts;

/// Finds the network interfaces of a guest or container, even while another operation on its
/// resource is running.
pub trait Isolate: Send + Sync {
    /// Describes the guest or container for the log, such as "guest web1".
    fn object(&self) -> String;

    /// Returns the indexes of the host-side interfaces that can be taken down. The list is empty
    /// while nothing is running. This blocks for at most a few milliseconds.
    fn interfaces(&self, ends: &mut GuestPorts) -> io::Result<Vec<u32>>;
}

/// Returns `found`, or no interfaces if the process has exited in the meantime.
pub(super) fn unless_exited<E: std::error::Error + Send + Sync + 'static>(
    found: Result<Vec<u32>, E>,
    ended: bool,
) -> io::Result<Vec<u32>> {
    if ended { Ok(Vec::new()) } else { found.map_err(io::Error::other) }
}
