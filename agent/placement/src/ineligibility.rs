//! Why a node cannot own a group.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a node cannot own a group now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ineligibility {
    Arbiter,
    /// The configuration does not allow the group on the node.
    NotAllowed,
    /// An operator has put the node into standby mode.
    Standby,
    /// An operator has banned the group from the node.
    Banned,
    /// An operator has put the node into maintenance.
    Maintenance,
    /// The node's heartbeats do not arrive.
    #[serde(rename = "silent")]
    Unreachable,
    /// The node's heartbeats arrive, but its agent makes no progress.
    #[serde(rename = "wedged")]
    Hung,
    /// The node's Raft log is blocked on its disk, so it would not learn that it owns the group.
    DiskHangs,
    /// The node has restarted, and has not caught up with the log yet.
    Restarting,
    /// The node's reports do not arrive.
    NoReport,
    /// The node's agent is starting or stopping, or a health check has no result yet.
    #[serde(rename = "not_ready")]
    StartingOrStopping,
    /// An interface that the group needs is down.
    #[serde(rename = "front_down")]
    InterfaceDown,
    /// The node's configuration differs from the cluster's.
    OtherConfiguration,
    /// The node refuses the group, because a resource has failed there or is still stopping.
    Refuses,
    /// A health check of the group is failing on the node.
    CheckFailed,
    /// The group follows a primary, and the node is a replica.
    NotPrimary,
    /// A resource of the group is not ready for a takeover on the node, or clients cannot reach it.
    Unready,
    /// The node's replica of the group's storage or database is outdated.
    Outdated,
    /// The node holds no lease.
    NoLease,
    /// The node does not have the capacity that the group needs.
    NoRoom,
    /// The node runs a group that this group must be kept apart from.
    Apart,
    /// The node does not run a group that this group must be colocated with.
    Without,
}

impl Ineligibility {
    /// Whether this also applies to a healthy node for a moment: after a stall or a reload, or while
    /// the node stops a group that has moved away.
    pub fn may_be_transient(&self) -> bool {
        matches!(self, Self::NoLease | Self::NoReport | Self::Refuses)
    }
}

impl fmt::Display for Ineligibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Arbiter => "arbiters cannot run groups",
            Self::NotAllowed => "the configuration does not allow the group on the node",
            Self::Standby => "the node is in standby mode",
            Self::Banned => "the group is banned from the node",
            Self::Maintenance => "the node is in maintenance",
            Self::Unreachable => "the node is unreachable",
            Self::Hung => "the agent is hung",
            Self::DiskHangs => "the disk that holds the Raft log is not responding",
            Self::Restarting => "the agent restarted and has not caught up yet",
            Self::NoReport => "the agent is not sending status reports",
            Self::StartingOrStopping => "the agent is starting or stopping",
            Self::InterfaceDown => "a VIP interface is down",
            Self::OtherConfiguration => "the node's configuration differs from the cluster's",
            Self::Refuses => "a resource failed on the node or is still stopping (see `baton group show`)",
            Self::CheckFailed => "a health check is failing",
            Self::NotPrimary => "the node is not the primary",
            Self::Unready => "the node is not ready",
            Self::Outdated => "the node's replica is outdated",
            Self::NoLease => "the node holds no lease",
            Self::NoRoom => "the node has insufficient capacity",
            Self::Apart => "the node runs a group that this group must be kept apart from",
            Self::Without => "the node does not run a group that this group must be colocated with",
        })
    }
}

/// What is known about a member without its report. `baton plan` knows only this much about a
/// group that the running agents do not have yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberFacts {
    pub is_arbiter: bool,
    /// Whether the group's `nodes` omit the member.
    pub is_excluded: bool,
    pub is_in_standby_mode: bool,
    pub is_banned: bool,
    pub is_in_maintenance: bool,
    pub is_outdated: bool,
    pub is_unreachable: bool,
    pub is_hung: bool,
}

impl MemberFacts {
    pub fn obstacles(self) -> Vec<Ineligibility> {
        let rules = [
            (self.is_arbiter, Ineligibility::Arbiter),
            (self.is_excluded, Ineligibility::NotAllowed),
            (self.is_in_standby_mode, Ineligibility::Standby),
            (self.is_banned, Ineligibility::Banned),
            (self.is_in_maintenance, Ineligibility::Maintenance),
            (self.is_outdated, Ineligibility::Outdated),
            (self.is_unreachable, Ineligibility::Unreachable),
            (self.is_hung, Ineligibility::Hung),
        ];
        rules.into_iter().filter(|(applies, _)| *applies).map(|(_, obstacle)| obstacle).collect()
    }
}

/// Whether a node may take a group despite these obstacles. A node that is only not ready may,
/// because a degraded service is better than none, and the problem may affect all nodes.
pub fn permits_failover(obstacles: &[Ineligibility]) -> bool {
    obstacles.iter().all(|obstacle| *obstacle == Ineligibility::Unready)
}
