//! `kind = "process"`: a foreground process that Baton supervises directly. It is tracked in a
//! cgroup, watched through a pidfd, and adopted after an agent restart.

pub mod config;

pub(crate) mod cgroup;
mod ready;
mod record;
mod scope;
#[cfg(test)]
mod tests;
mod unit;

use std::{
    io,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use rustix::process::Signal;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout, timeout_at},
};
use tracing::{error, info, warn};

use self::config::Ready;
pub(crate) use self::scope::describe_processes;
use self::{
    cgroup::Mounts,
    ready::NotifySocket,
    unit::{Phase, ProcessPresence, RunningProcess, SpawnError, Spawned, Unit},
};
use crate::{
    Capabilities, Context, Health, HealthEvent, Notifier, Operation, ReloadStep, Reloadable, Resource, ResourceError,
    ResourceInfo, Timeouts, Work, command_runner::CommandRunner,
};
use baton_host::{
    secrets,
    tasks::{self, spawn_blocking},
};

/// The share of an operation's timeout after which the resource gives up itself, so that it can
/// report what it was waiting for.
pub(crate) const INNER_TIMEOUT_PERCENT: u32 = 95;
/// The share of the stop timeout after which the remaining processes are killed, unless
/// `kill_after` is shorter.
pub(crate) const KILL_AFTER_PERCENT: u32 = 80;
/// How many times a start kills leftover processes before it fails.
const CLEANUP_ATTEMPTS_MAX: usize = 3;

/// A supervised process as a resource.
#[derive(Debug)]
pub struct Process {
    label: String,
    unit: Arc<Unit>,
    notifier: Notifier,
    caller: CommandRunner,
    watch: Option<Watch>,
}

/// The task that waits for the process to exit. Dropping it leaves the process running.
#[derive(Debug)]
struct Watch {
    running: Arc<RunningProcess>,
    task: JoinHandle<()>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) fn percent_of(limit: Duration, percent: u32) -> Duration {
    limit * percent / 100
}

/// Runs a closure on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)
}

impl Process {
    /// Creates the resource without starting anything. Dropping it leaves the process running.
    pub fn new(common: &ResourceInfo, spec: config::Process, notifier: &Notifier) -> Self {
        // If no cgroup hierarchy is found, the start reports it.
        Self::with(common, spec, notifier, Mounts::find().unwrap_or_default())
    }

    fn with(common: &ResourceInfo, spec: config::Process, notifier: &Notifier, mounts: Mounts) -> Self {
        let unit = Arc::new(Unit::new(common.clone(), spec, mounts));
        let caller = CommandRunner::new(common.file("ready.log"), common.file("ready"));
        Self { label: common.name(), unit, notifier: notifier.clone(), caller, watch: None }
    }

    /// Returns the PID of the main process, if it is known and running.
    pub fn pid(&self) -> Option<u32> {
        self.unit.known().filter(|r| !r.main.has_exited()).map(|r| r.main.pid())
    }

    fn inspect_error(&self, operation: Operation) -> impl Fn(io::Error) -> ResourceError + Send + 'static {
        let common = self.unit.common.clone();
        move |e| {
            let remedy = "check /proc and the cgroups, and that the run directory is writable";
            common.io_error(operation, "process", "cannot inspect or terminate the processes", &e, remedy)
        }
    }

    /// Starts watching for the exit of this process, unless it is already watched.
    fn watch(&mut self, running: &Arc<RunningProcess>) {
        if self.watch.as_ref().is_some_and(|w| Arc::ptr_eq(&w.running, running)) {
            return;
        }
        let unit = Arc::clone(&self.unit);
        let notifier = self.notifier.clone();
        let watched = Arc::clone(running);
        let task = tasks::spawn(async move {
            if let Err(error) = watched.main.exited().await {
                // The periodic monitor still detects an exit.
                error!(resource = unit.common.name(), %error, "cannot watch the process");
                return;
            }
            let status = format!("process {} {}", watched.main.pid(), watched.describe_exit());
            if watched.set_phase(Phase::Ended(status.clone())) == Phase::Started {
                notifier.report(unit.common.event(HealthEvent::Died { status: status.clone(), release: false }));
                error!(resource = unit.common.name(), status, "process exited unexpectedly");
            }
        });
        self.watch = Some(Watch { running: Arc::clone(running), task });
    }

    async fn check_health(&mut self, operation: Operation) -> Result<Health, ResourceError> {
        let inspect_error = self.inspect_error(operation);
        let unit = Arc::clone(&self.unit);
        let ended = self.unit.known().and_then(|running| match running.phase() {
            Phase::Ended(status) => Some(status),
            Phase::Starting | Phase::Started | Phase::Stopping => None,
        });
        let found = blocking(move || {
            unit.output.rotate_if_full();
            unit.find()
        });
        Ok(match found.await.and_then(|found| found).map_err(inspect_error)? {
            ProcessPresence::RunningProcess(running, ready) => {
                self.watch(&running);
                if ready { Health::Running } else { Health::Failed("the process is not ready yet".to_owned()) }
            }
            ProcessPresence::Leftovers(leftovers) => Health::Failed(leftovers),
            // A monitor expects the process to run, so it reports the reason for the last exit.
            ProcessPresence::Absent => match ended {
                Some(status) if operation == Operation::Monitor => Health::Failed(self.with_output(&status)),
                _ => Health::Stopped,
            },
        })
    }

    /// Appends the last lines of output to a status, with secrets redacted.
    fn with_output(&self, status: &str) -> String {
        let from = self.watch.as_ref().map_or(0, |w| w.running.output_from);
        match self.unit.output.tail(from) {
            Some(lines) => {
                let lines = secrets::redact_values(&secrets::find_in_command(&self.unit.spec.command), &lines);
                format!("{status}, output {}", secrets::quote_output(&lines))
            }
            None => status.to_owned(),
        }
    }

    async fn start_process(&mut self) -> Result<(), ResourceError> {
        let limit = percent_of(self.unit.common.timeouts.start, INNER_TIMEOUT_PERCENT);
        let deadline = Instant::now() + limit;
        let stops = self.unit.stops.load(SeqCst);
        let (running, ready, notified) = self.spawn_or_adopt(stops).await?;
        self.watch(&running);
        if !ready {
            self.wait_ready(&running, notified, deadline).await?;
            let unit = Arc::clone(&self.unit);
            let known = Arc::clone(&running);
            let remembered = blocking(move || unit.record_ready(&known)).await.and_then(|done| done);
            remembered.map_err(self.inspect_error(Operation::Start))?;
        }
        match running.set_phase(Phase::Started) {
            Phase::Ended(status) => Err(self.died_early(&status)),
            Phase::Starting | Phase::Started | Phase::Stopping => Ok(()),
        }
    }

    /// Spawns or adopts the process, after killing any leftovers.
    async fn spawn_or_adopt(&mut self, stops: u64) -> Result<Spawned, ResourceError> {
        let mut remains = String::new();
        for _ in 0..CLEANUP_ATTEMPTS_MAX {
            let unit = Arc::clone(&self.unit);
            let begun =
                blocking(move || unit.spawn_or_adopt(stops)).await.map_err(self.inspect_error(Operation::Start))?;
            match begun {
                Ok(begun) => return Ok(begun),
                Err(SpawnError::Leftovers(leftovers)) => {
                    warn!(resource = self.label, reason = leftovers, "terminating leftover processes before starting");
                    remains = leftovers;
                    self.stop_process(Operation::Start).await?;
                }
                Err(SpawnError::Cancelled) => {
                    let common = &self.unit.common;
                    return Err(common.failed(Operation::Start, "process", "stopped while starting", "start it again"));
                }
                Err(SpawnError::Failed(object, e)) => {
                    let remedy = "check `command`, `user`, `directory`, `log`, `memory` and `pids` in the \
                        configuration (see docs/reference/resources/process.md)";
                    return Err(self.unit.common.io_error(
                        Operation::Start,
                        object,
                        "cannot start the process",
                        &e,
                        remedy,
                    ));
                }
            }
        }
        let remedy = "find out what else starts it";
        Err(self.unit.common.failed(
            Operation::Start,
            "process",
            format!("the process keeps reappearing ({remains})"),
            remedy,
        ))
    }

    async fn wait_ready(
        &self,
        running: &Arc<RunningProcess>,
        notified: Option<(NotifySocket, Option<u32>)>,
        deadline: Instant,
    ) -> Result<(), ResourceError> {
        let unit = &self.unit;
        let mut reason = String::new();
        let ready = async {
            match (&unit.spec.ready, notified) {
                (None, _) => Ok(()),
                (Some(Ready::Tcp(address)), _) => {
                    ready::wait_for_port(address, &mut reason).await;
                    Ok(())
                }
                (Some(Ready::Command(argv)), _) => {
                    ready::wait_for_command(&self.caller, argv, &unit.environment(None), &mut reason).await;
                    Ok(())
                }
                (Some(Ready::Notify), Some((socket, user))) => {
                    reason = "no READY=1 received on NOTIFY_SOCKET".to_owned();
                    socket.ready(user).await
                }
                // The process became ready under a previous agent, as `find` has verified.
                (Some(Ready::Notify), None) => Ok(()),
            }
        };
        let outcome = tokio::select! {
            biased;
            _ = running.main.exited() => None,
            ready = timeout_at(deadline, ready) => Some(ready),
        };
        match outcome {
            Some(Ok(Ok(()))) => Ok(()),
            Some(Ok(Err(e))) => Err(self.inspect_error(Operation::Start)(e)),
            Some(Err(_)) => {
                let object = format!("process {}", running.main.pid());
                let remedy = format!(
                    "see its output in {}, or increase `start_timeout` if it starts slowly",
                    unit.output.path().display()
                );
                Err(unit.common.failed(
                    Operation::Start,
                    object,
                    self.with_output(&format!("not ready in time ({reason})")),
                    remedy,
                ))
            }
            None => Err(self.died_early(&self.exit_status(running).await)),
        }
    }

    /// Returns the exit status, after waiting briefly for the watch task to record it.
    async fn exit_status(&self, running: &Arc<RunningProcess>) -> String {
        for _ in 0..100 {
            if let Phase::Ended(status) = running.phase() {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        "exited".to_owned()
    }

    fn died_early(&self, status: &str) -> ResourceError {
        let remedy = format!(
            "see its output in {}, and make sure that it stays in the foreground",
            self.unit.output.path().display()
        );
        let program = self.unit.spec.command.first().map_or("", String::as_str);
        self.unit.common.failed(
            Operation::Start,
            program,
            format!("terminated before it was ready ({})", self.with_output(status)),
            remedy,
        )
    }

    /// Sends the stop signal, kills the remaining processes, and removes the state file.
    async fn stop_process(&mut self, operation: Operation) -> Result<(), ResourceError> {
        let began = Instant::now();
        let unit = &self.unit;
        let limit = percent_of(unit.common.timeouts.stop, INNER_TIMEOUT_PERCENT);
        let grace_period = percent_of(unit.common.timeouts.stop, KILL_AFTER_PERCENT);
        let grace_period =
            unit.spec.kill_after_ns.map_or(grace_period, |ns| grace_period.min(Duration::from_nanos(ns)));
        // A readiness command may still be connected to the process.
        self.caller.kill_leftover().await.map_err(self.inspect_error(operation))?;
        let searched = Arc::clone(unit);
        let running = blocking(move || searched.process_to_stop())
            .await
            .and_then(|r| r)
            .map_err(self.inspect_error(operation))?;
        if let Some(running) = running {
            running.set_phase(Phase::Stopping);
            let signal = Signal::from_named_raw(unit.spec.stop_signal).unwrap_or(Signal::TERM);
            if let Err(error) = running.main.signal(signal) {
                warn!(resource = self.label, %error, "cannot send the stop signal");
            }
            match timeout(grace_period, running.main.exited()).await {
                Ok(_) => info!(resource = self.label, status = running.describe_exit(), "process stopped"),
                Err(_) => {
                    warn!(resource = self.label, timeout = ?grace_period, "process did not stop in time; killing it")
                }
            }
        }
        let unit = Arc::clone(&self.unit);
        let time_left = limit.saturating_sub(began.elapsed());
        let cleared = blocking(move || unit.kill_and_forget(time_left)).await.and_then(|cleared| cleared);
        cleared.map_err(|e| {
            let remedy =
                "check /proc/PID/stack and `dmesg`; the usual cause is an unresponsive device or network filesystem";
            self.unit.common.io_error(operation, "process", "some processes are still running", &e, remedy)
        })?;
        self.watch = None;
        Ok(())
    }
}

impl Resource for Process {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.unit.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Probe))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_process())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        // This prevents a cancelled start, whose blocking step is still queued, from spawning the
        // process.
        self.unit.stops.fetch_add(1, SeqCst);
        Work::pending(self.stop_process(Operation::Stop))
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Monitor))
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.unit.common.monitor_interval
    }
}

impl Capabilities for Process {
    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        Some(self)
    }
}

impl Reloadable for Process {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        let Some(signal) = self.unit.spec.reload_signal.and_then(Signal::from_named_raw) else {
            return Work::Done(Err(ResourceError::no_reload(&self.label, "`reload_signal` is not set")));
        };
        let sent = match self.unit.known().filter(|running| !running.main.has_exited()) {
            Some(running) if step == ReloadStep::Apply => running.main.signal(signal),
            Some(_) => Ok(()),
            None => Err(rustix::io::Errno::SRCH.into()),
        };
        let leftovers = "cannot send the reload signal";
        let remedy = "see `baton group show`";
        Work::Done(sent.map_err(|e| self.unit.common.io_error(Operation::Reload, "process", leftovers, &e, remedy)))
    }
}
