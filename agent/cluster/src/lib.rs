//! The cluster core: the replicated state, the lease, failure detection, rounds, placement and
//! group transitions.
//!
//! This crate is pure. It has no I/O, no clock and no tokio. It receives events and the current
//! time, and returns [`command::Command`]s. The agent, the simulation and the tests all run this
//! code.

mod admin_requests;
mod backoff;
pub mod command;
mod context;
pub mod core;
mod detector;
mod directives;
mod election;
pub mod entry;
mod handover;
pub mod ids;
mod leader_duties;
pub mod lease;
mod liveness;
pub mod message;
pub mod mutations;
pub mod names;
pub mod pair;
pub mod placement;
mod promises;
pub mod protocol;
pub mod refusal;
mod reporting;
mod rounds;
pub mod settings;
pub mod stalls;
pub mod state;
mod step_output;
pub mod storage_requests;
pub mod storage_right;
#[cfg(test)]
mod test_bench;
pub mod timing;
mod transition;
pub mod view;
mod voters;
