//! Collects the evidence of whether clients can reach this node (docs/concepts/reachability.md), and
//! finds out whether another machine claims its VIPs.
//!
//! The [`NeighborListener`] thread and [`examine`] do the I/O. The [`Assessor`] passes their results to
//! [`baton_cluster::reachability`], which draws the conclusions. [`Conflicts`] handles address conflicts.

mod assessor;
mod conflicts;
mod examination;
mod layout;
mod neighbor_listener;
mod readings;
pub mod segment;

pub use baton_cluster::reachability::host::Examination;

pub use self::{
    assessor::Assessor,
    conflicts::Conflicts,
    examination::{Observation, examine},
    layout::has_prober,
    neighbor_listener::{NeighborListener, VipConflict},
    readings::read_traffic,
};
