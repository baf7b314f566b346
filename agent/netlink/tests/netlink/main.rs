//! Tests of the netlink layer against the running kernel. Each test creates its own network
//! namespaces, which requires root.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod address;
mod announce;
mod bypass;
mod conntrack;
mod guest_ports;
mod link;
mod sysctls;
mod watch;

use baton_testbed::veth as lab;
