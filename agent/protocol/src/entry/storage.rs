//! The entries about a group's storage: who may write to it, and which replicas are outdated
//! (docs/internals/safety.md, rule 11).

use serde::{Deserialize, Serialize};

use super::Writer;
use crate::ids::{Epoch, Incarnation, Index, VoterId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageEntry {
    /// Sets whether the group has storage that must be fenced, according to the configuration. The
    /// leader proposes this only once all voters support it.
    #[serde(rename = "held")]
    NeedsFence {
        /// The group's epoch. In a later epoch, a node may have lost the group without having
        /// stopped it.
        epoch: Epoch,
        on: bool,
    },
    /// The owner releases the group without having stopped it, and becomes unfenced.
    Disown(Tenure),
    /// Nothing that a node started before it lost the group can still write.
    Fenced {
        /// The node that had lost the group.
        writer: Writer,
        by: FenceProof,
    },
    /// The owner records the name of a storage client before that client writes.
    Claim {
        by: Tenure,
        /// The resource that the client belongs to.
        resource: String,
        /// The name by which the storage knows the client. Only the fence reads it.
        client: String,
        /// The number of the owner's request.
        number: u64,
    },
    /// The owner is about to write data that a replica will not receive. No entry gives the group
    /// to that replica's node afterward.
    Outdate {
        by: Tenure,
        /// The node of the replica.
        replica: VoterId,
        /// The number of the owner's request.
        number: u64,
    },
    /// The replica has caught up.
    UpToDate {
        by: Tenure,
        /// The node of the replica.
        replica: VoterId,
        /// The index of the `Outdate` entry that this one ends.
        since: Index,
    },
    /// An operator discards the writes that the replica is missing, because the node that had them
    /// is permanently lost.
    Accept {
        /// The node of the replica.
        replica: VoterId,
        /// The index of the `Outdate` entry that this one ends.
        since: Index,
    },
}

/// Identifies an owner by its node, its incarnation and the group's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    pub node: VoterId,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
}

/// The evidence that a node no longer writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceProof {
    /// The current owner's fences have verified it.
    Owner {
        by: Tenure,
        /// The names of the fences in the configuration.
        fences: String,
    },
    /// The node itself, in this incarnation, has stopped everything of the group.
    Itself(Incarnation),
    /// An operator confirms that the machine is not running, and will not run again in this
    /// incarnation.
    Operator(Incarnation),
}

impl StorageEntry {
    /// Returns the owner and the number of the storage request that this entry answers, if any.
    pub const fn request_id(&self) -> Option<(Tenure, u64)> {
        match self {
            Self::Claim { by, number, .. } | Self::Outdate { by, number, .. } => Some((*by, *number)),
            Self::NeedsFence { .. }
            | Self::Disown(_)
            | Self::Fenced { .. }
            | Self::UpToDate { .. }
            | Self::Accept { .. } => None,
        }
    }
}
