//! The configuration that is in effect, and the VIPs that a change of it holds back.

pub mod active;
pub mod vip_history;
pub mod withheld;
