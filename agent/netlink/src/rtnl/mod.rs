//! The routing subsystem (rtnetlink(7)): links, addresses, routes, rules and tc filters.

pub mod address;
pub mod bypass;
pub mod exported;
pub mod fdb;
pub mod guest_ports;
pub mod inherited;
pub mod link;
pub mod link_cache;
pub mod neighbor_table;
pub mod route;
pub mod rule;
pub mod tc;
pub mod vrf;
pub mod watch;
