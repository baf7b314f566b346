//! Handles what the executor and the resources report.

use tracing::{error, info, warn};

use super::Driver;
use crate::{
    executor::{Job, Report},
    first_packet::Started,
};
use baton_cluster::{
    ids::{Epoch, GroupId, Nanos},
    message::Veto,
};
use baton_resources::{HealthEvent, ResourceEvent, check::CheckState};
use baton_telemetry::{
    mark::Mark,
    notice::{CHECK, Notice, NoticeKind},
    outage::ServiceState,
};

impl Driver {
    pub(super) fn executor_says(&mut self, now: Nanos, report: Report) {
        match report {
            Report::Started(group, epoch) => {
                self.core.on_started(now, &group, epoch);
                self.observed.service.started(&group, epoch);
                self.observed.reachability.begin(now, &group, epoch);
                if let Some(slot) = self.gate.slots.of(&group) {
                    // Nobody follows the starts any more when the process is about to end.
                    self.observed.starts.send(Started { group, slot, epoch }).ok();
                }
            }
            Report::Stopped(group, epoch) => self.core.on_stopped(now, &group, epoch),
            Report::Received(group, movement) => self.core.on_received(now, &group, movement),
            Report::ReceiveFailed(group, movement, reason) => {
                error!(%group, error = reason, "cannot prepare to receive group");
                self.core.on_receive_failed(now, &group, movement, reason);
            }
            Report::Fenced(group, writer, outcome) => self.fenced(now, &group, writer, outcome),
            Report::CaughtUp(group, node, since) => self.core.on_caught_up(now, &group, node, since),
            Report::Behind(group, node) => self.outdate(now, group, node),
            Report::Answer(ticket, answer) => self.answer_order(now, ticket, answer),
            Report::Message(to, message) => self.send(to, &message),
            Report::Readiness(group, unready) => {
                if let Some(why) = &unready {
                    warn!(%group, reason = why, "this node is not ready to take over the group");
                }
                self.core.on_readiness(now, &group, unready);
            }
            Report::Failed(group, epoch, reason) => {
                error!(%group, epoch, error = reason, "group failed; releasing it");
                self.group_failed(now, &group, epoch, ServiceState::Failed, &reason);
                self.core.on_start_failed(now, &group, epoch);
            }
            Report::Run(group, run) => {
                self.observed.runs.insert(group, run);
            }
            Report::StartFailed(group, epoch, reason) => {
                error!(%group, epoch, error = reason, "group failed to start");
                self.group_failed(now, &group, epoch, ServiceState::StartFailed, &reason);
                self.core.on_start_failed(now, &group, epoch);
            }
        }
    }

    /// A resource reports by itself. One that died and is not mended in place costs its owner the group, at once.
    pub(super) fn resource_says(&mut self, now: Nanos, event: ResourceEvent) {
        let ResourceEvent { group, resource, kind: what } = event;
        // It calls itself "db/data".
        let name = resource.strip_prefix(&format!("{group}/")).unwrap_or(&resource);
        let tell = |happened, text: &str| {
            self.recorder.notice(Notice::for_group(happened, &group, text).resource(name));
        };
        match what {
            HealthEvent::Died { status, release } => {
                tell(NoticeKind::ResourceFailed, &status);
                self.executor.send(Job::Died(group.clone(), resource.clone(), status.clone()));
                // In maintenance a failure is reported, and no more.
                let release = release && !self.in_maintenance(&group);
                if let Some(epoch) = self.owned_epoch(&group).filter(|_| release) {
                    let reason = format!("{resource}: {status}");
                    self.group_failed(now, &group, epoch, ServiceState::Failed, &reason);
                    self.recorder.mark(now, Mark::ResourceFailed { group: group.clone(), epoch, reason });
                    self.core.on_start_failed(now, &group, epoch);
                }
            }
            HealthEvent::Restarted => tell(NoticeKind::ResourceRestarted, "automatic restart"),
            HealthEvent::Degraded(why) => tell(NoticeKind::ResourceUnhealthy, &why),
            HealthEvent::Recovered => tell(NoticeKind::ResourceRecovered, ""),
            HealthEvent::Warning(text) => {
                text.iter().for_each(|text| warn!("{text}"));
                self.core.on_warning(now, &resource, text);
            }
            HealthEvent::Checked(state) => self.check_changed(now, &group, name, state),
        }
        // Whether the group could be taken over may have changed.
        self.executor.send(Job::CheckReadiness);
    }

    /// The epoch in which this node owns a group.
    pub(super) fn owned_epoch(&self, group: &GroupId) -> Option<Epoch> {
        self.core.state().groups.get(group).filter(|state| state.owner == Some(self.me)).map(|state| state.epoch)
    }

    /// Applies the new state of a health check.
    fn check_changed(&mut self, now: Nanos, group: &GroupId, name: &str, state: CheckState) {
        let Some(configured) = self.facts.config.shared.groups.get(group) else { return };
        let Some(resource) = configured.resources.iter().find(|resource| resource.name == name) else { return };
        let decides = configured.decides_eligibility(resource);
        let follows_primary = resource.follows_primary();
        let owned = self.owned_epoch(group);
        let notice = |happened, text: &str| {
            let notice = Notice::for_group(happened, group, text).resource(name);
            self.recorder.notice(Notice { action: Some(CHECK.to_owned()), ..notice });
        };
        let key = (group.clone(), name.to_owned());
        let veto = match state {
            CheckState::Pending => Some((Veto::Pending, String::new())),
            CheckState::Passing => {
                if follows_primary {
                    info!(resource = %format_args!("{group}/{name}"), "this node is the primary");
                } else if self.observed.failing_checks.contains(&key) {
                    notice(NoticeKind::ResourceRecovered, "");
                }
                if self.observed.failing_checks.remove(&key) {
                    // The node may take the group again without `baton group cleanup`.
                    self.core.cleanup(now, group);
                }
                None
            }
            CheckState::Failing(why) if follows_primary => {
                info!(resource = %format_args!("{group}/{name}"), reason = why, "this node is not the primary");
                self.observed.failing_checks.insert(key);
                Some((Veto::NotPrimary, why))
            }
            CheckState::Failing(why) => {
                notice(if owned.is_some() { NoticeKind::ResourceFailed } else { NoticeKind::ResourceUnhealthy }, &why);
                let reason = format!("{name}: {why}");
                if !decides {
                    self.executor.send(Job::Died(group.clone(), name.to_owned(), why));
                } else if let Some(epoch) = owned.filter(|_| !self.in_maintenance(group)) {
                    self.group_failed(
                        now,
                        group,
                        epoch,
                        ServiceState::Failed,
                        &format!("health check {group}/{reason}"),
                    );
                    self.recorder
                        .mark(now, Mark::ResourceFailed { group: group.clone(), epoch, reason: reason.clone() });
                }
                self.observed.failing_checks.insert(key);
                Some((Veto::Failed, reason))
            }
        };
        if decides {
            self.core.on_veto(now, group, name, veto);
        }
    }
}
