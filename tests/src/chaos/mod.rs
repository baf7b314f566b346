//! The chaos test: a seeded schedule of faults against a real cluster with real clients.
//!
//! - [`cases`] lists the faults and their expected outcomes, and [`schedule`] draws from them.
//! - [`inject`] injects and repairs the faults, and [`step`] checks the outcome of each.
//! - [`leaks`] checks for leaked resources.
//! - [`run`] executes a whole schedule, and [`report`] formats the results.
//! - [`pair`] has the faults of two machines.
//!
//! `cargo xtask chaos` runs `baton-chaos`, a thin command-line wrapper around this module.

pub mod cases;
pub mod commands;
pub mod gaps;
pub mod inject;
pub mod leaks;
pub mod pair;
pub mod report;
pub mod run;
pub mod schedule;
pub mod step;
