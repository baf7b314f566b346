//! The types that the cluster core shares with the crates below it. They are pure, like the core, which
//! re-exports them. A crate that needs nothing else is not recompiled when a rule of the core changes.

#![forbid(unsafe_code)]

pub mod announcement;
pub mod arp_budget;
pub mod attribute;
pub mod backoff;
pub mod gate;
pub mod health;
pub mod ids;
pub mod names;
pub mod placement;
pub mod refusal;
pub mod storage;
pub mod storage_right;
pub mod time;
pub mod timing;
