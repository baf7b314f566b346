//! The kernel's network stack: links, addresses, routes and rules through `rtnetlink`, ARP and
//! neighbor discovery through packet sockets, connections through sock_diag and conntrack, and DRBD
//! through generic netlink.
//!
//! Everything that a takeover needs is prepared in advance (requests encoded, frames built, sockets
//! open), so the critical path is a few system calls without allocation, fork or task switch. All
//! calls are synchronous and bounded in time, except those of the watches.

mod connections;
pub mod drbd;
pub mod error;
mod neighbor;
pub mod nftables;
pub mod offload;
mod rtnl;
pub mod side;
pub mod sysctl;
pub mod tap;
mod transport;

pub use connections::{conntrack, sock_diag, translations};
pub use error::NetlinkError;
pub use neighbor::{announce, beacon, budgets, claim, frame, listener, membership, packet};
pub use rtnl::{
    address, bypass, exported, fdb, guest_ports, inherited, link, link_cache, neighbor_table, route, rule, tc, vrf,
    watch,
};
pub use transport::{batch, connection::RequestSocket};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
