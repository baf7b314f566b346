//! What the members store and exchange: the log's entries, the state that they produce, and the contents of
//! heartbeats, reports and events.
//!
//! The core (`baton_cluster`) decides what to propose and to send. Crates that only store, transport or show these
//! values depend on this one instead, so that a changed rule does not recompile them. This crate is pure too.

#![forbid(unsafe_code)]

// The Raft log and the replicated state.
pub mod entry;
pub mod mutations;
pub mod protocol;
pub mod raft;
pub mod replication;
pub mod request;
pub mod state;

// What the heartbeat thread measures and sends.
pub mod adaptation;
pub mod pair;
pub mod schedule;
pub mod stalls;

// What members report.
pub mod event;
pub mod keys;
pub mod quorum;
pub mod reachability;
pub mod service;

use baton_types::{ids, refusal, time, timing};
