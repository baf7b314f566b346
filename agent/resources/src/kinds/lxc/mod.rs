//! `kind = "lxc"`: an LXC container. The LXC commands start and stop it, and its init process shows
//! whether it is running.
//!
//! ```text
//! lxc-start -d ─► LXC monitor ─► init process ─pidfd─► watch ─► HealthEvent::Died
//!                 (runs the hooks, and restarts init on a reboot)
//! ```
//!
//! Neither process is a child of the agent, so both outlive it.

pub mod config;

mod container;
#[cfg(test)]
mod tests;
pub(crate) mod tools;

use std::{io, sync::Arc, time::Duration};

use rustix::process::Signal;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::{error, info, warn};

use self::container::{Container, ContainerPresence, RunningContainer};
use crate::{
    Capabilities, Context, Health, HealthEvent, Isolate, Notifier, Operation, Readiness, Resource, ResourceError,
    ResourceInfo, Timeouts, Work,
    command_runner::CommandRunner,
    process::{INNER_TIMEOUT_PERCENT, KILL_AFTER_PERCENT, blocking, describe_processes, percent_of},
};
use baton_host::{process::ExitReason, tasks};

/// The interval between checks of a container that is changing state.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An LXC container as a resource.
#[derive(Debug)]
pub struct Lxc {
    label: String,
    container: Arc<Container>,
    notifier: Notifier,
    caller: CommandRunner,
    watch: Option<JoinHandle<()>>,
    /// Whether the warning about a missing LXC monitor has been logged.
    warned: bool,
}

impl Drop for Lxc {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}

impl Lxc {
    /// Creates the resource without querying LXC. Dropping it leaves the container running.
    pub fn new(common: &ResourceInfo, spec: config::Lxc, notifier: &Notifier) -> Self {
        Self {
            label: common.name(),
            container: Arc::new(Container::new(common.clone(), spec)),
            notifier: notifier.clone(),
            caller: CommandRunner::new(common.file("log"), common.file("action")),
            watch: None,
            warned: false,
        }
    }

    async fn find(&self, operation: Operation) -> Result<ContainerPresence, ResourceError> {
        let container = Arc::clone(&self.container);
        let found = blocking(move || container.find()).await.and_then(|found| found);
        found.map_err(|e| {
            let remedy = "check `lxc-info`, and that the run directory is writable";
            self.container.refused(operation, "cannot query the container's state", &e, remedy)
        })
    }

    /// Starts reporting an exit of the container as a failure.
    fn watch(&mut self) {
        if self.watch.as_ref().is_none_or(JoinHandle::is_finished) {
            self.watch = Some(tasks::spawn(watch(Arc::clone(&self.container), self.notifier.clone())));
        }
    }

    /// Returns whether init has exited and the watch task is still waiting for a possible reboot.
    fn is_rebooting(&self) -> bool {
        self.watch.as_ref().is_some_and(|watch| !watch.is_finished())
            && self.container.known().is_some_and(|running| running.init.has_exited() && running.is_monitored())
    }

    async fn check_health(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        Ok(match self.find(operation).await? {
            ContainerPresence::RunningContainer(running) => {
                if !running.is_monitored() && !std::mem::replace(&mut self.warned, true) {
                    warn!(resource = self.label, "LXC monitor process is gone; the container keeps running");
                }
                self.watch();
                Health::Running
            }
            ContainerPresence::Previous(running) => Health::Failed(describe_previous(&running)),
            ContainerPresence::Transitioning(_) if self.is_rebooting() => Health::Running,
            ContainerPresence::Transitioning(state) => Health::Failed(format!("LXC reports the container as {state}")),
            ContainerPresence::Absent => Health::Stopped,
        })
    }

    async fn start_container(&mut self) -> Result<(), ResourceError> {
        let container = Arc::clone(&self.container);
        let operation = Operation::Start;
        match self.find(operation).await? {
            ContainerPresence::RunningContainer(running) => {
                info!(resource = self.label, pid = running.init.pid(), "adopted running container");
                self.watch();
                return Ok(());
            }
            ContainerPresence::Previous(running) => {
                warn!(
                    resource = self.label,
                    reason = describe_previous(&running),
                    "stopping the previous container first"
                );
                self.stop_container(operation).await?;
            }
            ContainerPresence::Transitioning(state) => {
                warn!(resource = self.label, state, "stopping the container before starting it again");
                self.stop_container(operation).await?;
            }
            ContainerPresence::Absent => {}
        }
        if !is_installed().await {
            return Err(container.failed(operation, "/usr/bin/lxc-start not found", "install LXC on this node"));
        }
        let spec = container.spec.clone();
        if blocking(move || tools::starts_at_boot(&spec)).await.unwrap_or(false) {
            warn!(resource = self.label, "container would start at boot on every node; remove `lxc.start.auto = 1`");
        }
        let log = container.common.file("lxc.log");
        // Remove the log of the previous start, if there is one.
        drop(tokio::fs::remove_file(&log).await);
        let outcome = self.caller.call(tools::start(&container.spec, &log, &container.mounts), Vec::new()).await;
        let outcome = outcome
            .map_err(|e| container.refused(operation, "cannot run lxc-start", &e, "check the LXC installation"))?;
        let file = log.display().to_string();
        if outcome.ended != ExitReason::Code(0) {
            let manual_command = tools::command_line("lxc-start", &container.spec.place).join(" ");
            let remedy = format!("see {file}, or run `{manual_command} -F` manually");
            let reason = blocking(move || tools::start_failure_reason(&log)).await.ok().flatten();
            return Err(container.failed(operation, reason.unwrap_or_else(|| outcome.describe()), remedy));
        }
        match self.find(operation).await? {
            ContainerPresence::RunningContainer(running) => {
                info!(resource = self.label, pid = running.init.pid(), "container started");
                self.watch();
                Ok(())
            }
            ContainerPresence::Previous(_) | ContainerPresence::Transitioning(_) | ContainerPresence::Absent => {
                let remedy = format!("see the container's log and {file}");
                Err(container.failed(operation, "the container exited immediately after starting", remedy))
            }
        }
    }

    /// Requests a shutdown, kills the container after the grace period, and waits for LXC to clean
    /// up.
    async fn stop_container(&mut self, operation: Operation) -> Result<(), ResourceError> {
        let container = Arc::clone(&self.container);
        let limits = self.container.common.timeouts;
        // The container is expected to exit from here on.
        if let Some(watch) = self.watch.take() {
            watch.abort();
        }
        let began = Instant::now();
        let deadline = began + percent_of(limits.stop, INNER_TIMEOUT_PERCENT);
        let grace_period = percent_of(limits.stop, KILL_AFTER_PERCENT);
        let grace_period =
            container.spec.kill_after_ns.map_or(grace_period, |ns| grace_period.min(Duration::from_nanos(ns)));
        let stuck_error = |e: io::Error| {
            container.refused(operation, "lxc-start did not exit", &e, "check /proc/PID/stack for what is blocking it")
        };
        self.caller.kill_leftover().await.map_err(stuck_error)?;
        let mut shutdown_requested = false;
        loop {
            let state = match self.find(operation).await? {
                ContainerPresence::Absent => break,
                ContainerPresence::RunningContainer(running) | ContainerPresence::Previous(running)
                    if !shutdown_requested && running.is_monitored() =>
                {
                    shutdown_requested = true;
                    // LXC chooses the signal: `lxc.signal.halt`, or the one that the container's
                    // init handles.
                    let is_as_configured = running.place == container.spec.place;
                    let config = if is_as_configured { container.spec.config.as_deref() } else { None };
                    self.run_lxc_stop(tools::shut_down(&running.place, config), began + grace_period).await;
                    if timeout_at(began + grace_period, running.init.exited()).await.is_err() {
                        warn!(
                            resource = self.label,
                            timeout = ?grace_period,
                            "container did not shut down in time; killing it"
                        );
                    }
                    continue;
                }
                ContainerPresence::RunningContainer(running) | ContainerPresence::Previous(running) => {
                    self.kill(&running, deadline).await;
                    describe_processes(&[running.init.pid()])
                }
                ContainerPresence::Transitioning(state) => {
                    // Kill a container whose start was cancelled, instead of waiting for it.
                    if state == "STARTING" {
                        self.run_lxc_stop(tools::kill(&container.spec.place), deadline).await;
                    }
                    format!("the container (LXC state {state})")
                }
            };
            if Instant::now() > deadline {
                let remedy = "check the container's hooks (`lxc.hook.post-stop`) and `dmesg`; the usual cause is an \
                    unresponsive device or network filesystem";
                return Err(container.failed(operation, format!("{state} did not terminate"), remedy));
            }
            sleep(POLL_INTERVAL).await;
        }
        container.forget().map_err(|e| {
            container.refused(operation, "cannot remove the container's state file", &e, "check the run directory")
        })
    }

    /// Kills the container through LXC, which also thaws a frozen one, and with SIGKILL, which also
    /// works without the monitor.
    async fn kill(&self, running: &RunningContainer, deadline: Instant) {
        if running.is_monitored() {
            self.run_lxc_stop(tools::kill(&running.place), deadline).await;
        }
        // The process may have exited just now.
        drop(running.init.signal(Signal::KILL));
        drop(timeout(POLL_INTERVAL, running.init.exited()).await);
    }

    /// Runs `lxc-stop`, and only logs a failure. Callers check the effect on the container's
    /// processes.
    async fn run_lxc_stop(&self, argv: Vec<String>, limit: Instant) {
        let command = argv.join(" ");
        let refused = match timeout_at(limit, self.caller.call(argv, Vec::new())).await {
            // Exit code 2 means that the container is no longer running.
            Ok(Ok(outcome)) if matches!(outcome.ended, ExitReason::Code(0 | 2)) => return,
            Ok(Ok(outcome)) => outcome.describe(),
            Ok(Err(e)) => e.to_string(),
            Err(_) => "no response".to_owned(),
        };
        error!(resource = self.label, %command, error = refused, "LXC command failed");
    }
}

/// Reports an unexpected exit of the container. A reboot is not reported.
async fn watch(watched: Arc<Container>, notifier: Notifier) {
    while let Some(running) = watched.known() {
        if let Err(error) = running.init.exited().await {
            // The periodic monitor still detects an exit.
            error!(resource = watched.common.name(), %error, "cannot watch the container");
            return;
        }
        let status = match running.init.zombie_status() {
            // The kernel terminates init with SIGHUP when a container requests a reboot
            // (reboot(2)).
            Some(ended) if ended != ExitReason::Signal(libc::SIGHUP) => format!("init process {ended}"),
            _ => match wait_for_reboot(Arc::clone(&watched), &running).await {
                Some(next) => {
                    info!(resource = watched.common.name(), pid = next.init.pid(), "container rebooted");
                    continue;
                }
                None => "the container shut down".to_owned(),
            },
        };
        notifier.report(watched.common.event(HealthEvent::Died { status: status.clone(), release: false }));
        error!(resource = watched.common.name(), status, "container exited unexpectedly");
        return;
    }
}

/// Waits until the LXC monitor has started a new init process, or has exited too.
async fn wait_for_reboot(watched: Arc<Container>, running: &RunningContainer) -> Option<Arc<RunningContainer>> {
    let deadline = Instant::now() + watched.common.timeouts.start;
    let monitor = running.monitor.as_ref()?;
    while Instant::now() < deadline {
        let ended = monitor.has_exited();
        let this = Arc::clone(&watched);
        if let Ok(Ok(ContainerPresence::RunningContainer(next))) = blocking(move || this.find()).await {
            return Some(next);
        }
        if ended {
            return None;
        }
        drop(timeout(POLL_INTERVAL, monitor.exited()).await);
    }
    None
}

async fn is_installed() -> bool {
    blocking(tools::installed).await.unwrap_or(false)
}

/// Describes a running container from an earlier configuration.
fn describe_previous(running: &RunningContainer) -> String {
    format!("the previously configured container {} is still running", running.place.container)
}

impl Resource for Lxc {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.container.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Probe))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_container())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.stop_container(Operation::Stop))
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Monitor))
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        // The container itself is not checked, because it may be on a filesystem that only the
        // owner mounts.
        Work::pending(async {
            Ok(match is_installed().await {
                true => Readiness::Ready,
                false => Readiness::NotReady("LXC is not installed on this node".to_owned()),
            })
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.container.common.monitor_interval
    }
}

impl Capabilities for Lxc {
    fn isolation(&self) -> Option<Arc<dyn Isolate>> {
        Some(Arc::clone(&self.container) as Arc<dyn Isolate>)
    }
}
