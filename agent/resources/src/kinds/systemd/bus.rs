//! A D-Bus client for systemd (org.freedesktop.systemd1(5)). Every request has a timeout, and a
//! failed connection is replaced.

use std::time::Duration;

use futures::StreamExt as _;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout, timeout_at},
};
use zbus::{Connection, ObjectPath, OwnedObjectPath, connection, fdo, proxy, proxy::CacheProperties};

/// The maximum wait for a reply. systemd does not reply while it reloads its units, which takes a
/// few seconds at most.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks that the bus still responds while a job runs.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(2);

/// The operation, the symbolic link and its target.
type LinkChange = (String, String, String);

#[proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Manager {
    fn subscribe(&self) -> zbus::Result<()>;
    fn load_unit(&self, name: &str) -> zbus::Result<OwnedObjectPath>;
    fn start_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn reload_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn reset_failed_unit(&self, name: &str) -> zbus::Result<()>;
    fn enable_unit_files(&self, names: &[&str], runtime: bool, force: bool) -> zbus::Result<(bool, Vec<LinkChange>)>;
    fn disable_unit_files(&self, names: &[&str], runtime: bool) -> zbus::Result<Vec<LinkChange>>;
    fn reload(&self) -> zbus::Result<()>;
    #[zbus(signal)]
    fn job_removed(&self, id: u32, job: ObjectPath<'_>, unit: &str, result: &str) -> zbus::Result<()>;
}

#[proxy(interface = "org.freedesktop.systemd1.Unit", default_service = "org.freedesktop.systemd1")]
trait Unit {
    #[zbus(property)]
    fn load_state(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn active_state(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn sub_state(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn unit_file_state(&self) -> zbus::Result<String>;
    #[zbus(property, name = "InvocationID")]
    fn invocation_id(&self) -> zbus::Result<Vec<u8>>;
    #[zbus(property)]
    fn can_reload(&self) -> zbus::Result<bool>;
    #[zbus(property)]
    fn bound_by(&self) -> zbus::Result<Vec<String>>;
    /// The ID and path of the pending job. The ID is 0 if there is none.
    #[zbus(property)]
    fn job(&self) -> zbus::Result<(u32, OwnedObjectPath)>;
}

#[proxy(interface = "org.freedesktop.systemd1.Job", default_service = "org.freedesktop.systemd1")]
trait Job {
    #[zbus(property)]
    fn job_type(&self) -> zbus::Result<String>;
}

#[proxy(interface = "org.freedesktop.systemd1.Service", default_service = "org.freedesktop.systemd1")]
trait Service {
    #[zbus(property)]
    fn result(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn exec_main_status(&self) -> zbus::Result<i32>;
    #[zbus(property)]
    fn control_group(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn n_restarts(&self) -> zbus::Result<u32>;
}

/// The reason why a request to systemd failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BusError {
    /// The bus or systemd is absent, or the connection was refused.
    #[error("cannot reach systemd over D-Bus ({0})")]
    Unreachable(String),
    #[error("systemd did not respond over D-Bus within {0:?}")]
    NoReply(Duration),
    /// systemd replied with an error.
    #[error("systemd refused the request ({0})")]
    Refused(String),
    #[error("the systemd job did not finish within {0:?}")]
    JobTimeout(Duration),
    /// The job finished with a result other than "done".
    #[error("the systemd job finished with result \"{0}\"")]
    Job(String),
}

impl BusError {
    /// Returns whether the bus itself failed, so that the state of the unit is unknown.
    pub fn is_bus_failure(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::NoReply(_) => true,
            Self::Refused(_) | Self::JobTimeout(_) | Self::Job(_) => false,
        }
    }
}

/// The properties of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitState {
    /// `LoadState`, such as "loaded", "not-found", "masked", "error" or "bad-setting".
    pub load: String,
    /// `ActiveState`, such as "active", "reloading", "inactive", "failed", "activating" or
    /// "deactivating".
    pub active: String,
    /// `SubState`, which depends on the unit type, such as "running" or "auto-restart".
    pub sub: String,
    /// `UnitFileState`, such as "enabled", "disabled", "static" or "masked".
    pub file: String,
    /// `InvocationID`, which changes on every restart.
    pub invocation: Vec<u8>,
    /// The result of a service's last run, such as "success" or "exit-code".
    pub result: String,
    /// The exit status of a service's main process.
    pub status: i32,
    /// Whether a service was started again while its properties were read. `result` and `status` may then belong
    /// to the new run.
    pub has_started_meanwhile: bool,
    /// The cgroup of a service, such as "/system.slice/nginx.service".
    pub control_group: String,
    /// Whether the unit has a pending job. A unit that waits for a dependency is "inactive" until
    /// its start begins.
    pub job_pending: bool,
    /// Whether that job ends with a start of the unit.
    pub job_starts: bool,
    /// How often `Restart=` has restarted a service. Any other start resets this.
    pub automatic_restarts: u32,
    pub can_reload: bool,
}

impl UnitState {
    pub fn is_running(&self) -> bool {
        matches!(self.active.as_str(), "active" | "reloading" | "refreshing")
    }

    /// Returns whether the unit is on its way up, other than in the pause after a crash.
    pub fn is_starting(&self) -> bool {
        !self.is_running() && !self.awaits_restart() && (self.job_starts || self.active == "activating")
    }

    /// Returns whether a new run has begun that was not yet active. `automatic_restarts` then tells who has begun it.
    pub fn has_begun_run(&self) -> bool {
        self.has_started_meanwhile || (self.active == "activating" && !self.awaits_restart())
    }

    fn awaits_restart(&self) -> bool {
        self.sub.contains("auto-restart")
    }

    /// Returns whether the unit is stopped and has no pending job.
    pub fn is_stopped(&self) -> bool {
        matches!(self.active.as_str(), "inactive" | "failed") && !self.job_pending
    }

    /// Formats the state, for example as "failed (failed; exit-code, status 1)".
    pub fn describe(&self) -> String {
        let ended = match self.result.as_str() {
            "" | "success" => String::new(),
            result => format!("; {result}, status {}", self.status),
        };
        let pending = if self.job_pending { ", with a pending job (see `systemctl list-jobs`)" } else { "" };
        format!("{} ({}{ended}){pending}", self.active, self.sub)
    }
}

#[derive(Clone, Copy, Debug)]
enum JobType {
    Start,
    /// A start that neither starts nor waits for other units.
    StartNow,
    Reload,
    Stop,
    /// A stop that does not wait for the units that are ordered after this one.
    StopNow,
}

/// A connection to systemd that is opened on demand.
#[derive(Debug)]
pub struct Bus {
    /// The bus address for tests. `None` selects the system bus.
    address: Option<String>,
    /// The timeout of one request.
    limit: Duration,
    connection: Mutex<Option<Connection>>,
}

impl Bus {
    pub fn new(address: Option<String>, limit: Duration) -> Self {
        Self { address, limit: limit.min(REPLY_TIMEOUT), connection: Mutex::new(None) }
    }

    /// Returns the state of a unit, and loads the unit if necessary.
    ///
    /// # Errors
    /// The bus fails, or systemd rejects the request.
    pub async fn state(&self, unit: &str) -> Result<UnitState, BusError> {
        self.request(async |connection| {
            let manager = ManagerProxy::new(connection).await?;
            let path = manager.load_unit(unit).await?;
            read_state(connection, &path, unit).await
        })
        .await
    }

    /// Starts a unit, and waits for the job to finish.
    ///
    /// # Errors
    /// The bus fails, or the job is rejected, fails or times out.
    pub async fn start(&self, unit: &str, deadline: Instant) -> Result<(), BusError> {
        self.job(unit, JobType::Start, deadline).await
    }

    /// Like [`Self::start`], but without the units that this one wants or follows.
    pub async fn start_now(&self, unit: &str, deadline: Instant) -> Result<(), BusError> {
        self.job(unit, JobType::StartNow, deadline).await
    }

    /// Returns the units that stop when this one exits.
    pub async fn bound_by(&self, unit: &str) -> Result<Vec<String>, BusError> {
        self.request(async |bus| {
            let path = ManagerProxy::new(bus).await?.load_unit(unit).await?;
            UnitProxy::builder(bus).path(path).cache_properties(CacheProperties::No).build().await?.bound_by().await
        })
        .await
    }

    /// Makes a unit start at boot.
    pub async fn enable(&self, unit: &str) -> Result<(), BusError> {
        self.request(async |bus| ManagerProxy::new(bus).await?.enable_unit_files(&[unit], false, false).await.map(drop))
            .await
    }

    /// Keeps a unit from starting at boot.
    pub async fn disable(&self, unit: &str) -> Result<(), BusError> {
        self.request(async |bus| ManagerProxy::new(bus).await?.disable_unit_files(&[unit], false).await.map(drop)).await
    }

    /// Makes systemd read all unit files again.
    pub async fn reload_unit_files(&self) -> Result<(), BusError> {
        self.request(async |bus| ManagerProxy::new(bus).await?.reload().await).await
    }

    /// Reloads a unit, and waits for the job to finish.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn reload(&self, unit: &str, deadline: Instant) -> Result<(), BusError> {
        self.job(unit, JobType::Reload, deadline).await
    }

    /// Stops a unit, and waits for the job to finish. This cancels a start in progress.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn stop(&self, unit: &str, deadline: Instant) -> Result<(), BusError> {
        // At shutdown every unit has a stop job that waits for Baton, so waiting for that job would
        // deadlock.
        let at_shutdown = self.state("shutdown.target").await?.job_pending;
        self.job(unit, if at_shutdown { JobType::StopNow } else { JobType::Stop }, deadline).await
    }

    async fn job(&self, unit: &str, job_type: JobType, deadline: Instant) -> Result<(), BusError> {
        let began = Instant::now();
        let (mut removed, job) = self
            .request(async |connection| {
                let manager = ManagerProxy::new(connection).await?;
                manager.subscribe().await.or_else(ignore_already_subscribed)?;
                // Subscribe before creating the job, which may finish before the reply arrives.
                let removed = manager.receive_job_removed().await?;
                let job = match job_type {
                    JobType::Start | JobType::StartNow => {
                        // systemd refuses to start a unit that has hit its start limit.
                        drop(manager.reset_failed_unit(unit).await);
                        let mode =
                            if matches!(job_type, JobType::StartNow) { "ignore-dependencies" } else { "replace" };
                        manager.start_unit(unit, mode).await?
                    }
                    JobType::Reload => manager.reload_unit(unit, "replace").await?,
                    JobType::Stop => manager.stop_unit(unit, "replace").await?,
                    JobType::StopNow => manager.stop_unit(unit, "ignore-dependencies").await?,
                };
                Ok((removed, job))
            })
            .await?;
        let ended = async {
            while let Some(signal) = removed.next().await {
                if let Ok(arguments) = signal.args()
                    && *arguments.job() == *job
                {
                    return Ok(arguments.result().to_string());
                }
            }
            Err(BusError::Unreachable("connection closed".to_owned()))
        };
        let mut ended = std::pin::pin!(ended);
        loop {
            let next_check = deadline.min(Instant::now() + LIVENESS_INTERVAL);
            match timeout_at(next_check, &mut ended).await {
                Ok(Ok(result)) if result == "done" => return Ok(()),
                Ok(Ok(result)) => return Err(BusError::Job(result)),
                Ok(Err(e)) => return Err(e),
                // Distinguish a slow job from an unresponsive bus.
                Err(_) => {
                    self.state(unit).await?;
                    if Instant::now() >= deadline {
                        return Err(BusError::JobTimeout(began.elapsed()));
                    }
                }
            }
        }
    }

    /// Calls `changed` with the current state and after every change, until it returns `true`.
    ///
    /// # Errors
    /// The bus fails.
    pub async fn watch(&self, unit: &str, mut changed: impl FnMut(&UnitState) -> bool) -> Result<(), BusError> {
        let (connection, path, mut changes) = self
            .request(async |connection| {
                let manager = ManagerProxy::new(connection).await?;
                manager.subscribe().await.or_else(ignore_already_subscribed)?;
                let path = manager.load_unit(unit).await?;
                let properties = fdo::PropertiesProxy::builder(connection)
                    .destination("org.freedesktop.systemd1")
                    .path(path.clone())
                    .build()
                    .await?;
                let changes = properties.receive_properties_changed().await?;
                Ok((connection.clone(), path, changes))
            })
            .await?;
        loop {
            let state = with_timeout(self.limit, read_state(&connection, &path, unit)).await?;
            if changed(&state) {
                return Ok(());
            }
            if changes.next().await.is_none() {
                self.connection.lock().await.take();
                return Err(BusError::Unreachable("connection closed".to_owned()));
            }
        }
    }

    /// Runs a request with a timeout. A connection that fails is discarded.
    async fn request<T>(&self, call: impl AsyncFnOnce(&Connection) -> zbus::Result<T>) -> Result<T, BusError> {
        let mut held = self.connection.lock().await;
        let connection = match &*held {
            Some(connection) => connection.clone(),
            None => {
                let builder = match &self.address {
                    Some(address) => connection::Builder::address(address.as_str()),
                    None => connection::Builder::system(),
                };
                let connection = with_timeout(self.limit, builder.build()).await.map_err(|e| match e {
                    BusError::Refused(message) => BusError::Unreachable(message),
                    e => e,
                })?;
                held.insert(connection).clone()
            }
        };
        // The lock stays held, which serializes requests and keeps them off a connection that has
        // just failed.
        let reply = with_timeout(self.limit, call(&connection)).await;
        if reply.as_ref().is_err_and(BusError::is_bus_failure) {
            *held = None;
        }
        reply
    }
}

async fn read_state(connection: &Connection, path: &OwnedObjectPath, name: &str) -> zbus::Result<UnitState> {
    let unit = UnitProxy::builder(connection).path(path.clone()).cache_properties(CacheProperties::No).build().await?;
    // The properties are read one by one, and a job may begin or end meanwhile.
    let earlier_job = pending_job(connection, &unit).await?;
    let mut state = UnitState {
        // This comes first, so that the state of an old invocation is never attributed to a new one.
        invocation: unit.invocation_id().await?,
        load: unit.load_state().await?,
        active: unit.active_state().await?,
        sub: unit.sub_state().await?,
        file: unit.unit_file_state().await?,
        can_reload: unit.can_reload().await?,
        ..UnitState::default()
    };
    let job = pending_job(connection, &unit).await?;
    state.job_pending = job.is_some();
    state.job_starts = [earlier_job, job].iter().flatten().any(|job| job.ends_with("start"));
    if name.ends_with(".service") && state.load == "loaded" {
        let service =
            ServiceProxy::builder(connection).path(path.clone()).cache_properties(CacheProperties::No).build().await?;
        state.result = service.result().await?;
        state.status = service.exec_main_status().await?;
        state.control_group = service.control_group().await?;
        // A start resets the result. The counter comes last, so that it includes that start.
        let invocation = unit.invocation_id().await?;
        // The ID is empty if systemd has unloaded the stopped unit.
        state.has_started_meanwhile = !invocation.is_empty() && invocation != state.invocation;
        // systemd has this property since version 235.
        state.automatic_restarts = service.n_restarts().await.unwrap_or(0);
    }
    Ok(state)
}

/// Returns the type of a unit's job, such as "stop", "start" or "restart".
async fn pending_job(connection: &Connection, unit: &UnitProxy<'_>) -> zbus::Result<Option<String>> {
    let (id, path) = unit.job().await?;
    if id == 0 {
        return Ok(None);
    }
    let job = JobProxy::builder(connection).path(path).cache_properties(CacheProperties::No).build().await?;
    // The job may just have ended.
    Ok(Some(job.job_type().await.unwrap_or_default()))
}

async fn with_timeout<T>(limit: Duration, call: impl Future<Output = zbus::Result<T>>) -> Result<T, BusError> {
    match timeout(limit, call).await {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(zbus::Error::MethodError(name, message, _))) => {
            let name = name.as_str();
            let message = message.unwrap_or_else(|| name.to_owned());
            // The bus daemon returns these errors if systemd is absent.
            let absent =
                ["ServiceUnknown", "NameHasNoOwner", "NoReply", "Disconnected", "Spawn", "TimedOut", "Timeout"];
            if name.starts_with("org.freedesktop.DBus.Error.") && absent.iter().any(|a| name.contains(a)) {
                Err(BusError::Unreachable(message))
            } else {
                Err(BusError::Refused(message))
            }
        }
        Ok(Err(e)) => Err(BusError::Unreachable(e.to_string())),
        Err(_) => Err(BusError::NoReply(limit)),
    }
}

fn ignore_already_subscribed(e: zbus::Error) -> zbus::Result<()> {
    match &e {
        zbus::Error::MethodError(name, _, _) if name.as_str().ends_with("AlreadySubscribed") => Ok(()),
        _ => Err(e),
    }
}
