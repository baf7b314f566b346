//! Changes the configuration and the managed files of all members from one machine.
//!
//! 1. The command stores the complete new state as a [`bundle`], and has every member fetch and
//!    validate it. Nothing has changed so far.
//! 2. It commits a revision to the Raft log. From then on, the command only watches.
//! 3. `baton_cluster::rollout` decides when each agent installs the revision, and whether the
//!    cluster reverts it.
//!
//! The command is in `agent/cli/src/configure/`, and the agent's part in `agent/src/rollout/`.

#![forbid(unsafe_code)]

pub mod admin_key;
pub mod bundle;
pub mod candidate;
pub mod certificates;
pub mod diff;
pub mod document;
pub mod drill;
pub mod effects;
pub mod install;
pub mod permissions;
pub mod protocol;
pub mod redact;
pub mod store;
