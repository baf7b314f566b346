//! The event loop of a cluster member.
//!
//! [`Node`] passes inputs to the cluster core, reads a view of the heartbeats, steps the core and
//! executes its commands. It reaches the outside world only through the traits in [`io`], so the
//! agent and the simulation run the same loop: the agent with BPF maps, openraft and TCP, and the
//! simulation with models of them.

#![forbid(unsafe_code)]

mod incarnation;
mod input;
pub mod io;
mod lifecycle;
mod node;
mod pace;

pub use input::{GroupEvent, Input, PairEvent, Reply};
pub use lifecycle::{Exit, Lifecycle, RELEASE_TIMEOUT};
pub use node::{Node, Turn, Wait, has_no_vote};
