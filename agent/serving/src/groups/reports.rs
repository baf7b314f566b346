//! Translates the reports of reconcilers and resources into inputs for the core and events for the
//! components.

use std::collections::BTreeSet;

use tracing::{error, info, warn};

use super::{in_maintenance, owned_epoch};
use crate::{
    components::Event,
    configuration::active::ConfigStore,
    executor::{Job, Report},
    node::NodeHandle,
};
use baton_cluster::{
    core::Core,
    health::{Condition, Subject, catalog},
    ids::{Epoch, GroupId, VoterId},
    storage_requests::StorageRequest,
};
use baton_config::{Group, Probe, Resource};
use baton_host::{clock, repeats::LogThrottle, tasks};
use baton_node::{GroupEvent, Input};
use baton_resources::{
    HealthEvent, ResourceEvent,
    check::{CheckState, node_check},
};
use baton_telemetry::{
    mark::Mark,
    notice::{CHECK, Notice, NoticeKind},
    outage::ServiceState,
    recorder::Recorder,
};

/// What results from one report.
#[derive(Default)]
pub struct Translation {
    pub inputs: Vec<Input>,
    pub events: Vec<Event>,
}

impl Translation {
    fn input(&mut self, group: &GroupId, event: GroupEvent) {
        self.inputs.push(Input::Group(group.clone(), event));
    }

    fn publish(&mut self, source: String, condition: Option<Condition>) {
        self.inputs.push(Input::Conditions(source, Vec::from_iter(condition)));
    }

    fn publish_check(&mut self, group: &GroupId, check: &str, condition: Option<Condition>) {
        self.publish(format!("check {group}/{check}"), condition.map(|condition| condition.item(check)));
    }

    fn failure(&mut self, group: &GroupId, epoch: Epoch, state: ServiceState) {
        self.events.push(Event::GroupFailed(group.clone(), epoch, state));
    }
}

pub(super) struct ReportTranslator {
    store: ConfigStore,
    recorder: Recorder,
    node: NodeHandle,
    /// The health checks that fail on this node, by group and name.
    failing_checks: BTreeSet<(GroupId, String)>,
    /// The health checks whose result the core has received.
    deciding_checks: BTreeSet<(GroupId, String)>,
    throttle: LogThrottle,
}

impl ReportTranslator {
    pub fn new(store: ConfigStore, recorder: Recorder, node: NodeHandle) -> Self {
        let (failing_checks, deciding_checks) = Default::default();
        Self { store, recorder, node, failing_checks, deciding_checks, throttle: LogThrottle::new() }
    }

    pub fn on_report(&mut self, core: &Core, report: Report, out: &mut Translation) {
        match report {
            Report::Started(group, epoch) => {
                out.input(&group, GroupEvent::Started(epoch));
                out.events.push(Event::GroupStarted(group, epoch));
            }
            Report::Stopped(group, epoch) => out.input(&group, GroupEvent::Stopped(epoch)),
            Report::Received(group, movement) => out.input(&group, GroupEvent::Received(movement)),
            Report::ReceiveFailed(group, movement, failure) => {
                error!(%group, error = failure.to_string(), "cannot prepare to receive group");
                out.input(&group, GroupEvent::ReceiveFailed(movement, failure));
            }
            Report::Fenced(group, writer, outcome) => {
                let node = writer.node.name();
                match &outcome {
                    Ok(fences) => info!(%group, %node, fences, "node fenced"),
                    Err(error) if self.throttle.is_due(clock::now(), format!("fence {group}/{node}: {error}")) => {
                        warn!(%group, %node, error, "fencing failed; the group cannot start yet");
                    }
                    Err(_) => {}
                }
                out.input(&group, GroupEvent::Fenced(writer, outcome));
            }
            Report::CaughtUp(group, node, since) => out.input(&group, GroupEvent::CaughtUp(node, since)),
            Report::Behind(group, node) => self.outdate(core, group, node),
            Report::Answer(ticket, answer) => out.events.push(Event::ResourceRequestDone(ticket, answer)),
            Report::Message(to, message) => self.node.send_message(to, &message),
            Report::Readiness(group, unready) => {
                if let Some(reason) = &unready {
                    warn!(%group, reason, "this node is not ready to take over the group");
                }
                let condition =
                    unready.map(|reason| catalog::not_ready(&group.0, &self.store.config().this.name, &reason));
                out.publish(format!("readiness of {group}"), condition);
            }
            Report::Services(group, conditions) => {
                for condition in conditions.iter().filter(|condition| condition.is(&catalog::NOT_READY)) {
                    let reason = condition.brief();
                    if self.throttle.is_due(clock::now(), format!("{group}: {reason}")) {
                        warn!(%group, reason, "this node is not ready to take over the group");
                    }
                }
                out.inputs.push(Input::Conditions(format!("services of {group}"), conditions));
            }
            Report::Recovered(group) => out.input(&group, GroupEvent::Cleanup),
            Report::Failed(group, epoch, reason) => {
                error!(%group, epoch, error = reason, "group failed; releasing it");
                out.failure(&group, epoch, ServiceState::Failed(reason));
                out.input(&group, GroupEvent::Failed(epoch));
            }
            Report::StartFailed(group, epoch, reason) => {
                error!(%group, epoch, error = reason, "group failed to start");
                out.failure(&group, epoch, ServiceState::StartFailed(reason));
                out.input(&group, GroupEvent::Failed(epoch));
            }
            Report::Run(group, run) => out.events.push(Event::Run(group, run)),
        }
    }

    /// Handles an event that a resource sends on its own, and returns the jobs for the reconcilers.
    pub fn on_resource_event(&mut self, core: &Core, event: ResourceEvent, out: &mut Translation) -> Vec<Job> {
        let ResourceEvent { group, resource, kind } = event;
        let name = resource.strip_prefix(&format!("{group}/")).unwrap_or(&resource);
        let notice = |kind, text: &str| self.recorder.notice(Notice::for_group(kind, &group, text).resource(name));
        let mut jobs = Vec::new();
        match kind {
            HealthEvent::Died { status, release } => {
                notice(NoticeKind::ResourceFailed, &status);
                // In maintenance, a failure is only reported.
                if let Some(epoch) = owned_epoch(core, &group)
                    && release
                    && !in_maintenance(core, &group)
                {
                    let reason = format!("{resource}: {status}");
                    out.failure(&group, epoch, ServiceState::Failed(reason.clone()));
                    self.recorder.mark(clock::now(), Mark::ResourceFailed { group: group.clone(), epoch, reason });
                    out.input(&group, GroupEvent::Failed(epoch));
                    jobs.push(Job::Released(group.clone(), epoch, resource.clone(), status.clone()));
                }
                jobs.push(Job::Died(group, resource, status));
            }
            HealthEvent::Restarted => notice(NoticeKind::ResourceRestarted, "it is running again"),
            HealthEvent::Degraded(reason) => notice(NoticeKind::ResourceUnhealthy, &reason),
            HealthEvent::Rebuilt(text) => self.recorder.notice(Notice::rebuilt(&group, name, text)),
            HealthEvent::Recovered => notice(NoticeKind::ResourceRecovered, ""),
            HealthEvent::Warning(text) => {
                let config = self.store.config();
                let warning = text.map(|text| catalog::RESOURCE_WARNING.about(Subject::Cluster, text));
                out.publish(
                    format!("resource {resource}"),
                    warning.map(|it| it.on(&*config.this.name).item(&resource)),
                );
            }
            HealthEvent::Conditions { topic, conditions } => {
                out.inputs.push(Input::Conditions(format!("{topic} of {resource}"), conditions));
                return jobs;
            }
            // The job below makes the reconciler report its state.
            HealthEvent::Changed | HealthEvent::Restarting => {}
            HealthEvent::Checked(state) => jobs.extend(self.on_check(core, &group, name, state, out)),
        }
        // Any event may change whether this node can take over a group.
        jobs.push(Job::CheckReadiness);
        jobs
    }

    /// Clears the conditions of the checks that no longer decide on this node's eligibility.
    pub fn clear_removed_checks(&mut self, out: &mut Translation) {
        let config = self.store.config();
        let decides = |(group, name): &(GroupId, String)| {
            let group = config.shared.groups.get(group)?;
            group.resources.iter().find(|resource| resource.name == *name).map(|check| group.decides_eligibility(check))
        };
        for check in self.deciding_checks.extract_if(.., |check| decides(check) != Some(true)) {
            if self.failing_checks.remove(&check) {
                out.input(&check.0, GroupEvent::Cleanup);
            }
            out.publish_check(&check.0, &check.1, None);
        }
        // A removed check can never pass again, which is what would make the node eligible.
        for (group, _) in self.failing_checks.extract_if(.., |check| decides(check).is_none()) {
            out.input(&group, GroupEvent::Cleanup);
        }
    }

    /// Applies the new state of a health check. A check that does not decide on eligibility is
    /// handled like any other resource that has died, so its job is returned.
    fn on_check(
        &mut self,
        core: &Core,
        group: &GroupId,
        name: &str,
        state: CheckState,
        out: &mut Translation,
    ) -> Option<Job> {
        let config = self.store.config();
        let configured = config.shared.groups.get(group)?;
        let resource = configured.resources.iter().find(|resource| resource.name == name)?;
        let (decides, follows_primary) = (configured.decides_eligibility(resource), resource.follows_primary());
        let notice = |kind, text: &str| {
            let notice = Notice::for_group(kind, group, text).resource(name);
            self.recorder.notice(Notice { action: Some(CHECK.to_owned()), ..notice });
        };
        let (key, owned, mut job) = ((group.clone(), name.to_owned()), owned_epoch(core, group), None);
        let condition = match state {
            CheckState::Pending => {
                Some(catalog::CHECK_PENDING.about(group, format!("{group}/{name} has no result yet")))
            }
            CheckState::Passing => {
                let was_failing = self.failing_checks.remove(&key);
                if follows_primary {
                    info!(resource = %format_args!("{group}/{name}"), "this node is the primary");
                } else if was_failing {
                    notice(NoticeKind::ResourceRecovered, "");
                }
                if was_failing {
                    // The node may take the group again without `baton group cleanup`.
                    out.input(group, GroupEvent::Cleanup);
                }
                None
            }
            CheckState::Overloaded(error) => {
                notice(NoticeKind::ResourceUnhealthy, &error);
                let was_failing = !self.failing_checks.insert(key.clone());
                if was_failing {
                    out.input(group, GroupEvent::Cleanup);
                }
                Some(catalog::overloaded(&group.0, &config.this.name, &format!("{name}: {error}")))
            }
            CheckState::Failing(reason) if follows_primary => {
                info!(resource = %format_args!("{group}/{name}"), reason, "this node is not the primary");
                self.failing_checks.insert(key.clone());
                Some(catalog::NOT_PRIMARY.about(group, reason))
            }
            CheckState::Failing(error) if resource.checks_sessions() => {
                notice(NoticeKind::ResourceUnhealthy, &error);
                self.failing_checks.insert(key.clone());
                None
            }
            CheckState::Failing(error) => {
                notice(
                    if owned.is_some() { NoticeKind::ResourceFailed } else { NoticeKind::ResourceUnhealthy },
                    &error,
                );
                let reason = format!("{name}: {error}");
                if !decides {
                    job = Some(Job::Died(group.clone(), name.to_owned(), error));
                } else if let Some(epoch) = owned
                    && !in_maintenance(core, group)
                {
                    out.failure(group, epoch, ServiceState::Failed(format!("health check {group}/{reason}")));
                    let mark = Mark::ResourceFailed { group: group.clone(), epoch, reason: reason.clone() };
                    self.recorder.mark(clock::now(), mark);
                }
                self.failing_checks.insert(key.clone());
                Some(failed_check(configured, resource, &config.this.name, &reason))
            }
        };
        if decides {
            out.publish_check(group, name, condition);
            self.deciding_checks.insert(key);
        }
        job
    }

    /// Marks a replica as outdated that has missed writes without a request from the storage
    /// resource.
    fn outdate(&mut self, core: &Core, group: GroupId, replica: VoterId) {
        // The log does not list groups whose storage needs no fence.
        if core.state().storage.get(&group).is_some_and(|storage| !storage.outdated.contains_key(&replica)) {
            if self.throttle.is_due(clock::now(), format!("{group}/{replica}")) {
                warn!(%group, node = %replica.name(), "replica is out of date; marking it as outdated");
            }
            let node = self.node.clone();
            tasks::spawn(async move { node.request_storage(group, StorageRequest::Outdate { replica }).await });
        }
    }
}

/// Returns the condition for a failing check that decides on this node's eligibility.
fn failed_check(group: &Group, check: &Resource, node: &str, reason: &str) -> Condition {
    let condition = catalog::check_failed(&group.id.0, node, reason);
    let tests_a_link = node_check(check).is_some_and(|check| matches!(check.probe, Probe::Link(_)));
    let is_exclusive = group.stop_limit().is_some();
    if tests_a_link || is_exclusive {
        // The service may still work, or would have to be stopped. It stays until a node is better off.
        condition
    } else {
        // The operator has chosen a check that withdraws the VIPs from a service that fails it.
        Condition { fallback: None, ..condition }
    }
}
