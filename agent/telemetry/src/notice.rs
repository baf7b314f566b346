//! Events other than changes of owner, such as resource failures, blocked groups and operator
//! actions.

use serde::{Deserialize, Serialize};

use super::timestamp::format_minute;
use baton_cluster::{
    command::ClusterEvent,
    entry::{AdminFlag, Directive, Scope, VotersEntry},
    ids::{GroupId, Nanos, UnixSeconds, VoterId},
};
use baton_config::duration;

mod text;

/// The `action` of notices about a health check.
pub const CHECK: &str = "check";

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
    /// A reload was refused, and the running agent is unchanged.
    ReloadFailed,
    /// The agent was started or reloaded with a different cluster configuration.
    ConfigChanged,
    /// A member was added or removed, or the lease was changed.
    MembersChanged,
    /// The agent accepted a command from an operator.
    Command,
    /// A group is served again after an outage that no failover record reports.
    OutageEnded,
}

impl NoticeKind {
    /// All kinds of notices.
    pub const ALL: [Self; 32] = [
        Self::ResourceFailed,
        Self::ResourceRestarted,
        Self::ResourceUnhealthy,
        Self::ResourceRecovered,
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
        Self::Command,
        Self::OutageEnded,
    ];

    /// The name in metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ResourceFailed => "resource_failed",
            Self::ResourceRestarted => "resource_restarted",
            Self::ResourceUnhealthy => "resource_ill",
            Self::ResourceRecovered => "resource_well",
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
            Self::QuorumRestored => "quorum_restored",
            Self::AgentStarted => "agent_started",
            Self::AgentReloaded => "agent_reloaded",
            Self::ReloadFailed => "reload_failed",
            Self::ConfigChanged => "config_changed",
            Self::MembersChanged => "members_changed",
            Self::Command => "command",
            Self::OutageEnded => "outage_ended",
        }
    }

    /// Whether an operator may have to act.
    pub const fn is_error(self) -> bool {
        matches!(
            self,
            Self::ResourceFailed
                | Self::ResourceUnhealthy
                | Self::GroupBlocked
                | Self::FenceFailed
                | Self::QuorumLost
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
                | Self::OutageEnded
        )
    }
}

/// An event other than a change of owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// A sequence number that increases with each event on this member, also across agent restarts.
    pub seq: u64,
    /// The member that recorded the notice. Resource events are recorded where the resource runs,
    /// and operator actions on all members.
    pub recorded_by: String,
    /// The time on that member's clock, in nanoseconds since the Unix epoch.
    pub wall_ns: u64,
    #[serde(rename = "what")]
    pub kind: NoticeKind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The node that the notice concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The operation that failed, such as "start", "monitor" or "promote".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// The full message, with the cause and the remedy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The time during which clients were not served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime_ns: Option<Nanos>,
    /// The user who gave the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
}

impl Notice {
    /// Returns a notice about a group. The recorder fills in the sequence number, the member and
    /// the time.
    pub fn for_group(what: NoticeKind, group: &GroupId, text: impl Into<String>) -> Self {
        Self { group: Some(group.to_string()), ..Self::new(what, text.into()) }
    }

    /// Returns a notice about a node and no particular group.
    pub fn for_node(what: NoticeKind, node: String, text: String) -> Self {
        Self { node: Some(node), ..Self::new(what, text) }
    }

    /// Returns a notice about the recording member or the whole cluster.
    pub fn new(what: NoticeKind, text: String) -> Self {
        let (group, resource, node, action) = (None, None, None, None);
        Self {
            seq: 0,
            recorded_by: String::new(),
            wall_ns: 0,
            kind: what,
            group,
            resource,
            node,
            action,
            text,
            downtime_ns: None,
            operator: None,
        }
    }

    /// Sets the resource that the notice concerns.
    #[must_use]
    pub fn resource(self, name: &str) -> Self {
        Self { resource: Some(name.to_owned()), ..self }
    }

    /// Returns the notice for a failed operation on a resource.
    pub fn failed(group: &GroupId, resource: &str, operation: impl std::fmt::Display, text: impl Into<String>) -> Self {
        let notice = Self::for_group(NoticeKind::ResourceFailed, group, text).resource(resource);
        Self { action: Some(operation.to_string()), ..notice }
    }

    /// Returns the notice for an admin flag that was set or cleared.
    pub(super) fn from_admin_flag(flag: &AdminFlag, on: bool, name: impl Fn(VoterId) -> String) -> Self {
        let maintenance = if on { NoticeKind::MaintenanceBegan } else { NoticeKind::MaintenanceEnded };
        let none = String::new;
        match flag {
            AdminFlag::Maintenance(Scope::Cluster) => Self::new(maintenance, none()),
            AdminFlag::Maintenance(Scope::Node(node)) => {
                Self { node: Some(name(*node)), ..Self::new(maintenance, none()) }
            }
            AdminFlag::Maintenance(Scope::Group(group)) => Self::for_group(maintenance, group, none()),
            AdminFlag::Stopped(group) => {
                Self::for_group(if on { NoticeKind::GroupStopped } else { NoticeKind::GroupStarted }, group, none())
            }
            AdminFlag::Unmanaged(group, resource) => {
                let what = if on { NoticeKind::ResourceUnmanaged } else { NoticeKind::ResourceManaged };
                Self::for_group(what, group, none()).resource(resource)
            }
        }
    }

    /// Returns the notice for a node that entered or left standby mode.
    pub(super) fn standby(node: String, on: bool) -> Self {
        let what = if on { NoticeKind::StandbyBegan } else { NoticeKind::StandbyEnded };
        Self { node: Some(node), ..Self::new(what, String::new()) }
    }

    /// Returns the notice for a directive that was added or removed.
    pub(super) fn from_directive(what: &Directive, name: impl Fn(VoterId) -> String) -> Self {
        let until = |date: &UnixSeconds| format!(" until {}", format_minute(*date));
        match what {
            Directive::Ban { group, node, until: end } => {
                let end = end.as_ref().map_or_else(String::new, until);
                Self::for_group(NoticeKind::DirectiveAdded, group, format!("banned from {}{end}", name(*node)))
            }
            Directive::BeginTemporaryMove { group, until: end } => {
                Self::for_group(NoticeKind::DirectiveAdded, group, format!("moved temporarily{}", until(end)))
            }
            Directive::Unban { group, node } => {
                Self::for_group(NoticeKind::DirectiveRemoved, group, format!("no longer banned from {}", name(*node)))
            }
            Directive::EndTemporaryMove { group } => {
                Self::for_group(NoticeKind::DirectiveRemoved, group, "the temporary move is over")
            }
            Directive::Clear { group } => {
                Self::for_group(NoticeKind::DirectiveRemoved, group, "all bans and temporary moves cleared")
            }
            Directive::StopCluster(true) => Self::new(NoticeKind::ClusterStopped, String::new()),
            Directive::StopCluster(false) => Self::new(NoticeKind::ClusterStarted, String::new()),
        }
    }

    /// Returns the notice for an aborted move or a completed drain. The change of owner has a
    /// separate record.
    pub(super) fn from_move(fact: &ClusterEvent, name: impl Fn(VoterId) -> String) -> Option<Self> {
        let (what, group, node, text) = match fact {
            ClusterEvent::Abandoned { group, to, why, .. } => {
                let text = why.text(&name(*to)).unwrap_or_else(|| "the target or the owner failed".to_owned());
                (NoticeKind::MoveAbandoned, group, to, text)
            }
            ClusterEvent::Drained { group, node, summary: Some(s), .. } => {
                let text = format!(
                    "duration={} open={} reset={} forwarded={}",
                    duration::show(s.lasted_ns / 1_000_000 * 1_000_000),
                    s.kept,
                    s.reset,
                    s.forwarded
                );
                (NoticeKind::Drained, group, node, text)
            }
            ClusterEvent::Drained { group, node, summary: None, .. } => {
                let text = "no connection counts, because the node failed or its agent restarted";
                (NoticeKind::Drained, group, node, text.to_owned())
            }
            _ => return None,
        };
        Some(Self { node: Some(name(*node)), ..Self::for_group(what, group, text) })
    }

    /// Returns the notice for an added or removed member, or for a new lease duration.
    pub(super) fn from_membership_change(what: &VotersEntry, name: impl Fn(VoterId) -> String) -> Option<Self> {
        let (node, text) = match what {
            VotersEntry::Admit { voter, .. } => (Some(name(*voter)), format!("adding member {}", name(*voter))),
            VotersEntry::Remove(voter) => (Some(name(*voter)), format!("removed member {}", name(*voter))),
            VotersEntry::Vacate(voter) => {
                (Some(name(*voter)), format!("removed member {}; this is now a two-node cluster", name(*voter)))
            }
            VotersEntry::Lease(lease) => (None, format!("the lease is now {}", duration::show(*lease))),
            VotersEntry::Both | VotersEntry::Settled => return None,
        };
        Some(Self { node, ..Self::new(NoticeKind::MembersChanged, text) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_cluster::entry::{AbortReason, DrainSummary};

    #[test]
    fn labels_are_the_names_in_json() {
        for what in NoticeKind::ALL {
            assert_eq!(serde_json::to_value(what).unwrap(), what.as_str());
        }
    }

    #[test]
    fn a_failure_names_the_resource_the_action_and_the_whole_message() {
        let group = GroupId::new("db");
        let notice = Notice::failed(&group, "data", "start", "/dev/x is missing; attach the disk");
        let notice = Notice { seq: 7, recorded_by: "lb1".into(), ..notice };
        assert_eq!(
            notice.render(),
            "lb1#7 1970-01-01 00:00:00.000Z db/data failed on lb1 (start): /dev/x is missing; attach the disk"
        );
        let line = serde_json::to_string(&notice).unwrap();
        assert_eq!(serde_json::from_str::<Notice>(&line).unwrap(), notice);
    }

    #[test]
    fn drains_and_aborted_moves_produce_notices() {
        let (group, node, epoch) = (GroupId::new("web"), VoterId(1), 3);
        let line = |fact: ClusterEvent| Notice::from_move(&fact, |v| format!("lb{v}")).map(|notice| notice.line());
        let summary = DrainSummary { kept: 5, reset: 1, forwarded: 2, packets: 9, lasted_ns: 1_234_567_890 };
        let drained = |summary| ClusterEvent::Drained { group: group.clone(), epoch, node, summary };
        assert_eq!(
            line(drained(Some(summary))).unwrap(),
            "drain of web on lb1 is complete: duration=1.234s open=5 reset=1 forwarded=2"
        );
        assert!(line(drained(None)).unwrap().contains("the node failed"));
        let abandoned = ClusterEvent::Abandoned { group: group.clone(), epoch, to: node, why: AbortReason::TimedOut };
        assert!(line(abandoned).unwrap().starts_with("the move of web to lb1 was aborted: "));
        assert_eq!(line(ClusterEvent::Unreachable(node)), None);
    }

    #[test]
    fn admin_flag_notices_name_their_target() {
        let of = |flag, on| Notice::from_admin_flag(&flag, on, |v| format!("lb{v}")).sentence();
        let db = || GroupId::new("db");
        assert_eq!(of(AdminFlag::Maintenance(Scope::Cluster), true), "an operator put the cluster into maintenance");
        assert_eq!(of(AdminFlag::Maintenance(Scope::Node(VoterId(2))), false), "maintenance of lb2 ended");
        assert_eq!(of(AdminFlag::Maintenance(Scope::Group(db())), true), "an operator put db into maintenance");
        assert_eq!(of(AdminFlag::Stopped(db()), true), "an operator stopped db");
        assert_eq!(of(AdminFlag::Unmanaged(db(), "data".into()), true), "an operator set db/data to unmanaged");
        assert_eq!(Notice::standby("lb1".into(), true).sentence(), "an operator put lb1 in standby mode");
    }

    #[test]
    fn directive_notices_name_the_group_and_node() {
        let line = |what| Notice::from_directive(&what, |v| format!("lb{v}")).line();
        let (group, node) = (GroupId::new("db"), VoterId(2));
        let ban = Directive::Ban { group: group.clone(), node, until: None };
        assert_eq!(line(ban), "placement rule added for db: banned from lb2");
        assert_eq!(line(Directive::Unban { group, node }), "placement rule removed for db: no longer banned from lb2");
        assert_eq!(line(Directive::StopCluster(true)), "an operator stopped all groups");
    }
}
