//! The entries that change the replica sets of [`baton_replication`] (docs/internals/safety.md, rule 14).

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
