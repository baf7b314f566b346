//! MariaDB under `ocf:heartbeat:mysql`. The resource agent would start every replica at the binary
//! log position of the last promotion, whatever it has, so Baton connects them by GTID instead.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use baton_cluster::replication::{Durability, Instance, Mode};
use baton_host::{files::parent_dir, process::PATH};

use super::{
    Database, Outcome,
    tools::{self, Fields},
};
use crate::ocf::config::Ocf;

const STATUS: &str = r"SHOW SLAVE STATUS\G SELECT @@read_only AS is_read_only, @@server_id AS id,
    @@gtid_binlog_state AS logged, @@gtid_slave_pos AS replicated, @@innodb_flush_log_at_trx_commit AS flushes,
    @@rpl_semi_sync_slave_enabled AS is_synchronous\G SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_status'\G";
/// The script that passes statements to the client.
const FROM_VALUE: &str = r#"printf %s "$VALUE" | "$@""#;
/// ER_MASTER_FATAL_ERROR_READING_BINLOG: the primary's log does not have the replica's position.
const POSITION_NOT_FOUND: &str = "1236";

#[derive(Debug)]
pub struct MariaDb {
    spec: Ocf,
    client: PathBuf,
}

impl MariaDb {
    /// Returns `None` for MySQL, whose GTIDs differ.
    pub fn of(spec: &Ocf) -> Option<Self> {
        let name = spec.parameter("client_binary", "mysql");
        let client = PATH.split(':').find_map(|dir| Path::new(dir).join(name).canonicalize().ok())?;
        client.ends_with("mariadb").then(|| Self { spec: spec.clone(), client })
    }

    fn data_dir(&self) -> &Path {
        Path::new(self.spec.parameter("datadir", "/var/lib/mysql"))
    }

    /// The primary's dump has this name while it is being loaded.
    fn incoming(&self) -> PathBuf {
        self.data_dir().with_added_extension("incoming.sql")
    }

    fn socket(&self) -> String {
        format!("--socket={}", self.spec.parameter("socket", "/var/run/mysqld/mysqld.sock"))
    }

    /// Returns the TLS files of the replication, each with the suffix of its option.
    fn tls_files(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let files = ["ca", "cert", "key"]
            .map(|name| (name, self.spec.parameter(&format!("replication_master_ssl_{name}"), "")));
        files.into_iter().filter(|(_, file)| !file.is_empty())
    }

    /// Runs a tool through a shell script that redirects it. `$VALUE` stays off the command line.
    async fn run(&self, (script, value): (&str, &str), tool: &Path, options: &[&str]) -> Outcome<String> {
        let user = format!("--user={}", self.spec.parameter("replication_user", "root"));
        let command = ["/bin/sh", "-c", script, "sh", &tool.to_string_lossy(), "--no-defaults", &user];
        let private = [("VALUE", value), ("MYSQL_PWD", self.spec.parameter("replication_passwd", ""))];
        tools::run("root", &[&command, options].concat(), &private).await
    }

    async fn sql(&self, statements: &str) -> Outcome<String> {
        self.run((FROM_VALUE, statements), &self.client, &[&self.socket(), "--batch", "--raw"]).await
    }

    async fn status(&self) -> Outcome<Fields> {
        Ok(Fields::parse(&self.sql(STATUS).await?))
    }

    async fn dump(&self, source: &[&str], file: &Path) -> Outcome {
        let all = [
            "--all-databases",
            "--single-transaction",
            "--routines",
            "--events",
            "--hex-blob",
            "--max-allowed-packet=1G",
            "--ignore-table=mysql.gtid_slave_pos",
        ];
        let script = r#"umask 077; "$@" >"$VALUE" && sync "$VALUE" || { rm -f "$VALUE"; exit 1; }"#;
        self.run(
            (script, &file.to_string_lossy()),
            &self.client.with_file_name("mariadb-dump"),
            &[source, &all].concat(),
        )
        .await
        .map(drop)
    }

    /// Replaces all databases with [`Self::incoming`], which also sets the replica's position.
    async fn load(&self) -> Outcome {
        let list = "SELECT CONCAT('DROP DATABASE `', REPLACE(schema_name, '`', '``'), '`;') AS '' \
            FROM information_schema.schemata WHERE schema_name NOT LIKE '#mysql50#%' \
            AND schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')";
        let drops = self.sql(list).await?;
        self.sql(&format!("SET sql_log_bin = 0, foreign_key_checks = 0; RESET MASTER; {drops}")).await?;
        let options =
            [&self.socket(), "--binary-mode", "--max-allowed-packet=1G", "--init-command=SET sql_log_bin = 0"];
        self.run((r#""$@" <"$VALUE""#, &self.incoming().to_string_lossy()), &self.client, &options).await?;
        self.sql("FLUSH LOCAL PRIVILEGES; RESET SLAVE ALL").await.map(drop)
    }
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

/// Returns the highest sequence number of each pair of domain and server in these GTID lists.
fn gtids(lists: &[&str]) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for (origin, sequence) in
        lists.iter().flat_map(|list| list.split(',')).filter_map(|gtid| gtid.trim().rsplit_once('-'))
    {
        let known: &mut u64 = found.entry(origin.to_owned()).or_default();
        *known = sequence.parse().unwrap_or(0).max(*known);
    }
    found
}

/// Keeps the newest GTID of each domain.
fn newest(all: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut sorted: Vec<_> = all.iter().collect();
    sorted.sort_by_key(|(_, sequence)| **sequence);
    let by_domain: BTreeMap<_, _> =
        sorted.into_iter().map(|(origin, sequence)| (origin.split('-').next(), (origin.clone(), *sequence))).collect();
    by_domain.into_values().collect()
}

#[async_trait]
impl Database for MariaDb {
    fn pid_file(&self) -> (PathBuf, &'static [&'static str]) {
        (self.spec.parameter("pid", "/var/run/mysqld/mysqld.pid").into(), &["mariadbd", "mysqld"])
    }

    async fn query(&self) -> Outcome<Instance> {
        let status = self.status().await?;
        let lists = ["logged", "replicated", "Gtid_IO_Pos"].map(|name| status.text(name));
        let history = gtids(&lists[..2]);
        let tips = newest(&history);
        Ok(Instance {
            is_primary: status.number("is_read_only").map_or(status.text("is_read_only") == "OFF", |flag| flag == 0),
            is_following: status.text("Slave_IO_Running") == "Yes"
                && status.text("Slave_SQL_Running") == "Yes"
                && status.text("Using_Gtid") != "No",
            received: newest(&gtids(&lists)).values().sum(),
            applied: tips.values().sum(),
            history,
            tips,
            mode: if status.number("is_synchronous")? == 1 { Mode::Synchronous } else { Mode::Asynchronous },
            waits_for_replica: status.text("Value") == "ON",
            durability: if matches!(status.text("flushes"), "1" | "3") {
                Durability::AsPrimary
            } else {
                Durability::None
            },
            ..Instance::default()
        })
    }

    fn promotion_drops_backlog(&self) -> bool {
        true
    }

    async fn finish_promotion(&self) -> Outcome {
        // The data now counts as complete, so a later rebuild must set it aside.
        tokio::fs::remove_file(self.incoming()).await.ok();
        self.sql("STOP SLAVE; RESET SLAVE ALL").await.map(drop)
    }

    async fn set_waiting(&self, waits: bool) -> Outcome {
        self.sql(&format!("SET GLOBAL rpl_semi_sync_master_enabled = {waits}")).await.map(drop)
    }

    async fn freeze(&self) -> Outcome<u64> {
        // A long statement or a table lock would block the change.
        let list = "SELECT CONCAT('KILL CONNECTION ', id, ';') AS '' FROM information_schema.processlist \
            WHERE id <> CONNECTION_ID() AND command NOT IN ('Binlog Dump', 'Daemon') AND user <> 'system user'";
        // A session may have ended meanwhile.
        self.run((FROM_VALUE, &self.sql(list).await?), &self.client, &[&self.socket(), "--force"]).await.ok();
        self.sql("SET GLOBAL read_only = ON").await?;
        Ok(self.query().await?.applied)
    }

    async fn step_down(&self) -> Outcome {
        self.freeze().await.map(drop)
    }

    async fn can_follow(&self, own: &Instance, primary: &Instance) -> Outcome<bool> {
        let status = self.status().await?;
        // A replica skips the events with its own server ID, so it cannot fetch those that it has lost.
        let own_events =
            primary.history.iter().filter(|(origin, _)| origin.rsplit('-').next() == Some(status.text("id")));
        let has = |(origin, sequence): (&String, &u64)| {
            own.tips.iter().any(|(tip, at)| tip.split('-').next() == origin.split('-').next() && at >= sequence)
        };
        let is_complete = own_events.clone().all(has) && !tokio::fs::try_exists(self.incoming()).await.unwrap_or(true);
        Ok(is_complete && primary.contains(own) && status.text("Last_IO_Errno") != POSITION_NOT_FOUND)
    }

    async fn follow(&self, node: &str) -> Outcome {
        let status = self.status().await?;
        // If an operator or an error has stopped the replication, that is only reported.
        if status.text("Master_Host") == node
            && status.text("Using_Gtid") != "No"
            && (status.text("Slave_IO_Running") != "No" || !status.text("Master_Log_File").is_empty())
        {
            return Ok(());
        }
        let [user, password] = [("replication_user", "root"), ("replication_passwd", "")]
            .map(|(name, default)| quote(self.spec.parameter(name, default)));
        let port: u16 =
            self.spec.parameter("replication_port", "3306").parse().map_err(|_| "`replication_port` is not a port")?;
        let tls: Vec<_> = self
            .tls_files()
            .map(|(name, file)| format!(", master_ssl = 1, master_ssl_{name} = {}", quote(file)))
            .collect();
        self.sql(&format!(
            "SET GLOBAL rpl_semi_sync_master_enabled = OFF; STOP SLAVE; SET GLOBAL gtid_slave_pos = @@gtid_current_pos;
            CHANGE MASTER TO master_host = {}, master_port = {port}, master_user = {user}, master_password = {password},
            master_use_gtid = slave_pos, master_connect_retry = 1{}; START SLAVE",
            quote(node),
            tls.concat()
        ))
        .await
        .map(drop)
    }

    async fn rebuild(&self, node: &str) -> Outcome<PathBuf> {
        let incoming = self.incoming();
        let mut aside = tools::aside(self.data_dir()).with_added_extension("sql");
        let download = incoming.with_added_extension("part");
        let dir = parent_dir(self.data_dir());
        tools::require_space(dir, 2 * tools::disk_usage(&self.data_dir().to_string_lossy()).await?).await?;
        let mut source =
            vec![format!("--host={node}"), format!("--port={}", self.spec.parameter("replication_port", "3306"))];
        source.extend(self.tls_files().map(|(name, file)| format!("--ssl-{name}={file}")));
        let source: Vec<&str> = source.iter().map(String::as_str).chain(["--gtid", "--master-data=1"]).collect();
        self.dump(&source, &download).await?;
        self.sql("SET GLOBAL rpl_semi_sync_master_enabled = OFF; STOP SLAVE").await?;
        if tokio::fs::try_exists(&incoming).await.unwrap_or(false) {
            // The interrupted attempt has saved the data.
            aside = self.data_dir().with_added_extension("diverged-*.sql");
        } else {
            self.dump(&[&self.socket()], &aside).await?;
        }
        let failed = |error| format!("cannot replace {}: {error}", incoming.display());
        #[expect(clippy::disallowed_methods, reason = "another program has written and synced the file")]
        tokio::fs::rename(&download, &incoming).await.map_err(failed)?;
        tools::run("root", &["/bin/sync", "--", &dir.to_string_lossy()], &[]).await?;
        self.load().await?;
        tokio::fs::remove_file(&incoming).await.map_err(failed)?;
        self.follow(node).await.map(|()| aside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_domain_has_one_newest_transaction() {
        let all = gtids(&["0-1-100,0-2-130,7-1-5", "0-1-90", ""]);
        assert_eq!(all["0-1"], 100);
        assert_eq!(newest(&all), [("0-2".to_owned(), 130), ("7-1".to_owned(), 5)].into());
    }
}
