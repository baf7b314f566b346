//! Collects the evidence of whether clients can reach this node (docs/concepts/reachability.md), and
//! finds out whether another machine claims its VIPs.
//!
//! [`probe_vips`] and [`examine`] do the I/O. The [`Assessor`] passes their results to
//! [`baton_cluster::reachability`], which draws the conclusions. The [`NeighborListener`] thread and
//! [`Conflicts`] handle address conflicts.

mod assessor;
mod conflicts;
mod examination;
mod layout;
mod neighbor_listener;
mod new_vips;
mod readings;
pub mod segment;
mod sockets;
mod vip_probe;

pub use baton_cluster::reachability::host::Examination;

pub use self::{
    assessor::Assessor,
    conflicts::Conflicts,
    examination::{Observation, examine},
    layout::has_prober,
    neighbor_listener::{NeighborListener, VipConflict},
    new_vips::{test_new_vips, test_vips},
    readings::read_traffic,
    vip_probe::probe_vips,
};
