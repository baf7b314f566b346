//! Finds out whether clients can reach this node (docs/concepts/reachability.md), and whether another
//! machine claims its VIPs.
//!
//! The [`NeighborListener`] thread and the [`Examination`]s do the I/O. [`Assessor`] and [`Conflicts`]
//! are components that draw the conclusions.

mod assessor;
mod conflicts;
mod delivery;
mod examination;
mod links;
mod neighbor_listener;
mod probes;
pub mod segment;

pub use self::{
    assessor::Assessor,
    conflicts::Conflicts,
    delivery::Traffic,
    examination::{Examination, Observation},
    neighbor_listener::{NeighborListener, VipConflict},
    probes::choose_prober,
};
