//! `kind = "systemd"`: a systemd unit that is started, stopped and watched over D-Bus.
//!
//! A missing or unresponsive bus neither blocks an operation nor makes a running unit count as
//! failed.

pub mod config;

pub mod bus;
mod cgroup;
mod expectation;
#[cfg(test)]
mod tests;
mod watch;

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

pub(crate) use self::cgroup::{CGROUP_ROOTS, find_unit_cgroup};
use self::{
    bus::{Bus, BusError, UnitState},
    expectation::{Change, Expectation, Placement},
};
use crate::{
    Capabilities, Context, Health, Notifier, Operation, Readiness, ReloadStep, Reloadable, Resource, ResourceError,
    ResourceInfo, Timeouts, Work,
    command_runner::CommandRunner,
    process::{cgroup::members, describe_processes},
};
use baton_host::{lock, process::ExitReason, tasks};

/// The share of an operation's timeout after which the resource gives up itself, so that it can
/// report what it was waiting for.
const INNER_TIMEOUT_PERCENT: u32 = 95;
/// The share of the stop timeout that `systemctl` gets if the bus fails.
const SYSTEMCTL_PERCENT: u32 = 40;
/// The share of the stop timeout for which a stop lets a start finish.
const START_GRACE_PERCENT: u32 = 10;
/// One D-Bus request may take an operation's timeout divided by this.
const BUS_TIMEOUT_DIVISOR: u32 = 8;
pub const SYSTEMCTL: &str = "/usr/bin/systemctl";
/// The interval between checks of whether the unit's processes have exited.
const CGROUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A systemd unit as a resource.
#[derive(Debug)]
pub struct Systemd {
    label: String,
    shared: Arc<UnitHandle>,
    notifier: Notifier,
    systemctl: Vec<String>,
    caller: CommandRunner,
    watch: Option<JoinHandle<()>>,
    /// Whether the warning about an enabled unit has been logged.
    warned: bool,
    placement: Placement,
}

#[derive(Debug)]
struct UnitHandle {
    common: ResourceInfo,
    unit: String,
    bus: Bus,
    roots: Vec<PathBuf>,
    /// The invocation that was started or adopted, or `None` if the unit should not be running.
    expected_invocation: Mutex<Option<Expectation>>,
    /// The last known cgroup of the unit.
    cgroup: Mutex<Option<String>>,
}

impl Drop for Systemd {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}

impl Systemd {
    /// Creates the resource without connecting to the bus. Dropping it leaves the unit running.
    pub fn new(common: &ResourceInfo, spec: config::Systemd, notifier: &Notifier) -> Self {
        let roots = CGROUP_ROOTS.map(PathBuf::from).to_vec();
        Self::with(common, spec, notifier, None, roots, vec![SYSTEMCTL.to_owned()])
    }

    #[must_use]
    fn on_every_node(mut self) -> Self {
        self.placement = Placement::EveryNode;
        self
    }

    fn with(
        common: &ResourceInfo,
        spec: config::Systemd,
        notifier: &Notifier,
        address: Option<String>,
        roots: Vec<PathBuf>,
        systemctl: Vec<String>,
    ) -> Self {
        // A hung bus must leave time for the fallback.
        let bus = Bus::new(address, common.timeouts.stop.min(common.timeouts.start) / BUS_TIMEOUT_DIVISOR);
        let shared = UnitHandle {
            common: common.clone(),
            unit: spec.unit,
            bus,
            roots,
            expected_invocation: Mutex::new(None),
            cgroup: Mutex::new(None),
        };
        Self {
            label: common.name(),
            shared: Arc::new(shared),
            notifier: notifier.clone(),
            systemctl,
            caller: CommandRunner::new(common.file("log"), common.file("action")),
            watch: None,
            warned: false,
            placement: Placement::Owner,
        }
    }

    /// Records the current invocation as expected, and starts reporting its exit as a failure.
    fn adopt(&mut self, state: &UnitState) {
        let before = lock(&self.shared.expected_invocation).replace(Expectation::of(state));
        if before != Some(Expectation::of(state)) || self.watch.as_ref().is_none_or(JoinHandle::is_finished) {
            // The watch of a previous invocation may be about to return.
            if let Some(watch) = self.watch.take() {
                watch.abort();
            }
            self.watch =
                Some(tasks::spawn(watch::run(Arc::clone(&self.shared), self.placement, self.notifier.clone())));
        }
    }

    async fn check_health(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let state = match self.shared.state().await {
            Ok(state) => state,
            Err(error) if error.is_bus_failure() => return self.health_from_cgroup(operation, &error),
            Err(error) => return Err(self.shared.failed(operation, &error)),
        };
        let wanted = lock(&self.shared.expected_invocation).clone();
        match wanted.map(|wanted| wanted.compare(&state, self.placement)) {
            // The watch reports a restart, and adopts the new invocation.
            Some(Change::Restarting | Change::Restarted) => return Ok(Health::Running),
            Some(Change::Replaced) if operation == Operation::Monitor => {
                return Ok(Health::Failed(format!("systemd restarted {}", self.shared.unit)));
            }
            _ => {}
        }
        if state.is_running() {
            self.adopt(&state);
            return Ok(Health::Running);
        }
        if state.is_stopped() && (state.active == "inactive" || operation == Operation::Probe) {
            return Ok(Health::Stopped);
        }
        Ok(Health::Failed(format!("{} is {}", self.shared.unit, state.describe())))
    }

    /// Derives the health from the cgroup while the bus is down. A unit that has processes is never
    /// reported as stopped.
    fn health_from_cgroup(&self, operation: Operation, error: &BusError) -> Result<Health, ResourceError> {
        let pids = self.shared.processes().map_err(|e| self.shared.cgroup_error(operation, &e))?;
        let expected = lock(&self.shared.expected_invocation).is_some();
        match (pids.is_empty(), expected) {
            (true, _) => Ok(Health::Stopped),
            (false, true) => {
                warn!(resource = self.label, %error, "cannot query systemd; the unit's processes are still running");
                Ok(Health::Running)
            }
            (false, false) => Err(self.shared.failed(operation, error)),
        }
    }

    async fn start_unit(&mut self) -> Result<(), ResourceError> {
        let shared = Arc::clone(&self.shared);
        let failed = |error: BusError| shared.failed(Operation::Start, &error);
        let deadline = Instant::now() + shared.common.timeouts.start * INNER_TIMEOUT_PERCENT / 100;
        let state = shared.state().await.map_err(failed)?;
        if let Some((cause, remedy)) = load_problem(&shared.unit, &state) {
            return Err(shared.common.failed(Operation::Start, &shared.unit, cause, remedy));
        }
        self.warn_enabled(&state);
        if state.is_running() {
            info!(resource = self.label, unit = shared.unit, "adopted running systemd unit");
            self.adopt(&state);
            return Ok(());
        }
        let journal = format!("see `journalctl -u {}` and `systemctl status {0}`", shared.unit);
        match shared.bus.start(&shared.unit, deadline).await {
            Ok(()) => {}
            Err(error @ (BusError::Job(_) | BusError::JobTimeout(_))) => {
                let state = shared.state().await.map_or_else(|e| e.to_string(), |state| state.describe());
                let cause = format!("{error}; the unit is {state}");
                return Err(shared.common.failed(Operation::Start, &shared.unit, cause, journal));
            }
            Err(error) => return Err(failed(error)),
        }
        let state = shared.state().await.map_err(failed)?;
        if !state.is_running() {
            let cause = format!("the unit is {} after a successful start", state.describe());
            let remedy = format!("{journal}; a Type=oneshot unit needs RemainAfterExit=yes");
            return Err(shared.common.failed(Operation::Start, &shared.unit, cause, remedy));
        }
        self.adopt(&state);
        Ok(())
    }

    async fn stop_unit(&mut self) -> Result<(), ResourceError> {
        let shared = Arc::clone(&self.shared);
        // The unit is expected to stop from here on.
        *lock(&shared.expected_invocation) = None;
        let limit = shared.common.timeouts.stop * INNER_TIMEOUT_PERCENT / 100;
        let deadline = Instant::now() + limit;
        let by_bus = async {
            let state = shared.state_after_start().await?;
            if state.is_stopped() { Ok(()) } else { shared.bus.stop(&shared.unit, deadline).await }
        };
        let unreachable = match by_bus.await {
            Ok(()) => None,
            Err(error) if error.is_bus_failure() => {
                warn!(resource = self.label, %error, "D-Bus unavailable; stopping the unit with systemctl");
                Some((error, self.stop_with_systemctl().await))
            }
            Err(error) => return Err(shared.failed(Operation::Stop, &error)),
        };
        // Verify that no process remains, regardless of what systemd reports.
        loop {
            let remaining = shared.processes().map_err(|e| shared.cgroup_error(Operation::Stop, &e))?;
            if remaining.is_empty() {
                return Ok(());
            }
            // After a finished job, wait for the kernel to remove the processes. After a failed
            // `systemctl`, waiting is pointless.
            if Instant::now() > deadline || unreachable.as_ref().is_some_and(|(_, systemctl)| systemctl.is_some()) {
                let cause = match &unreachable {
                    Some((bus, Some(systemctl))) => {
                        format!(
                            "{bus}; systemctl failed ({systemctl}); {} is still running",
                            describe_processes(&remaining)
                        )
                    }
                    Some((bus, None)) => format!("{bus}; {} is still running", describe_processes(&remaining)),
                    None => format!(
                        "systemd reports the unit as stopped, but {} is still running",
                        describe_processes(&remaining)
                    ),
                };
                let remedy =
                    format!("check `systemctl status {}`, then kill these processes or reset the machine", shared.unit);
                return Err(shared.common.failed(Operation::Stop, &shared.unit, cause, remedy));
            }
            sleep(CGROUP_POLL_INTERVAL).await;
        }
    }

    /// Runs `systemctl stop`, and returns the reason if it fails.
    async fn stop_with_systemctl(&self) -> Option<String> {
        let mut argv = self.systemctl.clone();
        argv.extend(["stop".to_owned(), self.shared.unit.clone()]);
        let limit = self.shared.common.timeouts.stop * SYSTEMCTL_PERCENT / 100;
        match timeout(limit, self.caller.call(argv, Vec::new())).await {
            Ok(Ok(outcome)) if outcome.ended == ExitReason::Code(0) => None,
            Ok(Ok(outcome)) => Some(outcome.describe()),
            Ok(Err(e)) => Some(e.to_string()),
            Err(_) => Some(format!("no response within {limit:?}")),
        }
    }

    fn warn_enabled(&mut self, state: &UnitState) {
        let enabled = matches!(state.file.as_str(), "enabled" | "enabled-runtime");
        if enabled && !self.warned && self.placement == Placement::Owner {
            let unit = &self.shared.unit;
            warn!(
                resource = self.label,
                %unit,
                "systemd unit would start at boot on every node; disable it with `systemctl disable`"
            );
        }
        self.warned = enabled;
    }
}

impl UnitHandle {
    async fn state(&self) -> Result<UnitState, BusError> {
        let state = self.bus.state(&self.unit).await?;
        if !state.control_group.is_empty() {
            *lock(&self.cgroup) = Some(state.control_group.clone());
        }
        Ok(state)
    }

    /// Lets a start that has begun finish, within a limit. Some servers, such as MariaDB, hang if they are
    /// told to stop while they start.
    async fn state_after_start(&self) -> Result<UnitState, BusError> {
        let is_activating = |state: &UnitState| state.is_starting() && state.active == "activating";
        let state = self.state().await?;
        if !is_activating(&state) {
            return Ok(state);
        }
        let limit = self.common.timeouts.stop * START_GRACE_PERCENT / 100;
        timeout(limit, self.bus.watch(&self.unit, |state| !is_activating(state))).await.unwrap_or(Ok(()))?;
        self.state().await
    }

    /// Returns the processes in the unit's cgroup. A missing cgroup has none.
    fn processes(&self) -> io::Result<Vec<u32>> {
        let known = lock(&self.cgroup).clone();
        let mut found = Vec::new();
        for root in &self.roots {
            let dir = match &known {
                Some(group) => Some(root.join(group.trim_start_matches('/'))),
                None => find_unit_cgroup(root, &self.unit),
            };
            if let Some(dir) = dir.filter(|f| f.is_dir()) {
                found.extend(members(&dir)?);
            }
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    fn failed(&self, operation: Operation, error: &BusError) -> ResourceError {
        let remedy = match error {
            BusError::Unreachable(_) | BusError::NoReply(_) => {
                "check that systemd is process 1, and check `systemctl status dbus`".to_owned()
            }
            BusError::Refused(_) | BusError::JobTimeout(_) | BusError::Job(_) => {
                format!("see `systemctl status {}` and `journalctl -u {0}`", self.unit)
            }
        };
        self.common.failed(operation, &self.unit, error.to_string(), remedy)
    }

    fn cgroup_error(&self, operation: Operation, e: &io::Error) -> ResourceError {
        self.common.io_error(operation, &self.unit, "cannot read the unit's cgroup", e, "check /sys/fs/cgroup")
    }
}

/// Returns the cause and remedy if a unit is not loaded and so cannot be started.
fn load_problem(unit: &str, state: &UnitState) -> Option<(String, String)> {
    match state.load.as_str() {
        "loaded" => None,
        "not-found" => {
            let remedy = "install it on this node and run `systemctl daemon-reload`, or correct `unit`".to_owned();
            Some((format!("unit {unit} not found"), remedy))
        }
        "masked" => Some((format!("{unit} is masked"), format!("run `systemctl unmask {unit}`"))),
        other => {
            Some((format!("systemd could not load the unit ({other})"), format!("see `systemd-analyze verify {unit}`")))
        }
    }
}

impl Resource for Systemd {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.shared.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Probe))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_unit())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.stop_unit())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Monitor))
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        Work::pending(async {
            let state = match self.shared.state().await {
                Ok(state) => state,
                Err(error) => return Ok(Readiness::NotReady(error.to_string())),
            };
            self.warn_enabled(&state);
            Ok(match load_problem(&self.shared.unit, &state) {
                None => Readiness::Ready,
                Some((cause, remedy)) => Readiness::NotReady(format!("{cause}; {remedy}")),
            })
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.shared.common.monitor_interval
    }
}

impl Capabilities for Systemd {
    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        Some(self)
    }
}

impl Reloadable for Systemd {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        Work::pending(async move {
            let UnitHandle { bus, unit, common, .. } = &*self.shared;
            let failed = |error| self.shared.failed(Operation::Reload, &error);
            if !self.shared.state().await.map_err(failed)?.can_reload {
                return Err(ResourceError::no_reload(&self.label, "its unit has no `ExecReload=`"));
            }
            let deadline = Instant::now() + common.timeouts.start * INNER_TIMEOUT_PERCENT / 100;
            if step == ReloadStep::Apply { bus.reload(unit, deadline).await.map_err(failed) } else { Ok(()) }
        })
    }
}
