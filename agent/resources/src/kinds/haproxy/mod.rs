//! The HAProxy resource kind. HAProxy runs on all nodes of its group, is supervised through pidfds,
//! transfers its runtime state in a planned move, and is stopped softly afterward.
//!
//! Slow work runs on the supervisor thread or in tokio's blocking pool. `start` is on the failover
//! path and does no I/O.

mod apply;
mod cfg;
mod check;
mod exit_watch;
mod files;
mod gather;
mod invocation;
mod launch;
mod listener;
mod loading;
mod monitor;
mod outdated;
mod peers;
mod phase;
mod preflight;
mod readiness;
mod reload;
mod response;
mod runtime;
mod setup;
mod state;
mod supervisor;
mod unit;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use baton_cluster::{ids::Nanos, rollout::Fitness};
use tracing::{info, warn};

use self::{
    launch::Running,
    peers::Peers,
    phase::Phase,
    runtime::{Client, RuntimeError},
    state::State,
    supervisor::Supervisor,
};
use crate::{
    Capabilities, Context, Drainable, Health, Notifier, Operation, Readiness, ReloadStep, Reloadable, Resource,
    ResourceError, Restartable, Standby, StandbyMode, Stateful, Timeouts, Work,
};
use baton_config::{DrainMode, ManagedBy};
use baton_host::process::Process;
use baton_kernel::ExitMonitor;

pub use self::setup::{HaproxyKind, Setup};

/// How long the owner waits for its peers to acknowledge pending stick table updates.
const PEER_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the target waits for a peer session. The initial synchronization takes longer, and the
/// move is refused until it is complete.
const PEER_SYNC_TIMEOUT: Duration = Duration::from_millis(500);
const PEERS_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than any internal wait: a start, a configuration check, or a reload with both.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough for a few runtime API requests.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

/// One HAProxy instance.
#[derive(Debug)]
pub struct Haproxy {
    setup: Arc<Setup>,
    notifier: Notifier,
    exits: Option<Arc<ExitMonitor>>,
    supervisor: Option<Supervisor>,
    /// Old workers that are finishing their connections.
    draining_workers: Vec<Arc<Process>>,
}

impl Haproxy {
    /// Creates the resource without starting anything. HAProxy keeps running when the resource is
    /// dropped. Without `exits`, a death is detected only once the process has fully exited.
    pub fn new(setup: Setup, notifier: Notifier, exits: Option<Arc<ExitMonitor>>) -> Self {
        Self { setup: Arc::new(setup), notifier, exits, supervisor: None, draining_workers: Vec::new() }
    }

    /// Returns the number of old workers that are still finishing their connections.
    pub fn draining_workers(&mut self) -> usize {
        self.draining_workers.retain(|worker| !worker.has_exited());
        self.draining_workers.len()
    }

    /// Returns the process ID of the current worker.
    pub fn worker(&self) -> Option<u32> {
        self.running().ok().map(|r| r.worker.pid())
    }

    /// Returns warnings about HAProxy settings that make a move less smooth than it could be.
    pub fn config_warnings(&self) -> Vec<String> {
        let Ok(running) = self.running() else { return Vec::new() };
        let mut notes = Vec::new();
        let file = self.setup.config.display();
        let socket = running.client.path();
        if running.cfg.sockets.iter().any(|s| s.path().as_deref() == Some(socket) && !s.admin) {
            notes.push(format!(
                "{file}: the stats socket is missing `level admin`, so runtime state cannot be transferred to this node"
            ));
        }
        if self.setup.spec.drain == DrainMode::Soft {
            notes.extend(
                reload::obstacle(&running).map(|o| format!("{file}: soft stop after a move is disabled because {o}")),
            );
            if !running.cfg.idle_close_on_response {
                notes.push(format!(
                    "{file}: without `option idle-close-on-response`, a soft stop closes idle connections \
                     immediately and may drop a request in flight"
                ));
            }
            if let Some(time) = &running.cfg.hard_stop_after {
                notes.push(format!(
                    "{file}: `hard-stop-after {time}` closes connections that take longer than that to drain"
                ));
            }
        }
        notes
    }

    fn running(&self) -> Result<Arc<Running>, String> {
        match self.supervisor.as_ref().map(|s| s.shared.phase()) {
            Some(Phase::Up(running)) => Ok(running),
            Some(Phase::Starting) => Err("HAProxy is starting".to_owned()),
            Some(Phase::Down(reason)) => Err(reason),
            None => Err("HAProxy is not supervised yet".to_owned()),
        }
    }

    fn failure(&self, operation: Operation) -> impl Fn(String) -> ResourceError + Send + 'static {
        let setup = Arc::clone(&self.setup);
        move |cause| failure(&setup, operation, cause)
    }

    /// Reloads HAProxy using one of the functions in [`reload`].
    async fn replace_worker(
        &mut self,
        operation: Operation,
        how: fn(&Setup, &Running) -> Result<Running, String>,
    ) -> Result<(), ResourceError> {
        let before = self.running().map_err(self.failure(operation))?;
        let fresh = self.with_running(operation, how).await?;
        self.draining_workers();
        self.draining_workers.push(Arc::clone(&before.worker));
        if let Some(supervisor) = &self.supervisor {
            supervisor.shared.replace(&before, fresh);
        }
        Ok(())
    }

    /// Runs HAProxy's configuration check, whether or not HAProxy is running.
    async fn validate_file(&self, operation: Operation) -> Result<(), ResourceError> {
        let setup = Arc::clone(&self.setup);
        let checked = tokio::task::spawn_blocking(move || preflight::validate_file(&setup).map(drop)).await;
        checked.unwrap_or_else(|e| Err(e.to_string())).map_err(self.failure(operation))
    }

    /// Runs blocking work against the running HAProxy in the blocking pool.
    fn with_running<T: Send + 'static>(
        &self,
        operation: Operation,
        work: impl FnOnce(&Setup, &Running) -> Result<T, String> + Send + 'static,
    ) -> impl Future<Output = Result<T, ResourceError>> + Send + 'static {
        let failure = self.failure(operation);
        let running = self.running();
        let setup = Arc::clone(&self.setup);
        async move {
            let running = running.map_err(&failure)?;
            let done = tokio::task::spawn_blocking(move || work(&setup, &running)).await;
            done.map_err(|e| failure(format!("the background task did not finish ({e})")))?.map_err(failure)
        }
    }
}

fn failure(setup: &Setup, operation: Operation, cause: String) -> ResourceError {
    ResourceError::Failed {
        resource: setup.name.clone(),
        operation,
        object: setup.config.display().to_string(),
        cause,
        errno: None,
        remedy: match &setup.spec.managed {
            ManagedBy::Process => format!("see the HAProxy output in {}", launch::log_file(setup).display()),
            ManagedBy::Systemd(unit) => format!("see `journalctl -u {unit}`"),
        },
    }
}

fn with_remedy(error: RuntimeError) -> String {
    format!("{error}; {}", error.remedy())
}

/// Polls `show peers` until `wanted` accepts the response or `limit` expires.
fn wait_for_peers(
    client: &Client,
    limit: Duration,
    mut wanted: impl FnMut(&Peers) -> Result<(), String>,
) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    loop {
        let found = wanted(&Peers::parse(&client.query("show peers").map_err(with_remedy)?));
        if found.is_ok() || Instant::now() > deadline {
            return found;
        }
        std::thread::sleep(PEERS_POLL_INTERVAL);
    }
}

impl Resource for Haproxy {
    fn name(&self) -> &str {
        &self.setup.name
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::new(SHORT_TIMEOUT, LONG_TIMEOUT, LONG_TIMEOUT, LONG_TIMEOUT)
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(if self.running().is_ok() { Health::Running } else { Health::Stopped })
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        let running = self.running();
        let min = self.setup.spec.backends_min;
        let failure = self.failure(Operation::Readiness);
        let running = match running {
            Ok(running) => running,
            Err(reason) => return Work::ok(Readiness::NotReady(reason)),
        };
        Work::pending(async move {
            let queried = tokio::task::spawn_blocking(move || readiness::query_readiness(&running.client, min)).await;
            Ok(match queried.map_err(|e| failure(format!("the readiness query did not finish ({e})")))? {
                Ok((_, problems)) if problems.is_empty() => Readiness::Ready,
                Ok((_, problems)) => Readiness::NotReady(problems.join("; ")),
                Err(error) => Readiness::NotReady(with_remedy(error)),
            })
        })
    }

    fn verify(&mut self, _since: Nanos) -> Work<'_, Fitness> {
        if let Some(Phase::Down(reason)) = self.supervisor.as_ref().map(|supervisor| supervisor.shared.phase()) {
            return Work::ok(Fitness::Failed(reason));
        }
        Work::pending(self.with_running(Operation::Readiness, |setup, running| {
            readiness::query_fitness(&running.client, setup.spec.backends_min).map_err(with_remedy)
        }))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        let failure = self.failure(Operation::Start);
        Work::Done(match self.running() {
            // A worker may have just been replaced. If it has crashed, the supervisor reports that.
            Ok(running) if !running.master.has_exited() => Ok(()),
            Ok(_) => Err(failure("HAProxy has just exited".to_owned())),
            Err(reason) => Err(failure(reason)),
        })
    }

    /// HAProxy keeps running, so that the group can return.
    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let (Some(supervisor), Ok(_)) = (&self.supervisor, self.running()) else { return Work::ok(Health::Stopped) };
        let shared = Arc::clone(&supervisor.shared);
        let failure = self.failure(Operation::Monitor);
        Work::pending(async move {
            let queried = tokio::task::spawn_blocking(move || monitor::health(&shared)).await;
            queried.map_err(|e| failure(format!("the health query did not finish ({e})")))
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(2))
    }
}

impl Capabilities for Haproxy {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }

    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        Some(self)
    }

    fn restartable(&mut self) -> Option<&mut dyn Restartable> {
        Some(self)
    }

    fn drainable(&mut self) -> Option<&mut dyn Drainable> {
        Some(self)
    }

    fn stateful(&mut self) -> Option<&mut dyn Stateful> {
        Some(self)
    }
}

impl Standby for Haproxy {
    fn standby_mode(&self) -> StandbyMode {
        StandbyMode::Active
    }

    fn start_standby(&mut self) -> Work<'_, ()> {
        let failure = self.failure(Operation::StartStandby);
        if self.supervisor.is_none() {
            match Supervisor::start(Arc::clone(&self.setup), self.notifier.clone(), self.exits.clone()) {
                Ok(supervisor) => self.supervisor = Some(supervisor),
                Err(e) => return Work::Done(Err(failure(format!("cannot start a thread ({e})")))),
            }
        } else if let Some(supervisor) = &self.supervisor {
            supervisor.shared.retry_now();
        }
        let Some(shared) = self.supervisor.as_ref().map(|s| Arc::clone(&s.shared)) else { return Work::ok(()) };
        Work::pending(async move {
            let settled = tokio::task::spawn_blocking(move || shared.wait_until_settled(LONG_TIMEOUT)).await;
            match settled {
                Ok(Phase::Up(_)) => {}
                Ok(Phase::Down(reason)) => return Err(failure(reason)),
                Ok(Phase::Starting) => return Err(failure("HAProxy is still starting".to_owned())),
                Err(e) => return Err(failure(format!("the wait for HAProxy did not finish ({e})"))),
            }
            for note in self.config_warnings() {
                warn!(resource = self.setup.name, problem = %note, "HAProxy configuration warning");
            }
            Ok(())
        })
    }

    /// Stops HAProxy softly, unless it belongs to a systemd unit.
    fn stop_standby(&mut self) -> Work<'_, ()> {
        let running = self.running();
        let supervisor = self.supervisor.take();
        let setup = Arc::clone(&self.setup);
        let failure = self.failure(Operation::Stop);
        let stop = move || {
            // This joins the supervisor thread, which would otherwise restart HAProxy.
            drop(supervisor);
            if let Some(running) = running.ok().filter(|running| running.unit.is_none()) {
                launch::stop_softly(&setup, &running.master);
            }
        };
        Work::pending(async move { tokio::task::spawn_blocking(stop).await.map_err(|e| failure(e.to_string())) })
    }
}

impl Reloadable for Haproxy {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        match (step, self.running().is_ok()) {
            (ReloadStep::Validate, true) => Work::pending(self.with_running(Operation::Reload, reload::validate)),
            (ReloadStep::Validate, false) => Work::pending(self.validate_file(Operation::Reload)),
            (ReloadStep::Apply, true) => Work::pending(self.replace_worker(Operation::Reload, reload::load_files)),
            // The new file may be what HAProxy needs to start.
            (ReloadStep::Apply, false) => self.start_standby(),
        }
    }
}

impl Restartable for Haproxy {
    fn restart_in_place(&mut self) -> Option<Work<'_, ()>> {
        Some(Work::pending(async {
            self.validate_file(Operation::Restart).await?;
            let before = self.running().ok();
            if let Some(supervisor) = &self.supervisor {
                supervisor.shared.request_restart();
            }
            self.start_standby().done().await?;
            match (before, self.running()) {
                (Some(before), Ok(now)) if before.master.pid() == now.master.pid() => {
                    Err(self.failure(Operation::Restart)("the old HAProxy process is still running".to_owned()))
                }
                _ => Ok(()),
            }
        }))
    }
}

impl Drainable for Haproxy {
    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.with_running(Operation::Receive, |setup, running| {
            // A configuration file that has become invalid would break the reload after the next
            // move.
            check::check(setup)?;
            let (_, problems) =
                readiness::query_readiness(&running.client, setup.spec.backends_min).map_err(with_remedy)?;
            if !problems.is_empty() {
                return Err(problems.join("; "));
            }
            wait_for_peers(&running.client, PEER_SYNC_TIMEOUT, |peers| {
                peers.check_synchronized(setup.spec.peers.as_deref())
            })
        }))
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        if self.setup.spec.drain == DrainMode::Leave {
            return Work::ok(());
        }
        Work::pending(self.replace_worker(Operation::Drain, reload::soft_stop))
    }
}

impl Stateful for Haproxy {
    fn export(&mut self) -> Work<'_, Vec<u8>> {
        // A group may leave a node on which HAProxy is dead, because there is no state to lose.
        if self.running().is_err() {
            return Work::ok(Vec::new());
        }
        Work::pending(self.with_running(Operation::Export, |setup, running| {
            let only = setup.spec.peers.as_deref();
            let mut marks = None;
            wait_for_peers(&running.client, PEER_ACK_TIMEOUT, |peers| {
                // Under load, some update is always in flight. A peer counts as in sync once it has
                // everything that existed at the first poll.
                let marks = marks.get_or_insert_with(|| peers.watermarks());
                peers.check_acknowledged(only, marks).or_else(|_| {
                    peers::forget_empty(marks, &running.client.query("show table").map_err(with_remedy)?);
                    peers.check_acknowledged(only, marks)
                })
            })?;
            let (state, skipped) = gather::gather(&running.client).map_err(with_remedy)?;
            for skipped in skipped {
                warn!(resource = setup.name, reason = %skipped, "some HAProxy state was not transferred");
            }
            state.encode()
        }))
    }

    fn import(&mut self, bytes: &[u8]) -> Work<'_, ()> {
        let state = match State::decode(bytes) {
            Ok(state) => state,
            Err(cause) => {
                return Work::Done(Err(ResourceError::UnusableState {
                    resource: self.setup.name.clone(),
                    operation: Operation::Import,
                    cause,
                    remedy: "run the same Baton version and configuration on both nodes".to_owned(),
                }));
            }
        };
        Work::pending(self.with_running(Operation::Import, move |setup, running| {
            let applied = apply::apply(&running.client, &state).map_err(|e| e.to_string())?;
            info!(resource = setup.name, changes = applied.changes, "HAProxy runtime state imported");
            for unknown in applied.unknown {
                warn!(
                    resource = setup.name,
                    object = %unknown,
                    "skipped HAProxy state that exists only on the other node"
                );
            }
            Ok(())
        }))
    }
}
