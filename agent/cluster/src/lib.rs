//! The cluster core: the lease, failure detection, rounds, elections and group transitions.
//!
//! This crate is pure. It has no I/O, no clock and no tokio. It receives events and the current
//! time, and returns [`command::Command`]s. The agent, the simulation and the tests all run this
//! code.

#![forbid(unsafe_code)]

// The state machine, and what it exchanges with its driver and with other voters.
pub mod command;
pub mod core;
pub mod message;
pub mod settings;
pub mod view;

// The components that the core steps.
pub mod adaptation;
mod admin;
mod failover;
pub mod health;
mod leader_duties;
mod leadership;
pub mod pair;
pub mod placement;
pub mod reachability;
pub mod replication;
mod reporting;
pub mod storage_requests;
mod transition;

// The state machine above the core, which changes files, members and keys.
pub mod rollout;

// Whether each group is served, and its downtime. No decision of the core depends on this.
pub mod service;

// Types and helpers that the components share.
pub mod exchange;
pub mod stalls;
mod step;
#[cfg(test)]
mod test_bench;

pub use baton_protocol::{entry, mutations, protocol, schedule, state};
pub use baton_types::{backoff, ids, names, refusal, storage_right, time, timing};
