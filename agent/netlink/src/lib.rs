//! The kernel's network stack: links, addresses, routes and rules through `rtnetlink`, ARP and
//! neighbor discovery through packet sockets, connections through sock_diag and conntrack, and DRBD
//! through generic netlink.
//!
//! Everything that a takeover needs is prepared in advance (requests encoded, frames built, sockets
//! open), so the critical path is a few system calls without allocation, fork or task switch. All
//! calls are synchronous and bounded in time, except those of the watches.

pub mod address;
pub mod announce;
pub mod claim;
pub mod conntrack;
pub mod drbd;
pub mod error;
pub mod fdb;
pub mod frame;
pub mod guest_ports;
pub mod link;
pub mod listener;
pub mod membership;
pub mod offload;
pub mod packet;
pub mod route;
pub mod rule;
pub mod sock_diag;
pub mod sysctl;
pub mod tc;
mod transport;
pub mod watch;

pub use error::NetlinkError;
pub use transport::{batch, connection::RequestSocket};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
