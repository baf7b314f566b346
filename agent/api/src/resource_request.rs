//! Operator requests that go directly to the nodes of a group, bypassing the Raft log.

use serde::{Deserialize, Serialize};

use baton_resources::{ReloadStep, ReplicaOperation};
use baton_types::ids::{CommandId, GroupId, Index, VoterId};

/// Lets a node recognize that a request belongs to a command that it has already executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandIdentity {
    pub id: CommandId,
    /// If the Raft log shows an earlier attempt, the index at which that attempt began.
    pub earlier_attempt: Option<Index>,
}

/// A request to the nodes of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResourceRequest {
    /// Restarts a resource and the resources that require it. Sent to the owner.
    Restart { group: GroupId, resource: String },
    /// Performs one step of a reload. Sent to `node`.
    Reload { group: GroupId, resource: String, node: VoterId, step: ReloadStep },
    /// Restarts or rebuilds a replica. Sent to `node`.
    Replica { group: GroupId, resource: String, node: VoterId, operation: ReplicaOperation },
    /// Clears failures, immediately retries failed stops, and makes the node accept the group
    /// again. Sent to every node of the group.
    Cleanup {
        group: GroupId,
        /// The resource whose failures are cleared; `None` for all.
        resource: Option<String>,
    },
}

impl ResourceRequest {
    pub const fn group(&self) -> &GroupId {
        match self {
            Self::Restart { group, .. }
            | Self::Reload { group, .. }
            | Self::Replica { group, .. }
            | Self::Cleanup { group, .. } => group,
        }
    }
}
