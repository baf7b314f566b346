//! Cooperation with the routing daemon on a node. The announcer itself is in the `vip` kind.

pub mod guard;
pub mod rank;
mod sessions;

pub use sessions::{check_exports, check_sessions, sessions};
