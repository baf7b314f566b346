//! Operator requests that go directly to the nodes of a group, bypassing the Raft log.

use serde::{Deserialize, Serialize};

use baton_cluster::ids::{GroupId, VoterId};
use baton_resources::ReloadStep;

/// A request to the nodes of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResourceRequest {
    /// Restarts a resource and the resources that require it. Sent to the owner.
    Restart { group: GroupId, resource: String },
    /// Performs one step of a reload. Sent to `node`.
    Reload { group: GroupId, resource: String, node: VoterId, step: ReloadStep },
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
            Self::Restart { group, .. } | Self::Reload { group, .. } | Self::Cleanup { group, .. } => group,
        }
    }
}
