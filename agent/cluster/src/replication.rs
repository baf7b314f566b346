//! Keeps the replica sets of [`baton_replication`] in the log (docs/internals/safety.md, rule 14).

pub(crate) mod claims;
#[cfg(test)]
mod simulation;

use serde::{Deserialize, Serialize};

use crate::{entry::Tenure, ids::VoterId};
pub use baton_replication::*;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationEntry {
    /// The owner replaces a set, provided that it still has the version in `set`.
    Write { by: Tenure, resource: String, set: Box<ReplicaSet> },
    /// An operator gives up the writes that this node lacks.
    Accept(VoterId),
    /// The group no longer has this replicated resource.
    Forget(String),
}
