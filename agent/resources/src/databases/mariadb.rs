//! MariaDB under `ocf:heartbeat:mysql`. The resource agent would start every replica at the binary
//! log position of the last promotion, whatever it has, so Baton connects them by GTID instead.

mod audit;
mod backup;
mod client;
mod events;
mod gtid;

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use baton_host::process::PATH;
use baton_replication::{Durability, Instance, Mode};
use rustix::process::Signal;

use self::gtid::{gtids, newest, total};
use super::{
    Daemon, Database, Outcome, Server, Start,
    audit::Audit,
    data_dir::Layout,
    session::{Login as _, QueryError, Sessions},
    tools::{self, Fields, Stream, Tool},
    transfer::Source,
};
use crate::{ResourceInfo, common::save_state, ocf::config::Ocf};

const STATUS: &str = "SHOW SLAVE STATUS; SELECT @@read_only AS is_read_only, @@server_id AS id, \
    @@gtid_binlog_state AS logged, @@gtid_slave_pos AS replicated, @@innodb_flush_log_at_trx_commit AS flushes, \
    @@rpl_semi_sync_slave_enabled AS is_synchronous, @@event_scheduler AS scheduler, \
    (SELECT COUNT(*) FROM information_schema.schemata WHERE schema_name NOT LIKE '#mysql50#%' AND schema_name \
    NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')) AS user_schemas; \
    SELECT MAX(IF(variable_name = 'RPL_SEMI_SYNC_MASTER_STATUS', variable_value, '')) AS waits, \
    MAX(IF(variable_name = 'RPL_SEMI_SYNC_SLAVE_STATUS', variable_value, '')) AS acknowledges \
    FROM information_schema.global_status WHERE variable_name LIKE 'RPL_SEMI_SYNC_%_STATUS'";
/// Whether any table has a row. The statistics are only estimates, and over 100 tables are assumed to have one.
const HAS_ROWS: &str = "SELECT CONCAT('SELECT ', IF(COUNT(*) > 100, '1', IFNULL(GROUP_CONCAT( \
    'EXISTS (SELECT 1 FROM `', REPLACE(table_schema, '`', '``'), '`.`', REPLACE(table_name, '`', '``'), '`)' \
    SEPARATOR ' OR '), '0')), ' AS has_rows') INTO @baton FROM (SELECT table_schema, table_name \
    FROM information_schema.tables WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') \
    AND table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') LIMIT 101) AS t; \
    EXECUTE IMMEDIATE @baton";
/// ER_MASTER_FATAL_ERROR_READING_BINLOG: the primary's log does not have the replica's position.
const POSITION_NOT_FOUND: &str = "1236";
/// The file in which the server keeps its connection to the primary.
const SOURCE_FILE: &str = "master.info";
const TIMEOUT: &str = "rpl_semi_sync_master_timeout";
const TIMEOUT_MS: &str = "86400000";
const WORKSPACE: &str = "baton.copies";

#[derive(Debug)]
pub struct MariaDb {
    info: ResourceInfo,
    spec: Ocf,
    client: PathBuf,
    sessions: Sessions,
    inheritance: events::Inheritance,
}

impl MariaDb {
    /// Returns `None` for MySQL, whose GTIDs differ.
    pub(super) fn of(info: &ResourceInfo, spec: &Ocf, sessions: Sessions) -> Option<Self> {
        let name = spec.parameter("client_binary", "mysql");
        let client = PATH.split(':').find_map(|dir| Path::new(dir).join(name).canonicalize().ok())?;
        let inheritance = events::Inheritance::default();
        client.ends_with("mariadb").then(|| Self {
            info: info.clone(),
            spec: spec.clone(),
            client,
            sessions,
            inheritance,
        })
    }

    fn data_dir(&self) -> &Path {
        Path::new(self.spec.parameter("datadir", "/var/lib/mysql"))
    }

    fn program(&self, name: &str) -> String {
        self.client.with_file_name(name).to_string_lossy().into_owned()
    }

    fn defaults_file(&self) -> String {
        format!("--defaults-file={}", self.spec.parameter("config", "/etc/mysql/my.cnf"))
    }

    async fn sql(&self, statement: &str) -> Outcome<String> {
        Ok(self.sessions.control.execute(self, statement).await?)
    }

    async fn status(&self) -> Outcome<Fields> {
        Ok(Fields::parse(&self.sql(STATUS).await?))
    }

    /// Returns the options with which the server would start.
    async fn options(&self) -> Outcome<Fields> {
        let files =
            Tool::new("root", &[&self.program("my_print_defaults"), &self.defaults_file(), "--mysqld"]).run().await?;
        let mut lines = Vec::new();
        for option in files.lines().chain(self.spec.parameter("additional_parameters", "").split_whitespace()) {
            let (name, value) = option.split_once('=').unwrap_or((option, "ON"));
            lines.push(format!("{}:{value}", name.trim_start_matches('-').replace('-', "_")));
        }
        Ok(Fields::parse(&lines.join("\n")))
    }

    /// This file exists while the event scheduler is off only because the server is a replica. Events
    /// would write to it despite `read_only`.
    fn paused_scheduler(&self) -> PathBuf {
        self.info.file("scheduler")
    }

    fn remember_scheduler(&self) -> Outcome {
        let file = self.paused_scheduler();
        save_state(&file, &()).map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    async fn pause_scheduler(&self, status: &Fields) -> Outcome {
        if status.text("scheduler") == "ON" {
            self.remember_scheduler()?;
            self.sql("SET GLOBAL event_scheduler = OFF").await?;
        }
        Ok(())
    }

    /// Whether the replica is configured with this primary and the current credentials.
    async fn has_source(&self, status: &Fields, host: &str) -> bool {
        const PASSWORD_LINE: usize = 5;
        const ACCESS_DENIED: &str = "1045";
        let has_password = match tokio::fs::read_to_string(self.data_dir().join(SOURCE_FILE)).await {
            Ok(text) => text.lines().nth(PASSWORD_LINE) == Some(self.password()),
            Err(_) => status.text("Last_IO_Errno") != ACCESS_DENIED,
        };
        has_password
            && status.text("Master_Host") == host
            && status.text("Master_User") == self.user()
            && status.text("Master_Port") == self.port()
            && status.text("Using_Gtid") != "No"
    }

    /// Stops receiving, and applies the relay log. A change of the source deletes that log, whose
    /// writes the replica has acknowledged. Returns false if that would stall the commits.
    async fn drain_relay_log(&self) -> Outcome<bool> {
        if !self.applies_backlog().await? {
            return Ok(false);
        }
        self.sql("STOP SLAVE IO_THREAD").await?;
        self.applies_backlog().await
    }

    async fn applies_backlog(&self) -> Outcome<bool> {
        let received = quote(self.status().await?.text("Gtid_IO_Pos"));
        let output = self.sql(&format!("SELECT MASTER_GTID_WAIT({received}, 0.5) AS result")).await?;
        Ok(Fields::parse(&output).text("result") == "0")
    }

    async fn change_source(&self, host: &str) -> Outcome {
        let port: u16 = self.port().parse().map_err(|_| "`replication_port` is not a port")?;
        let [host, user, password] = [host, self.user(), self.password()].map(quote);
        let mut change = format!(
            "CHANGE MASTER TO master_host = {host}, master_port = {port}, master_user = {user}, \
            master_password = {password}, master_use_gtid = slave_pos, master_connect_retry = 1"
        );
        for (name, file) in self.tls_files() {
            change += &format!(", master_ssl = 1, master_ssl_{name} = {}", quote(file));
        }
        // A promotion waits for this timeout while the replica tries to sign off from a dead primary.
        self.sql("SET GLOBAL rpl_semi_sync_master_enabled = OFF, GLOBAL rpl_semi_sync_slave_kill_conn_timeout = 1")
            .await?;
        self.sql("STOP SLAVE; SET GLOBAL gtid_slave_pos = @@gtid_current_pos").await?;
        if self.sql(&change).await.is_err() {
            // A power cut can leave the unsynced files of the relay log in a state that only a reset repairs.
            self.sql(&format!("RESET SLAVE ALL; {change}")).await?;
        }
        self.sql("START SLAVE").await.map(drop)
    }
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n"))
}

/// Interprets the result of [`STATUS`].
fn describe(status: &Fields) -> Outcome<Instance> {
    let lists = ["logged", "replicated", "Gtid_IO_Pos"].map(|name| status.text(name));
    let history = gtids(&lists[..2]);
    let tips = newest(&history);
    Ok(Instance {
        is_primary: matches!(status.text("is_read_only"), "0" | "OFF"),
        is_following: status.text("Slave_IO_Running") == "Yes"
            && status.text("Slave_SQL_Running") == "Yes"
            && status.text("Using_Gtid") != "No",
        received: total(&newest(&gtids(&lists))),
        applied: total(&tips),
        history,
        tips,
        mode: if status.number("is_synchronous")? == 1 { Mode::Synchronous } else { Mode::Asynchronous },
        waits_for_replica: status.text("waits") == "ON",
        durability: if matches!(status.text("flushes"), "1" | "3") { Durability::AsPrimary } else { Durability::None },
        has_user_data: status.number("user_schemas")? > 0,
        is_not_acknowledging: status.text("acknowledges") == "OFF",
        ..Instance::default()
    })
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("mariadb", |bytes| drop(describe(&Fields::parse(&baton_parsers::text(bytes)))));

#[async_trait]
impl Database for MariaDb {
    fn daemon(&self) -> Daemon {
        let pid_file = self.spec.parameter("pid", "/var/run/mysqld/mysqld.pid").into();
        Daemon { pid_file, names: &["mariadbd", "mysqld"], stop_signal: Signal::TERM }
    }

    async fn layout(&self) -> Layout {
        Layout {
            path: self.data_dir().to_owned(),
            user: self.spec.database_user().to_owned(),
            // The resource agent can be told to create a missing database.
            essential: if self.spec.is_enabled("enable_creation") { None } else { Some("mysql") },
            workspace: WORKSPACE,
            logs: "*.[0-9][0-9][0-9][0-9][0-9][0-9]",
        }
    }

    async fn query(&self) -> Outcome<Instance> {
        if self.awaits_position().await {
            return Err("the server has not completed its first start after a rebuild".to_owned());
        }
        let mut own = describe(&self.status().await?)?;
        if own.is_primary {
            // A login without this privilege loses only the events, which the audit reports.
            own.enabled_jobs = self.enabled_events().await.unwrap_or_default();
        }
        Ok(own)
    }

    async fn has_contents(&self) -> Outcome<bool> {
        Ok(Fields::parse(&self.sql(HAS_ROWS).await?).number("has_rows")? > 0)
    }

    async fn check_login(&self) -> Result<(), QueryError> {
        self.log_in().await.map(drop)
    }

    fn login_advice(&self) -> &'static str {
        "Check `max_connections`, and that root can run `mariadb`, if needed with a password in /root/.my.cnf"
    }

    async fn audit_settings(&self, own: &Instance) -> Outcome<Audit> {
        audit::settings(self, own).await
    }

    fn note_primary(&self, primary: &Instance) {
        self.inheritance.checksums().clone_from(&primary.enabled_jobs);
    }

    async fn audit_contents(&self, own: &Instance) -> Outcome<Audit> {
        audit::contents(self, own).await
    }

    async fn begin_start(&self) -> Outcome<Start> {
        // The data must be compared before the server replicates again.
        tools::remove(&self.data_dir().join(SOURCE_FILE)).await?;
        let mut options =
            format!("{} --read-only --ignore-db-dirs={WORKSPACE}", self.spec.parameter("additional_parameters", ""));
        if matches!(self.options().await?.text("event_scheduler").to_uppercase().as_str(), "ON" | "1") {
            self.remember_scheduler()?;
            options += " --event-scheduler=OFF";
        } else {
            tools::remove(&self.paused_scheduler()).await?;
        }
        // The resource agent would put the password on a command line, and its statements are not needed.
        Ok(Start::ByAgent(vec![
            ("additional_parameters", options),
            ("replication_user", "root".to_owned()),
            ("replication_passwd", String::new()),
        ]))
    }

    async fn finish_start(&self) -> Outcome {
        self.adopt_position().await
    }

    async fn check_restart(&self, _is_primary: bool) -> Outcome {
        self.options().await.map(drop)
    }

    fn promotion_drops_backlog(&self) -> bool {
        true
    }

    async fn promote(&self) -> Outcome {
        self.sql("STOP SLAVE; RESET SLAVE ALL").await?;
        self.sql("SET GLOBAL read_only = OFF").await?;
        if tools::exists(self.paused_scheduler()).await {
            self.sql("SET GLOBAL event_scheduler = ON").await?;
            tools::remove(&self.paused_scheduler()).await?;
        }
        if let Err(error) = self.inherit_events().await {
            tracing::warn!(resource = self.info.name(), error, "cannot enable a scheduled event");
        }
        Ok(())
    }

    fn manages_waiting(&self, own: &Instance) -> bool {
        own.mode == Mode::Synchronous || own.waits_for_replica
    }

    async fn set_waiting(&self, waits: bool) -> Outcome {
        // Only Baton may end the wait, after it has recorded that the replica is outdated (rule 14).
        self.sql(&format!("SET GLOBAL {TIMEOUT} = GREATEST(@@{TIMEOUT}, {TIMEOUT_MS})")).await?;
        self.sql(&format!("SET GLOBAL rpl_semi_sync_master_enabled = {waits}")).await.map(drop)
    }

    async fn freeze(&self) -> Outcome<u64> {
        self.pause_scheduler(&self.status().await?).await?;
        // A long statement or a table lock would block the change.
        let list = "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() \
            AND command NOT IN ('Binlog Dump', 'Daemon') AND user <> 'system user'";
        for id in self.sql(list).await?.lines().filter_map(|line| line.strip_prefix("id: ")) {
            // The session may have ended meanwhile.
            self.sql(&format!("KILL CONNECTION {id}")).await.ok();
        }
        self.sql("SET GLOBAL read_only = ON").await?;
        Ok(self.query().await?.applied)
    }

    async fn step_down(&self, _server: &Server) -> Outcome {
        self.freeze().await.map(drop)
    }

    async fn can_follow(&self, own: &Instance, primary: &Instance) -> Outcome<bool> {
        let is_new = own.tips.is_empty() && !own.is_following && !self.is_physical_copy().await;
        if is_new && (own.has_user_data || primary.has_user_data) {
            // Either server may have data from before it had a binary log.
            return Ok(false);
        }
        let status = self.status().await?;
        // A replica skips the events with its own server ID, so it cannot fetch those that it has lost.
        let own_events =
            primary.history.iter().filter(|(origin, _)| origin.rsplit('-').next() == Some(status.text("id")));
        let has = |(origin, sequence): (&String, &u64)| {
            own.tips.iter().any(|(tip, at)| tip.split('-').next() == origin.split('-').next() && at >= sequence)
        };
        let is_complete = own_events.clone().all(has) && !tools::exists(self.partly_loaded_dump()).await;
        Ok(is_complete && primary.contains(own) && status.text("Last_IO_Errno") != POSITION_NOT_FOUND)
    }

    async fn follow(&self, host: &str) -> Outcome {
        let status = self.status().await?;
        self.pause_scheduler(&status).await?;
        // If an operator or an error has stopped the replication, that is only reported.
        if self.has_source(&status, host).await {
            return Ok(());
        }
        // A connection that works is not given up for credentials that do not work yet.
        if status.text("Slave_IO_Running") == "Yes" && self.check_replication_login(host).await.is_err() {
            return Ok(());
        }
        let has_same_primary = status.text("Slave_IO_Running") == "Yes" || status.text("Master_Host") == host;
        if has_same_primary && status.text("Slave_SQL_Running") == "Yes" && !self.drain_relay_log().await? {
            return Ok(());
        }
        self.change_source(host).await
    }

    async fn replication_error(&self) -> Option<String> {
        let status = self.status().await.ok()?;
        if !matches!(status.text("Last_SQL_Errno"), "" | "0") {
            // The text of this error can quote confidential data.
            return Some(format!("a write has failed with error {}", status.text("Last_SQL_Errno")));
        }
        match status.text("Last_IO_Error") {
            "" => None,
            error => Some(error.to_owned()),
        }
    }

    async fn rebuild(&self, server: &Server, source: &Source) -> Outcome<Option<PathBuf>> {
        self.restore(server, source).await
    }

    async fn check_backup(&self) -> Outcome {
        self.require_backup_tool().await
    }

    async fn start_backup(&self) -> Outcome<Stream> {
        self.backup().await
    }

    async fn is_blocked_by_backup(&self) -> bool {
        let waiting =
            "SELECT COUNT(*) AS n FROM information_schema.processlist WHERE state = 'Waiting for backup lock'";
        self.sql(waiting).await.is_ok_and(|output| Fields::parse(&output).text("n") != "0")
    }
}
