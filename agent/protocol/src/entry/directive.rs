//! Operators' directives about where groups may run. A directive lasts until it is ended or
//! expires.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{GroupId, VoterId},
    time::WallTime,
};

/// A directive from an operator, or the leader's entry that ends an expired one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Directive {
    /// Bans the group from the node.
    Ban {
        group: GroupId,
        node: VoterId,
        /// When the ban expires, or `None` if it lasts until an operator ends it.
        until: Option<WallTime>,
    },
    /// Ends a ban.
    #[serde(rename = "allow")]
    Unban { group: GroupId, node: VoterId },
    /// Marks the group's next move as temporary. The group later returns to its current owner.
    #[serde(rename = "lend")]
    BeginTemporaryMove {
        group: GroupId,
        /// When the group returns.
        until: WallTime,
    },
    /// The group has returned, or no longer needs to.
    #[serde(rename = "keep")]
    EndTemporaryMove { group: GroupId },
    /// Ends all directives for a group.
    Clear { group: GroupId },
    /// Stops the cluster (`true`), so that no group may have an owner, or starts it again.
    #[serde(rename = "halt")]
    StopCluster(bool),
}

impl Directive {
    pub const fn group(&self) -> Option<&GroupId> {
        match self {
            Self::Ban { group, .. } | Self::Unban { group, .. } | Self::BeginTemporaryMove { group, .. } => Some(group),
            Self::EndTemporaryMove { group } | Self::Clear { group } => Some(group),
            Self::StopCluster(_) => None,
        }
    }
}
