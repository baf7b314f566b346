//! The kernel's lists of TCP sockets and tracked connections.

pub mod conntrack;
pub mod sock_diag;
pub mod translations;
