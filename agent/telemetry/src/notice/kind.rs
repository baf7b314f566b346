//! The kinds of notices.

use serde::{Deserialize, Serialize};

/// The kind of a notice, which is also the `event` label of the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeKind {
    /// An operation on a resource failed, or monitoring found that it has failed.
    ResourceFailed,
    /// A resource was restarted on the same node.
    ResourceRestarted,
    /// A resource reports that it is unhealthy, and keeps running.
    #[serde(rename = "resource_ill")]
    ResourceUnhealthy,
    /// An unhealthy resource has recovered.
    #[serde(rename = "resource_well")]
    ResourceRecovered,
    /// A member has found a problem for which there is no more specific kind.
    ProblemBegan,
    ProblemEnded,
    /// The group can be neither stopped nor released.
    GroupBlocked,
    /// A blocked group has been stopped.
    GroupUnblocked,
    /// An operator cleared failures.
    CleanedUp,
    /// An operator stopped the group.
    GroupStopped,
    /// An operator allowed a stopped group to run again.
    GroupStarted,
    /// An operator set a resource to unmanaged.
    ResourceUnmanaged,
    ResourceManaged,
    /// Maintenance of the cluster, a node or a group began.
    MaintenanceBegan,
    MaintenanceEnded,
    /// An operator put a node in standby mode.
    StandbyBegan,
    StandbyEnded,
    /// An operator banned a group from a node, or moved it temporarily.
    #[serde(rename = "order_began")]
    DirectiveAdded,
    /// A ban or a temporary move has ended.
    #[serde(rename = "order_ended")]
    DirectiveRemoved,
    /// A planned move was aborted before the owner changed.
    MoveAbandoned,
    /// The old owner's connections have closed after a planned move.
    Drained,
    /// An operator stopped all groups.
    ClusterStopped,
    /// An operator allowed all groups to run again.
    ClusterStarted,
    /// One node of a pair has fenced the other, or an operator has confirmed that it is off.
    NodeFenced,
    /// One node of a pair could not fence the other.
    FenceFailed,
    /// This member can no longer reach a majority.
    QuorumLost,
    /// This member can reach a majority again.
    QuorumRestored,
    /// The agent was started.
    AgentStarted,
    /// The agent was reloaded without moving its groups.
    AgentReloaded,
    /// A reload was refused, or a revision was reverted.
    ReloadFailed,
    /// The agent was started or reloaded with a different cluster configuration.
    ConfigChanged,
    /// A member was added or removed, or the lease was changed.
    MembersChanged,
    /// The cluster has lengthened or shortened its lease by itself.
    LeaseAdapted,
    /// A cutover from another daemon, or its rollback, has begun, ended or failed.
    Cutover,
    /// `baton drill` simulates a fault on this node.
    Drill,
    /// The agent accepted a command from an operator.
    Command,
    /// A group is served again after an outage that no failover record reports.
    OutageEnded,
    /// This node has reset the TCP connections of a group's previous owner.
    ConnectionsReset,
    /// A node that had lost groups in a failover is back.
    OwnerReturned,
    /// Such a node has not returned within the grace period.
    OwnerLost,
    /// Both nodes of a pair have served at the same time.
    SplitBrain,
    /// Both nodes of a pair have run alone, without evidence of a split brain.
    LogsDiverged,
    /// This node of a pair has replaced its Raft log with the other node's.
    LogSetAside,
}

impl NoticeKind {
    /// All kinds of notices.
    pub const ALL: [Self; 43] = [
        Self::ResourceFailed,
        Self::ResourceRestarted,
        Self::ResourceUnhealthy,
        Self::ResourceRecovered,
        Self::ProblemBegan,
        Self::ProblemEnded,
        Self::GroupBlocked,
        Self::GroupUnblocked,
        Self::CleanedUp,
        Self::GroupStopped,
        Self::GroupStarted,
        Self::ResourceUnmanaged,
        Self::ResourceManaged,
        Self::MaintenanceBegan,
        Self::MaintenanceEnded,
        Self::StandbyBegan,
        Self::StandbyEnded,
        Self::DirectiveAdded,
        Self::DirectiveRemoved,
        Self::MoveAbandoned,
        Self::Drained,
        Self::ClusterStopped,
        Self::ClusterStarted,
        Self::NodeFenced,
        Self::FenceFailed,
        Self::QuorumLost,
        Self::QuorumRestored,
        Self::AgentStarted,
        Self::AgentReloaded,
        Self::ReloadFailed,
        Self::ConfigChanged,
        Self::MembersChanged,
        Self::LeaseAdapted,
        Self::Cutover,
        Self::Drill,
        Self::Command,
        Self::OutageEnded,
        Self::ConnectionsReset,
        Self::OwnerReturned,
        Self::OwnerLost,
        Self::SplitBrain,
        Self::LogsDiverged,
        Self::LogSetAside,
    ];

    /// The name in metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ResourceFailed => "resource_failed",
            Self::ResourceRestarted => "resource_restarted",
            Self::ResourceUnhealthy => "resource_ill",
            Self::ResourceRecovered => "resource_well",
            Self::ProblemBegan => "problem_began",
            Self::ProblemEnded => "problem_ended",
            Self::GroupBlocked => "group_blocked",
            Self::GroupUnblocked => "group_unblocked",
            Self::CleanedUp => "cleaned_up",
            Self::GroupStopped => "group_stopped",
            Self::GroupStarted => "group_started",
            Self::ResourceUnmanaged => "resource_unmanaged",
            Self::ResourceManaged => "resource_managed",
            Self::MaintenanceBegan => "maintenance_began",
            Self::MaintenanceEnded => "maintenance_ended",
            Self::StandbyBegan => "standby_began",
            Self::StandbyEnded => "standby_ended",
            Self::DirectiveAdded => "order_began",
            Self::DirectiveRemoved => "order_ended",
            Self::MoveAbandoned => "move_abandoned",
            Self::Drained => "drained",
            Self::ClusterStopped => "cluster_stopped",
            Self::ClusterStarted => "cluster_started",
            Self::NodeFenced => "node_fenced",
            Self::FenceFailed => "fence_failed",
            Self::QuorumLost => "quorum_lost",
            Self::SplitBrain => "split_brain",
            Self::LogsDiverged => "logs_diverged",
            Self::LogSetAside => "log_set_aside",
            Self::QuorumRestored => "quorum_restored",
            Self::AgentStarted => "agent_started",
            Self::AgentReloaded => "agent_reloaded",
            Self::ReloadFailed => "reload_failed",
            Self::ConfigChanged => "config_changed",
            Self::MembersChanged => "members_changed",
            Self::LeaseAdapted => "lease_adapted",
            Self::Cutover => "cutover",
            Self::Drill => "drill",
            Self::Command => "command",
            Self::OutageEnded => "outage_ended",
            Self::ConnectionsReset => "connections_reset",
            Self::OwnerReturned => "owner_returned",
            Self::OwnerLost => "owner_lost",
        }
    }

    /// Whether an operator may have to act.
    pub const fn is_error(self) -> bool {
        matches!(
            self,
            Self::ResourceFailed
                | Self::ResourceUnhealthy
                | Self::ProblemBegan
                | Self::GroupBlocked
                | Self::FenceFailed
                | Self::QuorumLost
                | Self::SplitBrain
                | Self::LogsDiverged
                | Self::LogSetAside
                | Self::ReloadFailed
        )
    }

    /// Whether every member records the event, and not only the one on which it happens.
    pub const fn is_cluster_wide(self) -> bool {
        matches!(
            self,
            Self::GroupStopped
                | Self::GroupStarted
                | Self::ResourceUnmanaged
                | Self::ResourceManaged
                | Self::MaintenanceBegan
                | Self::MaintenanceEnded
                | Self::StandbyBegan
                | Self::StandbyEnded
                | Self::DirectiveAdded
                | Self::DirectiveRemoved
                | Self::MoveAbandoned
                | Self::Drained
                | Self::ClusterStopped
                | Self::ClusterStarted
                | Self::MembersChanged
                | Self::LeaseAdapted
                | Self::OutageEnded
                | Self::OwnerReturned
                | Self::OwnerLost
        )
    }
}
