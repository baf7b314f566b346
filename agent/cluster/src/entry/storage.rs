//! The entries about the storage of a group: who may write to it, and whose replica lacks writes (docs/internals/safety.md, rule 11).

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Incarnation, Index, VoterId};

/// What is said of a group's storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageEntry {
    /// Whether the group has storage that must be fenced, as the configuration says. Comes only once every voter's program knows
    /// what follows from it.
    #[serde(rename = "held")]
    NeedsFence {
        /// The group's epoch: in a later one somebody may have lost it who has not stopped it.
        epoch: Epoch,
        /// Whether it has.
        on: bool,
    },
    /// The owner gives the group up, and cannot stop it: its configuration does not say any more how.
    Disown(Tenure),
    /// What a node began before it lost the group can write no more.
    Fenced {
        /// Who had lost it.
        writer: Writer,
        /// Who vouches for it.
        by: Voucher,
    },
    /// The owner tells what a client of the storage is known by, before that client writes.
    Claim {
        /// The owner.
        by: Tenure,
        /// The resource whose client it is.
        resource: String,
        /// What the storage knows the client by; only the fence reads it.
        client: String,
        /// The owner's number of the request.
        number: u64,
    },
    /// The owner is about to write what this node's replica does not get: the node gets the group by no entry.
    Outdate {
        /// The owner.
        by: Tenure,
        /// Whose replica it is.
        replica: VoterId,
        /// The owner's number of the request.
        number: u64,
    },
    /// The replica has all writes again.
    UpToDate {
        /// The owner.
        by: Tenure,
        /// Whose replica it is.
        replica: VoterId,
        /// The index of the `Outdate` that this ends.
        since: Index,
    },
    /// An operator gives up the writes that the replica lacks: whoever had them is lost for good.
    Accept {
        /// Whose replica it is.
        replica: VoterId,
        /// The index of the `Outdate` that this ends.
        since: Index,
    },
}

/// An owner in its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    /// The owner.
    pub node: VoterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The group's epoch.
    pub epoch: Epoch,
}

/// A node that may write to a group's storage, and the epoch in which it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// The node.
    pub node: VoterId,
    /// The epoch in which it owned the group.
    pub epoch: Epoch,
}

/// Who vouches that a node writes no more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Voucher {
    /// The present owner: its fences have verified it.
    Owner {
        /// The owner.
        by: Tenure,
        /// The fences, by their words in the configuration.
        fences: String,
    },
    /// The node itself, in this incarnation: it has stopped all that was there.
    Itself(Incarnation),
    /// An operator: the machine does not run, nor will it in the incarnation that this names.
    Operator(Incarnation),
}

impl StorageEntry {
    /// The owner's number of the request that it answers, if it answers one.
    pub const fn number(&self) -> Option<(Tenure, u64)> {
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
