//! PostgreSQL under `ocf:heartbeat:pgsql` or PAF. Their replicas connect to the VIP, so they find
//! each new primary by themselves.

mod rebuild;
mod timelines;

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use baton_cluster::replication::{Durability, Instance, Mode};
use baton_host::files::parent_dir;

use self::timelines::lsn;
use super::{
    Database, Outcome,
    tools::{self, Fields},
};
use crate::{
    ResourceInfo,
    ocf::{config::Ocf, peers::Peers},
};

const STATUS: &str = "SELECT pg_is_in_recovery() AS is_standby, system_identifier, bytes_per_wal_segment,
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END AS applied,
    pg_last_wal_receive_lsn() AS received, (SELECT status FROM pg_stat_wal_receiver),
    current_setting('synchronous_standby_names') <> '' AS waits, current_setting('synchronous_commit') AS commits,
    current_setting('fsync') AS fsync FROM pg_control_system(), pg_control_init()";

#[derive(Debug)]
pub struct PostgreSql {
    spec: Ocf,
    is_paf: bool,
    user: String,
    programs: PathBuf,
    data_dir: String,
    instance: String,
    nodes: Vec<String>,
}

impl PostgreSql {
    pub fn of(info: &ResourceInfo, spec: &Ocf) -> Self {
        let is_paf = spec.agent == "pgsqlms";
        let programs = if is_paf {
            Path::new(spec.parameter("bindir", "/usr/bin"))
        } else {
            parent_dir(Path::new(spec.parameter("pgctl", "/usr/bin/pg_ctl")))
        };
        Self {
            is_paf,
            user: spec.parameter(if is_paf { "system_user" } else { "pgdba" }, "postgres").to_owned(),
            programs: programs.to_owned(),
            data_dir: spec.parameter("datadir", spec.parameter("pgdata", "/var/lib/pgsql/data")).to_owned(),
            instance: info.file_stem(),
            nodes: info.nodes.clone(),
            spec: spec.clone(),
        }
    }

    /// Whether the resource agent turns synchronous commits on and off as replicas come and go.
    fn has_managed_commits(&self) -> bool {
        self.spec.parameter("rep_mode", "") == "sync"
    }

    fn program(&self, name: &str) -> String {
        // The `pgsql` agent has a parameter for the path of psql.
        self.spec.parameter(name, &self.programs.join(name).to_string_lossy()).to_owned()
    }

    async fn run(&self, program: &str, arguments: &[&str]) -> Outcome<String> {
        tools::run(&self.user, &[&[self.program(program).as_str()], arguments].concat(), &[]).await
    }

    async fn sql(&self, statement: &str) -> Outcome<Fields> {
        let host = self.spec.parameter("pghost", self.spec.parameter("socketdir", ""));
        let server =
            ["-h", host, "-p", self.spec.parameter("pgport", "5432"), "-d", self.spec.parameter("pgdb", "postgres")];
        Ok(Fields::parse(&self.run("psql", &[&server[..], &["-XAxw", "-F:", "-c", statement]].concat()).await?))
    }

    async fn control_data(&self) -> Outcome<Fields> {
        Ok(Fields::parse(&self.run("pg_controldata", &["-D", &self.data_dir]).await?))
    }

    /// A primary sends all its WAL to the connected replicas before it exits.
    async fn shut_down(&self) -> Outcome {
        self.run("pg_ctl", &["stop", "-D", &self.data_dir, "-m", "fast", "-w"]).await.map(drop)
    }

    async fn describe(&self, system: &str, segment_bytes: u64, applied: u64) -> Outcome<Instance> {
        let dir = Path::new(&self.data_dir).join("pg_wal");
        let system = system.to_owned();
        let read = move || {
            timelines::read(&dir, &system, segment_bytes, applied)
                .map_err(|error| format!("cannot read {}: {error}", dir.display()))
        };
        tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
    }
}

/// Returns a position inside the last checkpoint record.
fn after_checkpoint(control: &Fields) -> Outcome<u64> {
    Ok(lsn(control.text("Latest checkpoint location")).ok_or("pg_controldata did not report a checkpoint")? + 1)
}

#[async_trait]
impl Database for PostgreSql {
    fn pid_file(&self) -> (PathBuf, &'static [&'static str]) {
        (Path::new(&self.data_dir).join("postmaster.pid"), &["postgres", "postmaster"])
    }

    async fn query(&self) -> Outcome<Instance> {
        let status = self.sql(STATUS).await?;
        let applied = lsn(status.text("applied")).ok_or("the server did not report its WAL position")?;
        let is_primary = status.text("is_standby") == "f";
        let waits = status.text("waits") == "t";
        let is_synchronous =
            (waits || self.has_managed_commits()) && !matches!(status.text("commits"), "off" | "local");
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

    async fn inspect_stopped(&self) -> Outcome<Option<Instance>> {
        let control = self.control_data().await?;
        let is_backup = tokio::fs::try_exists(Path::new(&self.data_dir).join("backup_label")).await.unwrap_or(false);
        // A primary that has crashed may have written anything after its checkpoint.
        let end = if !is_backup
            && matches!(control.text("Database cluster state"), "in production" | "shutting down" | "in crash recovery")
        {
            u64::MAX
        } else {
            after_checkpoint(&control)?.max(lsn(control.text("Minimum recovery ending location")).unwrap_or(0))
        };
        self.describe(control.text("Database system identifier"), control.number("Bytes per WAL segment")?, end)
            .await
            .map(Some)
    }

    async fn prepare_start(&self) -> Outcome {
        if !self.is_paf {
            // The lock stands for a comparison of the data, which Baton makes itself.
            let lock = format!("{}/PGSQL.lock", self.spec.parameter("tmpdir", "/var/lib/pgsql/tmp"));
            return tools::run(&self.user, &["/bin/rm", "-f", "--", &lock], &[]).await.map(drop);
        }
        if self.control_data().await?.text("Database cluster state").starts_with("shut down") {
            return Ok(());
        }
        // PAF starts only a server that has shut down cleanly.
        let [signal, log] = ["standby.signal", "baton-recovery.log"].map(|name| format!("{}/{name}", self.data_dir));
        tools::run(&self.user, &["/bin/touch", "--", &signal], &[]).await?;
        let dir = self.spec.parameter("pgdata", &self.data_dir);
        let options = self.spec.parameter("start_opts", "");
        self.run("pg_ctl", &["start", "-D", dir, "-o", options, "-l", &log, "-w", "-t", "86400"]).await?;
        self.shut_down().await
    }

    /// The resource agent commits this attribute before it lets the primary continue alone.
    fn objection(&self, attributes: &Peers) -> Option<&'static str> {
        let name = format!("{}-data-status", self.instance);
        let has_synchronous = attributes
            .nodes
            .values()
            .any(|node| node.forever.get(&name).is_some_and(|status| status == "STREAMING|SYNC"));
        (self.has_managed_commits() && !has_synchronous)
            .then_some("the primary has continued without a synchronous replica")
    }

    fn can_stop_waiting(&self) -> bool {
        self.has_managed_commits()
    }

    /// The resource agent stops waiting once the replica has disconnected, which could take a minute.
    async fn set_waiting(&self, waits: bool) -> Outcome {
        if !self.has_managed_commits() {
            return Ok(());
        }
        // A monitor action that was interrupted may have changed the setting without a reload.
        self.sql("SELECT pg_reload_conf()").await?;
        if !waits {
            let names = self
                .nodes
                .iter()
                .map(|node| format!("'{}'", node.to_lowercase().replace('\'', "''")))
                .collect::<Vec<_>>()
                .join(", ");
            self.sql(&format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_replication \
                WHERE sync_state = 'sync' AND flush_lsn < pg_current_wal_flush_lsn() AND application_name IN ({names})"
            ))
            .await?;
        }
        Ok(())
    }

    async fn prepare_freeze(&self) -> Outcome {
        self.sql("CHECKPOINT").await.map(drop)
    }

    async fn freeze(&self) -> Outcome<u64> {
        self.shut_down().await?;
        let control = self.control_data().await?;
        if control.text("Database cluster state") != "shut down" {
            return Err("the server did not shut down cleanly".to_owned());
        }
        after_checkpoint(&control)
    }

    async fn step_down(&self) -> Outcome {
        self.shut_down().await
    }

    async fn rebuild(&self, _node: &str) -> Outcome<PathBuf> {
        rebuild::run(self).await
    }
}
