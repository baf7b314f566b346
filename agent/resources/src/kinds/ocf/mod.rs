//! `kind = "ocf"`: a resource that an OCF resource agent manages.
//!
//! Each action runs the agent once, in a process group that is killed as a whole on a timeout.

pub mod config;

mod actions;
mod check;
mod codes;
mod database;
mod environment;
pub mod instances;
pub mod metadata;
pub mod parameters;
pub mod peers;
mod restart;
mod roles;
pub mod tools;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};
use tracing::warn;

use self::config::OcfRole;
use self::{
    actions::action_deadline,
    codes::{Code, reason},
    metadata::{MetaData, MetaDataError},
    peers::{AttributeStore, Peers},
};
use crate::{
    Capabilities, Context, Health, Notifier, Operation, Promotable, Readiness, Reloadable, Resource, ResourceError,
    ResourceInfo, Restartable, Standby, StandbyMode, Switchover, Timeouts, Work,
    command_runner::{CommandResult, CommandRunner},
    replica_set::{Follower, Published, Replicas, Task},
};
use baton_host::{secrets, tasks::spawn_blocking};
use baton_replication::{Durability, ReplicaSet};
use baton_types::ids::{Epoch, VoterId};

/// The default `monitor_interval` of a replicated database, whose replicas rejoin at that pace.
const DATABASE_INTERVAL: Duration = Duration::from_secs(2);

/// An OCF resource.
#[derive(Debug)]
pub struct Ocf {
    common: ResourceInfo,
    label: String,
    spec: config::Ocf,
    caller: Arc<CommandRunner>,
    /// The agent's metadata, once it has been read.
    meta: Option<Arc<MetaData>>,
    /// Whether the resource was started or found running since Baton's agent started.
    started: bool,
    /// Whether the resource is degraded, which is logged once.
    degraded: bool,
    /// The reason why the local replica was not running at the last check.
    replica_error: Option<String>,
    /// Access to the attributes in the cluster state.
    attributes: Option<AttributeStore>,
    /// The last view of the cluster.
    peers: Peers,
    /// Whether the start of the local instance has been published.
    joined: bool,
    /// The running instances at the last notification, by node, and whether each was promoted.
    notified_roles: BTreeMap<String, bool>,
    /// The epoch of the last promotion on this node.
    epoch: Epoch,
    /// Set with `replicas = true`.
    replicas: Option<Replicas>,
    /// Runs while the instance is the primary.
    tracker: Option<Task<()>>,
    follower: Follower,
    /// Audits a database from its first start on.
    inspector: Option<Task<()>>,
    /// Shows that the primary refuses new connections.
    login_warning: Option<Published>,
    /// Whether the next start on the owner must stop the instance first.
    is_restart_due: bool,
    /// The replica set before a promotion that has not completed.
    before_promotion: Option<ReplicaSet>,
    /// The target of the planned move for which the primary has stopped its writes.
    handed_to: Option<VoterId>,
    /// Whether the server was started as a replica, and has not been promoted since.
    is_replica: bool,
    durability: Durability,
}

impl Ocf {
    /// Creates the resource without running the agent.
    pub fn new(common: &ResourceInfo, spec: &config::Ocf, notifier: &Notifier) -> Self {
        let replicas = if spec.replicas { Replicas::new(common, notifier, spec) } else { None };
        Self {
            common: common.clone(),
            label: common.name(),
            spec: spec.clone(),
            caller: Arc::new(CommandRunner::new(common.file("log"), common.file("json"))),
            meta: None,
            started: false,
            degraded: false,
            replica_error: None,
            attributes: notifier.memory(),
            peers: Peers::default(),
            joined: false,
            notified_roles: BTreeMap::new(),
            epoch: 0,
            replicas,
            tracker: None,
            follower: Follower::default(),
            inspector: None,
            login_warning: None,
            is_restart_due: false,
            before_promotion: None,
            handed_to: None,
            is_replica: false,
            durability: Durability::None,
        }
    }

    fn promoted(&self) -> bool {
        self.spec.role == OcfRole::Promoted
    }

    /// Reads the agent's metadata once, and applies its advised times.
    async fn load_metadata(&mut self) -> Result<Arc<MetaData>, MetaDataError> {
        if let Some(meta) = &self.meta {
            return Ok(Arc::clone(meta));
        }
        let spec = self.spec.clone();
        let queried = spawn_blocking(move || MetaData::query(&spec)).await.map_err(io::Error::other)?;
        let meta = Arc::new(queried?);
        self.meta = Some(Arc::clone(&meta));
        parameters::normalize_booleans(&mut self.spec, &meta);
        self.apply_advised_times(&meta);
        Ok(meta)
    }

    fn apply_advised_times(&mut self, meta: &MetaData) {
        let given = self.spec.given;
        let promoted = self.promoted();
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
            times.monitor = monitor;
            times.probe = monitor;
        }
        let interval = meta.action("monitor", promoted).and_then(|a| a.interval).filter(|i| !i.is_zero());
        if let (false, Some(interval)) = (given.interval, interval) {
            self.common.monitor_interval = Some(if self.spec.may_be_database() { DATABASE_INTERVAL } else { interval });
        }
    }

    fn failed(&self, operation: Operation, cause: String, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.spec.full_name(), cause, remedy)
    }

    async fn start_resource(&mut self, epoch: Epoch) -> Result<(), ResourceError> {
        let start = Operation::Start;
        let meta = match self.load_metadata().await {
            Ok(meta) => meta,
            Err(e) => {
                let remedy = "install the package that provides it (resource-agents), or correct `agent`";
                return Err(self.failed(start, e.to_string(), remedy));
            }
        };
        let errors = parameters::validate(&self.spec, &meta);
        if !errors.is_empty() {
            return Err(self.failed(start, errors.join("; "), "correct `parameters`, and verify with `baton check`"));
        }
        if self.promoted() && meta.action("promote", true).is_none() {
            let cause = "the resource agent has no `promote` action".to_owned();
            return Err(self.failed(start, cause, "set `role = \"started\"`, or choose a promotable resource agent"));
        }
        let until = action_deadline(self.common.timeouts.start);
        self.started = true;
        self.follower = Follower::default();
        roles::join(self, start).await?;
        self.stop_if_restart_is_due(epoch, until).await?;
        if let Some(database) = self.database() {
            return database.start_on_owner(self, epoch, until).await;
        }
        if self.promoted() {
            return roles::run_in_any_role(self, start, until).await;
        }
        self.require_success(start, "start", until).await?;
        // Verify that the resource is actually running.
        let (code, outcome) = self.probe_code(start, until).await?;
        match self.health(code, &outcome) {
            Health::Running => Ok(()),
            Health::Stopped => {
                let cause = "not running after a successful start".to_owned();
                Err(self.failed(start, cause, format!("see {}", self.caller.output().display())))
            }
            Health::Failed(cause) => Err(self.failed(start, cause, format!("see {}", self.caller.output().display()))),
        }
    }

    /// Prepares for a stop or demotion by waiting for a killed action to exit. Returns `false` if
    /// the resource cannot be running on this node.
    async fn prepare_to_stop(&mut self, operation: Operation, until: Instant) -> Result<bool, ResourceError> {
        let cleared = timeout_at(until, self.caller.kill_leftover()).await;
        cleared.unwrap_or(Err(io::ErrorKind::TimedOut.into())).map_err(|e| {
            let cause = format!("an earlier action did not exit after being killed ({e})");
            self.failed(operation, cause, "find out what is blocking it, and check dmesg")
        })?;
        if !self.started
            && tokio::fs::metadata(self.spec.path()).await.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
        {
            // The agent is not installed, so it has never run here.
            return Ok(false);
        }
        // Without metadata, the default times apply.
        if let Err(error) = self.load_metadata().await {
            warn!(resource = self.label, %error, "cannot read OCF agent metadata");
        }
        Ok(true)
    }

    async fn stop_resource(&mut self) -> Result<(), ResourceError> {
        let stop = Operation::Stop;
        let until = action_deadline(self.common.timeouts.stop);
        if self.spec.replicas || !self.prepare_to_stop(stop, until).await? {
            return Ok(());
        }
        // Some agents fail to stop a resource that never ran here, because its configuration may be
        // on a filesystem that only the owner mounts.
        if !self.started && self.probe_code(stop, until).await?.0.is_absent() {
            return Ok(());
        }
        self.require_success(stop, "stop", until).await?;
        match self.probe_code(stop, until).await? {
            (Code::NotRunning, _) => {
                self.started = false;
                self.degraded = false;
                Ok(())
            }
            (code, outcome) => {
                let (meaning, _) = code.describe();
                let output = secrets::quote_output(&outcome.output.unwrap_or_default());
                let cause = format!("`stop` succeeded, but `monitor` then returned {meaning}, output {output}");
                Err(self.failed(stop, cause, "stop it manually; the resource agent may be faulty"))
            }
        }
    }

    async fn check_health(&mut self, operation: Operation, interval: Duration) -> Result<Health, ResourceError> {
        if operation == Operation::Probe
            && tokio::fs::metadata(self.spec.path()).await.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
        {
            return Ok(Health::Stopped);
        }
        if let Err(error) = self.load_metadata().await {
            warn!(resource = self.label, %error, "cannot read OCF agent metadata");
        }
        let until = action_deadline(self.common.timeouts.of(operation));
        let (health, is_promoted) = match self.database() {
            Some(database) if operation == Operation::Probe => (database.probe().await, true),
            Some(database) => (database.monitor(self, until).await, true),
            None => {
                let (code, outcome) = self.run_action(operation, "monitor", interval, until).await?;
                // A resource that is not installed counts as stopped.
                if operation == Operation::Probe && code.is_absent() {
                    return Ok(Health::Stopped);
                }
                (self.health(code, &outcome), code.is_promoted())
            }
        };
        self.started |= health != Health::Stopped;
        if operation == Operation::Monitor && instances::notifies(self) {
            instances::refresh_peers(self).await;
            if health == Health::Running {
                instances::publish_role(self, Some(self.epoch)).await;
            }
            instances::notify_changes(self, operation, until).await;
        }
        // An unpromoted replica does not mean that the group is running on this node.
        let passive = operation == Operation::Probe && self.spec.replicas && !is_promoted;
        Ok(if passive { Health::Stopped } else { health })
    }

    async fn check_readiness(&mut self) -> Readiness {
        let meta = match self.load_metadata().await {
            Ok(meta) => meta,
            Err(e) => {
                return Readiness::NotReady(format!("{} is not usable on this node ({e})", self.spec.full_name()));
            }
        };
        let errors = parameters::validate(&self.spec, &meta);
        if !errors.is_empty() {
            return Readiness::NotReady(errors.join("; "));
        }
        instances::refresh_peers(self).await;
        if let Some(error) = &self.replica_error {
            return Readiness::NotReady(error.clone());
        }
        match instances::promotion_blocker(self) {
            Some(blocker) => Readiness::NotReady(blocker),
            None => Readiness::Ready,
        }
    }

    fn health(&mut self, code: Code, outcome: &CommandResult) -> Health {
        let degraded = matches!(code, Code::Degraded | Code::DegradedPromoted);
        if degraded && !self.degraded {
            warn!(resource = self.label, status = code.describe().0, output = outcome.output, "resource is degraded");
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
                let output = outcome.output.as_deref().unwrap_or_default();
                let (meaning, remedy) = code.describe();
                let detail = secrets::quote_output(reason(output).unwrap_or(output));
                Health::Failed(format!("`monitor` returned {meaning}, output {detail}; {remedy}"))
            }
        }
    }
}

impl Resource for Ocf {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        self.common.timeouts
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        Work::pending(async move { Ok(self.check_readiness().await) })
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.check_health(Operation::Probe, Duration::ZERO))
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_resource(context.epoch))
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.stop_resource())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let interval = self.common.monitor_interval.unwrap_or(Duration::from_secs(10));
        Work::pending(self.check_health(Operation::Monitor, interval))
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.common.monitor_interval
    }
}

impl Capabilities for Ocf {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }

    fn promotable(&mut self) -> Option<&mut dyn Promotable> {
        if self.promoted() { Some(self) } else { None }
    }

    fn switchover(&mut self) -> Option<&mut dyn Switchover> {
        if self.spec.may_be_database() { Some(self) } else { None }
    }

    fn restartable(&mut self) -> Option<&mut dyn Restartable> {
        if self.spec.replicas { Some(self) } else { None }
    }

    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        Some(self)
    }
}

impl Standby for Ocf {
    fn standby_mode(&self) -> StandbyMode {
        if self.spec.replicas { StandbyMode::PolledReplica } else { StandbyMode::Idle }
    }

    fn set_unmanaged(&mut self, unmanaged: bool) {
        if unmanaged {
            self.follower = Follower::default();
        }
    }

    fn start_standby(&mut self) -> Work<'_, ()> {
        Work::pending(async move {
            let errors = match self.load_metadata().await {
                Ok(meta) => parameters::validate(&self.spec, &meta),
                Err(e) => vec![format!("{} is not usable on this node ({e})", self.spec.full_name())],
            };
            if !errors.is_empty() {
                let remedy = "correct the configuration, or install the resource agent on this node";
                return Err(self.failed(Operation::StartStandby, errors.join("; "), remedy));
            }
            if self.spec.replicas { roles::ensure_replica_running(self).await } else { Ok(()) }
        })
    }

    fn stop_standby(&mut self) -> Work<'_, ()> {
        if !self.spec.replicas {
            return Work::ok(());
        }
        Work::pending(self.stop_replica(Operation::Stop))
    }
}

impl Promotable for Ocf {
    fn promote(&mut self, context: &Context) -> Work<'_, ()> {
        self.epoch = context.epoch;
        Work::pending(roles::promote_instance(self))
    }

    fn demote(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(roles::demote_instance(self))
    }

    fn prefers_failover(&self) -> bool {
        self.replicas.as_ref().is_some_and(|replicas| replicas.prefers_failover(self.durability))
    }
}
