//! What an OCF resource agent runs. Each action is one call of the agent, in a process group that is killed as a whole when the
//! time is over; its exit code is put into words.

// Compiled in baton-config, whose list of kinds names it; rustfmt needs this line.
#[cfg(rustfmt)]
mod config;

mod check;
mod codes;
mod environment;
pub mod instances;
pub mod metadata;
pub mod parameters;
pub mod peers;
mod roles;
pub mod tools;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};
use tracing::warn;

pub use self::check::check_here;
use self::{
    codes::{Code, reason},
    environment::{Call, SCRATCH, variables},
    instances::Notice,
    metadata::{MetaData, MetaDataError},
    peers::{Memory, Peers},
};
use super::{
    Build, Common, Context, Health, Notifier, Operation, Readiness, ReloadStep, Resource, ResourceError, Timeouts,
    Work,
    program_call::{Answer, Caller},
};
use baton_cluster::ids::Epoch;
use baton_config::kinds::{self, OcfRole};
use baton_host::shown;

/// An operation ends by itself this much before its limit, so that it can say why.
const MARGIN: Duration = Duration::from_millis(500);

/// A resource that an OCF agent runs.
#[derive(Debug)]
pub struct Ocf {
    common: Common,
    label: String,
    spec: kinds::Ocf,
    caller: Arc<Caller>,
    /// What the agent says of itself, once it was asked.
    meta: Option<Arc<MetaData>>,
    /// It was started, or found running, in this agent's life.
    started: bool,
    /// It runs, less well than it could; told once.
    degraded: bool,
    /// Why the replica here does not run, when it was last looked at.
    unwell: Option<String>,
    /// What the cluster remembers.
    memory: Option<Memory>,
    /// The cluster, as it was last seen.
    peers: Peers,
    /// The cluster was told that the instance here starts.
    joined: bool,
    /// Where instances ran, and were promoted, when the one here was last notified.
    heard: BTreeMap<String, bool>,
    /// The epoch in which it was last promoted here.
    epoch: Epoch,
}

impl Ocf {
    /// Nothing is run yet.
    pub fn new(common: &Common, spec: &kinds::Ocf, notifier: &Notifier) -> Self {
        Self {
            common: common.clone(),
            label: common.name(),
            spec: spec.clone(),
            caller: Arc::new(Caller::new(common.file("log"), common.file("json"))),
            meta: None,
            started: false,
            degraded: false,
            unwell: None,
            memory: notifier.memory(),
            peers: Peers::default(),
            joined: false,
            heard: BTreeMap::new(),
            epoch: 0,
        }
    }

    fn promoted(&self) -> bool {
        self.spec.role == OcfRole::Promoted
    }

    /// Asks the agent about itself, once; what it advises counts from then on.
    async fn learn(&mut self) -> Result<Arc<MetaData>, MetaDataError> {
        if let Some(meta) = &self.meta {
            return Ok(Arc::clone(meta));
        }
        let spec = self.spec.clone();
        let asked = tokio::task::spawn_blocking(move || MetaData::ask(&spec)).await.map_err(io::Error::other)?;
        let meta = Arc::new(asked?);
        self.meta = Some(Arc::clone(&meta));
        parameters::translate(&mut self.spec, &meta);
        self.heed(&meta);
        Ok(meta)
    }

    fn heed(&mut self, meta: &MetaData) {
        let (given, promoted) = (self.spec.given, self.promoted());
        let advice = |name: &str| meta.action(name, promoted).and_then(|a| a.timeout).filter(|t| !t.is_zero());
        let times = &mut self.common.timeouts;
        for (given, name, time) in [
            (given.start, "start", &mut times.start),
            (given.start, "promote", &mut times.promote),
            (given.stop, "demote", &mut times.demote),
            (given.stop, "stop", &mut times.stop),
        ] {
            if let (false, Some(advised)) = (given, advice(name)) {
                *time = advised;
            }
        }
        if let (false, Some(monitor)) = (given.monitor, advice("monitor")) {
            (times.monitor, times.probe) = (monitor, monitor);
        }
        let interval = meta.action("monitor", promoted).and_then(|a| a.interval).filter(|i| !i.is_zero());
        if let (false, Some(interval)) = (given.interval, interval) {
            self.common.monitor_interval = Some(interval);
        }
    }

    fn failed(&self, operation: Operation, cause: String, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.spec.full_name(), cause, remedy)
    }

    /// Calls the agent.
    async fn act(
        &self,
        operation: Operation,
        action: &'static str,
        interval: Duration,
        until: Instant,
    ) -> Result<(Code, Answer), ResourceError> {
        self.act_on(operation, action, interval, until, None).await
    }

    /// The same, about what happens to an instance.
    async fn act_on(
        &self,
        operation: Operation,
        action: &'static str,
        interval: Duration,
        until: Instant,
        notice: Option<Notice<'_>>,
    ) -> Result<(Code, Answer), ResourceError> {
        let timeout = self.common.timeouts.of(operation);
        let path = self.spec.path().display().to_string();
        let (notify, passive) = (self.notifies(), operation == Operation::Attend);
        let mut environment = variables(&self.common, &self.spec, Call { action, interval, timeout, notify, passive });
        if notify {
            environment.extend(self.lists(action, notice));
        }
        let called = timeout_at(until, self.caller.call(vec![path, action.to_owned()], environment)).await;
        match called {
            Ok(Ok(answer)) => Ok((Code::of(answer.ended), answer)),
            Ok(Err(e)) => {
                let remedy = "install the package that provides it (resource-agents), or correct `agent`";
                Err(self.failed(operation, format!("cannot run `{action}` ({e})"), remedy))
            }
            Err(_) => {
                let cause = format!(
                    "`{action}` timed out after {timeout:?} and was killed with its child processes (output in {})",
                    self.caller.output().display()
                );
                Err(self.failed(operation, cause, "find out what is blocking it, or increase the timeout"))
            }
        }
    }

    /// The error of an action that did not do well.
    fn refused(&self, operation: Operation, action: &str, code: Code, answer: &Answer) -> ResourceError {
        let (meaning, remedy) = code.words();
        let said = answer.output.as_deref().unwrap_or_default();
        let cause = match reason(said) {
            Some(reason) => format!("`{action}` returned {meaning}, reason {}", shown::quoted(reason)),
            None if said.is_empty() => format!("`{action}` returned {meaning}, no output"),
            None => format!("`{action}` returned {meaning}, output {}", shown::quoted(said)),
        };
        self.failed(operation, cause, format!("{remedy} ({})", self.caller.output().display()))
    }

    async fn must(&self, operation: Operation, action: &'static str, until: Instant) -> Result<(), ResourceError> {
        match self.act(operation, action, Duration::ZERO, until).await? {
            (Code::Success, _) => Ok(()),
            (code, answer) => Err(self.refused(operation, action, code, &answer)),
        }
    }

    async fn probe_code(&self, operation: Operation, until: Instant) -> Result<(Code, Answer), ResourceError> {
        // Without an interval it is a probe. Agents take that for the cluster's first look, and some begin their scores anew.
        let interval = self.common.monitor_interval.filter(|_| self.joined).unwrap_or_default();
        self.act(operation, "monitor", interval, until).await
    }

    async fn start_now(&mut self) -> Result<(), ResourceError> {
        let start = Operation::Start;
        let meta = match self.learn().await {
            Ok(meta) => meta,
            Err(e) => {
                let remedy = "install the package that provides it (resource-agents), or correct `agent`";
                return Err(self.failed(start, e.to_string(), remedy));
            }
        };
        let mistakes = parameters::mistakes(&self.spec, &meta);
        if !mistakes.is_empty() {
            return Err(self.failed(start, mistakes.join("; "), "correct `parameters`, and verify with `baton check`"));
        }
        if self.promoted() && meta.action("promote", true).is_none() {
            let cause = "the resource agent has no `promote` action".to_owned();
            return Err(self.failed(start, cause, "set `role = \"started\"`, or choose a promotable resource agent"));
        }
        let until = limit(self.common.timeouts.start);
        // Agents expect it; without it they say themselves what they miss.
        drop(tokio::fs::create_dir_all(SCRATCH).await);
        self.started = true;
        if self.promoted() {
            return self.run_in_any_role(start, until).await;
        }
        self.must(start, "start", until).await?;
        // The effect, not the intent.
        let (code, answer) = self.probe_code(start, until).await?;
        match self.health(code, &answer) {
            Health::Running => Ok(()),
            Health::Stopped => {
                let cause = "not running after a successful start".to_owned();
                Err(self.failed(start, cause, format!("see {}", self.caller.output().display())))
            }
            Health::Failed(cause) => Err(self.failed(start, cause, format!("see {}", self.caller.output().display()))),
        }
    }

    /// Before something is ended: an action that was given up was killed, and must have ended. False: nothing can run here.
    async fn may_run(&mut self, operation: Operation, until: Instant) -> Result<bool, ResourceError> {
        let cleared = timeout_at(until, self.caller.clear()).await;
        cleared.unwrap_or(Err(io::ErrorKind::TimedOut.into())).map_err(|e| {
            let cause = format!("an earlier action did not exit after being killed ({e})");
            self.failed(operation, cause, "find out what is blocking it, and check dmesg")
        })?;
        if !self.started
            && tokio::fs::metadata(self.spec.path()).await.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
        {
            // What cannot be run here never was.
            return Ok(false);
        }
        // Without advice the usual times count.
        if let Err(error) = self.learn().await {
            warn!(resource = self.label, %error, "cannot read OCF agent metadata");
        }
        Ok(true)
    }

    async fn stop_now(&mut self) -> Result<(), ResourceError> {
        let stop = Operation::Stop;
        let until = limit(self.common.timeouts.stop);
        if self.spec.replicas || !self.may_run(stop, until).await? {
            return Ok(());
        }
        // Some agents fail to stop what never ran here: its configuration may lie on a filesystem that only the owner has.
        if !self.started && self.probe_code(stop, until).await?.0.is_absent() {
            return Ok(());
        }
        self.must(stop, "stop", until).await?;
        match self.probe_code(stop, until).await? {
            (Code::NotRunning, _) => {
                (self.started, self.degraded) = (false, false);
                Ok(())
            }
            (code, answer) => {
                let (meaning, _) = code.words();
                let said = shown::quoted(&answer.output.unwrap_or_default());
                let cause = format!("`stop` succeeded, but `monitor` then returned {meaning}, output {said}");
                Err(self.failed(stop, cause, "stop it manually; the resource agent may be faulty"))
            }
        }
    }

    async fn look(&mut self, operation: Operation, interval: Duration) -> Result<Health, ResourceError> {
        if operation == Operation::Probe
            && tokio::fs::metadata(self.spec.path()).await.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
        {
            return Ok(Health::Stopped);
        }
        if let Err(error) = self.learn().await {
            warn!(resource = self.label, %error, "cannot read OCF agent metadata");
        }
        let until = limit(self.common.timeouts.of(operation));
        let (code, answer) = self.act(operation, "monitor", interval, until).await?;
        // What is not installed does not run.
        if operation == Operation::Probe && code.is_absent() {
            return Ok(Health::Stopped);
        }
        let health = self.health(code, &answer);
        self.started |= health != Health::Stopped;
        if operation == Operation::Monitor && self.notifies() {
            self.look_around().await;
            if health == Health::Running {
                self.record(Some(self.epoch)).await;
            }
            self.hear(operation, until).await;
        }
        // The replica of another node's is none of the owner's.
        let passive = operation == Operation::Probe && self.spec.replicas && !code.is_promoted();
        Ok(if passive { Health::Stopped } else { health })
    }

    fn health(&mut self, code: Code, answer: &Answer) -> Health {
        let degraded = matches!(code, Code::Degraded | Code::DegradedPromoted);
        if degraded && !std::mem::replace(&mut self.degraded, degraded) {
            warn!(resource = self.label, status = code.words().0, output = answer.output, "resource is degraded");
        }
        self.degraded = degraded;
        match (code, self.promoted()) {
            (Code::NotRunning, _) => Health::Stopped,
            (Code::Success | Code::Degraded, false) | (Code::Promoted | Code::DegradedPromoted, true) => {
                Health::Running
            }
            (Code::Success | Code::Degraded, true) => Health::Failed(roles::PASSIVE.to_owned()),
            (Code::Promoted | Code::DegradedPromoted, false) => {
                Health::Failed("promoted, although the configuration does not specify that role".to_owned())
            }
            (Code::FailedPromoted | Code::Error(_), _) => {
                let said = answer.output.as_deref().unwrap_or_default();
                let (meaning, remedy) = code.words();
                let detail = shown::quoted(reason(said).unwrap_or(said));
                Health::Failed(format!("`monitor` returned {meaning}, output {detail}; {remedy}"))
            }
        }
    }
}

/// When an operation ends by itself: shortly before it is given up, to say why.
fn limit(timeout: Duration) -> Instant {
    Instant::now() + timeout.saturating_sub(MARGIN.min(timeout / 10))
}

impl Build for kinds::Ocf {
    fn build(&self, common: &Common, notifier: &Notifier) -> Box<dyn Resource> {
        Box::new(Ocf::new(common, self, notifier))
    }
}

impl Resource for Ocf {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    fn attend(&mut self) -> Work<'_, ()> {
        Work::pending(async move {
            let mistakes = match self.learn().await {
                Ok(meta) => parameters::mistakes(&self.spec, &meta),
                Err(e) => vec![format!("{} is not usable on this node ({e})", self.spec.full_name())],
            };
            if !mistakes.is_empty() {
                let remedy = "correct the configuration, or install the resource agent on this node";
                return Err(self.failed(Operation::Attend, mistakes.join("; "), remedy));
            }
            if self.spec.replicas { self.attend_replica().await } else { Ok(()) }
        })
    }

    fn attend_interval(&self) -> Option<Duration> {
        self.common.monitor_interval.filter(|_| self.spec.replicas)
    }

    fn has_roles(&self) -> bool {
        self.promoted()
    }

    fn replicates(&self) -> bool {
        self.spec.replicas
    }

    fn promote(&mut self, context: &Context) -> Work<'_, ()> {
        self.epoch = context.epoch;
        Work::pending(self.promote_now())
    }

    fn demote(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.demote_now())
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        Work::pending(async move {
            Ok(match self.learn().await {
                Ok(meta) => match parameters::mistakes(&self.spec, &meta).as_slice() {
                    [] => {
                        self.look_around().await;
                        self.unwell.clone().or_else(|| self.unwanted()).map_or(Readiness::Ready, Readiness::NotReady)
                    }
                    found => Readiness::NotReady(found.join("; ")),
                },
                Err(e) => Readiness::NotReady(format!("{} is not usable on this node ({e})", self.spec.full_name())),
            })
        })
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.look(Operation::Probe, Duration::ZERO))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_now())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.stop_now())
    }

    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        Work::pending(async move {
            if !self.learn().await.is_ok_and(|meta| meta.action("reload", false).is_some()) {
                return Err(ResourceError::no_reload(&self.label, "its resource agent has no `reload` action"));
            }
            match step {
                ReloadStep::Validate => Ok(()),
                ReloadStep::Apply => self.must(Operation::Reload, "reload", limit(self.common.timeouts.start)).await,
            }
        })
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let interval = self.common.monitor_interval.unwrap_or(Duration::from_secs(10));
        Work::pending(self.look(Operation::Monitor, interval))
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}
