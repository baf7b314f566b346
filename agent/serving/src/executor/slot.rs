//! One resource of a group, with its position in the stack and its state on this node.

use super::failures::FailureHistory;
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_resources::{Context, Operation, Resource, ResourceError, ServiceHealth, StandbyMode, Work};
use baton_telemetry::{
    mark::Mark,
    notice::Notice,
    recorder::Recorder,
    run::{ResourceClass, ResourceState, RunState},
};

pub struct Slot {
    pub resource: Box<dyn Resource>,
    /// The name within the group, as used in `requires` and in operator requests.
    pub name: String,
    /// The name of the kind, for the status only.
    pub kind: &'static str,
    /// What the resource holds on the machine while it runs.
    pub holds: Option<String>,
    /// The slots that must run before this one.
    pub requires: Vec<usize>,
    pub policy: Policy,
    /// Whether this slot has the group's VIPs, which drain first and can be rebuilt in place.
    pub carries_addresses: bool,
    /// Whether the resource only observes, so that starting it changes nothing on the machine.
    pub is_check: bool,
    /// The resource's settings. A reconfiguration replaces the resource if they differ.
    pub settings: serde_json::Value,
    pub standby_mode: StandbyMode,
    pub migrates: bool,
    pub condition: Condition,
    /// What the status shows instead of `Running` while a [node service](Self::service_health) accepts no clients.
    pub outage: Option<Condition>,
    pub last_error: Option<String>,
    pub failures: FailureHistory,
    /// When the resource last failed, or 0.
    pub failed_at: Nanos,
    /// When the resource, or its polled standby instance, is checked next.
    pub monitor_due: Nanos,
}

/// The reaction to a resource failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The resource repairs itself, and sends an event if the group must be released. A failed
    /// start releases the group immediately.
    SelfManaged,
    /// Restart the resource in place, until it has failed too often.
    Restart,
    /// Release the group immediately.
    Move,
    /// Only report the failure.
    Ignore,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Nothing of the resource is known to be running.
    Stopped,
    Starting,
    Running,
    /// Only the standby instance is running.
    Replica,
    Failed(String),
    Stopping,
    /// The stop failed, so the resource may still be running.
    Stuck(String),
}

impl Slot {
    /// Creates a self-managed slot without requirements.
    pub fn plain(name: &str, kind: &'static str, mut resource: Box<dyn Resource>) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            holds: None,
            requires: Vec::new(),
            policy: Policy::SelfManaged,
            carries_addresses: false,
            is_check: false,
            settings: serde_json::Value::Null,
            standby_mode: resource.standby().map(|standby| standby.standby_mode()).unwrap_or_default(),
            migrates: resource.migratable().is_some(),
            condition: Condition::Stopped,
            outage: None,
            last_error: None,
            failures: FailureHistory::default(),
            monitor_due: 0,
            failed_at: 0,
            resource,
        }
    }

    pub(super) fn is_clone(&self) -> bool {
        self.standby_mode == StandbyMode::Clone
    }

    /// Whether the resource runs on every node, and has no data that a move could lose.
    pub(super) fn is_node_service(&mut self) -> bool {
        self.resource.node_service().is_some()
    }

    /// Returns `None` unless the resource is a node service.
    pub(super) fn service_health(&mut self) -> Option<ServiceHealth> {
        let health = self.resource.node_service()?.health();
        match &self.condition {
            // The resource does not know that an operation has timed out.
            Condition::Failed(reason) if health.outage().is_none() => Some(ServiceHealth::Down(reason.clone())),
            _ => Some(health),
        }
    }

    /// Examines a node service on a node that does not run the group.
    pub(super) async fn examine(&mut self) -> Result<(), ResourceError> {
        self.run_if(Operation::Receive, |r| Some(r.node_service()?.examine())).await?;
        if self.is_node_service() && matches!(self.condition, Condition::Failed(_)) {
            self.set_stopped();
        }
        Ok(())
    }

    /// Returns the monitor interval in nanoseconds, or 0 if the resource is not monitored.
    pub(super) fn interval_ns(&self) -> Nanos {
        self.resource.monitor_interval().map_or(0, |i| u64::try_from(i.as_nanos()).unwrap_or(Nanos::MAX / 2))
    }

    pub(super) fn set_stopped(&mut self) {
        self.condition = if self.standby_mode.is_replica() { Condition::Replica } else { Condition::Stopped };
    }

    pub(super) fn set_failed(&mut self, reason: &str) {
        self.failed_at = clock::now();
        self.condition = Condition::Failed(reason.to_owned());
        self.last_error = Some(reason.to_owned());
    }

    /// Runs an operation within the resource's timeout.
    pub(super) async fn run<'r, T>(
        &'r mut self,
        operation: Operation,
        work: impl FnOnce(&'r mut dyn Resource) -> Work<'r, T>,
    ) -> Result<T, ResourceError> {
        let name = self.resource.name().to_owned();
        let limit = self.resource.timeouts().of(operation);
        work(self.resource.as_mut()).within(limit, &name, operation).await
    }

    /// Like [`Self::run`], for an operation of an optional capability. If `work` returns `None`,
    /// the result is the default value.
    pub(super) async fn run_if<'r, T: Default>(
        &'r mut self,
        operation: Operation,
        work: impl FnOnce(&'r mut dyn Resource) -> Option<Work<'r, T>>,
    ) -> Result<T, ResourceError> {
        self.run(operation, |resource| work(resource).unwrap_or_else(|| Work::ok(T::default()))).await
    }

    /// Starts the resource, and promotes it if it has roles. If the future is dropped, the
    /// condition stays `Starting`.
    ///
    /// A failure that must not hold back the dependents is recorded but not returned. That applies
    /// to ignored failures, and to a resource that is `adopted` in maintenance mode.
    pub(super) async fn start(
        &mut self,
        context: &Context,
        recorder: &Recorder,
        adopted: bool,
    ) -> Result<(), ResourceError> {
        let mut result = self.run(Operation::Start, |r| r.start(context)).await;
        let started = clock::now();
        let has_roles = self.resource.promotable().is_some();
        if has_roles && result.is_ok() {
            result = self.run_if(Operation::Promote, |r| Some(r.promotable()?.promote(context))).await;
        }
        if let Err(error) = result {
            self.set_failed(&error.to_string());
            recorder.notice(Notice::failed(&context.group, &self.name, error.operation(), error.to_string()));
            let ignored = self.policy == Policy::Ignore || (adopted && self.policy != Policy::SelfManaged);
            return if ignored { Ok(()) } else { Err(error) };
        }
        self.condition = Condition::Running;
        let group = || context.group.clone();
        let epoch = context.epoch;
        if let Some(times) = self.resource.announced().map(|vips| vips.milestones()).filter(|times| times.added != 0) {
            recorder.mark(times.added, Mark::AddressesAdded { group: group(), epoch, count: times.addresses });
            recorder.mark(times.announced, Mark::Announced { group: group(), epoch });
        }
        let resource = || self.resource.name().to_owned();
        recorder.mark(started, Mark::ResourceStarted { group: group(), epoch, resource: resource() });
        if has_roles {
            recorder.mark(clock::now(), Mark::ResourcePromoted { group: group(), epoch, resource: resource() });
        }
        Ok(())
    }

    /// Demotes the resource if it has roles, and then stops it. A resource that keeps its active
    /// role is not stopped, because it may be writing.
    pub(super) async fn stop(&mut self, context: &Context, recorder: &Recorder) -> Result<(), ResourceError> {
        self.condition = Condition::Stopping;
        let mut result = Ok(());
        if self.resource.promotable().is_some() {
            result = self.run_if(Operation::Demote, |r| Some(r.promotable()?.demote(context))).await;
            if result.is_ok() {
                let group = context.group.clone();
                let resource = self.resource.name().to_owned();
                recorder.mark(clock::now(), Mark::ResourceDemoted { group, epoch: context.epoch, resource });
            }
        }
        if result.is_ok() {
            result = self.run(Operation::Stop, |r| r.stop(context)).await;
        }
        match &result {
            Ok(()) => self.set_stopped(),
            Err(error) => {
                self.condition = Condition::Stuck(error.to_string());
                self.last_error = Some(error.to_string());
            }
        }
        result
    }

    /// Starts the standby instance. Returns an error only if it differs from the last one, so that
    /// retries are not reported again.
    pub(super) async fn start_standby(&mut self) -> Option<ResourceError> {
        let result = self.run_if(Operation::StartStandby, |r| Some(r.standby()?.start_standby())).await;
        let Err(error) = result else {
            if self.standby_mode.is_replica() {
                self.condition = Condition::Replica;
            }
            return None;
        };
        let text = error.to_string();
        if self.standby_mode.is_polled() {
            self.condition = Condition::Failed(text.clone());
        }
        if self.last_error.as_ref() == Some(&text) {
            return None;
        }
        self.last_error = Some(text);
        Some(error)
    }

    pub(super) async fn stop_standby(&mut self) -> Result<(), ResourceError> {
        self.run_if(Operation::Stop, |r| Some(r.standby()?.stop_standby())).await
    }

    /// Describes the slot for a run report, as if its state had begun `now`.
    pub(super) fn describe(&self, unmanaged: bool, now: Nanos, failure_timeout: Nanos) -> ResourceState {
        ResourceState {
            name: self.name.clone(),
            kind: self.kind.to_owned(),
            reported_class: Some(match (self.policy, self.standby_mode) {
                _ if self.carries_addresses => ResourceClass::Addresses,
                _ if self.is_check => ResourceClass::Check,
                (Policy::SelfManaged, StandbyMode::Active) => ResourceClass::Proxy,
                _ => ResourceClass::Service,
            }),
            holds: self.holds.clone(),
            state: match self
                .outage
                .as_ref()
                .filter(|_| self.condition == Condition::Running)
                .unwrap_or(&self.condition)
            {
                _ if unmanaged => RunState::Unmanaged,
                Condition::Stopped => RunState::Stopped,
                Condition::Starting => RunState::Starting,
                Condition::Running => RunState::Running,
                Condition::Replica => RunState::Replica,
                Condition::Failed(_) => RunState::Failed,
                Condition::Stopping => RunState::Stopping,
                Condition::Stuck(_) => RunState::Blocked,
            },
            optional: self.policy == Policy::Ignore,
            since: now,
            failures: self.failures.count(now, failure_timeout),
            last_error: self.last_error.clone(),
        }
    }
}
