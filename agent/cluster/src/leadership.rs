//! Decides which voter is the Raft leader: elections after a failure, and planned handovers.

pub(crate) mod election;
pub(crate) mod handover;
