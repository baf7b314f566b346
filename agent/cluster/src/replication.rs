//! Keeps the replica sets of [`baton_replication`] in the log (docs/internals/safety.md, rule 14).

pub(crate) mod claims;
#[cfg(test)]
mod simulation;

pub use baton_protocol::replication::*;
