//! What befell a group without a change of owner: failures and restarts of its resources, a stop that cannot be done, and what
//! operators switched.

use serde::{Deserialize, Serialize};

use super::wall::minute;
use baton_cluster::{
    command::Fact,
    entry::{Scope, StandingOrder, Switch, VotersEntry},
    ids::{Date, GroupId, Nanos, VoterId},
};
use baton_config::duration;

mod text;

/// The `action` of notices about a health check.
pub const CHECK: &str = "check";

/// What happened. Also the `event` label of the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Happened {
    /// Something that was done to a resource failed, or a look at it found it ill.
    ResourceFailed,
    /// A resource runs again on the same node.
    ResourceRestarted,
    /// A resource says that it is not well, and goes on.
    ResourceIll,
    /// It is well again.
    ResourceWell,
    /// The group can be neither stopped nor given up.
    GroupBlocked,
    /// It could be stopped after all.
    GroupUnblocked,
    /// An operator had failures forgotten.
    CleanedUp,
    /// An operator stopped the group.
    GroupStopped,
    /// It may run again.
    GroupStarted,
    /// An operator took a resource out of Baton's hands.
    ResourceUnmanaged,
    /// It is managed again.
    ResourceManaged,
    /// Maintenance of the cluster, a node or a group began.
    MaintenanceBegan,
    /// It is over.
    MaintenanceEnded,
    /// An operator put a node on standby.
    StandbyBegan,
    /// The node may own groups again.
    StandbyEnded,
    /// An operator keeps a group off a node, or moves it for a time.
    OrderBegan,
    /// That is over.
    OrderEnded,
    /// A planned move was given up before it changed the owner.
    MoveAbandoned,
    /// The old owner's part in a planned move is over: its open connections have ended.
    Drained,
    /// An operator stopped all groups.
    ClusterStopped,
    /// They may start again.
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

impl Happened {
    /// All kinds of notices.
    pub const ALL: [Self; 32] = [
        Self::ResourceFailed,
        Self::ResourceRestarted,
        Self::ResourceIll,
        Self::ResourceWell,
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
        Self::OrderBegan,
        Self::OrderEnded,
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
            Self::ResourceIll => "resource_ill",
            Self::ResourceWell => "resource_well",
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
            Self::OrderBegan => "order_began",
            Self::OrderEnded => "order_ended",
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

    /// Whether somebody may have to do something about it.
    pub const fn is_bad(self) -> bool {
        matches!(
            self,
            Self::ResourceFailed
                | Self::ResourceIll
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
                | Self::OrderBegan
                | Self::OrderEnded
                | Self::MoveAbandoned
                | Self::Drained
                | Self::ClusterStopped
                | Self::ClusterStarted
                | Self::MembersChanged
                | Self::OutageEnded
        )
    }
}

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// A number that grows with each record of this machine, over restarts of the agent too.
    pub seq: u64,
    /// Which node recorded it. What happens to a resource is recorded where it runs; what operators switch, everywhere.
    pub recorded_by: String,
    /// The wall clock, in nanoseconds since 1970 (as this machine knew it).
    pub wall_ns: u64,
    /// What happened.
    pub what: Happened,
    /// The group that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The resource that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The node that an operator switched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// What failed: "start", "monitor", "promote" and so on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// The whole message: why, and what to do.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// For how long clients were not served, in nanoseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime_ns: Option<Nanos>,
    /// The user who gave the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
}

impl Notice {
    /// Something happened to a group; number, node and time are the recorder's.
    pub fn of(what: Happened, group: &GroupId, text: impl Into<String>) -> Self {
        Self { group: Some(group.to_string()), ..Self::plain(what, text.into()) }
    }

    /// An event that concerns a node and no particular group.
    pub fn about_node(what: Happened, node: String, text: String) -> Self {
        Self { node: Some(node), ..Self::plain(what, text) }
    }

    /// An event that concerns the recording member or the whole cluster.
    pub fn plain(what: Happened, text: String) -> Self {
        let (group, resource, node, action) = (None, None, None, None);
        Self {
            seq: 0,
            recorded_by: String::new(),
            wall_ns: 0,
            what,
            group,
            resource,
            node,
            action,
            text,
            downtime_ns: None,
            operator: None,
        }
    }

    /// The same, of a resource of the group.
    #[must_use]
    pub fn resource(self, name: &str) -> Self {
        Self { resource: Some(name.to_owned()), ..self }
    }

    /// A resource failed, at this operation.
    pub fn failed(group: &GroupId, resource: &str, operation: impl std::fmt::Display, text: impl Into<String>) -> Self {
        let notice = Self::of(Happened::ResourceFailed, group, text).resource(resource);
        Self { action: Some(operation.to_string()), ..notice }
    }

    /// An operator switched something on or off.
    pub(super) fn switched(switch: &Switch, on: bool, name: impl Fn(VoterId) -> String) -> Self {
        let maintenance = if on { Happened::MaintenanceBegan } else { Happened::MaintenanceEnded };
        let none = String::new;
        match switch {
            Switch::Maintenance(Scope::Cluster) => Self::plain(maintenance, none()),
            Switch::Maintenance(Scope::Node(node)) => {
                Self { node: Some(name(*node)), ..Self::plain(maintenance, none()) }
            }
            Switch::Maintenance(Scope::Group(group)) => Self::of(maintenance, group, none()),
            Switch::Stopped(group) => {
                Self::of(if on { Happened::GroupStopped } else { Happened::GroupStarted }, group, none())
            }
            Switch::Unmanaged(group, resource) => {
                let what = if on { Happened::ResourceUnmanaged } else { Happened::ResourceManaged };
                Self::of(what, group, none()).resource(resource)
            }
        }
    }

    /// A node was put on standby, or taken off it.
    pub(super) fn standby(node: String, on: bool) -> Self {
        let what = if on { Happened::StandbyBegan } else { Happened::StandbyEnded };
        Self { node: Some(node), ..Self::plain(what, String::new()) }
    }

    /// A standing order was given, or is over.
    pub(super) fn standing(what: &StandingOrder, name: impl Fn(VoterId) -> String) -> Self {
        let until = |date: &Date| format!(" until {}", minute(*date));
        match what {
            StandingOrder::Ban { group, node, until: end } => {
                let end = end.as_ref().map_or_else(String::new, until);
                Self::of(Happened::OrderBegan, group, format!("banned from {}{end}", name(*node)))
            }
            StandingOrder::Lend { group, until: end } => {
                Self::of(Happened::OrderBegan, group, format!("moved temporarily{}", until(end)))
            }
            StandingOrder::Allow { group, node } => {
                Self::of(Happened::OrderEnded, group, format!("no longer banned from {}", name(*node)))
            }
            StandingOrder::Keep { group } => Self::of(Happened::OrderEnded, group, "the temporary move is over"),
            StandingOrder::Clear { group } => {
                Self::of(Happened::OrderEnded, group, "all bans and temporary moves cleared")
            }
            StandingOrder::Halt(true) => Self::plain(Happened::ClusterStopped, String::new()),
            StandingOrder::Halt(false) => Self::plain(Happened::ClusterStarted, String::new()),
        }
    }

    /// What befell a planned move beside the change of owner, which has a record of its own.
    pub(super) fn moved(fact: &Fact, name: impl Fn(VoterId) -> String) -> Option<Self> {
        let (what, group, node, text) = match fact {
            Fact::Abandoned { group, to, why, .. } => {
                let text = why.text(&name(*to)).unwrap_or_else(|| "the target or the owner failed".to_owned());
                (Happened::MoveAbandoned, group, to, text)
            }
            Fact::Drained { group, node, summary: Some(s), .. } => {
                let text = format!(
                    "duration={} open={} reset={} forwarded={}",
                    duration::show(s.lasted_ns / 1_000_000 * 1_000_000),
                    s.kept,
                    s.reset,
                    s.forwarded
                );
                (Happened::Drained, group, node, text)
            }
            Fact::Drained { group, node, summary: None, .. } => {
                let text = "no connection counts, because the node failed or its agent restarted";
                (Happened::Drained, group, node, text.to_owned())
            }
            _ => return None,
        };
        Some(Self { node: Some(name(*node)), ..Self::of(what, group, text) })
    }

    /// A member was added or removed, or the lease was changed.
    pub(super) fn members(what: &VotersEntry, name: impl Fn(VoterId) -> String) -> Option<Self> {
        let (node, text) = match what {
            VotersEntry::Admit { voter, .. } => (Some(name(*voter)), format!("adding member {}", name(*voter))),
            VotersEntry::Remove(voter) => (Some(name(*voter)), format!("removed member {}", name(*voter))),
            VotersEntry::Vacate(voter) => {
                (Some(name(*voter)), format!("removed member {}; this is now a two-node cluster", name(*voter)))
            }
            VotersEntry::Lease(lease) => (None, format!("the lease is now {}", duration::show(*lease))),
            VotersEntry::Both | VotersEntry::Settled => return None,
        };
        Some(Self { node, ..Self::plain(Happened::MembersChanged, text) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_cluster::entry::{DrainSummary, Hindrance};

    #[test]
    fn labels_are_the_names_in_json() {
        for what in Happened::ALL {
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
    fn what_becomes_of_a_move_is_told() {
        let (group, node, epoch) = (GroupId::new("web"), VoterId(1), 3);
        let line = |fact: Fact| Notice::moved(&fact, |v| format!("lb{v}")).map(|notice| notice.line());
        let summary = DrainSummary { kept: 5, reset: 1, forwarded: 2, packets: 9, lasted_ns: 1_234_567_890 };
        let drained = |summary| Fact::Drained { group: group.clone(), epoch, node, summary };
        assert_eq!(
            line(drained(Some(summary))).unwrap(),
            "drain of web on lb1 is complete: duration=1.234s open=5 reset=1 forwarded=2"
        );
        assert!(line(drained(None)).unwrap().contains("the node failed"));
        let abandoned = Fact::Abandoned { group: group.clone(), epoch, to: node, why: Hindrance::Late };
        assert!(line(abandoned).unwrap().starts_with("the move of web to lb1 was aborted: "));
        assert_eq!(line(Fact::Silent(node)), None);
    }

    #[test]
    fn switches_name_what_was_switched() {
        let of = |switch, on| Notice::switched(&switch, on, |v| format!("lb{v}")).sentence();
        let db = || GroupId::new("db");
        assert_eq!(of(Switch::Maintenance(Scope::Cluster), true), "an operator put the cluster into maintenance");
        assert_eq!(of(Switch::Maintenance(Scope::Node(VoterId(2))), false), "maintenance of lb2 ended");
        assert_eq!(of(Switch::Maintenance(Scope::Group(db())), true), "an operator put db into maintenance");
        assert_eq!(of(Switch::Stopped(db()), true), "an operator stopped db");
        assert_eq!(of(Switch::Unmanaged(db(), "data".into()), true), "an operator set db/data to unmanaged");
        assert_eq!(Notice::standby("lb1".into(), true).sentence(), "an operator put lb1 in standby mode");
    }

    #[test]
    fn standing_orders_name_the_group_the_node_and_their_end() {
        let line = |what| Notice::standing(&what, |v| format!("lb{v}")).line();
        let (group, node) = (GroupId::new("db"), VoterId(2));
        let ban = StandingOrder::Ban { group: group.clone(), node, until: None };
        assert_eq!(line(ban), "placement rule added for db: banned from lb2");
        assert_eq!(
            line(StandingOrder::Allow { group, node }),
            "placement rule removed for db: no longer banned from lb2"
        );
        assert_eq!(line(StandingOrder::Halt(true)), "an operator stopped all groups");
    }
}
