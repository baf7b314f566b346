//! The adaptive lease (docs/operations/tune-timing.md).
//!
//! Each node measures how late its acknowledgments are ([`Meter`]), and reports that. Every member
//! remembers the reports (`history`), and the leader proposes the lease that fits them (`policy`).
//! These modules only choose a duration, and rule 9 of the safety argument makes any choice safe.

mod history;
mod policy;
#[cfg(test)]
mod tests;

pub use baton_protocol::adaptation::*;
pub(crate) use history::History;
pub(crate) use policy::proposal;
