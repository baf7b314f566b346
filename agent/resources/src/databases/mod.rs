//! What Baton needs to know about a database beyond its resource agent: which writes a server has,
//! how to change its role, and how to make it a replica again. Each database uses its own tools.

pub(crate) mod audit;
pub(crate) mod copies;
pub(crate) mod data_dir;
mod mariadb;
mod postgresql;
mod redis;
mod server;
pub(crate) mod session;
pub(crate) mod tools;
pub(crate) mod transfer;

use std::{fmt, path::PathBuf};

use async_trait::async_trait;
use baton_replication::{Instance, copy::Checkpoint};
use rustix::process::Signal;

pub use self::server::{Absence, Server};
use self::{
    audit::{Audit, Settings},
    data_dir::Layout,
    session::QueryError,
    transfer::Source,
};

/// The error is a cause for operators.
pub type Outcome<T = ()> = Result<T, String>;

/// How a server's process is found and stopped.
pub struct Daemon {
    pub pid_file: PathBuf,
    /// The names that the process may have.
    pub names: &'static [&'static str],
    /// The signal for a clean shutdown that does not wait for clients.
    pub stop_signal: Signal,
}

/// What remains to be done to start a server as a replica.
pub enum Start {
    /// The resource agent must start it, with these parameters instead of the configured ones.
    ByAgent(Vec<(&'static str, String)>),
    Done,
}

/// Why a replica with intact data applies no writes.
pub struct Pause {
    pub cause: String,
    pub remedy: String,
}

/// The local server of a database. No call has a timeout, and dropping it kills its tool.
#[async_trait]
pub trait Database: fmt::Debug + Send + Sync {
    fn daemon(&self) -> Daemon;

    async fn layout(&self) -> Layout;

    async fn query(&self) -> Outcome<Instance>;

    /// See [`Instance::has_contents`]. Only a server that has served nobody since its start is asked.
    async fn has_contents(&self) -> Outcome<bool>;

    /// Opens a new connection. An established one would not show that the server accepts no others.
    async fn check_login(&self) -> Result<(), QueryError>;

    /// Returns what an operator should do if the server denies the login.
    fn login_advice(&self) -> &'static str;

    /// Checks the assumptions that are quick to query.
    async fn audit_settings(&self, own: &Instance) -> Outcome<Audit>;

    /// Adds to the audit of a replica how its settings differ from the primary's.
    fn note_differences(&self, own: &mut Audit, primary: &Settings) {
        own.note_changes(&audit::changes(primary, &own.settings));
    }

    /// Receives the state of the primary, each time that this node has asked for it.
    fn note_primary(&self, _primary: &Instance) {}

    /// Checks what needs further connections, or takes longer in a large database.
    async fn audit_contents(&self, _own: &Instance) -> Outcome<Audit> {
        Ok(Audit::default())
    }

    /// Describes the data of a stopped server, if it may be too far diverged to start.
    async fn inspect_stopped(&self, _primary: &Instance) -> Outcome<Option<Instance>> {
        Ok(None)
    }

    async fn begin_start(&self) -> Outcome<Start>;

    /// Completes a start, unless that has been done.
    async fn finish_start(&self) -> Outcome {
        Ok(())
    }

    /// Fails if a restart in this role would lose data, or would not apply the configuration.
    async fn check_restart(&self, _is_primary: bool) -> Outcome {
        Ok(())
    }

    /// Keeps the shutdown of a primary that will be promoted again from waiting for its replicas.
    async fn disconnect_replicas(&self) -> Outcome {
        Ok(())
    }

    /// Stops a primary that will be promoted again, so that it keeps all its data.
    async fn stop_for_restart(&self, server: &Server) -> Outcome {
        server.stop().await
    }

    /// Whether a replica discards its data by itself if its primary returns with other data.
    fn overwrites_replicas(&self) -> bool {
        false
    }

    /// Whether a promotion drops what the server has received but not applied.
    fn promotion_drops_backlog(&self) -> bool {
        false
    }

    /// Accepts writes. This succeeds on a primary too.
    async fn promote(&self) -> Outcome;

    /// Whether Baton decides if commits wait for a replica.
    fn manages_waiting(&self, _own: &Instance) -> bool {
        false
    }

    /// Sets whether the commits of a primary wait for a replica.
    async fn set_waiting(&self, _waits: bool) -> Outcome {
        Ok(())
    }

    /// Writes changed data to the disk. Afterward, a shutdown is quick, and all processes of the server
    /// have applied [`Self::set_waiting`].
    async fn checkpoint(&self) -> Outcome {
        Ok(())
    }

    /// Stops accepting writes, lets the replicas receive the earlier ones, and returns the position
    /// that they must reach.
    async fn freeze(&self) -> Outcome<u64>;

    /// Whether a process that is still running has completed its shutdown, apart from archiving its log.
    async fn has_shut_down(&self) -> bool {
        false
    }

    /// Leaves the primary role, without following another server yet.
    async fn step_down(&self, server: &Server) -> Outcome;

    /// Stops following a node with one of these names or addresses. See [`Self::overwrites_replicas`].
    async fn detach_from(&self, _hosts: &[String]) -> Outcome {
        Ok(())
    }

    /// Whether the server can catch up from the primary's log.
    async fn can_follow(&self, own: &Instance, primary: &Instance) -> Outcome<bool> {
        Ok(primary.contains(own) && own.received >= primary.oldest)
    }

    /// Returns `None` for a database whose positions name the server that wrote them.
    async fn last_checkpoint(&self) -> Outcome<Option<Checkpoint>> {
        Ok(None)
    }

    /// Whether the log certainly has another record at the position of this checkpoint.
    async fn contradicts(&self, _checkpoint: Checkpoint) -> Outcome<bool> {
        Ok(false)
    }

    /// Replicates from this host, unless the server is already configured to.
    async fn follow(&self, _host: &str) -> Outcome {
        Ok(())
    }

    /// Returns the cause and the remedy if a replica has paused applying the primary's log.
    async fn pause(&self) -> Option<Pause> {
        None
    }

    /// Returns why a replica is not replicating, if that is known.
    async fn replication_error(&self) -> Option<String>;

    fn can_rewind(&self) -> bool {
        false
    }

    /// Discards the writes that the primary lacks. Returns where the unarchived part of the log is, if any.
    async fn rewind(&self, _server: &Server) -> Outcome<Option<PathBuf>> {
        Err("the database has no tool for that".to_owned())
    }

    /// Whether an interrupted rewind has left the data unusable.
    async fn is_damaged(&self) -> bool {
        false
    }

    /// Replaces the data with a copy, and returns where the previous data is now, if there was any. An
    /// interrupted call loses nothing.
    async fn rebuild(&self, server: &Server, source: &Source) -> Outcome<Option<PathBuf>>;

    /// Fails if this primary cannot be copied.
    async fn check_backup(&self) -> Outcome {
        Ok(())
    }

    /// Starts a physical backup of this primary, for a replica that cannot fetch one by itself.
    async fn start_backup(&self) -> Outcome<tools::Stream> {
        Err("this database sends its own copies".to_owned())
    }

    /// Whether clients wait for a lock that a backup holds.
    async fn is_blocked_by_backup(&self) -> bool {
        false
    }
}
