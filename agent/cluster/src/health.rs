//! What is wrong with a member, and what follows from it.

pub mod quorum;
