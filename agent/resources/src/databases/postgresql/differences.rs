//! Compares the configuration of a replica with the primary's. PostgreSQL replicates none of it.

use std::{collections::BTreeSet, time::Duration};

use baton_types::health::catalog;
use serde::de::DeserializeOwned;
use tracing::debug;

use super::{
    PostgreSql,
    audit::{COMPARED, query_catalog},
    hba::{self, Access},
    sql_array,
};
use crate::{
    databases::audit::{Audit, Settings, changes},
    replica_set::within,
};

/// The entries of [`Audit::settings`] that hold JSON. An older agent neither sends nor reads them.
const CONFIGURED: &str = "configured";
const ACCESS: &str = "access";
/// The prefix of a digest. Any text can contain a password, so only its digest leaves the server.
const DIGEST: &str = "sha256:";
/// Matches the settings that depend on the node or its role.
const PER_NODE: &str = "^(primary_|recovery_|unix_socket_|syslog_)|_(file|filename|keyfile|dir|directory)$\
    |^(listen_addresses|cluster_name|bonjour_name|synchronous_standby_names|synchronized_standby_slots\
    |restore_command|archive_cleanup_command)$";
/// Reading pg_hba.conf can wait for DNS, which must not use up the time of the whole audit.
const TIMEOUT: Duration = Duration::from_millis(750);

/// Adds the settings that differ from their defaults, and the access rules.
pub(super) async fn collect(server: &PostgreSql, settings: &mut Settings) {
    let configured = format!(
        "SELECT coalesce(jsonb_object_agg(name, CASE vartype
            WHEN 'string' THEN '{DIGEST}' || left(encode(sha256(textsend(setting)), 'hex'), 8)
            ELSE current_setting(name) END), '{{}}') AS found
        FROM pg_settings WHERE source IN ('configuration file', 'command line')
            AND reset_val IS DISTINCT FROM boot_val AND name !~ '{PER_NODE}' AND name <> ALL ({})",
        sql_array(&COMPARED.map(str::to_owned))
    );
    for (entry, query) in [(CONFIGURED, configured), (ACCESS, hba::query(&server.info))] {
        match within(TIMEOUT, query_catalog(server, &query)).await {
            Ok(row) => {
                settings.insert(entry.to_owned(), row.text("found").to_owned());
            }
            // No guarantee depends on the comparison, and the next audit repeats it.
            Err(error) => debug!(resource = server.info.name(), entry, error, "cannot read the configuration"),
        }
    }
}

pub(super) fn note(audit: &mut Audit, primary: &Settings) {
    let mut plain = audit.settings.clone();
    plain.retain(|name, _| COMPARED.contains(&name.as_str()));
    let mut found = changes(primary, &plain);
    if let Some(theirs) = parse::<Access>(primary, ACCESS)
        && let Some(own) = parse(&audit.settings, ACCESS)
        && let Some(difference) = hba::compare(&theirs, &own)
    {
        if let hba::Difference::Rules(rules) = difference {
            let cause = format!("a move or failover can lock clients out, because pg_hba.conf {rules}");
            let next = "Give all nodes the same rules, and run `SELECT pg_reload_conf()` on each";
            audit.add(&catalog::REPLICATION_SETUP, ACCESS, cause, next);
            found.insert(0, "the rules in pg_hba.conf".to_owned());
        } else {
            found.push("the order of the rules in pg_hba.conf".to_owned());
        }
    }
    if let Some(theirs) = parse(primary, CONFIGURED)
        && let Some(own) = parse(&audit.settings, CONFIGURED)
    {
        found.extend(configured_changes(&theirs, &own));
    }
    audit.note_changes(&found);
}

fn parse<T: DeserializeOwned>(settings: &Settings, entry: &str) -> Option<T> {
    serde_json::from_str(settings.get(entry)?).ok()
}

fn configured_changes(primary: &Settings, replica: &Settings) -> Vec<String> {
    let show = |value: Option<&String>| value.map_or_else(|| "the default".to_owned(), |value| format!("{value:?}"));
    let names: BTreeSet<&String> = primary.keys().chain(replica.keys()).collect();
    let mut found = Vec::new();
    for name in names {
        let theirs = primary.get(name);
        let own = replica.get(name);
        if theirs == own {
            continue;
        }
        if theirs.or(own).is_some_and(|value| value.starts_with(DIGEST)) {
            found.push(format!("`{name}`"));
        } else {
            found.push(format!("`{name}` from {} to {}", show(theirs), show(own)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(name: &str, value: &str) -> Settings {
        [(name.to_owned(), value.to_owned())].into()
    }

    #[test]
    fn a_setting_of_only_one_node_is_named_without_its_digest() {
        let found = configured_changes(&settings("work_mem", "8MB"), &settings("archive_command", "sha256:12"));
        assert_eq!(found, ["`archive_command`", "`work_mem` from \"8MB\" to the default"]);
    }

    #[test]
    fn an_older_agent_is_not_taken_to_have_the_defaults() {
        let mut audit = Audit { settings: settings(CONFIGURED, r#"{"work_mem": "8MB"}"#), ..Audit::default() };
        note(&mut audit, &settings("ssl", "on"));
        assert!(audit.findings.is_empty());
        note(&mut audit, &settings(CONFIGURED, "{}"));
        assert_eq!(audit.items(), ["settings"]);
    }
}
