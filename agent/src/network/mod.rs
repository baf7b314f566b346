//! This machine's interfaces, backplane links and gate slots.

pub mod forwarded_flows;
pub mod gate_watch;
pub mod link_quality;
pub mod monitor;
pub mod route_guard;
pub mod slots;
pub mod state;
pub mod steering;
