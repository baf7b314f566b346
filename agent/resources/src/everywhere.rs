//! Implements `everywhere = true`: a service that runs on every node of its group, which Pacemaker
//! calls a clone.
//!
//! [`Everywhere`] wraps a resource of any kind that allows it. The service also runs on standbys,
//! and keeps running when the group leaves. A takeover therefore starts nothing, and a planned move
//! keeps the service's connections.

#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use super::{
    Capabilities, Context, Health, HealthEvent, NodeService, Notifier, Reloadable, Resource, ResourceError,
    ResourceInfo, Restartable, ServiceHealth, Standby, StandbyMode, Timeouts, Work,
};
use baton_host::lock;

/// The monitor interval for a kind that otherwise only reports events. On a standby, nothing else
/// would restart the service.
const DEFAULT_MONITOR_INTERVAL: Duration = Duration::from_secs(10);

/// The interval while the service is down. Someone else may start it, and the group may be waiting for that.
const DOWN_MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// The last known state of the service.
#[derive(Clone, Debug)]
enum ServiceState {
    /// The service has not been checked yet, or a start was interrupted.
    Unknown,
    Running,
    /// Someone else is restarting the service, whose kind reports the outcome as an event.
    Restarting,
    /// The service is not running, for this reason.
    Down(String),
    /// The service must be stopped and started, whether or not it is running.
    MustRestart,
}

/// The state is shared with the callback that observes the service's death.
#[derive(Clone, Debug)]
struct SharedServiceState(Arc<Mutex<ServiceState>>);

impl SharedServiceState {
    fn lock(&self) -> MutexGuard<'_, ServiceState> {
        lock(&self.0)
    }

    fn replace(&self, state: ServiceState) -> ServiceState {
        std::mem::replace(&mut self.lock(), state)
    }

    /// Records the result of a monitor operation, which does not show a restart.
    fn record(&self, health: &Result<Health, ResourceError>) {
        let mut state = self.lock();
        *state = match health {
            Ok(Health::Running) if matches!(*state, ServiceState::Restarting) => return,
            Ok(Health::Running) => ServiceState::Running,
            Ok(Health::Stopped) => ServiceState::Down("not running".to_owned()),
            Ok(Health::Failed(why)) => ServiceState::Down(why.clone()),
            Err(error) => ServiceState::Down(error.to_string()),
        };
    }
}

/// A resource that runs on every node of its group.
pub struct Everywhere {
    service: Box<dyn Resource>,
    /// The context for starting the service, which belongs to no epoch of the group.
    context: Context,
    state: SharedServiceState,
    /// Whether a node is ineligible for the group while the service is not running there.
    required: bool,
    /// When and why the last start on a standby failed.
    failed_start: Option<(Instant, ResourceError)>,
}

impl Everywhere {
    /// Wraps the resource that `build` returns. Nothing is started or probed.
    pub fn new(
        common: &ResourceInfo,
        required: bool,
        notifier: &Notifier,
        build: impl FnOnce(&Notifier) -> Box<dyn Resource>,
    ) -> Self {
        let state = SharedServiceState(Arc::new(Mutex::new(ServiceState::Unknown)));
        let notifier = notifier.observed_by({
            let state = state.clone();
            move |event| {
                state.replace(match &event.kind {
                    HealthEvent::Died { status, .. } => ServiceState::Down(status.clone()),
                    HealthEvent::Restarting => ServiceState::Restarting,
                    HealthEvent::Restarted => ServiceState::Running,
                    _ => return,
                });
            }
        });
        Self {
            service: build(&notifier),
            context: Context::new(common.group.clone(), 0),
            state,
            required,
            failed_start: None,
        }
    }

    /// Checks the service, and starts it unless it is running.
    fn ensure_running(&mut self) -> Work<'_, ()> {
        Work::pending(async {
            // Keep the last known state during the check, so that a takeover that interrupts the
            // check has nothing to wait for.
            let restart = matches!(*self.state.lock(), ServiceState::MustRestart);
            let health = self.service.monitor().done().await;
            if !restart && health == Ok(Health::Running) {
                self.state.record(&health);
                return Ok(());
            }
            self.state.replace(ServiceState::Unknown);
            let started = self.start_service(health != Ok(Health::Stopped)).await;
            let mut state = self.state.lock();
            match &started {
                Err(error) => *state = ServiceState::Down(error.to_string()),
                // Any other state means that the service has already died again.
                Ok(()) if matches!(*state, ServiceState::Unknown) => *state = ServiceState::Running,
                Ok(()) => {}
            }
            started
        })
    }

    fn configured_interval(&self) -> Duration {
        self.service.monitor_interval().unwrap_or(DEFAULT_MONITOR_INTERVAL)
    }

    /// Like [`Self::ensure_running`], but repeats a failed start only at the configured interval.
    async fn keep_running(&mut self) -> Result<(), ResourceError> {
        if let Some((at, error)) = self.failed_start.clone()
            && at.elapsed() < self.configured_interval()
            && self.service.monitor().done().await != Ok(Health::Running)
        {
            return Err(error);
        }
        let started = self.ensure_running().done().await;
        self.failed_start = started.clone().err().map(|error| (Instant::now(), error));
        started
    }

    async fn start_service(&mut self, stop_first: bool) -> Result<(), ResourceError> {
        if let Some(standby) = self.service.standby() {
            standby.start_standby().done().await?;
        }
        if stop_first {
            self.service.stop(&self.context).done().await?;
        }
        self.service.start(&self.context).done().await
    }
}

impl Resource for Everywhere {
    fn name(&self) -> &str {
        self.service.name()
    }

    fn timeouts(&self) -> Timeouts {
        let own = self.service.timeouts();
        // A start consists of a check, a stop of a failed instance, and the actual start.
        Timeouts { start: own.monitor + own.stop + own.start, ..own }
    }

    fn probe(&mut self) -> Work<'_, Health> {
        self.service.probe()
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        // A takeover runs no command if the service is known to be running.
        if matches!(*self.state.lock(), ServiceState::Running) { Work::ok(()) } else { self.ensure_running() }
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(async {
            let health = self.service.monitor().done().await;
            self.state.record(&health);
            health
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        let is_awaited = self.required && matches!(*self.state.lock(), ServiceState::Down(_));
        let interval = self.configured_interval();
        Some(if is_awaited { interval.min(DOWN_MONITOR_INTERVAL) } else { interval })
    }
}

impl Capabilities for Everywhere {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }

    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        self.service.reloadable()
    }

    fn restartable(&mut self) -> Option<&mut dyn Restartable> {
        Some(self)
    }

    fn node_service(&mut self) -> Option<&mut dyn NodeService> {
        if self.required { Some(self) } else { None }
    }
}

impl Standby for Everywhere {
    fn standby_mode(&self) -> StandbyMode {
        StandbyMode::Clone
    }

    fn start_standby(&mut self) -> Work<'_, ()> {
        Work::pending(self.keep_running())
    }

    fn stop_standby(&mut self) -> Work<'_, ()> {
        self.service.stop(&self.context)
    }

    fn set_unmanaged(&mut self, unmanaged: bool) {
        if let Some(standby) = self.service.standby() {
            standby.set_unmanaged(unmanaged);
        }
    }
}

impl Restartable for Everywhere {
    fn restart_at_next_start(&mut self) {
        self.state.replace(ServiceState::MustRestart);
    }
}

impl NodeService for Everywhere {
    fn health(&self) -> ServiceHealth {
        match &*self.state.lock() {
            ServiceState::Down(why) => ServiceHealth::Down(why.clone()),
            ServiceState::Restarting => ServiceHealth::Restarting,
            ServiceState::Unknown | ServiceState::Running | ServiceState::MustRestart => {
                ServiceHealth::Up(Arc::default())
            }
        }
    }

    /// This is what the next poll of a standby would do.
    fn examine(&mut self) -> Work<'_, ()> {
        self.ensure_running()
    }
}
