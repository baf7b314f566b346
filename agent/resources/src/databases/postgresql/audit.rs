//! What a failover of PostgreSQL assumes, and what it does not carry over.

use baton_replication::{Instance, Mode};
use baton_types::health::catalog;

use super::{PostgreSql, differences, limits::IS_PAUSED, sql_array};
use crate::databases::{
    Database as _, Outcome,
    audit::Audit,
    session::{Connection as _, QueryError},
    tools::Fields,
};

const CHECKED: [&str; 4] = ["fsync", "full_page_writes", "synchronous_commit", STANDBY_NAMES];
/// Every version of Baton reports these settings, whether or not they are configured.
pub(super) const COMPARED: [&str; 6] =
    ["archive_mode", "wal_level", "max_connections", "shared_preload_libraries", "ssl", "server_version_num"];
const STANDBY_NAMES: &str = "synchronous_standby_names";
const DATABASES: &str =
    "SELECT to_json(array_agg(datname)) AS names FROM pg_database WHERE datallowconn AND NOT datistemplate";
const UNLOGGED: &str = "SELECT string_agg(oid::regclass::text, ', ') AS names \
    FROM (SELECT oid FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY oid LIMIT 20) AS found";

pub(super) async fn settings(server: &PostgreSql, own: &Instance) -> Outcome<Audit> {
    let columns: Vec<String> =
        CHECKED.iter().chain(&COMPARED).map(|name| format!("current_setting('{name}') AS {name}")).collect();
    let query = format!(
        "SELECT (SELECT string_agg(concat_ws(' in ', rolname, 'database ' || datname), ', ') FROM pg_db_role_setting
            LEFT JOIN pg_roles ON pg_roles.oid = setrole LEFT JOIN pg_database ON pg_database.oid = setdatabase
            WHERE array_to_string(setconfig, ' ') ~* 'synchronous_commit=(off|local|false|no|0)') AS exempt,
        (SELECT string_agg(name, ', ') FROM (SELECT lower(application_name) AS name FROM pg_stat_replication
            WHERE sync_priority > 0 GROUP BY 1
            HAVING lower(application_name) <> ALL ({replicas}) OR count(DISTINCT client_addr) > 1) AS found) AS outsiders,
        (SELECT string_agg(slot_name, ', ') FROM pg_replication_slots
            WHERE NOT temporary AND slot_name <> ALL ({slots})) AS slots,
        (SELECT string_agg(name, ', ') FROM pg_settings WHERE pending_restart) AS pending, {IS_PAUSED}, {columns}",
        replicas = sql_array(&server.replica_names()),
        slots = sql_array(&server.replica_slots()),
        columns = columns.join(", "),
    );
    let found = query_catalog(server, &query).await?;
    let mut audit = judge(&found, own, server.spec.has_managed_commits());
    differences::collect(server, &mut audit.settings).await;
    // A replica that does not follow gives the pause as its reason for not being ready.
    if own.is_following
        && found.text("is_paused") == "t"
        && let Some(pause) = server.pause().await
    {
        audit.add(&catalog::REPLICATION_SETUP, "pause", pause.cause, pause.remedy);
    }
    if !found.text("pending").is_empty() {
        let cause = format!("changed settings need a restart: {}", found.text("pending"));
        audit.add(
            &catalog::RESTART_PENDING,
            "settings",
            cause,
            format!(
                "Make the change on all nodes (`ALTER SYSTEM` changes only one), then run `baton resource restart {}`",
                server.info.name()
            ),
        );
    }
    Ok(audit)
}

pub(super) async fn query_catalog(server: &PostgreSql, query: &str) -> Outcome<Fields> {
    Ok(Fields::parse(&server.sessions.audit.execute(server, query).await?))
}

fn judge(found: &Fields, own: &Instance, has_managed_commits: bool) -> Audit {
    let mut audit = Audit::default();
    audit.compare(found, &COMPARED);
    audit.require(found, "fsync", &["on"]);
    audit.require(found, "full_page_writes", &["on"]);
    if has_managed_commits || own.waits_for_replica {
        audit.require(found, "synchronous_commit", &["on", "remote_apply"]);
        if !found.text("exempt").is_empty() {
            let reason = format!("`synchronous_commit` is off or local for {}", found.text("exempt"));
            audit.risk("roles", &reason, "Reset it with `ALTER ROLE` or `ALTER DATABASE`");
        }
    }
    if !found.text("outsiders").is_empty() {
        let reason =
            format!("`{STANDBY_NAMES}` lets a server outside the group confirm commits as {}", found.text("outsiders"));
        audit.risk(STANDBY_NAMES, &reason, "Give that server an `application_name` that the setting does not match");
    }
    if own.is_primary {
        let next = "Create them again on the new primary, unless PostgreSQL synchronizes them";
        audit.side_effect("slots", "a move or failover leaves replication slots behind", found.text("slots"), next);
    } else if !found.text("slots").is_empty() {
        let next = "Drop those that are unused, because they keep WAL";
        audit.side_effect(
            "slots",
            "a move or failover may have left replication slots on this replica",
            found.text("slots"),
            next,
        );
    }
    audit
}

pub(super) async fn contents(server: &PostgreSql, own: &Instance) -> Outcome<Audit> {
    let mut audit = Audit::default();
    if own.is_primary {
        let tables = unlogged_tables(server).await?;
        audit.side_effect(
            "unlogged",
            "a move or failover empties the unlogged tables",
            &tables,
            "Use `ALTER TABLE NAME SET LOGGED` to keep them",
        );
    } else if own.is_following {
        match server.check_replication_login().await {
            Err(QueryError::Denied(reason)) => {
                audit.cannot_reconnect(&reason, "Check its .pgpass file, and the primary's pg_hba.conf")
            }
            Ok(()) if own.mode == Mode::Synchronous => {
                // The second login shows that the primary has not merely gone away in between.
                if let Err(reason) = server.check_rewind().await
                    && server.check_replication_login().await.is_ok()
                {
                    let cause = format!("a failover needs a full copy, because pg_rewind cannot run: {reason}");
                    audit.add(
                        &catalog::FAILOVER_SIDE_EFFECT,
                        "rewind",
                        cause,
                        "See \"Run a replicated database\" in the manual",
                    );
                }
            }
            _ => {}
        }
    }
    Ok(audit)
}

async fn unlogged_tables(server: &PostgreSql) -> Outcome<String> {
    let databases: Vec<String> =
        serde_json::from_str(query_catalog(server, DATABASES).await?.text("names")).unwrap_or_default();
    let mut lists = Vec::new();
    for database in databases {
        // The database may have been dropped, or pg_hba.conf may exclude it.
        let Ok(mut client) = server.connect(&database).await else { continue };
        let found = Fields::parse(&client.execute(UNLOGGED).await?);
        if !found.text("names").is_empty() {
            lists.push(format!("{} in {database}", found.text("names")));
        }
    }
    Ok(lists.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broken_assumption_is_named() {
        let audit = |change: &str, is_synchronous| {
            let found = Fields::parse(&format!("fsync:on\nfull_page_writes:on\nsynchronous_commit:on\n{change}"));
            judge(&found, &Instance::default(), is_synchronous)
        };
        assert!(audit("", true).findings.is_empty() && audit("synchronous_commit:local", false).findings.is_empty());
        assert_eq!(audit("fsync:off\nsynchronous_commit:local", true).items(), ["fsync", "synchronous_commit"]);
        assert_eq!(audit("exempt:app\noutsiders:barman", true).items(), ["roles", STANDBY_NAMES]);
    }
}
