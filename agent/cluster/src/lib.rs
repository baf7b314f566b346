//! The cluster core: state, lease, detector, conclusion rounds, placement and transitions.
//!
//! Pure: no I/O, no clock, no tokio. Events and a `now` go in, [`command::Command`]s come out.
//! The agent, the simulation and the tests all run this very code.

mod backoff;
pub mod command;
pub mod core;
mod detector;
mod election;
pub mod entry;
mod handover;
pub mod ids;
mod leader_duties;
pub mod lease;
pub mod message;
pub mod mutations;
pub mod names;
mod notices;
mod orders;
pub mod pair;
pub mod placement;
mod promises;
pub mod protocol;
pub mod refusal;
mod reporting;
mod rounds;
pub mod settings;
mod situation;
pub mod stalls;
mod standing_orders;
pub mod state;
mod step_output;
pub mod storage_questions;
pub mod storage_right;
#[cfg(test)]
mod test_bench;
pub mod timing;
mod transition;
pub mod view;
mod voters;
