//! The thread that keeps HAProxy running. It detects a death through [`Exits`] or a pidfd, restarts
//! HAProxy within a budget, and checks its health periodically.

use std::{
    collections::VecDeque,
    io,
    os::fd::AsFd as _,
    sync::{Arc, atomic::Ordering::SeqCst},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use tracing::{error, info, warn};

use super::{
    Setup,
    exit_watch::{ExitWatches, death, is_replaced},
    launch::{self, Running, bring_up, log_file, query_worker, truncate_log},
    loading::ResponseTimer,
    outdated,
    phase::{Phase, SupervisorState},
    readiness::query_readiness,
    reload, unit,
};
use crate::{HealthEvent, Notifier, ResourceEvent};
use baton_cluster::ids::Nanos;
use baton_config::{HaproxyFailurePolicy, ManagedBy};
use baton_host::clock;
use baton_host::process::{ExitReason, wait};
use baton_host::realtime;
use baton_kernel::{ExitMonitor, ExitWatch};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a failed start is retried. An instance that systemd manages is only searched
/// for, at the shorter interval.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the remaining processes of a dead HAProxy may take to exit, first on their own and then
/// after a signal.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long, and how often, to query for the next worker after one has exited. The wait is longer
/// after a reload, where the master may not have started that worker yet while clients queue on its
/// sockets. After a crash, the master usually exits too, which ends the wait.
const NEW_WORKER_TIMEOUT: Duration = Duration::from_millis(100);
const RELOADED_WORKER_TIMEOUT: Duration = Duration::from_secs(2);
const NEW_WORKER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// HAProxy's output file is truncated beyond this size.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// The handle of the supervisor thread. HAProxy keeps running when it is dropped.
#[derive(Debug)]
pub struct Supervisor {
    pub shared: Arc<SupervisorState>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    /// Starts the thread, which brings up HAProxy immediately.
    pub fn start(setup: Arc<Setup>, notifier: Notifier, exits: Option<Arc<ExitMonitor>>) -> io::Result<Self> {
        let shared = Arc::new(SupervisorState::new()?);
        let mut work = SupervisorLoop {
            setup,
            notifier,
            exits,
            shared: Arc::clone(&shared),
            restarts: VecDeque::new(),
            outage: Outage::None,
            unhealthy: false,
            unit: None,
            warning: None,
        };
        let thread = std::thread::Builder::new().name("haproxy".into()).spawn(move || {
            if work.setup.realtime {
                realtime::prioritize(realtime::WORKER_PRIORITY);
            }
            work.run();
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.shared.shutdown.store(true, SeqCst);
        self.shared.wake();
        if let Some(thread) = self.thread.take() {
            // An error means that the thread panicked, which has already been printed.
            drop(thread.join());
        }
    }
}

/// Whether HAProxy has died and not been up since, and what was reported about that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    None,
    /// The group stays on this node, unless the next attempt to bring HAProxy up fails.
    RestartingInPlace,
    /// The owner was told to release the group. The attempts to bring HAProxy up continue.
    GroupReleased,
}

/// A failed attempt to bring HAProxy up.
struct StartFailure {
    reason: String,
    retry_after: Duration,
}

struct SupervisorLoop {
    setup: Arc<Setup>,
    notifier: Notifier,
    exits: Option<Arc<ExitMonitor>>,
    shared: Arc<SupervisorState>,
    /// The times of the restarts within the restart window.
    restarts: VecDeque<Nanos>,
    outage: Outage,
    unhealthy: bool,
    /// The systemd unit that ran the last HAProxy, and that should restart it.
    unit: Option<String>,
    /// The last warning that was reported.
    warning: Option<String>,
}

impl SupervisorLoop {
    fn run(&mut self) {
        if let ManagedBy::Systemd(name) = &self.setup.spec.managed {
            unit::start_if_failed(name);
        }
        let mut is_requested_restart = false;
        while !self.is_shutting_down() {
            match self.bring_up(is_requested_restart) {
                Ok(running) => {
                    self.handle_start(&running);
                    self.watch();
                    let to_restart = self.shared.take_restart();
                    is_requested_restart = to_restart.is_some();
                    if let Some(running) = to_restart {
                        self.stop_for_restart(&running);
                    }
                }
                Err(StartFailure { reason, retry_after }) => {
                    self.set_down(reason.clone());
                    if is_requested_restart || self.outage == Outage::RestartingInPlace {
                        // The restart in place has failed, so the group must be released after all.
                        self.outage = Outage::GroupReleased;
                        self.report(HealthEvent::Died { status: reason, release: true });
                    }
                    is_requested_restart = false;
                    self.pause(retry_after);
                }
            }
        }
    }

    fn handle_start(&mut self, running: &Arc<Running>) {
        self.unit.clone_from(&running.unit);
        self.shared.set(Phase::Up(Arc::clone(running)));
        if self.outage != Outage::None {
            self.outage = Outage::None;
            self.report(HealthEvent::Restarted);
        }
        self.load_updated_libraries(running);
    }

    /// Stops HAProxy for a restart that an operator requested. If it has a systemd unit, that unit
    /// is restarted.
    fn stop_for_restart(&mut self, running: &Running) {
        self.unit.clone_from(&running.unit);
        if let Some(name) = &running.unit {
            return unit::restart(name);
        }
        for process in [&running.master, &running.worker] {
            // The process may have just exited.
            drop(process.signal(Signal::TERM));
            process.terminate(TERMINATE_TIMEOUT);
        }
    }

    /// Reloads an HAProxy that Baton started if its executable or libraries were updated, unless
    /// that would also load a changed file.
    fn load_updated_libraries(&self, running: &Running) {
        let due = running.unit.is_none() && running.master.uses_deleted_code();
        if due && outdated::changed_file(&self.setup, running).is_none() {
            info!(resource = self.setup.name, "reloading HAProxy because its binary or a library was updated");
            match reload::soft_stop(&self.setup, running) {
                Ok(fresh) => self.shared.replace(running, fresh),
                Err(error) => warn!(resource = self.setup.name, error, "cannot reload HAProxy"),
            }
        }
    }

    /// Brings up HAProxy if the restart budget allows it.
    fn bring_up(&mut self, is_requested_restart: bool) -> Result<Arc<Running>, StartFailure> {
        let has_died = self.outage != Outage::None;
        let by_systemd = matches!(self.setup.spec.managed, ManagedBy::Systemd(_));
        if has_died && !by_systemd && self.unit.is_none() {
            if let Some(left) = self.budget_spent() {
                let reason = format!(
                    "HAProxy exited and has already been restarted {} times within {}; see {}",
                    self.restarts.len(),
                    baton_config::duration::show(self.setup.spec.restart_window),
                    log_file(&self.setup).display()
                );
                return Err(StartFailure { reason, retry_after: left });
            }
            self.restarts.push_back(clock::now());
        }
        // systemd needs a moment to restart a unit.
        let mut awaits_unit = false;
        if has_died || is_requested_restart {
            awaits_unit = self.unit.is_some() || by_systemd;
            self.unit = None;
        }
        let timeout = if awaits_unit { launch::START_TIMEOUT } else { Duration::ZERO };
        let deadline = Instant::now() + timeout;
        loop {
            let overdue = Instant::now() >= deadline;
            match bring_up(&self.setup, overdue, &|| self.is_shutting_down()) {
                Ok(running) => return Ok(Arc::new(running)),
                Err(_) if !overdue && !self.is_shutting_down() => self.pause(DISCOVERY_INTERVAL),
                Err(reason) => {
                    let retry_after = if by_systemd { DISCOVERY_INTERVAL } else { RETRY_DELAY };
                    return Err(StartFailure { reason, retry_after });
                }
            }
        }
    }

    /// Returns the time until the next restart is allowed, or `None` if one is allowed now.
    fn budget_spent(&mut self) -> Option<Duration> {
        let now = clock::now();
        let window = self.setup.spec.restart_window;
        self.restarts.retain(|at| now.saturating_sub(*at) < window);
        let full = self.restarts.len() >= usize::try_from(self.setup.spec.restarts).unwrap_or(usize::MAX);
        if !full {
            return None;
        }
        // With a budget of zero, no restart will ever expire, and an operator has to intervene.
        let oldest = self.restarts.front().copied().unwrap_or(now);
        Some(Duration::from_nanos((oldest + window).saturating_sub(now)))
    }

    /// Supervises HAProxy until it dies, a restart is requested, or the thread must exit.
    fn watch(&mut self) {
        let mut due = Instant::now();
        let mut exit_watches = ExitWatches::default();
        let mut worker = None;
        while !self.is_shutting_down() {
            let Phase::Up(running) = self.shared.phase() else { return };
            // A reload ends the warning about a changed file immediately.
            if worker.replace(running.worker.pid()) != Some(running.worker.pid()) && self.warning.is_some() {
                due = Instant::now();
            }
            exit_watches.track(&self.setup, self.exits.as_deref(), &running);
            let mut fds = vec![self.shared.wake.as_fd(), running.master.as_fd(), running.worker.as_fd()];
            fds.extend(exit_watches.watches.iter().map(ExitWatch::as_fd));
            let ready = match wait(&fds, Some(due.saturating_duration_since(Instant::now()))) {
                Ok(ready) => ready,
                Err(error) => {
                    // Only the periodic checks remain.
                    error!(resource = self.setup.name, %error, "cannot watch the HAProxy processes");
                    std::thread::sleep(CHECK_INTERVAL);
                    vec![false; fds.len()]
                }
            };
            let is_woken = ready[0];
            let has_master_exited = ready[1];
            let has_worker_exited = ready[2];
            let has_exit_begun = ready[3..].contains(&true);
            if is_woken {
                self.clear_wakeups();
            }
            if has_exit_begun && let Some(death) = exit_watches.death(&running) {
                if self.has_handed_over(&running) {
                    continue;
                }
                return self.handle_death(&running, death);
            }
            if has_master_exited && self.has_handed_over(&running) {
                continue;
            }
            if has_master_exited || (has_worker_exited && !self.track_worker(&running)) {
                let death = death(&running.master, &running.worker, |_| false);
                return self.handle_death(&running, death.unwrap_or_else(|| "HAProxy is no longer serving".to_owned()));
            }
            if Instant::now() >= due {
                self.check_health(&running);
                due = Instant::now() + CHECK_INTERVAL;
            }
        }
    }

    /// Returns whether an exiting master has handed over to another HAProxy, which is then
    /// supervised instead. This never delays the detection of a crash.
    fn has_handed_over(&self, before: &Running) -> bool {
        matches!(before.master.pending_exit(), Some(ExitReason::Code(0) | ExitReason::Unknown))
            && self.adopt_successor(before)
    }

    fn adopt_successor(&self, before: &Running) -> bool {
        let Some(next) = launch::successor(&self.setup, before) else { return false };
        self.shared.replace(before, next);
        true
    }

    /// Switches to the current worker, which a reload may have replaced. Returns whether a worker
    /// is serving.
    fn track_worker(&self, before: &Running) -> bool {
        let mut timer = ResponseTimer::start(&before.master);
        loop {
            if let Ok((worker, release)) = query_worker(&before.client, &before.master) {
                if worker.pid() != before.worker.pid() {
                    info!(resource = self.setup.name, pid = worker.pid(), "new HAProxy worker started");
                    self.shared.replace(before, before.with_worker(&self.setup, worker, release));
                }
                return true;
            }
            if self.adopt_successor(before) {
                return true;
            }
            let limit = if is_replaced(before) { RELOADED_WORKER_TIMEOUT } else { NEW_WORKER_TIMEOUT };
            if before.master.has_exited() || timer.has_expired(&before.master, limit) || self.is_shutting_down() {
                return false;
            }
            std::thread::sleep(NEW_WORKER_POLL_INTERVAL);
        }
    }

    /// Reports a death immediately, and then makes sure that no process of the instance remains.
    fn handle_death(&mut self, running: &Running, status: String) {
        let is_own = self.setup.spec.managed == ManagedBy::Process && running.unit.is_none();
        let spent = self.budget_spent().is_some() && is_own;
        let release = self.setup.spec.on_failure == HaproxyFailurePolicy::Move || spent;
        self.set_down(status.clone());
        self.report(HealthEvent::Died { status: status.clone(), release });
        error!(resource = self.setup.name, status, release, "HAProxy exited unexpectedly");
        self.outage = if release { Outage::GroupReleased } else { Outage::RestartingInPlace };
        self.unhealthy = false;
        self.unit.clone_from(&running.unit);
        if is_own {
            for process in [&running.master, &running.worker] {
                process.terminate(TERMINATE_TIMEOUT);
            }
        }
    }

    fn check_health(&mut self, running: &Running) {
        truncate_log(&log_file(&self.setup), LOG_BYTES_MAX);
        let problems = match query_readiness(&running.client, self.setup.spec.backends_min) {
            Ok((info, problems)) => {
                if info.pid != running.worker.pid() {
                    self.track_worker(running);
                }
                problems
            }
            Err(error) => vec![format!("{error}; {}", error.remedy())],
        };
        let warning = self.current_warning(running);
        if self.warning != warning {
            self.warning.clone_from(&warning);
            self.report(HealthEvent::Warning(warning));
        }
        let is_unhealthy = !problems.is_empty();
        if self.unhealthy != is_unhealthy {
            self.unhealthy = is_unhealthy;
            self.report(if self.unhealthy {
                HealthEvent::Degraded(problems.join("; "))
            } else {
                HealthEvent::Recovered
            });
        }
    }

    fn current_warning(&self, running: &Running) -> Option<String> {
        let node = &self.setup.node;
        let group = &self.setup.group;
        let reload = format!("run `baton resource reload {group} haproxy`");
        if running.client.is_displaced() {
            return Some(format!(
                "the HAProxy stats socket {} on {node} was removed or replaced, for example by a failed reload; \
                 {reload}, and restart HAProxy if this warning remains",
                running.client.path().display()
            ));
        }
        let file = outdated::changed_file(&self.setup, running)?;
        Some(format!("{} on {node} has changed since HAProxy loaded it; {reload}", file.display()))
    }

    fn set_down(&self, reason: String) {
        self.shared.set(Phase::Down(reason));
    }

    fn report(&self, what: HealthEvent) {
        self.notifier.report(ResourceEvent {
            group: self.setup.group.clone(),
            resource: self.setup.name.clone(),
            kind: what,
        });
    }

    fn is_shutting_down(&self) -> bool {
        self.shared.shutdown.load(SeqCst)
    }

    /// Sleeps for `limit`, or until the thread is woken.
    fn pause(&self, limit: Duration) {
        match wait(&[self.shared.wake.as_fd()], Some(limit)) {
            Ok(_) => self.clear_wakeups(),
            Err(_) => std::thread::sleep(limit.min(CHECK_INTERVAL)),
        }
    }

    /// Consumes pending wakeups, if there are any.
    fn clear_wakeups(&self) {
        rustix::io::read(&self.shared.wake, &mut [0; 8]).ok();
    }
}
