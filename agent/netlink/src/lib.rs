//! The kernel's network configuration: addresses, links, routes and rules by raw netlink,
//! announcements by packet sockets; and DRBD, which speaks generic netlink.
//!
//! What a takeover needs is prepared in advance (requests encoded, frames built, sockets open), so
//! that the critical path is a few system calls without allocation, fork or task switch. Everything
//! but [`watch`] is synchronous and bounded in time.

pub mod address;
pub mod announce;
pub mod batch;
pub mod claim;
pub mod conntrack;
pub mod drbd;
pub mod error;
pub mod fdb;
pub mod frame;
pub mod generic;
pub mod guest_ports;
pub mod link;
pub mod listener;
pub mod membership;
pub mod offload;
pub mod packet;
pub mod route;
pub mod rule;
pub mod sock_diag;
pub mod socket;
pub mod sysctl;
pub mod watch;
pub mod wire;

pub use error::NetlinkError;
pub use socket::RequestSocket;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
