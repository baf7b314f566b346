//! Two-node fencing, and the upkeep of fence devices.

mod client_probe;
mod client_traffic;
pub mod device_tests;
pub mod pair;
pub mod pair_status;
pub mod permission;
pub mod power_on;
