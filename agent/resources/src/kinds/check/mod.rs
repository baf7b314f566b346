//! `kind = "check"`: a health check. A background task probes, and reports each change of state as
//! [`HealthEvent::Checked`].
//!
//! The operations of the resource read the latest state, so a failover waits for a probe only if
//! the check is not known to pass.

mod clients;
pub mod config;
mod failure;
mod series;
mod sharing;

mod http;
mod local;
pub mod ping;
mod prober;
pub mod score_file;
mod state;
#[cfg(test)]
mod tests;
pub mod tls;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use baton_host::{lock, tasks};
use baton_types::{health::Fitness, ids::Nanos};
use tokio::{
    sync::Notify,
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

use self::config::Scope;
pub use self::{clients::Clients, prober::Prober, series::Series, state::CheckState};
use crate::{
    Capabilities, Context, Health, HealthEvent, Notifier, Operation, Readiness, Resource, ResourceError, ResourceInfo,
    Standby, Timeouts, Work,
    process::{INNER_TIMEOUT_PERCENT, percent_of},
};

/// A health check as a resource.
#[derive(Debug)]
pub struct Check {
    label: String,
    shared: Arc<CheckMonitor>,
    /// The task that probes in the background.
    task: Option<JoinHandle<()>>,
}

/// The state that the resource shares with its background task.
#[derive(Debug)]
struct CheckMonitor {
    prober: Prober,
    notifier: Notifier,
    status: Mutex<Status>,
    /// Ends the pause before the next probe.
    probe_now: Notify,
}

#[derive(Debug)]
struct Status {
    state: CheckState,
    /// Whether the group runs on this node.
    started: bool,
    /// When the last probe in the background began, and its error.
    last_probe: (Nanos, Option<String>),
}

impl CheckMonitor {
    fn set_state(&self, state: CheckState) {
        let before = std::mem::replace(&mut lock(&self.status).state, state.clone());
        if std::mem::discriminant(&before) != std::mem::discriminant(&state) {
            self.notifier.report(self.prober.common.event(HealthEvent::Checked(state)));
        }
    }

    /// Returns whether probes are needed. A check with group scope continues after a failure, to
    /// detect when the node has recovered.
    fn is_needed(&self) -> bool {
        let status = lock(&self.status);
        self.prober.spec.scope != Scope::Group || status.started || matches!(status.state, CheckState::Failing(_))
    }

    /// Returns the delay before the next probe.
    fn probe_interval(&self, healthy: bool) -> Duration {
        let Prober { common, spec, .. } = &self.prober;
        match common.monitor_interval {
            Some(relaxed) if healthy && spec.has_monitor_interval => relaxed,
            _ => Duration::from_nanos(spec.interval_ns),
        }
    }

    /// Returns `None` unless the check decides on this node's eligibility. Others do not consider overload.
    fn clients(&self) -> Option<Clients> {
        let config = self.notifier.config().filter(|_| self.notifier.may_be_overloaded())?;
        let group = config.shared.groups.get(&self.prober.common.group)?;
        let resource = group.resources.iter().find(|resource| resource.name == self.prober.common.name)?;
        let check = node_check(resource).filter(|_| group.decides_eligibility(resource))?;
        Some(Clients::of(&config.shared, group, check))
    }

    async fn pause(&self, series: &Series, healthy: bool) {
        tokio::select! {
            () = series.pause(&self.prober, self.probe_interval(healthy)) => {}
            () = self.probe_now.notified() => {}
        }
    }

    async fn probe_while_needed(self: Arc<Self>) {
        let spec = &self.prober.spec;
        let state = lock(&self.status).state.clone();
        let mut series = Series::new(spec.rise, spec.fall, state.clone());
        if state != CheckState::Pending {
            self.pause(&series, state == CheckState::Passing).await;
        }
        while self.is_needed() {
            let result = series.probe(&self.prober, || self.clients().unwrap_or_default()).await;
            lock(&self.status).last_probe = (series.began, result.clone().err());
            self.set_state(series.state());
            self.pause(&series, result.is_ok() && series.state() == CheckState::Passing).await;
        }
    }

    /// Probes until one succeeds or the start timeout is nearly over: the checked service may still
    /// be starting.
    async fn wait_for_success(&self) -> Result<(), String> {
        let deadline = Instant::now() + percent_of(self.prober.common.timeouts.start, INNER_TIMEOUT_PERCENT);
        let mut failures = 0;
        let mut last = "no response within `start_timeout`".to_owned();
        let probes = async {
            while let Err(reason) = self.prober.probe().await {
                failures += 1;
                last = reason;
                sleep(self.probe_interval(false)).await;
            }
        };
        let outcome = timeout_at(deadline, probes).await;
        outcome.map_err(|_| self.prober.describe_failure(failures.max(1), &last))
    }
}

impl Check {
    /// Creates the check. It does not probe yet.
    pub fn new(common: &ResourceInfo, spec: config::Check, notifier: &Notifier) -> Self {
        let shared = CheckMonitor {
            prober: Prober::for_resource(common.clone(), spec),
            notifier: notifier.clone(),
            status: Mutex::new(Status { state: CheckState::Pending, started: false, last_probe: (0, None) }),
            probe_now: Notify::new(),
        };
        Self { label: common.name(), shared: Arc::new(shared), task: None }
    }

    fn scope(&self) -> Scope {
        self.shared.prober.spec.scope
    }

    /// Routers may keep a route without a session, so that check holds no group back.
    fn is_advisory(&self) -> bool {
        matches!(self.shared.prober.spec.probe, baton_config::Probe::Bgp { .. })
    }

    /// Starts the background task if it is needed and is not running.
    fn resume_probing(&mut self) {
        if self.shared.is_needed() && self.task.as_ref().is_none_or(JoinHandle::is_finished) {
            self.task = Some(tasks::spawn(Arc::clone(&self.shared).probe_while_needed()));
        }
    }

    async fn suspend_probing(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            drop(task.await);
        }
    }

    async fn start_when_passing(&mut self) -> Result<(), ResourceError> {
        self.suspend_probing().await;
        let result = self.shared.wait_for_success().await;
        // In maintenance, the group continues after a failed start.
        lock(&self.shared.status).started = true;
        self.shared.set_state(result.clone().map_or_else(CheckState::Failing, |()| CheckState::Passing));
        self.resume_probing();
        let remedy = "check the service, or raise `start_timeout` if it starts slowly";
        result.map_err(|reason| self.shared.prober.common.failed(Operation::Start, "health check", reason, remedy))
    }
}

/// Returns the settings of a resource if it is a health check that must pass on every node.
pub fn node_check(resource: &baton_config::Resource) -> Option<&baton_config::Check> {
    resource.kind.get::<baton_config::Check>().filter(|check| check.scope == baton_config::CheckScope::Node)
}

impl Drop for Check {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Resource for Check {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.shared.prober.common.timeouts
    }

    /// Reports whether the check was started, because its probe may succeed on any node.
    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(if lock(&self.shared.status).started { Health::Running } else { Health::Stopped })
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        let passing = matches!(lock(&self.shared.status).state, CheckState::Passing | CheckState::Overloaded(_));
        // The cluster releases the group on a replica, which is not a failed start.
        if self.scope() == Scope::Primary || (self.scope() == Scope::Node && passing) || self.is_advisory() {
            lock(&self.shared.status).started = true;
            return Work::ok(());
        }
        Work::pending(self.start_when_passing())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        lock(&self.shared.status).started = false;
        if self.shared.is_needed() {
            self.resume_probing();
            return Work::ok(());
        }
        Work::pending(async {
            self.suspend_probing().await;
            let Prober { caller, common, .. } = &self.shared.prober;
            let remedy = "find out what is blocking the command";
            let cleared = caller.kill_leftover().await;
            cleared
                .map_err(|e| common.io_error(Operation::Stop, "check command", "cannot kill the command", &e, remedy))
        })
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let status = lock(&self.shared.status);
        Work::ok(match &status.state {
            _ if !status.started => Health::Stopped,
            CheckState::Failing(reason) if self.scope() != Scope::Primary => Health::Failed(reason.clone()),
            _ => Health::Running,
        })
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        Work::ok(match &lock(&self.shared.status).state {
            CheckState::Failing(reason) if self.scope() == Scope::Node && !self.is_advisory() => {
                Readiness::NotReady(reason.clone())
            }
            _ => Readiness::Ready,
        })
    }

    fn verify(&mut self, since: Nanos) -> Work<'_, Fitness> {
        let status = lock(&self.shared.status);
        let is_needed = status.started || self.scope() == Scope::Node;
        Work::ok(match (&status.state, &status.last_probe) {
            (CheckState::Failing(reason) | CheckState::Overloaded(reason), _)
                if is_needed || self.scope() == Scope::Group =>
            {
                Fitness::Failed(reason.clone())
            }
            _ if !is_needed => Fitness::Healthy,
            // Failing probes keep their interval, or a brief fault would reach `fall` and move the group.
            (_, (_, Some(reason))) => Fitness::Pending(reason.clone()),
            (_, (began, None)) if *began >= since => Fitness::Healthy,
            _ => {
                self.shared.probe_now.notify_waiters();
                Fitness::Pending("the check has no new result".to_owned())
            }
        })
    }

    /// Monitoring only reads the cached state, so it can run as often as the probes.
    fn monitor_interval(&self) -> Option<Duration> {
        Some(self.shared.probe_interval(true).max(Duration::from_secs(1)))
    }
}

impl Capabilities for Check {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }
}

impl Standby for Check {
    fn start_standby(&mut self) -> Work<'_, ()> {
        if self.scope() != Scope::Group && self.task.is_none() {
            self.shared.notifier.report(self.shared.prober.common.event(HealthEvent::Checked(CheckState::Pending)));
            self.resume_probing();
        }
        Work::ok(())
    }
}
