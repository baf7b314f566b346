//! The thread that keeps a HAProxy up: notices its death as it begins ([`Exits`]) or by pidfd, starts it again within a budget, and
//! looks at it regularly.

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
    death::{Early, death, is_replaced},
    launch::{self, Running, ask_worker, bound_log, bring_up, log_file},
    look::look,
    outdated,
    phase::{Phase, Shared},
    reload, unit,
};
use crate::{Notifier, ResourceEvent, What};
use baton_cluster::ids::Nanos;
use baton_config::{Managed, OnFailure};
use baton_host::clock;
use baton_host::process::{Ended, wait};
use baton_host::realtime;
use baton_kernel::{Exits, Watch};

/// How often it is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// After how long a HAProxy that did not come up is tried again. One of systemd's is only looked for.
const TRY_AGAIN: Duration = Duration::from_secs(5);
const FIND_AGAIN: Duration = Duration::from_millis(100);
/// How long the rest of a HAProxy that has died may take to end by itself, and then by a signal.
const REST_LIMIT: Duration = Duration::from_secs(2);
/// How long, and how often, a master whose worker has ended is asked for the next one: longer after a reload, where it may have to start
/// that yet and clients wait at its sockets. One whose worker has died ends by itself, as a rule, and is asked no more.
const FOLLOW_LIMIT: Duration = Duration::from_millis(100);
const SUCCESSOR_LIMIT: Duration = Duration::from_secs(2);
const FOLLOW_AGAIN: Duration = Duration::from_millis(5);
/// HAProxy's output is emptied beyond this.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// The handle of the thread. HAProxy lives on when it is dropped.
#[derive(Debug)]
pub struct Supervisor {
    /// What it shares.
    pub shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    /// Starts the thread, which brings HAProxy up at once.
    ///
    /// # Errors
    /// The kernel's.
    pub fn start(setup: Arc<Setup>, notifier: Notifier, exits: Option<Arc<Exits>>) -> io::Result<Self> {
        let shared = Arc::new(Shared::new()?);
        let mut work = Loop {
            setup,
            notifier,
            exits,
            shared: Arc::clone(&shared),
            restarts: VecDeque::new(),
            died: false,
            released: false,
            ill: false,
            unit: None,
            warning: None,
        };
        let thread = std::thread::Builder::new().name("haproxy".into()).spawn(move || {
            if work.setup.realtime
                && let Err(error) = realtime::become_fifo(realtime::WORKER_PRIORITY)
            {
                warn!(%error, "HAProxy supervisor is running without real-time priority");
            }
            work.run();
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.shared.end.store(true, SeqCst);
        self.shared.wake();
        if let Some(thread) = self.thread.take() {
            // An error is a panic of the thread, which was printed already.
            drop(thread.join());
        }
    }
}

struct Loop {
    setup: Arc<Setup>,
    notifier: Notifier,
    exits: Option<Arc<Exits>>,
    shared: Arc<Shared>,
    /// When it was started again, within the window.
    restarts: VecDeque<Nanos>,
    /// It has died, and was not up since.
    died: bool,
    /// Its last death was reported as one to give the group up for.
    released: bool,
    ill: bool,
    /// The systemd unit that ran the last HAProxy, and that should restart it.
    unit: Option<String>,
    /// The last warning that was reported.
    warning: Option<String>,
}

impl Loop {
    fn run(&mut self) {
        if let Managed::Systemd(name) = &self.setup.spec.managed {
            unit::start_if_failed(name);
        }
        let mut restarted = false;
        while !self.ending() {
            let pause = match self.bring_up(restarted) {
                Ok(running) => {
                    self.unit.clone_from(&running.unit);
                    self.shared.set(Phase::Up(Arc::clone(&running)));
                    if std::mem::take(&mut self.died) {
                        self.tell(What::Restarted);
                    }
                    self.load_updated_libraries(&running);
                    self.watch();
                    restarted = self.shared.take_restart().map(|running| self.stop_for_restart(&running)).is_some();
                    continue;
                }
                Err((reason, pause)) => {
                    self.down(reason.clone());
                    if std::mem::take(&mut restarted) {
                        (self.died, self.released) = (true, false);
                    }
                    if self.died && !std::mem::replace(&mut self.released, true) {
                        // It was to be restarted in place, and cannot be.
                        self.tell(What::Died { status: reason, release: true });
                    }
                    pause
                }
            };
            self.pause(pause);
        }
    }

    /// Ends HAProxy for an operator's restart. Its unit, if it has one, starts it again.
    fn stop_for_restart(&mut self, running: &Running) {
        self.unit.clone_from(&running.unit);
        if let Some(name) = &running.unit {
            return unit::restart(name);
        }
        for process in [&running.master, &running.worker] {
            // It may have ended just now.
            drop(process.signal(Signal::TERM));
            process.end(REST_LIMIT);
        }
    }

    /// Reloads a HAProxy of Baton's own whose program or libraries were updated, unless that would also load a changed file.
    fn load_updated_libraries(&self, running: &Running) {
        let due = running.unit.is_none() && outdated::uses_deleted_code(&running.master);
        if due && outdated::changed_file(&self.setup, running).is_none() {
            info!(resource = self.setup.name, "reloading HAProxy because its binary or a library was updated");
            match reload::soft_stop(&self.setup, running) {
                Ok(fresh) => self.shared.replace(running, fresh),
                Err(error) => warn!(resource = self.setup.name, error, "cannot reload HAProxy"),
            }
        }
    }

    /// Brings it up if the budget allows; else why not, and when to try again.
    fn bring_up(&mut self, restarted: bool) -> Result<Arc<Running>, (String, Duration)> {
        let by_systemd = matches!(self.setup.spec.managed, Managed::Systemd(_));
        if self.died && !by_systemd && self.unit.is_none() {
            if let Some(left) = self.budget_spent() {
                let reason = format!(
                    "HAProxy exited and has already been restarted {} times within {}; see {}",
                    self.restarts.len(),
                    baton_config::duration::show(self.setup.spec.restart_window),
                    log_file(&self.setup).display()
                );
                return Err((reason, left));
            }
            self.restarts.push_back(clock::now());
        }
        // A unit takes a moment until it runs again.
        let awaits_unit = (self.died || restarted) && (self.unit.take().is_some() || by_systemd);
        let patience = if awaits_unit { launch::START_LIMIT } else { Duration::ZERO };
        let deadline = Instant::now() + patience;
        loop {
            let overdue = Instant::now() >= deadline;
            match bring_up(&self.setup, overdue, &|| self.ending()) {
                Ok(running) => return Ok(Arc::new(running)),
                Err(_) if !overdue && !self.ending() => self.pause(FIND_AGAIN),
                Err(reason) => return Err((reason, if by_systemd { FIND_AGAIN } else { TRY_AGAIN })),
            }
        }
    }

    /// Until when no restart is left; `None` when one is.
    fn budget_spent(&mut self) -> Option<Duration> {
        let (now, window) = (clock::now(), self.setup.spec.restart_window);
        self.restarts.retain(|at| now.saturating_sub(*at) < window);
        let full = self.restarts.len() >= usize::try_from(self.setup.spec.restarts).unwrap_or(usize::MAX);
        // With no restarts at all there is none to wait for: the operator's turn.
        let oldest = self.restarts.front().copied().unwrap_or(now);
        full.then(|| Duration::from_nanos((oldest + window).saturating_sub(now)))
    }

    /// Returns when it has died, or at the end.
    fn watch(&mut self) {
        let mut due = Instant::now();
        let mut early = Early::default();
        let mut worker = None;
        while !self.ending() {
            let Phase::Up(running) = self.shared.phase() else { return };
            // A reload ends the warning about a changed file immediately.
            if worker.replace(running.worker.pid()) != Some(running.worker.pid()) && self.warning.is_some() {
                due = Instant::now();
            }
            early.follow(&self.setup, self.exits.as_deref(), &running);
            let mut fds = vec![self.shared.wake.as_fd(), running.master.as_fd(), running.worker.as_fd()];
            fds.extend(early.watches.iter().map(Watch::as_fd));
            let ready = match wait(&fds, Some(due.saturating_duration_since(Instant::now()))) {
                Ok(ready) => ready,
                Err(error) => {
                    // Without it only regular looks are left.
                    error!(resource = self.setup.name, %error, "cannot watch the HAProxy processes");
                    std::thread::sleep(LOOK_EVERY);
                    vec![false; fds.len()]
                }
            };
            if ready[0] {
                self.awake();
            }
            if ready[3..].contains(&true)
                && let Some(death) = early.death(&running)
            {
                if self.is_succeeded(&running) {
                    continue;
                }
                return self.bury(&running, death);
            }
            if ready[1] && self.is_succeeded(&running) {
                continue;
            }
            if ready[1] || (ready[2] && !self.follow(&running)) {
                let death = death(&running.master, &running.worker, |_| false);
                return self.bury(&running, death.unwrap_or_else(|| "HAProxy is no longer serving".to_owned()));
            }
            if Instant::now() >= due {
                self.look(&running);
                due = Instant::now() + LOOK_EVERY;
            }
        }
    }

    /// Whether a master that is ending has handed over to another HAProxy, which is then watched instead. A crash is never delayed by this.
    fn is_succeeded(&self, before: &Running) -> bool {
        matches!(before.master.ending(), Some(Ended::Code(0) | Ended::Unknown)) && self.adopt_successor(before)
    }

    fn adopt_successor(&self, before: &Running) -> bool {
        launch::successor(&self.setup, before).map(|next| self.shared.replace(before, next)).is_some()
    }

    /// The worker may be another one since a reload; whether one serves.
    fn follow(&self, before: &Running) -> bool {
        let begin = Instant::now();
        loop {
            if let Ok((worker, release)) = ask_worker(&before.client, &before.master) {
                if worker.pid() != before.worker.pid() {
                    info!(resource = self.setup.name, pid = worker.pid(), "new HAProxy worker started");
                    self.shared.replace(before, before.with_worker(&self.setup, worker, release));
                }
                return true;
            }
            if self.adopt_successor(before) {
                return true;
            }
            let limit = if is_replaced(before) { SUCCESSOR_LIMIT } else { FOLLOW_LIMIT };
            if before.master.ended() || begin.elapsed() >= limit || self.ending() {
                return false;
            }
            std::thread::sleep(FOLLOW_AGAIN);
        }
    }

    /// Reports a death at once, then sees to it that nothing of it is left.
    fn bury(&mut self, running: &Running, status: String) {
        let is_own = self.setup.spec.managed == Managed::Process && running.unit.is_none();
        let spent = self.budget_spent().is_some() && is_own;
        let release = self.setup.spec.on_failure == OnFailure::Move || spent;
        self.down(status.clone());
        self.tell(What::Died { status: status.clone(), release });
        error!(resource = self.setup.name, status, release, "HAProxy exited unexpectedly");
        (self.died, self.released, self.ill) = (true, release, false);
        self.unit.clone_from(&running.unit);
        if is_own {
            for process in [&running.master, &running.worker] {
                process.end(REST_LIMIT);
            }
        }
    }

    fn look(&mut self, running: &Running) {
        bound_log(&log_file(&self.setup), LOG_BYTES_MAX);
        let missing = match look(&running.client, self.setup.spec.backends_min) {
            Ok((info, missing)) => {
                if info.pid != running.worker.pid() {
                    self.follow(running);
                }
                missing
            }
            Err(error) => vec![format!("{error}; {}", error.remedy())],
        };
        let warning = outdated::changed_file(&self.setup, running).map(|file| {
            let (node, group) = (&self.setup.node, &self.setup.group);
            format!(
                "{} on {node} has changed since HAProxy loaded it; run `baton resource reload {group} haproxy`",
                file.display()
            )
        });
        if self.warning != warning {
            self.warning.clone_from(&warning);
            self.tell(What::Warning(warning));
        }
        if missing.is_empty() == self.ill {
            self.ill = !self.ill;
            self.tell(if self.ill { What::Ill(missing.join("; ")) } else { What::Well });
        }
    }

    fn down(&self, reason: String) {
        self.shared.set(Phase::Down(reason));
    }

    fn tell(&self, what: What) {
        self.notifier.tell(ResourceEvent { group: self.setup.group.clone(), resource: self.setup.name.clone(), what });
    }

    fn ending(&self) -> bool {
        self.shared.end.load(SeqCst)
    }

    /// Waits, or until woken.
    fn pause(&self, limit: Duration) {
        match wait(&[self.shared.wake.as_fd()], Some(limit)) {
            Ok(_) => self.awake(),
            Err(_) => std::thread::sleep(limit.min(LOOK_EVERY)),
        }
    }

    /// Takes the wakes; there may be none.
    fn awake(&self) {
        rustix::io::read(&self.shared.wake, &mut [0; 8]).ok();
    }
}
