//! PostgreSQL under `ocf:heartbeat:pgsql` or PAF. Their replicas connect to the VIP, so they find
//! each new primary by themselves.

mod audit;
mod checkpoints;
mod client;
mod differences;
mod hba;
mod limits;
mod rebuild;
mod starting;
mod timelines;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use baton_host::{files::parent_dir, tasks::spawn_blocking};
use baton_replication::{Durability, Instance, Mode, copy::Checkpoint};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use self::timelines::lsn;
use super::{
    Daemon, Database, Outcome, Pause, Server, Start,
    audit::{Audit, Settings},
    data_dir::Layout,
    session::{Login as _, QueryError, Sessions},
    tools::{self, Fields, Tool},
    transfer::Source,
};
use crate::{ResourceInfo, ocf::config::Ocf};

const STATUS: &str = "SELECT pg_is_in_recovery() AS is_standby, system_identifier, bytes_per_wal_segment,
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END AS applied,
    pg_last_wal_receive_lsn() AS received, (SELECT status FROM pg_stat_wal_receiver),
    current_setting('synchronous_standby_names') <> '' AS waits, current_setting('synchronous_commit') AS commits,
    current_setting('fsync') AS fsync FROM pg_control_system(), pg_control_init()";
/// Whether a user has created a database, or has filled a table of this one. This locks no table.
const HAS_CONTENTS: &str = "SELECT EXISTS (SELECT FROM pg_database WHERE oid >= 16384) OR EXISTS (SELECT FROM pg_class
    WHERE oid >= 16384 AND relkind = 'r' AND (pg_stat_file(pg_relation_filepath(oid), true)).size > 0) AS has_contents";
/// The server notifies no other process of a promotion, a reload or its shutdown checkpoint.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// `pg_basebackup` skips directories with the prefix of temporary files.
const WORKSPACE: &str = "pgsql_tmp.baton";

#[derive(Debug)]
pub struct PostgreSql {
    info: ResourceInfo,
    spec: Ocf,
    is_paf: bool,
    programs: PathBuf,
    data_dir: String,
    sessions: Sessions,
}

impl PostgreSql {
    pub(super) fn of(info: &ResourceInfo, spec: &Ocf, sessions: Sessions) -> Self {
        let is_paf = spec.agent == "pgsqlms";
        let programs = if is_paf {
            Path::new(spec.parameter("bindir", "/usr/bin"))
        } else {
            parent_dir(Path::new(spec.parameter("pgctl", "/usr/bin/pg_ctl")))
        };
        Self {
            is_paf,
            programs: programs.to_owned(),
            data_dir: spec.parameter("datadir", spec.parameter("pgdata", "/var/lib/pgsql/data")).to_owned(),
            info: info.clone(),
            spec: spec.clone(),
            sessions,
        }
    }

    fn tool(&self, name: &str, arguments: &[&str]) -> Tool {
        let path = self.programs.join(name).to_string_lossy().into_owned();
        // The `pgsql` agent has a parameter for the path of psql.
        let tool = Tool::new(self.spec.database_user(), &[self.spec.parameter(name, &path)]);
        tool.args(arguments).env("LD_LIBRARY_PATH", self.spec.parameter("pglibs", ""))
    }

    async fn script(&self, script: &str, arguments: &[&str]) -> Outcome {
        Tool::script(self.spec.database_user(), script, arguments).run().await.map(drop)
    }

    /// Returns the path of a file that belongs to the `pgsql` agent.
    fn agent_file(&self, name: &str) -> String {
        format!("{}/{name}", self.spec.parameter("tmpdir", "/var/lib/pgsql/tmp"))
    }

    async fn sql(&self, statement: &str) -> Outcome<Fields> {
        Ok(Fields::parse(&self.sessions.control.execute(self, statement).await?))
    }

    async fn control_data(&self) -> Outcome<Fields> {
        Ok(Fields::parse(&self.tool("pg_controldata", &["-D", &self.data_dir]).run().await?))
    }

    /// Returns the application names with which the other nodes replicate.
    fn replica_names(&self) -> Vec<String> {
        self.info.peers.0.values().map(|peer| peer.name.to_lowercase()).collect()
    }

    /// Returns the replication slots that the `pgsql` agent makes the other nodes use.
    fn replica_slots(&self) -> Vec<String> {
        match self.spec.parameter("replication_slot_name", "") {
            "" => Vec::new(),
            prefix => {
                self.replica_names().iter().map(|node| format!("{prefix}_{}", node.replace(['.', '-'], "_"))).collect()
            }
        }
    }

    /// Returns the value of `synchronous_standby_names` with which any one replica confirms a commit.
    fn standby_names(&self) -> String {
        match self.replica_names().as_slice() {
            [only] => format!("\"{only}\""),
            names => format!("ANY 1 (\"{}\")", names.join("\", \"")),
        }
    }

    /// Whether a crashed primary has certainly logged nothing from this position on.
    async fn ends_before(&self, control: &Fields, position: u64) -> bool {
        let start = format!("{:X}/{:X}", position >> 32, position & 0xFFFF_FFFF);
        let timeline = control.text("Latest checkpoint's TimeLineID");
        let dump = self.tool("pg_waldump", &["-p", &self.data_dir, "-t", timeline, "-s", &start, "-n", "1"]);
        dump.run().await.is_err_and(|error| error.contains("could not find a valid record after"))
    }

    async fn describe(&self, system: &str, segment_bytes: u64, applied: u64) -> Outcome<Instance> {
        let dir = Path::new(&self.data_dir).join("pg_wal");
        let system = system.to_owned();
        let read = move || {
            timelines::read(&dir, &system, segment_bytes, applied)
                .map_err(|error| format!("cannot read {}: {error}", dir.display()))
        };
        spawn_blocking(read).await.map_err(|error| error.to_string())?
    }
}

/// Returns a position inside the last checkpoint record.
fn after_checkpoint(control: &Fields) -> Outcome<u64> {
    Ok(lsn(control.text("Latest checkpoint location"))
        .ok_or("pg_controldata did not report a checkpoint")?
        .saturating_add(1))
}

fn cluster_state(control: &Fields) -> &str {
    control.text("Database cluster state")
}

fn has_crashed_as_primary(control: &Fields) -> bool {
    matches!(cluster_state(control), "in production" | "shutting down" | "in crash recovery")
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("postgresql", |bytes| {
    let text = baton_parsers::text(bytes);
    let control = Fields::parse(&text);
    let own = timelines::describe("1", 2, &text, after_checkpoint(&control).unwrap_or(0));
    own.contains(&own);
});

fn sql_array(texts: &[String]) -> String {
    let quoted: Vec<String> = texts.iter().map(|text| format!("'{}'", text.replace('\'', "''"))).collect();
    format!("ARRAY[{}]::text[]", quoted.join(", "))
}

#[async_trait]
impl Database for PostgreSql {
    fn daemon(&self) -> Daemon {
        let pid_file = Path::new(&self.data_dir).join("postmaster.pid");
        Daemon { pid_file, names: &["postgres", "postmaster"], stop_signal: Signal::INT }
    }

    async fn layout(&self) -> Layout {
        Layout {
            path: PathBuf::from(&self.data_dir),
            user: self.spec.database_user().to_owned(),
            essential: Some("PG_VERSION"),
            workspace: WORKSPACE,
            logs: "pg_wal",
        }
    }

    async fn query(&self) -> Outcome<Instance> {
        let status = self.sql(STATUS).await?;
        let applied = lsn(status.text("applied")).ok_or("the server did not report its WAL position")?;
        let is_primary = status.text("is_standby") == "f";
        let waits = status.text("waits") == "t";
        let is_synchronous =
            (waits || self.spec.has_managed_commits()) && !matches!(status.text("commits"), "off" | "local");
        Ok(Instance {
            is_primary,
            is_following: status.text("status") == "streaming",
            received: if is_primary { applied } else { lsn(status.text("received")).unwrap_or(0).max(applied) },
            mode: if is_synchronous { Mode::Synchronous } else { Mode::Asynchronous },
            waits_for_replica: waits,
            durability: match (status.text("fsync"), status.text("commits")) {
                ("off", _) => Durability::None,
                (_, "remote_write") => Durability::AsPrimary,
                _ => Durability::Always,
            },
            ..self.describe(status.text("system_identifier"), status.number("bytes_per_wal_segment")?, applied).await?
        })
    }

    async fn has_contents(&self) -> Outcome<bool> {
        Ok(self.sql(HAS_CONTENTS).await?.text("has_contents") == "t")
    }

    async fn check_login(&self) -> Result<(), QueryError> {
        self.run_monitor_sql().await
    }

    fn login_advice(&self) -> &'static str {
        "Check `max_connections`, and `monitor_password` or the .pgpass file of the database's user"
    }

    async fn audit_settings(&self, own: &Instance) -> Outcome<Audit> {
        audit::settings(self, own).await
    }

    fn note_differences(&self, own: &mut Audit, primary: &Settings) {
        differences::note(own, primary);
    }

    async fn audit_contents(&self, own: &Instance) -> Outcome<Audit> {
        audit::contents(self, own).await
    }

    async fn inspect_stopped(&self, primary: &Instance) -> Outcome<Option<Instance>> {
        let control = self.control_data().await?;
        let system = control.text("Database system identifier");
        let segment_bytes = control.number("Bytes per WAL segment")?;
        let known = after_checkpoint(&control)?.max(lsn(control.text("Minimum recovery ending location")).unwrap_or(0));
        let own = self.describe(system, segment_bytes, known).await?;
        if !has_crashed_as_primary(&control) || tools::exists(Path::new(&self.data_dir).join("backup_label")).await {
            return Ok(Some(own));
        }
        // A primary that has crashed may have written anything after its checkpoint. Shortly after a
        // promotion, that checkpoint is still on the previous timeline.
        let timeline = format!("{system}/{}@", control.text("Latest checkpoint's TimeLineID"));
        if let Some(branch) = own.tips.keys().find(|branch| branch.starts_with(&timeline))
            && let Some(fork) = primary.history.get(branch)
            && self.ends_before(&control, *fork).await
        {
            return Ok(Some(own));
        }
        self.describe(system, segment_bytes, u64::MAX).await.map(Some)
    }

    async fn last_checkpoint(&self) -> Outcome<Option<Checkpoint>> {
        checkpoints::last(self).await.map(Some)
    }

    async fn contradicts(&self, checkpoint: Checkpoint) -> Outcome<bool> {
        checkpoints::is_contradicted(self, checkpoint).await
    }

    async fn begin_start(&self) -> Outcome<Start> {
        self.prepare_standby().await
    }

    async fn check_restart(&self, is_primary: bool) -> Outcome {
        // This also rejects an invalid configuration.
        let lowered = self.lowered_limits(&self.control_data().await?).await?;
        if is_primary { Ok(()) } else { self.await_lowering(&lowered).await }
    }

    /// The VIP is removed first, so the replicas could never acknowledge the end of the log. Commits keep
    /// waiting for a replica that is disconnected.
    async fn disconnect_replicas(&self) -> Outcome {
        self.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication").await.map(drop)
    }

    async fn stop_for_restart(&self, server: &Server) -> Outcome {
        server.stop().await?;
        // Only a primary records lower limits, and the resource agents start every server as a standby.
        if self.lowered_limits(&self.control_data().await?).await?.is_empty() {
            Ok(())
        } else {
            self.run_alone(server).await
        }
    }

    async fn promote(&self) -> Outcome {
        self.sql("SELECT pg_promote(false) WHERE pg_is_in_recovery()").await?;
        while self.sql("SELECT pg_is_in_recovery() AS is_standby").await?.text("is_standby") != "f" {
            sleep(POLL_INTERVAL).await;
        }
        let create = format!(
            "SELECT pg_create_physical_replication_slot(name) FROM unnest({}) AS name \
            WHERE name NOT IN (SELECT slot_name FROM pg_replication_slots)",
            sql_array(&self.replica_slots())
        );
        self.sql(&create).await.map(drop)
    }

    fn manages_waiting(&self, _own: &Instance) -> bool {
        self.spec.has_managed_commits()
    }

    /// The resource agent includes this file in the configuration, and resets it at each start.
    async fn set_waiting(&self, waits: bool) -> Outcome {
        // The connection of a replica that has rebooted may still hold the synchronous role.
        let end_stale = format!(
            "SELECT pg_terminate_backend(old.pid) FROM pg_stat_replication AS old \
            JOIN pg_stat_replication AS new USING (application_name, client_addr) \
            WHERE old.backend_start < new.backend_start AND application_name = ANY ({})",
            sql_array(&self.replica_names())
        );
        self.sql(&end_stale).await?;
        let names = if waits { self.standby_names() } else { String::new() };
        let line = format!("synchronous_standby_names = '{names}'");
        self.script(r#"echo "$2" >"$1.new"; mv "$1.new" "$1""#, &[&self.agent_file("rep_mode.conf"), &line]).await?;
        self.sql("SELECT pg_reload_conf()").await?;
        let until = Instant::now() + RELOAD_TIMEOUT;
        while self.sql("SHOW synchronous_standby_names").await?.text("synchronous_standby_names") != names {
            if Instant::now() >= until {
                return Err(
                    "`synchronous_standby_names` is set elsewhere, or the configuration has an error".to_owned()
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn checkpoint(&self) -> Outcome {
        match self.log_in().await {
            Ok(mut connection) => connection.execute("CHECKPOINT").await?,
            // The server is full. The audit can wait, but the queries of the control session cannot.
            Err(QueryError::Denied(_)) => self.sessions.audit.execute(self, "CHECKPOINT").await?,
            Err(error) => return Err(error.into()),
        };
        Ok(())
    }

    /// The server goes on to send its WAL to the replicas and to the archive, however long that takes.
    async fn freeze(&self) -> Outcome<u64> {
        let process = self.daemon().process().await;
        if let Some(process) = &process {
            // The control file shows whether a process that has just exited did so cleanly.
            process.signal(self.daemon().stop_signal).ok();
        }
        loop {
            let is_running = process.as_ref().is_some_and(|process| !process.has_exited());
            let control = self.control_data().await?;
            // A read that overlaps with the server's write has a wrong checksum.
            let is_torn = !control.text("WARNING").is_empty() || !control.text("pg_controldata").is_empty();
            if cluster_state(&control) == "shut down" && !is_torn {
                return after_checkpoint(&control);
            }
            if !is_running {
                return Err("the server did not shut down cleanly".to_owned());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_shut_down(&self) -> bool {
        // The control file of a server that is starting has the same state.
        let pid_file = tokio::fs::read_to_string(self.daemon().pid_file).await.unwrap_or_default();
        pid_file.trim_end().ends_with("stopping")
            && self.control_data().await.is_ok_and(|control| cluster_state(&control) == "shut down")
    }

    async fn step_down(&self, server: &Server) -> Outcome {
        server.stop().await
    }

    async fn pause(&self) -> Option<Pause> {
        // A server that does not respond is reported as such.
        self.explain_pause().await.ok()?
    }

    async fn replication_error(&self) -> Option<String> {
        self.check_replication_login().await.err().map(String::from)
    }

    fn can_rewind(&self) -> bool {
        true
    }

    async fn rewind(&self, server: &Server) -> Outcome<Option<PathBuf>> {
        self.run_rewind(server).await
    }

    async fn is_damaged(&self) -> bool {
        tools::exists(self.saved_settings()).await
    }

    async fn rebuild(&self, server: &Server, source: &Source) -> Outcome<Option<PathBuf>> {
        self.run_base_backup(server, source).await
    }
}
