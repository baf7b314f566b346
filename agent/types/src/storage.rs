//! What a storage resource exchanges with the log (docs/internals/safety.md, rule 11).

use serde::{Deserialize, Serialize};

use crate::{
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    refusal::Refusal,
};

/// How long a request may wait for the log.
pub const TIMEOUT: Nanos = 4_000 * MILLISECOND;

/// The maximum number of pending requests.
pub const PENDING_MAX: usize = 1_024;

/// A node that may still write to a group's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    pub node: VoterId,
    /// The epoch in which the node owned the group.
    pub epoch: Epoch,
}

/// A request for the log's permission to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageRequest {
    /// Records a storage client before it writes, so that a fence can block it by name.
    Claim {
        /// The resource that the client belongs to.
        resource: String,
        /// The name by which the storage knows the client.
        client: String,
    },
    /// Marks a replica as outdated before the owner writes without it. That node can then no longer
    /// get the group.
    Outdate {
        /// The node of the replica.
        replica: VoterId,
    },
}

/// Why a storage request was not granted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StorageRequestRefused {
    /// Another node owns the group, or the group is not running here in the current epoch.
    #[error(
        "this node does not own group {0} or is not running it in the current epoch, and must not modify its \
             storage"
    )]
    NotOwner(GroupId),
    /// The log does not list the group, so a voter may have a version that cannot read the entry.
    #[error(
        "the cluster state does not list group {0} as requiring storage fencing; set its `fence` in the \
                 configuration, and check that all members are reachable and use that configuration"
    )]
    NotListed(GroupId),
    /// The state machine rejected the entry.
    #[error("the cluster rejected the request")]
    Refused(#[source] Refusal),
    /// The entry was not committed in time.
    #[error("no quorum responded within {} s; try again", TIMEOUT / 1_000 / MILLISECOND)]
    TimedOut,
    /// Too many requests are pending.
    #[error("{PENDING_MAX} requests are already queued; try again")]
    Busy,
}
