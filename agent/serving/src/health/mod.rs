//! Checks of this node that lower its score or raise a warning, without failing a group.

pub mod findings;
pub mod local;
pub mod own_addresses;
pub mod rejected_traffic;
pub mod rival;
pub mod scores;
pub mod target_probes;
pub mod weighted_checks;
