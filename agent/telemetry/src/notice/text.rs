//! The wording of notices: a sentence for `baton events`, and a constant event with fields for the agent log.

use tracing::field::display;

use super::{CHECK, Happened, Notice};
use crate::wall::wall;
use baton_config::duration::brief;

impl Notice {
    /// One line for people.
    pub fn render(&self) -> String {
        format!("{}#{} {} {}", self.recorded_by, self.seq, wall(self.wall_ns), self.line())
    }

    /// What happened and the message, without number and time.
    pub fn line(&self) -> String {
        let sentence = self.sentence();
        if self.text.is_empty() { sentence } else { format!("{sentence}: {}", self.text) }
    }

    /// Writes the notice to the agent log.
    pub(crate) fn log(&self) {
        let (title, path) = (self.title(), self.path());
        let group = self.group.as_deref().filter(|_| path.is_none()).map(display);
        let resource = path.as_deref().map(display);
        let local = (!self.what.is_cluster_wide()).then_some(&*self.recorded_by);
        let node = self.node.as_deref().or(local).map(display);
        let action = self.action.as_deref().filter(|action| *action != CHECK).map(display);
        let (downtime, user) = (self.downtime_ns.map(brief), self.operator.as_deref());
        let text = (!self.text.is_empty()).then_some(&*self.text);
        if matches!(self.what, Happened::QuorumLost | Happened::ReloadFailed) {
            tracing::warn!(target: "baton::event", node, error = text, "{title}");
        } else if self.what.is_bad() {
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
        match self.what {
            Happened::ResourceFailed | Happened::ResourceIll if self.is_check() => "health check failed",
            Happened::ResourceWell if self.is_check() => "health check recovered",
            Happened::ResourceFailed => "resource failed",
            Happened::ResourceRestarted => "resource restarted",
            Happened::ResourceIll => "resource unhealthy",
            Happened::ResourceWell => "resource recovered",
            Happened::GroupBlocked => "group blocked",
            Happened::GroupUnblocked => "group no longer blocked",
            Happened::CleanedUp => "failures cleared",
            Happened::GroupStopped => "group stopped by operator",
            Happened::GroupStarted => "group started by operator",
            Happened::ResourceUnmanaged => "resource set to unmanaged",
            Happened::ResourceManaged => "resource managed again",
            Happened::MaintenanceBegan => "maintenance started",
            Happened::MaintenanceEnded => "maintenance ended",
            Happened::StandbyBegan => "node put in standby mode",
            Happened::StandbyEnded => "node back online",
            Happened::OrderBegan => "placement rule added",
            Happened::OrderEnded => "placement rule removed",
            Happened::MoveAbandoned => "move aborted",
            Happened::Drained => "drain complete",
            Happened::ClusterStopped => "cluster stopped by operator",
            Happened::ClusterStarted => "cluster started by operator",
            Happened::NodeFenced => "node fenced",
            Happened::FenceFailed => "fencing failed",
            Happened::QuorumLost => "quorum lost",
            Happened::QuorumRestored => "quorum restored",
            Happened::AgentStarted => "agent started",
            Happened::AgentReloaded => "agent reloaded",
            Happened::ReloadFailed => "reload failed",
            Happened::ConfigChanged => "configuration changed",
            Happened::MembersChanged => "cluster settings changed",
            Happened::Command => "command accepted",
            Happened::OutageEnded => "service restored",
        }
    }

    /// What happened, without the message.
    pub(super) fn sentence(&self) -> String {
        let group = self.group.as_deref().unwrap_or("the cluster");
        let resource = self.path().unwrap_or_else(|| group.to_owned());
        let place = self.node.as_deref().unwrap_or(group);
        let (here, title) = (&self.recorded_by, self.title());
        match self.what {
            Happened::ResourceFailed | Happened::ResourceIll if self.is_check() => {
                format!("health check {resource} failed on {here}")
            }
            Happened::ResourceFailed => match &self.action {
                Some(action) => format!("{resource} failed on {here} ({action})"),
                None => format!("{resource} failed on {here}"),
            },
            Happened::NodeFenced => format!("{here} fenced {place}"),
            Happened::FenceFailed => format!("{here} could not fence {place}"),
            Happened::ResourceRestarted => format!("{resource} was restarted on {here}"),
            Happened::ResourceIll => format!("{resource} is unhealthy on {here}"),
            Happened::ResourceWell => format!("{resource} recovered on {here}"),
            Happened::GroupBlocked => format!("{group} is BLOCKED on {here}"),
            Happened::GroupUnblocked => format!("{group} is no longer blocked on {here}"),
            Happened::CleanedUp => format!("an operator cleaned up {resource} on {here}"),
            Happened::GroupStopped => format!("an operator stopped {group}"),
            Happened::GroupStarted => format!("an operator started {group}"),
            Happened::ResourceUnmanaged => format!("an operator set {resource} to unmanaged"),
            Happened::ResourceManaged => format!("{resource} is managed again"),
            Happened::MaintenanceBegan => format!("an operator put {place} into maintenance"),
            Happened::MaintenanceEnded => format!("maintenance of {place} ended"),
            Happened::StandbyBegan => format!("an operator put {place} in standby mode"),
            Happened::StandbyEnded => format!("{place} is back online"),
            Happened::OrderBegan | Happened::OrderEnded => format!("{title} for {group}"),
            Happened::MoveAbandoned => format!("the move of {group} to {place} was aborted"),
            Happened::Drained => format!("drain of {group} on {place} is complete"),
            Happened::ClusterStopped => "an operator stopped all groups".to_owned(),
            Happened::ClusterStarted => "an operator started all groups".to_owned(),
            Happened::QuorumLost
            | Happened::QuorumRestored
            | Happened::AgentStarted
            | Happened::AgentReloaded
            | Happened::ReloadFailed
            | Happened::ConfigChanged => format!("{title} on {here}"),
            Happened::MembersChanged => title.to_owned(),
            Happened::Command => format!("command from {} on {here}", self.operator.as_deref().unwrap_or("a user")),
            Happened::OutageEnded => {
                let subject = self.group.as_ref().map_or_else(String::new, |group| format!(" for {group}"));
                format!("{title}{subject}, downtime {}", brief(self.downtime_ns.unwrap_or(0)))
            }
        }
    }
}
