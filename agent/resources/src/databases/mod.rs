//! What Baton needs to know about a database beyond its resource agent: which writes a server has,
//! how to stop its writes, and how to make it a replica again. Each database uses its own tools.

mod mariadb;
mod postgresql;
mod redis;
mod tools;

use std::{fmt, fs, ops::Deref, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use baton_cluster::replication::Instance;
use baton_host::process::{Identity, Process};
use rustix::process::Signal;

use crate::{
    ResourceInfo,
    common::save_state,
    ocf::{config::Ocf, peers::Peers},
};

/// The error is a cause for operators.
pub type Outcome<T = ()> = Result<T, String>;

/// The local server of a database. No call has a timeout, and dropping it kills its tool.
#[async_trait]
pub trait Database: fmt::Debug + Send + Sync {
    /// Returns the server's PID file, and the names that its process may have.
    fn pid_file(&self) -> (PathBuf, &'static [&'static str]);

    async fn query(&self) -> Outcome<Instance>;

    /// Describes the data of a stopped server, if it may be too far diverged to start.
    async fn inspect_stopped(&self) -> Outcome<Option<Instance>> {
        Ok(None)
    }

    /// Removes what keeps the resource agent from starting a stopped server.
    async fn prepare_start(&self) -> Outcome {
        Ok(())
    }

    /// Whether the resource agent must start the server without a role, because it would discard
    /// the data of a replica.
    fn starts_without_role(&self) -> bool {
        false
    }

    /// Whether a promotion drops what the server has received but not applied.
    fn promotion_drops_backlog(&self) -> bool {
        false
    }

    /// Returns why no replica may be promoted, according to the resource agent's attributes.
    fn objection(&self, _attributes: &Peers) -> Option<&'static str> {
        None
    }

    async fn finish_promotion(&self) -> Outcome {
        Ok(())
    }

    /// False if the operator has configured commits to wait however long it takes.
    fn can_stop_waiting(&self) -> bool {
        true
    }

    /// Sets whether the commits of a synchronous primary wait for a replica.
    async fn set_waiting(&self, _waits: bool) -> Outcome {
        Ok(())
    }

    /// Does in advance what would make [`Self::freeze`] slow.
    async fn prepare_freeze(&self) -> Outcome {
        Ok(())
    }

    /// Stops accepting writes, lets the replicas receive the earlier ones, and returns the position
    /// that they must reach.
    async fn freeze(&self) -> Outcome<u64>;

    /// Leaves the primary role, without following another server yet.
    async fn step_down(&self) -> Outcome;

    /// Stops following a node whose server is about to restart, if that could discard data here.
    async fn detach_from(&self, _node: &str) -> Outcome {
        Ok(())
    }

    /// Whether the server can catch up from the primary's log.
    async fn can_follow(&self, own: &Instance, primary: &Instance) -> Outcome<bool> {
        Ok(primary.contains(own) && own.received >= primary.oldest)
    }

    /// Replicates from this node, unless the server is already configured to.
    async fn follow(&self, _node: &str) -> Outcome {
        Ok(())
    }

    /// Replaces the data with a copy from this node, and returns where the previous data is now. An
    /// interrupted call loses nothing.
    async fn rebuild(&self, node: &str) -> Outcome<PathBuf>;
}

/// A [`Database`] together with its process.
#[derive(Clone, Debug)]
pub struct Server {
    database: Arc<dyn Database>,
    /// The file that names the last process that caught up with a primary or was promoted.
    synchronized: PathBuf,
}

impl Deref for Server {
    type Target = dyn Database;

    fn deref(&self) -> &Self::Target {
        &*self.database
    }
}

impl Server {
    /// Returns `None` unless the resource replicates a database that Baton knows.
    pub fn of(info: &ResourceInfo, spec: &Ocf) -> Option<Self> {
        let database: Arc<dyn Database> = match spec.agent.as_str() {
            _ if !spec.may_be_database() => return None,
            "mysql" => Arc::new(mariadb::MariaDb::of(spec)?),
            "redis" => Arc::new(redis::Redis::of(spec)?),
            _ => Arc::new(postgresql::PostgreSql::of(info, spec)),
        };
        Some(Self { database, synchronized: info.file("synchronized") })
    }

    /// Returns the running process. The PID file may be on a disk that hangs, so it is read on
    /// another thread.
    pub async fn process(&self) -> Option<Process> {
        let (file, names) = self.pid_file();
        let pid = tokio::fs::read_to_string(file).await.ok()?.lines().next()?.trim().parse().ok()?;
        Process::open(pid)
            .ok()
            .filter(|found| !found.has_exited() && found.name().is_ok_and(|name| names.contains(&name.as_str())))
    }

    pub async fn observe(&self) -> Outcome<Instance> {
        let process = self.process().await.ok_or("the server is not running")?;
        let mut instance = self.query().await?;
        let known = fs::read(&self.synchronized).ok().and_then(|bytes| serde_json::from_slice::<Identity>(&bytes).ok());
        instance.has_restarted = known.is_none() || known != process.identity().ok();
        Ok(instance)
    }

    pub(crate) fn mark_synchronized(&self, process: &Process) -> Outcome {
        let saved = process.identity().and_then(|identity| save_state(&self.synchronized, &identity));
        saved.map_err(|error| format!("cannot write {}: {error}", self.synchronized.display()))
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
        process.signal(Signal::KILL).map_err(|error| format!("cannot kill process {}: {error}", process.pid()))
    }
}
