//! What a failover of MariaDB assumes, and what it does not carry over.

use baton_replication::{Instance, Mode};
use baton_types::health::catalog;

use super::{MariaDb, TIMEOUT, TIMEOUT_MS, backup};
use crate::databases::{
    Outcome,
    audit::Audit,
    session::{Connection as _, QueryError},
    tools::{self, Fields},
};

const REQUIRED: [(&str, &[&str]); 14] = [
    ("log_bin", &["ON"]),
    ("log_slave_updates", &["ON"]),
    ("sync_binlog", &["1"]),
    ("innodb_flush_log_at_trx_commit", &["1", "3"]),
    ("binlog_format", &["ROW", "MIXED"]),
    ("slave_skip_errors", &["OFF"]),
    ("binlog_do_db", &[""]),
    ("binlog_ignore_db", &[""]),
    ("replicate_do_db", &[""]),
    ("replicate_ignore_db", &[""]),
    ("replicate_do_table", &[""]),
    ("replicate_ignore_table", &[""]),
    ("replicate_wild_do_table", &[""]),
    ("replicate_wild_ignore_table", &[""]),
];
const REQUIRED_IF_SYNCHRONOUS: [(&str, &[&str]); 2] =
    [("rpl_semi_sync_master_wait_point", &["AFTER_SYNC"]), ("rpl_semi_sync_master_wait_no_slave", &["ON"])];
const COMPARED: [&str; 7] = [
    "rpl_semi_sync_slave_enabled",
    "event_scheduler",
    "max_connections",
    "sql_mode",
    "time_zone",
    "character_set_server",
    "version",
];
/// A primary must outwait any time during which Baton cannot record that its replica is outdated.
const TIMEOUT_MIN_MS: u64 = 3_600_000;
const ACKNOWLEDGERS: &str = "Rpl_semi_sync_master_clients";

const CONTENTS: &str = r"SELECT COALESCE(GROUP_CONCAT(IF(engine = 'MEMORY', name, NULL) SEPARATOR ', '), '') AS memory,
    COALESCE(GROUP_CONCAT(IF(engine IN ('MyISAM', 'Aria', 'CSV'), name, NULL) SEPARATOR ', '), '') AS fragile
    FROM (SELECT engine, REPLACE(CONCAT(table_schema, '.', table_name), '\n', ' ') AS name FROM information_schema.tables
    WHERE table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')) AS found;
    SELECT COALESCE(GROUP_CONCAT(IF(status = 'SLAVESIDE_DISABLED', name, NULL) SEPARATOR ', '), '') AS inherited
    FROM (SELECT status, REPLACE(CONCAT(db, '.', name), '\n', ' ') AS name FROM mysql.event) AS found";

pub(super) async fn settings(server: &MariaDb, own: &Instance) -> Outcome<Audit> {
    let required = REQUIRED.iter().chain(&REQUIRED_IF_SYNCHRONOUS).map(|(name, _)| *name);
    let names = required.chain(COMPARED).chain([TIMEOUT]).collect::<Vec<_>>().join("', '");
    let query = format!(
        "SHOW GLOBAL VARIABLES WHERE variable_name IN ('{names}'); SHOW GLOBAL STATUS LIKE '{ACKNOWLEDGERS}'; SHOW MASTER STATUS"
    );
    let mut audit =
        judge(&parse(&server.sessions.audit.execute(server, &query).await?), own, server.info.peers.0.len());
    if tools::exists(server.paused_scheduler()).await {
        audit.settings.insert("event_scheduler".to_owned(), "ON".to_owned());
    }
    if let Err(cause) = server.require_backup_tool().await {
        let cause = format!("{cause}, so no replica can be rebuilt");
        audit.add(&catalog::REPLICATION_SETUP, backup::PROGRAM, cause, "Install it on all nodes");
    }
    Ok(audit)
}

fn parse(output: &str) -> Fields {
    let mut words = Vec::new();
    for (column, value) in output.lines().filter_map(|line| line.split_once(':')) {
        match column.trim() {
            "Variable_name" | "Value" => words.push(value.trim()),
            "Binlog_Do_DB" => words.extend(["binlog_do_db", value.trim()]),
            "Binlog_Ignore_DB" => words.extend(["binlog_ignore_db", value.trim()]),
            _ => {}
        }
    }
    Fields::from_alternating(words.into_iter())
}

fn judge(settings: &Fields, own: &Instance, replicas: usize) -> Audit {
    let mut audit = Audit::default();
    audit.compare(settings, &COMPARED);
    for (name, safe) in REQUIRED {
        audit.require(settings, name, safe);
    }
    if own.mode != Mode::Synchronous {
        audit.require(settings, "rpl_semi_sync_slave_enabled", &["ON"]);
        return audit;
    }
    for (name, safe) in REQUIRED_IF_SYNCHRONOUS {
        audit.require(settings, name, safe);
    }
    if settings.number(TIMEOUT).unwrap_or(0) < TIMEOUT_MIN_MS {
        if own.waits_for_replica {
            audit.require(settings, TIMEOUT, &[TIMEOUT_MS]);
        } else {
            let cause = format!(
                "a failover can lose writes if `{TIMEOUT}` is {}, so Baton raises it on the primary",
                settings.text(TIMEOUT)
            );
            audit.add(&catalog::FAILOVER_SIDE_EFFECT, TIMEOUT, cause, format!("Set it to {TIMEOUT_MS} on all nodes"));
        }
    }
    let acknowledgers = settings.number(ACKNOWLEDGERS).unwrap_or(0);
    if own.is_primary && acknowledgers > replicas as u64 {
        let reason = format!("a server outside the group acknowledges commits (`{ACKNOWLEDGERS}` is {acknowledgers})");
        audit.risk(ACKNOWLEDGERS, &reason, "Turn off `rpl_semi_sync_slave_enabled` there, and restart its replication");
    }
    audit
}

pub(super) async fn contents(server: &MariaDb, own: &Instance) -> Outcome<Audit> {
    let mut audit = Audit::default();
    if own.is_primary {
        let mut client = server.connect().await?;
        let found = Fields::parse(&client.execute(&format!("SET group_concat_max_len = 1000; {CONTENTS}")).await?);
        let convert = "Convert them to InnoDB";
        audit.side_effect("memory", "a move or failover can empty the MEMORY tables", found.text("memory"), convert);
        audit.side_effect(
            "engines",
            "a move or failover can leave partial writes in the tables without transactions",
            found.text("fragile"),
            convert,
        );
        audit.side_effect(
            "stopped_events",
            "the replication has left these scheduled events disabled",
            found.text("inherited"),
            "Run `ALTER EVENT NAME ENABLE` or `ALTER EVENT NAME DISABLE` on the primary",
        );
    } else if own.is_following {
        let status = server.status().await?;
        if let Err(QueryError::Denied(reason)) = server.check_replication_login(status.text("Master_Host")).await {
            audit.cannot_reconnect(&reason, "Check `replication_passwd` with `baton config edit`");
        }
    }
    Ok(audit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broken_assumption_is_named() {
        let row = |name: &str, value: &str| format!("*** 1. row ***\nVariable_name: {name}\n        Value: {value}\n");
        let mut safe: String =
            REQUIRED.iter().chain(&REQUIRED_IF_SYNCHRONOUS).map(|(name, safe)| row(name, safe[0])).collect();
        safe += &(row(TIMEOUT, "86400000") + &row(ACKNOWLEDGERS, "1"));
        let primary =
            Instance { is_primary: true, waits_for_replica: true, mode: Mode::Synchronous, ..Instance::default() };
        let audit = |change: &str| judge(&parse(&format!("{safe}{change}")), &primary, 1);
        assert!(audit("").findings.is_empty());
        for (name, value) in [(TIMEOUT, "10000"), (ACKNOWLEDGERS, "2"), ("sync_binlog", "0"), ("replicate_do_db", "a")]
        {
            assert_eq!(audit(&row(name, value)).items(), [name]);
        }
        assert_eq!(audit("Binlog_Ignore_DB: app\n").items(), ["binlog_ignore_db"]);
    }
}
