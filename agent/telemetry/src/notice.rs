//! Events other than changes of owner, such as resource failures, blocked groups and operator
//! actions.

mod kind;

use serde::{Deserialize, Serialize};
use tracing::field::display;

pub use self::kind::NoticeKind;
use super::timestamp::{format_millis, format_minute};
use crate::{
    absence::OwnerAbsence,
    downtime::{self, DowntimeBounds},
};
use baton_config::duration;
use baton_protocol::{
    entry::{AdminFlag, Directive, Scope, VotersEntry},
    event::ClusterEvent,
    service::Downtime,
};
use baton_types::{
    ids::{GroupId, Nanos, VoterId},
    time::WallTime,
};

/// The `action` of notices about a health check.
pub const CHECK: &str = "check";
const REBUILD: &str = "rebuild";
/// The `action` of a notice about the preparations that a move has skipped.
const PREPARE: &str = "prepare";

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
    /// The code of the problem that began or ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The full message, with the cause and the remedy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The time during which clients were not served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime_ns: Option<Nanos>,
    /// What is known about the downtime, if it was not measured exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime_bounds: Option<DowntimeBounds>,
    /// The user who gave the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_owner: Option<OwnerAbsence>,
    /// Whether the outage was only simulated, so that it did not affect any client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trial: bool,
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
            code: None,
            text,
            downtime_ns: None,
            downtime_bounds: None,
            operator: None,
            old_owner: None,
            trial: false,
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

    /// Returns the notice for a rebuild. Its kind is the one under which scripts have always found it.
    pub fn rebuilt(group: &GroupId, resource: &str, text: String) -> Self {
        let notice = Self::for_group(NoticeKind::ResourceUnhealthy, group, text).resource(resource);
        Self { action: Some(REBUILD.to_owned()), ..notice }
    }

    /// Returns the notice for the preparations that a move has skipped. Its kind is one that all versions read.
    pub fn skipped(group: &GroupId, list: String) -> Self {
        Self { action: Some(PREPARE.to_owned()), ..Self::for_group(NoticeKind::ResourceUnhealthy, group, list) }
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
        let until = |date: &WallTime| format!(" until {}", format_minute(*date));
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
                    duration::show_truncated(s.lasted_ns, 1_000_000),
                    s.kept,
                    s.reset,
                    s.forwarded
                );
                (NoticeKind::Drained, group, node, text)
            }
            ClusterEvent::Drained { group, node, summary: None, .. } => {
                let text = "no connection counts, because the node failed or the drain was cut short";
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
            VotersEntry::Replace(voter) => (Some(name(*voter)), format!("replacing the machine of {}", name(*voter))),
            VotersEntry::Lease(lease) => (None, format!("the lease is now {}", duration::show(*lease))),
            VotersEntry::Both | VotersEntry::Settled => return None,
        };
        Some(Self { node, ..Self::new(NoticeKind::MembersChanged, text) })
    }

    /// Returns the notice for a lease that the cluster has chosen. `reason` describes the delay that it covers.
    pub(super) fn lease_adapted(lease: Nanos, failover: Nanos, reason: Option<String>) -> Self {
        let reason = reason.as_deref().unwrap_or("heartbeats are on time");
        let failover = duration::brief(failover);
        let text =
            format!("a failover now begins after {failover} (lease {}), because {reason}", duration::show(lease));
        Self::new(NoticeKind::LeaseAdapted, text)
    }

    /// For how long clients were not served, if the event is about that.
    pub fn downtime(&self) -> Option<Downtime> {
        downtime::from_fields(self.downtime_ns, self.downtime_bounds)
    }

    /// Formats the notice as one line, with its member, sequence number and time.
    pub fn render(&self) -> String {
        format!("{}#{} {} {}", self.recorded_by, self.seq, format_millis(self.wall_ns), self.line())
    }

    /// Returns the sentence and the message, without the sequence number and time.
    pub fn line(&self) -> String {
        let sentence = self.sentence();
        if self.text.is_empty() { sentence } else { format!("{sentence}: {}", self.text) }
    }

    /// Writes the notice to the agent log.
    pub(crate) fn log(&self) {
        let (title, path) = (self.title(), self.path());
        let group = if path.is_some() { None } else { self.group.as_deref().map(display) };
        let resource = path.as_deref().map(display);
        let local = (!self.kind.is_cluster_wide()).then_some(&*self.recorded_by);
        let node = self.node.as_deref().or(local).map(display);
        let action = self.action.as_deref().filter(|action| *action != CHECK).map(display);
        let (downtime, user) = (self.downtime().map(downtime::describe), self.operator.as_deref());
        let text = (!self.text.is_empty()).then_some(&*self.text);
        if matches!(self.kind, NoticeKind::QuorumLost | NoticeKind::ReloadFailed | NoticeKind::ProblemBegan) {
            tracing::warn!(target: "baton::event", node, error = text, "{title}");
        } else if self.kind.is_error() && !self.is_rebuild() {
            tracing::error!(target: "baton::event", group, resource, node, action, error = text, "{title}");
        } else {
            tracing::info!(target: "baton::event", group, resource, node, downtime, user, detail = text, "{title}");
        }
    }

    /// The resource as `group/name`.
    fn path(&self) -> Option<String> {
        Some(format!("{}/{}", self.group.as_ref()?, self.resource.as_ref()?))
    }

    fn is_check(&self) -> bool {
        self.action.as_deref() == Some(CHECK)
    }

    fn is_skipped(&self) -> bool {
        self.action.as_deref() == Some(PREPARE)
    }

    fn is_rebuild(&self) -> bool {
        self.action.as_deref() == Some(REBUILD)
    }

    fn title(&self) -> &'static str {
        match self.kind {
            NoticeKind::ResourceFailed | NoticeKind::ResourceUnhealthy if self.is_check() => "health check failed",
            NoticeKind::ResourceRecovered if self.is_check() => "health check recovered",
            NoticeKind::ResourceFailed => "resource failed",
            NoticeKind::ResourceRestarted => "resource restarted",
            NoticeKind::ResourceUnhealthy if self.is_rebuild() => "data of the replica changed",
            NoticeKind::ResourceUnhealthy if self.is_skipped() => "move skipped a preparation",
            NoticeKind::ResourceUnhealthy => "resource unhealthy",
            NoticeKind::ResourceRecovered => "resource recovered",
            NoticeKind::ProblemBegan => "problem detected",
            NoticeKind::ProblemEnded => "problem resolved",
            NoticeKind::GroupBlocked => "group blocked",
            NoticeKind::GroupUnblocked => "group no longer blocked",
            NoticeKind::CleanedUp => "failures cleared",
            NoticeKind::GroupStopped => "group stopped by operator",
            NoticeKind::GroupStarted => "group started by operator",
            NoticeKind::ResourceUnmanaged => "resource set to unmanaged",
            NoticeKind::ResourceManaged => "resource managed again",
            NoticeKind::MaintenanceBegan => "maintenance started",
            NoticeKind::MaintenanceEnded => "maintenance ended",
            NoticeKind::StandbyBegan => "node put in standby mode",
            NoticeKind::StandbyEnded => "node back online",
            NoticeKind::DirectiveAdded => "placement rule added",
            NoticeKind::DirectiveRemoved => "placement rule removed",
            NoticeKind::MoveAbandoned => "move aborted",
            NoticeKind::Drained => "drain complete",
            NoticeKind::ClusterStopped => "cluster stopped by operator",
            NoticeKind::ClusterStarted => "cluster started by operator",
            NoticeKind::NodeFenced => "node fenced",
            NoticeKind::FenceFailed => "fencing failed",
            NoticeKind::QuorumLost => "quorum lost",
            NoticeKind::SplitBrain => "split brain ended",
            NoticeKind::LogsDiverged => "diverged Raft logs found",
            NoticeKind::LogSetAside => "Raft log set aside",
            NoticeKind::QuorumRestored => "quorum restored",
            NoticeKind::AgentStarted => "agent started",
            NoticeKind::AgentReloaded => "agent reloaded",
            NoticeKind::ReloadFailed => "reload failed",
            NoticeKind::ConfigChanged => "configuration changed",
            NoticeKind::MembersChanged => "cluster settings changed",
            NoticeKind::LeaseAdapted => "lease adapted",
            NoticeKind::Cutover => "migration",
            NoticeKind::Drill => "drill",
            NoticeKind::Command => "command accepted",
            NoticeKind::OutageEnded => "service restored",
            NoticeKind::ConnectionsReset => "lost connections handled",
            NoticeKind::OwnerReturned => "previous owner returned",
            NoticeKind::OwnerLost => "previous owner lost",
        }
    }

    /// Describes what happened, without the message.
    fn sentence(&self) -> String {
        let group = self.group.as_deref().unwrap_or("the cluster");
        let resource = self.path().unwrap_or_else(|| group.to_owned());
        let target = self.node.as_deref().unwrap_or(group);
        let (recorder, title) = (&self.recorded_by, self.title());
        match self.kind {
            NoticeKind::ResourceFailed | NoticeKind::ResourceUnhealthy if self.is_check() => {
                format!("health check {resource} failed on {recorder}")
            }
            NoticeKind::ResourceFailed => match &self.action {
                Some(action) => format!("{resource} failed on {recorder} ({action})"),
                None => format!("{resource} failed on {recorder}"),
            },
            NoticeKind::NodeFenced => format!("{recorder} fenced {target}"),
            NoticeKind::FenceFailed => format!("{recorder} could not fence {target}"),
            NoticeKind::ResourceRestarted => format!("{resource} was restarted on {recorder}"),
            NoticeKind::ResourceUnhealthy if self.is_rebuild() => format!("{resource} on {recorder}"),
            NoticeKind::ResourceUnhealthy if self.is_skipped() => format!("the move of {group} to {recorder} skipped"),
            NoticeKind::ResourceUnhealthy => format!("{resource} is unhealthy on {recorder}"),
            NoticeKind::ResourceRecovered => format!("{resource} recovered on {recorder}"),
            NoticeKind::ProblemBegan | NoticeKind::ProblemEnded => title.to_owned(),
            NoticeKind::GroupBlocked => format!("{group} is BLOCKED on {recorder}"),
            NoticeKind::GroupUnblocked => format!("{group} is no longer blocked on {recorder}"),
            NoticeKind::CleanedUp => format!("an operator cleaned up {resource} on {recorder}"),
            NoticeKind::GroupStopped => format!("an operator stopped {group}"),
            NoticeKind::GroupStarted => format!("an operator started {group}"),
            NoticeKind::ResourceUnmanaged => format!("an operator set {resource} to unmanaged"),
            NoticeKind::ResourceManaged => format!("{resource} is managed again"),
            NoticeKind::MaintenanceBegan => format!("an operator put {target} into maintenance"),
            NoticeKind::MaintenanceEnded => format!("maintenance of {target} ended"),
            NoticeKind::StandbyBegan => format!("an operator put {target} in standby mode"),
            NoticeKind::StandbyEnded => format!("{target} is back online"),
            NoticeKind::DirectiveAdded | NoticeKind::DirectiveRemoved => format!("{title} for {group}"),
            NoticeKind::MoveAbandoned => format!("the move of {group} to {target} was aborted"),
            NoticeKind::Drained => format!("drain of {group} on {target} is complete"),
            NoticeKind::ConnectionsReset => format!("{recorder} handled the lost connections of {group}"),
            NoticeKind::ClusterStopped => "an operator stopped all groups".to_owned(),
            NoticeKind::ClusterStarted => "an operator started all groups".to_owned(),
            NoticeKind::QuorumLost
            | NoticeKind::SplitBrain
            | NoticeKind::LogsDiverged
            | NoticeKind::LogSetAside
            | NoticeKind::QuorumRestored
            | NoticeKind::AgentStarted
            | NoticeKind::AgentReloaded
            | NoticeKind::ReloadFailed
            | NoticeKind::ConfigChanged => format!("{title} on {recorder}"),
            NoticeKind::OwnerReturned
            | NoticeKind::OwnerLost
            | NoticeKind::MembersChanged
            | NoticeKind::Cutover
            | NoticeKind::Drill
            | NoticeKind::LeaseAdapted => title.to_owned(),
            NoticeKind::Command => {
                format!("command from {} on {recorder}", self.operator.as_deref().unwrap_or("a user"))
            }
            NoticeKind::OutageEnded => {
                let subject = self.group.as_ref().map_or_else(String::new, |group| format!(" for {group}"));
                format!(
                    "{title}{subject}, downtime {}",
                    downtime::describe(self.downtime().unwrap_or(Downtime::UNKNOWN))
                )
            }
        }
    }
}

#[cfg(test)]
mod tests;
