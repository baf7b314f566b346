//! The HAProxy resource kind. HAProxy runs on all nodes of its group, is supervised through pidfds,
//! shares its runtime changes with the other nodes, and drains after a planned move.
//!
//! Slow work runs on the threads of the instance or in tokio's blocking pool. `start` is on the failover
//! path and does no I/O.

mod changes;
mod check;
mod copier;
mod courier;
mod drain;
mod exit_watch;
mod files;
mod handoff;
mod idle_clients;
mod instance;
mod invocation;
mod launch;
mod listener;
mod liveness;
mod loading;
mod observer;
mod outdated;
mod peers;
mod phase;
mod preflight;
mod readiness;
mod reload;
mod setup;
mod soft_stop;
mod supervisor;
mod unit;
mod users;

use std::{sync::Arc, time::Duration};

use baton_types::{health::Fitness, ids::Nanos};
use tokio::{task::JoinHandle, time::timeout};
use tracing::warn;

use self::{
    instance::Instance,
    launch::Running,
    liveness::Liveness,
    phase::{Phase, SharedState},
    users::{Role, User},
};
use crate::{
    Capabilities, Context, Drainable, Health, NodeService, Notifier, Operation, ReloadStep, Reloadable, Resource,
    ResourceError, Restartable, ServiceHealth, Standby, StandbyMode, Stateful, Timeouts, Work,
};
use baton_config::{DrainMode, HaproxyFailurePolicy, ManagedBy};
use baton_haproxy::{cfg, response, runtime};
use baton_host::{clock, tasks::spawn_blocking};
use baton_kernel::ExitMonitor;

pub use self::{
    changes::{accept_changes, list_changes, send_last_changes},
    courier::{Contact, Courier},
    drain::end_drains_within,
    files::validate_unmanaged,
    setup::{HaproxyKind, Setup, problems},
};

/// Long enough for a few runtime API requests.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const HUNG: &str = "HAProxy does not respond on its stats socket, and its worker makes no progress";

/// One group's use of an HAProxy instance.
#[derive(Debug)]
pub struct Haproxy {
    setup: Arc<Setup>,
    user: Arc<User>,
    exits: Option<Arc<ExitMonitor>>,
    instance: Option<Arc<Instance>>,
    /// The steps of the current drain. The group does not wait for them.
    drain: Option<JoinHandle<Result<(), ResourceError>>>,
    /// The reload after an update of HAProxy, which logs its own outcome.
    update: Option<JoinHandle<()>>,
}

impl Haproxy {
    /// Creates the resource without starting anything. HAProxy keeps running when the resource is
    /// dropped. Without `exits`, a death is detected only once the process has fully exited.
    pub fn new(setup: Setup, notifier: Notifier, exits: Option<Arc<ExitMonitor>>) -> Self {
        let setup = Arc::new(setup);
        let user = Arc::new(User::new(Arc::clone(&setup), notifier));
        Self { setup, user, exits, instance: None, drain: None, update: None }
    }

    /// Waits for the last step of the current drain.
    pub async fn finish_drain(&mut self) -> Result<(), ResourceError> {
        let Some(task) = self.drain.take() else { return Ok(()) };
        task.await.map_err(|error| self.failure(Operation::Drain)(error.to_string()))?
    }

    /// Returns the number of old workers that are still finishing their connections.
    pub fn draining_workers(&self) -> usize {
        self.running().map_or(0, |running| launch::workers(&running.master).len().saturating_sub(1))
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
        if !running.accepts_changes() {
            notes.push(format!(
                "{file}: the stats socket is missing `level admin`, so runtime changes cannot be copied to this node"
            ));
        }
        if self.setup.spec.drain == DrainMode::Soft {
            notes.extend(
                reload::obstacle(&running).map(|o| format!("{file}: soft stop after a move is disabled because {o}")),
            );
            if !running.cfg.proxies.values().any(|frontend| frontend.idle_close_on_response) {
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

    /// Ends the steps of an earlier drain, except for a reload that has begun.
    fn set_role(&mut self, role: Role) {
        if let Some(drain) = self.drain.take() {
            drain.abort();
        }
        self.user.set_role(role);
        if let Some(instance) = &self.instance {
            instance.shared.changes.copier.send();
        }
    }

    fn shared(&self) -> Result<Arc<SharedState>, String> {
        let instance = self.instance.as_ref().ok_or("HAProxy is not supervised yet")?;
        Ok(Arc::clone(&instance.shared))
    }

    fn running(&self) -> Result<Arc<Running>, String> {
        self.shared()?.phase().running()
    }

    fn liveness(&self) -> Liveness {
        let (Ok(shared), Ok(running)) = (self.shared(), self.running()) else { return Liveness::BetweenWorkers };
        shared.survey.borrow().liveness_of(&running)
    }

    fn failure(&self, operation: Operation) -> impl Fn(String) -> ResourceError + Send + 'static {
        let setup = Arc::clone(&self.setup);
        move |cause| failure(&setup, operation, cause)
    }

    /// Has HAProxy started if it is down, and waits for the outcome.
    async fn bring_up(&self, operation: Operation) -> Result<Arc<Running>, ResourceError> {
        let shared = self.shared().map_err(self.failure(operation))?;
        shared.retry_now();
        let phase = shared.wait_for(|phase| matches!(phase, Phase::Up(_) | Phase::Down(_))).await;
        let running = phase.running().map_err(self.failure(operation))?;
        self.survey_after(clock::now()).await;
        Ok(running)
    }

    /// Waits until the observer has made queries after this time.
    async fn survey_after(&self, since: Nanos) {
        let Ok(shared) = self.shared() else { return };
        if shared.survey.borrow().began < since {
            shared.observer.send();
        }
        shared.wait_for_survey(|survey| survey.began >= since).await;
    }

    /// Runs HAProxy's configuration check, whether or not HAProxy is running.
    async fn validate_file(&self, operation: Operation) -> Result<(), ResourceError> {
        let setup = Arc::clone(&self.setup);
        let checked = spawn_blocking(move || preflight::validate_file(&setup).map(drop)).await;
        checked.unwrap_or_else(|e| Err(e.to_string())).map_err(self.failure(operation))
    }

    /// Runs blocking work against the running HAProxy in the blocking pool. The wait ends if HAProxy exits
    /// or hangs, because the reconciler must then act.
    fn with_running<T, W>(
        &self,
        operation: Operation,
        work: W,
    ) -> impl Future<Output = Result<T, ResourceError>> + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce(&Setup, &Running, &SharedState) -> Result<T, String> + Send + 'static,
    {
        let shared = self.shared();
        let setup = Arc::clone(&self.setup);
        async move {
            let failure = |cause| failure(&setup, operation, cause);
            let shared = shared.map_err(failure)?;
            let running = shared.phase().running().map_err(failure)?;
            let task = spawn_blocking({
                let setup = Arc::clone(&setup);
                let running = Arc::clone(&running);
                let shared = Arc::clone(&shared);
                move || work(&setup, &running, &shared)
            });
            let has_exited = shared.wait_for(|phase| !matches!(phase, Phase::Up(_)));
            let is_hung = shared.wait_for_survey(|survey| survey.liveness_of(&running) == Liveness::Hung);
            let result = tokio::select! {
                biased;
                done = task => done.unwrap_or_else(|e| Err(format!("the background task did not finish ({e})"))),
                _ = has_exited => Err("HAProxy has exited in the meantime".to_owned()),
                _ = is_hung => Err(HUNG.to_owned()),
            };
            result.map_err(failure)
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

impl Resource for Haproxy {
    fn name(&self) -> &str {
        &self.setup.name
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::new(SHORT_TIMEOUT, baton_config::Haproxy::RELOAD_TIMEOUT, STOP_TIMEOUT, SHORT_TIMEOUT)
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(if self.running().is_ok() { Health::Running } else { Health::Stopped })
    }

    fn verify(&mut self, since: Nanos) -> Work<'_, Fitness> {
        Work::pending(async move {
            self.survey_after(since).await;
            Ok(match self.user.findings().and_then(|findings| findings.undecided.clone()) {
                Some(backend) => Fitness::Pending(format!("the servers of backend {backend} are not checked yet")),
                None => Fitness::Healthy,
            })
        })
    }

    /// The executor decides from [`NodeService::health`] whether the group can run.
    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        self.set_role(Role::Owner(context.epoch));
        Work::ok(())
    }

    /// HAProxy keeps running, so that the group can return.
    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        self.set_role(Role::Standby);
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        self.probe()
    }

    fn monitor_interval(&self) -> Option<Duration> {
        None
    }
}

impl NodeService for Haproxy {
    fn health(&self) -> ServiceHealth {
        let Some(instance) = &self.instance else {
            return ServiceHealth::Down("HAProxy is not supervised; see the agent log".to_owned());
        };
        match instance.shared.phase() {
            Phase::Starting => ServiceHealth::Restarting,
            Phase::Exited(_) if self.setup.spec.on_failure == HaproxyFailurePolicy::Restart => {
                ServiceHealth::Restarting
            }
            Phase::Exited(reason) | Phase::Down(reason) => ServiceHealth::Down(reason),
            Phase::Up(_) => match self.liveness() {
                Liveness::Hung => ServiceHealth::Hung(HUNG.to_owned()),
                Liveness::BetweenWorkers => ServiceHealth::Restarting,
                Liveness::Responsive | Liveness::Silent | Liveness::Suspect(_) => {
                    ServiceHealth::Up(self.user.findings().map(|it| Arc::clone(&it.faults)).unwrap_or_default())
                }
            },
        }
    }

    fn examine(&mut self) -> Work<'_, ()> {
        Work::pending(async {
            if self.liveness() == Liveness::Responsive {
                self.survey_after(clock::now()).await;
            }
            match self.liveness() {
                Liveness::Responsive => {
                    self.with_running(Operation::Receive, |setup, running, _| handoff::require_peers(setup, running))
                        .await
                }
                Liveness::Suspect(_) | Liveness::Hung => Err(self.failure(Operation::Receive)(HUNG.to_owned())),
                // The health shows these.
                Liveness::Silent | Liveness::BetweenWorkers => Ok(()),
            }
        })
    }
}

impl Capabilities for Haproxy {
    fn node_service(&mut self) -> Option<&mut dyn NodeService> {
        Some(self)
    }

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
        if self.instance.is_none() {
            match Instance::join(&self.user, self.exits.clone()) {
                Ok(instance) => self.instance = Some(instance),
                Err(e) => {
                    return Work::Done(Err(self.failure(Operation::StartStandby)(format!(
                        "cannot start a thread ({e})"
                    ))));
                }
            }
        }
        Work::pending(async {
            // A slower start continues in the background, and the health shows it.
            if let Ok(Err(error)) = timeout(SHORT_TIMEOUT, self.bring_up(Operation::StartStandby)).await {
                return Err(error);
            }
            self.load_updated_libraries();
            for note in self.config_warnings() {
                warn!(resource = self.setup.name, problem = %note, "HAProxy configuration warning");
            }
            Ok(())
        })
    }

    /// Stops HAProxy if no other group uses it.
    fn stop_standby(&mut self) -> Work<'_, ()> {
        self.user.set_warning(None);
        self.user.set_differences(Vec::new());
        let Some(instance) = self.instance.take().and_then(Arc::into_inner) else { return Work::ok(()) };
        let failure = self.failure(Operation::Stop);
        Work::pending(async move { spawn_blocking(|| instance.stop()).await.map_err(|e| failure(e.to_string())) })
    }
}

impl Reloadable for Haproxy {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        match (step, self.running().is_ok()) {
            (ReloadStep::Validate, true) => {
                Work::pending(self.with_running(Operation::Reload, |setup, running, shared| {
                    let _reloading = baton_host::lock(&shared.reloading);
                    reload::validate(setup, running)
                }))
            }
            (ReloadStep::Validate, false) => Work::pending(self.validate_file(Operation::Reload)),
            (ReloadStep::Apply, true) => Work::pending(
                self.with_running(Operation::Reload, |setup, _, shared| reload::load_files(setup, shared)),
            ),
            // The new file may be what HAProxy needs to start.
            (ReloadStep::Apply, false) => Work::pending(async { self.bring_up(Operation::Reload).await.map(drop) }),
        }
    }
}

impl Restartable for Haproxy {
    fn check_restart(&mut self) -> Work<'_, ()> {
        Work::pending(self.validate_file(Operation::Restart))
    }

    fn restart_in_place(&mut self) -> Option<Work<'_, ()>> {
        Some(Work::pending(async {
            let before = self.running();
            self.shared().map_err(self.failure(Operation::Restart))?.request_restart();
            let now = self.bring_up(Operation::Restart).await?;
            if before.is_ok_and(|before| before.master.pid() == now.master.pid()) {
                return Err(self.failure(Operation::Restart)("the old HAProxy process is still running".to_owned()));
            }
            Ok(())
        }))
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("haproxy", |bytes| {
    let text = baton_parsers::text(bytes);
    baton_haproxy::parse_with_all(&text);
    peers::Peers::parse(&text);
});
