//! The wording of notices: a sentence for `baton events`, and a constant event with fields for the agent log.

use tracing::field::display;

use super::{CHECK, Notice, NoticeKind};
use crate::timestamp::format_millis;
use baton_config::duration::brief;

impl Notice {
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
        let group = self.group.as_deref().filter(|_| path.is_none()).map(display);
        let resource = path.as_deref().map(display);
        let local = (!self.kind.is_cluster_wide()).then_some(&*self.recorded_by);
        let node = self.node.as_deref().or(local).map(display);
        let action = self.action.as_deref().filter(|action| *action != CHECK).map(display);
        let (downtime, user) = (self.downtime_ns.map(brief), self.operator.as_deref());
        let text = (!self.text.is_empty()).then_some(&*self.text);
        if matches!(self.kind, NoticeKind::QuorumLost | NoticeKind::ReloadFailed) {
            tracing::warn!(target: "baton::event", node, error = text, "{title}");
        } else if self.kind.is_error() {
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

    fn title(&self) -> &'static str {
        match self.kind {
            NoticeKind::ResourceFailed | NoticeKind::ResourceUnhealthy if self.is_check() => "health check failed",
            NoticeKind::ResourceRecovered if self.is_check() => "health check recovered",
            NoticeKind::ResourceFailed => "resource failed",
            NoticeKind::ResourceRestarted => "resource restarted",
            NoticeKind::ResourceUnhealthy => "resource unhealthy",
            NoticeKind::ResourceRecovered => "resource recovered",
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
            NoticeKind::QuorumRestored => "quorum restored",
            NoticeKind::AgentStarted => "agent started",
            NoticeKind::AgentReloaded => "agent reloaded",
            NoticeKind::ReloadFailed => "reload failed",
            NoticeKind::ConfigChanged => "configuration changed",
            NoticeKind::MembersChanged => "cluster settings changed",
            NoticeKind::Command => "command accepted",
            NoticeKind::OutageEnded => "service restored",
        }
    }

    /// Describes what happened, without the message.
    pub(super) fn sentence(&self) -> String {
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
            NoticeKind::ResourceUnhealthy => format!("{resource} is unhealthy on {recorder}"),
            NoticeKind::ResourceRecovered => format!("{resource} recovered on {recorder}"),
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
            NoticeKind::ClusterStopped => "an operator stopped all groups".to_owned(),
            NoticeKind::ClusterStarted => "an operator started all groups".to_owned(),
            NoticeKind::QuorumLost
            | NoticeKind::QuorumRestored
            | NoticeKind::AgentStarted
            | NoticeKind::AgentReloaded
            | NoticeKind::ReloadFailed
            | NoticeKind::ConfigChanged => format!("{title} on {recorder}"),
            NoticeKind::MembersChanged => title.to_owned(),
            NoticeKind::Command => {
                format!("command from {} on {recorder}", self.operator.as_deref().unwrap_or("a user"))
            }
            NoticeKind::OutageEnded => {
                let subject = self.group.as_ref().map_or_else(String::new, |group| format!(" for {group}"));
                format!("{title}{subject}, downtime {}", brief(self.downtime_ns.unwrap_or(0)))
            }
        }
    }
}
