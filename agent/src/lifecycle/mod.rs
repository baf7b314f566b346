//! The main thread's part of the agent's lifecycle: signals, reloads, restarts and the orderly
//! stop.

pub mod blocked_threads;
pub mod executable;
pub mod preflight;
pub mod reconfigure;
pub mod reload;
mod sd_notify;
pub mod serve;
mod shutdown_drain;
pub mod start_events;
mod untested_vips;
