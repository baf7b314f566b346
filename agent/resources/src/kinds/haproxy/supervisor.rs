//! The thread that keeps HAProxy running. It detects an exit through [`ExitMonitor`] or a pidfd, tells a
//! restart from a stop and a crash, and starts HAProxy again within a budget.

use std::{
    cell::LazyCell,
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
    exit_watch::{Cause, Death, ExitWatches, death, is_replaced},
    launch::{self, Running, log_file, query_worker},
    loading::ResponseTimer,
    phase::{Phase, SharedState},
    unit::{self, Intent},
};
use crate::HealthEvent;
use baton_config::{HaproxyFailurePolicy, ManagedBy};
use baton_host::{
    clock,
    process::{ExitReason, wait},
    realtime, workers,
};
use baton_kernel::{ExitMonitor, ExitWatch};
use baton_types::ids::Nanos;

/// The delay before a failed start is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often to look for an HAProxy that someone else has started.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(100);
/// How long systemd may take to start the process of a unit again.
const UNIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A process that has neither failed nor responded after this long is loading a large configuration.
const SLOW_START: Duration = Duration::from_millis(500);
/// How long the remaining processes of a dead HAProxy may take to exit, first on their own and then
/// after a signal.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long, and how often, to query for the next worker after one has exited. The wait is longer
/// after a reload, where the master may not have started that worker yet while clients queue on its
/// sockets. After a crash, the master usually exits too, which ends the wait.
const NEW_WORKER_TIMEOUT: Duration = Duration::from_millis(100);
const RELOADED_WORKER_TIMEOUT: Duration = Duration::from_secs(2);
const NEW_WORKER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts the thread, which brings up HAProxy immediately.
pub fn spawn(
    setup: &Arc<Setup>,
    shared: &Arc<SharedState>,
    exits: Option<Arc<ExitMonitor>>,
) -> io::Result<JoinHandle<()>> {
    let mut supervisor = Supervisor {
        setup: Arc::clone(setup),
        exits,
        shared: Arc::clone(shared),
        restarts: VecDeque::new(),
        outage: Outage::None,
        previous: None,
    };
    workers::HAPROXY.spawn_once(move || {
        if supervisor.setup.realtime {
            realtime::prioritize(realtime::WORKER_PRIORITY);
        }
        supervisor.run();
    })
}

/// Whether HAProxy has exited and not been up since, and what was reported about that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    None,
    /// It has crashed. Groups with `on_failure = "restart"` stay, unless the next attempt fails.
    RestartingInPlace,
    /// Only its return remains to be reported.
    Reported,
}

/// A failed attempt to bring HAProxy up.
struct StartFailure {
    reason: String,
    retry_after: Duration,
}

struct Supervisor {
    setup: Arc<Setup>,
    exits: Option<Arc<ExitMonitor>>,
    shared: Arc<SharedState>,
    /// The times of the restarts within the restart window.
    restarts: VecDeque<Nanos>,
    outage: Outage,
    /// The HAProxy that has just ended. If it had a systemd unit, that unit should restart it.
    previous: Option<Arc<Running>>,
}

impl Supervisor {
    fn run(&mut self) {
        if let ManagedBy::Systemd(name) = &self.setup.spec.managed {
            unit::start_if_failed(name);
        }
        while !self.shared.is_dismissed() {
            match self.bring_up() {
                Ok(running) => {
                    self.handle_start(&Arc::new(running));
                    self.watch();
                    if let Some(running) = self.shared.take_restart() {
                        self.stop_for_restart(&running);
                    }
                }
                Err(StartFailure { reason, retry_after }) => {
                    self.handle_failed_start(reason);
                    self.await_other_start(retry_after);
                }
            }
        }
    }

    fn handle_start(&mut self, running: &Arc<Running>) {
        self.shared.announce(Phase::Up(Arc::clone(running)));
        if self.outage != Outage::None {
            self.outage = Outage::None;
            self.shared.users.report(&HealthEvent::Restarted);
        }
    }

    fn handle_failed_start(&mut self, reason: String) {
        if self.outage == Outage::RestartingInPlace {
            self.outage = Outage::Reported;
            self.shared.set(Phase::Down(reason.clone()));
            for user in self.shared.users.all() {
                if user.setup.spec.on_failure == HaproxyFailurePolicy::Restart {
                    user.report(HealthEvent::Died { status: reason.clone(), release: true });
                }
            }
        }
        self.shared.announce(Phase::Down(reason));
    }

    /// Waits before the next attempt, but not if someone else starts HAProxy meanwhile.
    fn await_other_start(&self, limit: Duration) {
        let client = launch::read(&self.setup).ok().map(|(_, client)| client);
        let find = || {
            let of_unit = self.configured_unit().and_then(|name| unit::main_process(name).ok());
            of_unit.or_else(|| launch::discover(&self.setup, client.as_ref()?))
        };
        let failed_at = Instant::now();
        while !self.shared.supervisor.pause(DISCOVERY_INTERVAL) && failed_at.elapsed() < limit {
            // A much older process is the one that the last attempt could not use.
            if find().is_some_and(|master| master.age() < failed_at.elapsed() + SLOW_START) {
                return;
            }
        }
    }

    fn configured_unit(&self) -> Option<&str> {
        match &self.setup.spec.managed {
            ManagedBy::Systemd(name) => Some(name),
            ManagedBy::Process => None,
        }
    }

    fn unit_of<'a>(&'a self, running: &'a Running) -> Option<&'a str> {
        running.unit.as_deref().or(self.configured_unit())
    }

    /// Stops HAProxy for a restart that an operator requested. If it has a systemd unit, that unit
    /// is restarted.
    fn stop_for_restart(&mut self, running: &Arc<Running>) {
        self.previous = Some(Arc::clone(running));
        if let Some(name) = &running.unit {
            return unit::restart(name);
        }
        for process in [&running.master, &running.worker] {
            // The process may have just exited.
            drop(process.signal(Signal::TERM));
            process.terminate(TERMINATE_TIMEOUT);
        }
    }

    /// Adopts a running HAProxy, or starts one if the restart budget allows it.
    fn bring_up(&mut self) -> Result<Running, StartFailure> {
        if let Some(running) = self.previous.take().and_then(|previous| self.await_unit(&previous)) {
            return Ok(running);
        }
        if self.outage != Outage::None && self.configured_unit().is_none() {
            if let Ok(running) = self.launch(false) {
                return Ok(running);
            }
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
        self.launch(!self.shared.is_dismissed()).map_err(|reason| StartFailure { reason, retry_after: RETRY_DELAY })
    }

    /// Gives systemd the time to restart the unit of an HAProxy that has ended.
    fn await_unit(&self, previous: &Running) -> Option<Running> {
        let name = self.unit_of(previous)?;
        let mut deadline = Instant::now() + UNIT_TIMEOUT;
        while Instant::now() < deadline && !self.shared.is_dismissed() {
            if let Ok(running) = self.launch(false) {
                return Some(running);
            }
            if matches!(self.shared.phase(), Phase::Starting) {
                if unit::intent(name, &previous.master) == Intent::Restart {
                    deadline = Instant::now() + UNIT_TIMEOUT;
                } else {
                    self.shared
                        .announce(Phase::Down(format!("{name} did not start again; see `journalctl -u {name}`")));
                }
            }
            self.shared.supervisor.pause(DISCOVERY_INTERVAL);
        }
        None
    }

    fn launch(&self, may_start: bool) -> Result<Running, String> {
        let began = Instant::now();
        launch::bring_up(&self.setup, may_start, &|| {
            if began.elapsed() >= SLOW_START {
                self.shared.announce(Phase::Starting);
            }
            !self.shared.is_dismissed()
        })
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
        let mut exit_watches = ExitWatches::default();
        while !self.shared.is_dismissed() {
            let Phase::Up(running) = self.shared.phase() else { return };
            exit_watches.track(&self.setup, self.exits.as_deref(), &running);
            let mut fds = vec![self.shared.supervisor.as_fd(), running.master.as_fd(), running.worker.as_fd()];
            fds.extend(exit_watches.watches.iter().map(ExitWatch::as_fd));
            let ready = match workers::wait(None, |limit| wait(&fds, limit)) {
                Ok(ready) => ready,
                Err(error) => {
                    error!(resource = self.setup.name, %error, "cannot watch the HAProxy processes");
                    self.shared.supervisor.pause(RETRY_DELAY);
                    vec![false, running.master.has_exited(), running.worker.has_exited()]
                }
            };
            let is_woken = ready[0];
            let has_master_exited = ready[1];
            let has_worker_exited = ready[2];
            let has_exit_begun = ready[3..].contains(&true);
            if is_woken {
                self.shared.supervisor.take();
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
                let unknown = Death { status: "HAProxy is no longer serving".to_owned(), cause: Cause::Unknown };
                return self.handle_death(&running, death.unwrap_or(unknown));
            }
            let has_other_worker = self.shared.has_other_worker.swap(false, SeqCst);
            if has_other_worker && !has_worker_exited {
                self.track_worker(&running);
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
        // The crash is over, so a failover would only break the new connections.
        if before.master.pending_exit() == Some(ExitReason::Unknown)
            && next.unit.as_ref().is_some_and(|name| unit::intent(name, &before.master) == Intent::Recovery)
        {
            self.shared.changes.keep_for_next_worker.store(true, SeqCst);
            error!(resource = self.setup.name, status = "systemd has restarted it", "HAProxy exited unexpectedly");
        }
        self.shared.replace(before, next);
        true
    }

    /// Switches to the current worker, which a reload may have replaced. Returns whether a worker
    /// is serving.
    fn track_worker(&self, before: &Running) -> bool {
        let mut timer = ResponseTimer::start(&before.master);
        // This reads the files, for which a crash must not wait.
        let moved = LazyCell::new(|| before.with_moved_socket(&self.setup));
        loop {
            if self.follow_worker(before) {
                return true;
            }
            if is_replaced(before) && moved.as_ref().is_some_and(|moved| self.follow_worker(moved)) {
                return true;
            }
            if self.adopt_successor(before) {
                return true;
            }
            let limit = if is_replaced(before) { RELOADED_WORKER_TIMEOUT } else { NEW_WORKER_TIMEOUT };
            if before.master.has_exited() || timer.has_expired(&before.master, limit) || self.shared.is_dismissed() {
                return false;
            }
            std::thread::sleep(NEW_WORKER_POLL_INTERVAL);
        }
    }

    /// Records the worker that responds on the stats socket. Returns whether there is one.
    fn follow_worker(&self, before: &Running) -> bool {
        let Ok((worker, release)) = query_worker(&before.client, &before.master) else { return false };
        if worker.pid() != before.worker.pid() || release != before.release {
            info!(resource = self.setup.name, pid = worker.pid(), "new HAProxy worker started");
            self.shared.replace(before, before.with_worker(&self.setup, worker, release));
        }
        true
    }

    /// Reports an exit immediately, and then makes sure that no process of the instance remains.
    fn handle_death(&mut self, running: &Arc<Running>, Death { status, cause }: Death) {
        let is_own = self.unit_of(running).is_none();
        let is_final = is_own && self.budget_spent().is_some();
        let phase = if is_final { Phase::Down } else { Phase::Exited };
        self.outage = Outage::Reported;
        self.previous = Some(Arc::clone(running));
        // A crash is on the failover path, and does not wait for systemd.
        let intent = match self.unit_of(running) {
            Some(name) if cause != Cause::Crash => unit::intent(name, &running.master),
            _ => Intent::Unknown,
        };
        if intent == Intent::Restart {
            self.shared.announce(Phase::Starting);
            info!(resource = self.setup.name, "HAProxy is being restarted");
        } else if cause == Cause::Request || intent == Intent::Stop {
            self.shared.announce(phase("HAProxy was stopped".to_owned()));
            warn!(resource = self.setup.name, status, "HAProxy was stopped");
        } else {
            self.shared.changes.keep_for_next_worker.store(true, SeqCst);
            self.shared.set(phase(status.clone()));
            for user in self.shared.users.all() {
                let release = is_final || user.setup.spec.on_failure == HaproxyFailurePolicy::Move;
                user.report(HealthEvent::Died { status: status.clone(), release });
                if !release {
                    self.outage = Outage::RestartingInPlace;
                }
            }
            error!(resource = self.setup.name, status, "HAProxy exited unexpectedly");
        }
        if is_own {
            for process in [&running.master, &running.worker] {
                process.terminate(TERMINATE_TIMEOUT);
            }
        }
    }
}
