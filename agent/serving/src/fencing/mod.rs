//! Two-node fencing, the network tie-breaker, and the upkeep of fence devices.

mod client_networks;
mod client_probe;
mod client_traffic;
pub mod device_tests;
pub mod network;
pub mod pair;
pub mod pair_status;
pub mod permission;
pub mod power_on;
