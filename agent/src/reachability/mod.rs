//! Checks that clients can reach this node's VIPs, and that no other machine claims them.
//!
//! The [`NeighborListener`] thread does the I/O on the client network. [`Probes`] and [`Conflicts`]
//! are components that decide what to do about its findings.

mod conflicts;
mod neighbor_listener;
mod probes;

pub use self::{
    conflicts::Conflicts,
    neighbor_listener::{NeighborListener, VipConflict},
    probes::{Probes, choose_prober},
};
