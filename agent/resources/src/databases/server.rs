//! A database together with its process, and the state that all users of that server share.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    ops::Deref,
    path::PathBuf,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use baton_host::{
    lock,
    process::{Identity, Process},
};
use baton_replication::{Durability, Instance, Observation};
use rustix::process::Signal;
use serde::de::DeserializeOwned;
use tokio::{sync::watch, time::timeout};

use super::{
    Daemon, Database, Outcome, audit::Audit, mariadb::MariaDb, postgresql::PostgreSql, redis::Redis, session::Sessions,
    transfer::Outgoing,
};
use crate::{ResourceInfo, command_runner::CommandRunner, common::save_state, ocf::config::Ocf};

/// The file that names the last process that caught up with a primary or was promoted.
const SYNCHRONIZED: &str = "synchronized";
/// The file that names the process that serves as the primary, with its durability. It is deleted before a demotion.
const SERVING: &str = "serving";
/// The file that holds [`Instance::superseded`].
const SUPERSEDED: &str = "superseded";
/// How long a killed server may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that is leaving must be able to say so even if its server hangs.
const LEAVING_QUERY_TIMEOUT: Duration = Duration::from_millis(200);

/// Requests from other nodes bypass the group's reconciler, and find its state here.
static SERVERS: Mutex<BTreeMap<PathBuf, Weak<Shared>>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
pub(crate) struct Shared {
    sessions: Sessions,
    absences: AtomicUsize,
    /// The latest audit of the settings.
    pub audit: watch::Sender<Audit>,
    pub outgoing: Outgoing,
    /// Runs the tools that copy data, so that the next agent can kill one that is left.
    pub copier: CommandRunner,
}

impl Shared {
    fn of(info: &ResourceInfo, user: &str) -> Arc<Self> {
        let key = info.file("session");
        let mut servers = lock(&SERVERS);
        if let Some(shared) = servers.get(&key).and_then(Weak::upgrade) {
            return shared;
        }
        let shared = Arc::new(Self {
            sessions: Sessions::default(),
            absences: AtomicUsize::new(0),
            audit: watch::Sender::default(),
            outgoing: Outgoing::default(),
            copier: CommandRunner::new(info.file("copy.log"), info.file("copy.json")).as_user(Some(user.to_owned())),
        });
        servers.insert(key, Arc::downgrade(&shared));
        shared
    }
}

/// While this exists, the node asks the primary not to count on its replica.
#[derive(Debug)]
pub struct Absence(Arc<Shared>);

impl Drop for Absence {
    fn drop(&mut self) {
        self.0.absences.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Clone, Debug)]
pub struct Server {
    database: Arc<dyn Database>,
    info: Arc<ResourceInfo>,
    pub(crate) shared: Arc<Shared>,
}

impl Deref for Server {
    type Target = dyn Database;

    fn deref(&self) -> &Self::Target {
        &*self.database
    }
}

impl Daemon {
    /// Returns the running process. The PID file may be on a disk that hangs, so it is read on
    /// another thread.
    pub(super) async fn process(&self) -> Option<Process> {
        let pid = tokio::fs::read_to_string(&self.pid_file).await.ok()?.lines().next()?.trim().parse().ok()?;
        let found = Process::open(pid).ok()?;
        if found.has_exited() || !self.names.contains(&found.name().ok()?.as_str()) {
            return None;
        }
        Some(found)
    }
}

impl Server {
    /// Returns `None` unless the resource replicates a database that Baton knows.
    pub fn of(info: &ResourceInfo, spec: &Ocf) -> Option<Self> {
        if !spec.may_be_database() {
            return None;
        }
        let shared = Shared::of(info, spec.database_user());
        let sessions = shared.sessions.clone();
        let database: Arc<dyn Database> = match spec.agent.as_str() {
            "mysql" => Arc::new(MariaDb::of(info, spec, sessions)?),
            "redis" => Arc::new(Redis::of(info, spec, sessions)?),
            _ => Arc::new(PostgreSql::of(info, spec, sessions)),
        };
        Some(Self { database, info: Arc::new(info.clone()), shared })
    }

    pub async fn process(&self) -> Option<Process> {
        self.daemon().process().await
    }

    pub async fn observe(&self) -> Outcome<Instance> {
        let process = self.process().await.ok_or("the server is not running")?;
        let mut instance = self.query().await?;
        let known = self.load::<Identity>(SYNCHRONIZED);
        instance.has_restarted = known.is_none() || known != process.identity().ok();
        if instance.has_restarted && !instance.is_primary && !instance.is_following {
            // Data that cannot be read may still be the right one.
            instance.has_contents = self.has_contents().await.unwrap_or(true);
        }
        instance.superseded = self.load(SUPERSEDED).unwrap_or_default();
        let audit = self.shared.audit.borrow();
        instance.settings.clone_from(&audit.settings);
        instance.meets_assumptions = audit.meets_assumptions();
        Ok(instance)
    }

    /// Describes the server to another node.
    pub async fn observation(&self) -> Observation {
        let is_leaving = self.shared.absences.load(Ordering::Relaxed) > 0;
        let limit = if is_leaving { LEAVING_QUERY_TIMEOUT } else { self.info.timeouts.monitor };
        let instance = timeout(limit, self.observe()).await.ok().and_then(Result::ok);
        let is_empty = instance.is_none() && self.layout().await.is_empty().await;
        Observation { instance, is_leaving, is_empty }
    }

    /// Cleans up after an interrupted rebuild, and returns whether the stopped server has data to start with.
    pub(crate) async fn check_data(&self) -> Outcome<bool> {
        self.stop_copying().await?;
        let layout = self.layout().await;
        layout.resume().await?;
        Ok(!layout.is_empty().await && !self.is_damaged().await)
    }

    pub(crate) async fn stop_copying(&self) -> Outcome {
        self.shared.copier.kill_leftover().await.map_err(|error| format!("cannot end an earlier rebuild: {error}"))
    }

    pub fn announce_absence(&self) -> Absence {
        self.shared.absences.fetch_add(1, Ordering::Relaxed);
        Absence(Arc::clone(&self.shared))
    }

    pub(crate) fn mark_synchronized(&self, process: &Process) -> Outcome {
        let identity = process.identity().map_err(|error| format!("cannot identify the server's process: {error}"))?;
        self.save(SYNCHRONIZED, &identity)
    }

    /// Lets the next agent adopt this primary even if it cannot log in.
    pub(crate) async fn mark_serving(&self, durability: Durability) -> Outcome {
        let identity = self.process().await.and_then(|process| process.identity().ok());
        self.save(SERVING, &(identity.ok_or("the server is not running")?, durability))
    }

    pub(crate) fn unmark_serving(&self) -> Outcome {
        let file = self.info.file(SERVING);
        match fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(format!("cannot delete {}: {error}", file.display()))
            }
            _ => Ok(()),
        }
    }

    /// Describes the running process without a query, if an agent has promoted it and none has begun to demote it.
    pub(crate) async fn marked_as_serving(&self) -> Option<Instance> {
        let (identity, durability) = self.load::<(Identity, Durability)>(SERVING)?;
        let is_running = self.process().await?.identity().is_ok_and(|running| running == identity);
        is_running.then(|| Instance { is_primary: true, durability, ..Instance::default() })
    }

    pub(crate) fn mark_superseded(&self, branches: &BTreeSet<String>) -> Outcome {
        self.save(SUPERSEDED, branches)
    }

    fn save(&self, name: &str, value: &impl serde::Serialize) -> Outcome {
        let file = self.info.file(name);
        save_state(&file, value).map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    fn load<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.info.file(name)).ok()?).ok()
    }

    /// Waits for an old primary that still archives its log. Ending it would leave a gap in the archive.
    pub async fn finish_archiving(&self) {
        if let Some(process) = self.process().await
            && self.has_shut_down().await
        {
            process.exited().await.ok();
        }
    }

    /// Shuts the server down cleanly, and waits until it has exited.
    pub(crate) async fn stop(&self) -> Outcome {
        let Some(process) = self.process().await else { return Ok(()) };
        let failed = |error| format!("cannot stop process {}: {error}", process.pid());
        process.signal(self.daemon().stop_signal).map_err(failed)?;
        process.exited().await.map_err(failed)
    }

    /// Stops a replica, and kills it if that takes longer than `limit`.
    pub(crate) async fn stop_within(&self, limit: Duration) -> Outcome {
        if timeout(limit, self.stop()).await != Ok(Ok(())) {
            self.kill().await?;
        }
        match self.process().await {
            Some(process) => Err(format!("process {} does not exit; check dmesg", process.pid())),
            None => Ok(()),
        }
    }

    /// Kills the server and its children. They accept no further write, even if a hung disk keeps
    /// them from exiting.
    pub(crate) async fn kill(&self) -> Outcome {
        let Some(process) = self.process().await else { return Ok(()) };
        // A stopped process cannot create further children.
        process.signal(Signal::STOP).ok();
        for child in process.children().into_iter().flatten().filter_map(|pid| Process::open(pid).ok()) {
            child.signal(Signal::KILL).ok();
        }
        process.signal(Signal::KILL).map_err(|error| format!("cannot kill process {}: {error}", process.pid()))?;
        timeout(KILL_TIMEOUT, process.exited()).await.ok();
        Ok(())
    }
}
