//! Keeps scheduled events running after a move or failover.
//!
//! MariaDB marks each replicated event as `SLAVESIDE_DISABLED`, whether or not it is enabled on the primary. So the
//! primary lists the enabled ones, and its successor enables exactly those.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

use super::{MariaDb, client::Client, quote};
use crate::databases::{Outcome, session::Connection as _, tools::Fields};
use baton_host::lock;

/// Identifies an event until it is altered, so one that has just been disabled is not enabled again.
const CHECKSUM: &str = "CONV(LEFT(SHA1(CONCAT_WS(0x00, HEX(db), HEX(name), UNIX_TIMESTAMP(modified))), 12), 16, 10)";
/// Further events are not enabled, and the audit reports them.
const EVENTS_MAX: usize = 1_000;

/// The enabled events of the primary, when it was last seen.
#[derive(Debug, Default)]
pub(super) struct Inheritance(Mutex<BTreeSet<u64>>);

impl Inheritance {
    pub fn checksums(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        lock(&self.0)
    }
}

impl MariaDb {
    pub(super) async fn enabled_events(&self) -> Outcome<BTreeSet<u64>> {
        let query = format!("SELECT {CHECKSUM} AS id FROM mysql.event WHERE status = 'ENABLED' LIMIT {EVENTS_MAX}");
        Ok(checksums(&self.sql(&query).await?).collect())
    }

    /// Enables the events that ran on the previous primary. Each of them is tried.
    pub(super) async fn inherit_events(&self) -> Outcome {
        let enabled = std::mem::take(&mut *self.inheritance.checksums());
        if enabled.is_empty() {
            return Ok(());
        }
        let query = format!("SELECT {CHECKSUM} AS id FROM mysql.event WHERE status = 'SLAVESIDE_DISABLED'");
        let inherited: Vec<u64> = checksums(&self.sql(&query).await?).filter(|id| enabled.contains(id)).collect();
        // The changed settings must not reach a shared session.
        let mut client = self.connect().await?;
        let mut result = Ok(());
        for id in inherited {
            result = result.and(Self::enable_event(&mut client, id).await);
        }
        result
    }

    /// `ALTER EVENT` also stores the session's user and character sets, so it gets those of the event. It is
    /// replicated, which keeps the checksum the same on all servers.
    async fn enable_event(client: &mut Client, id: u64) -> Outcome {
        let name = |text: &str| format!("'`', REPLACE({text}, '`', '``'), '`'");
        let host = "SUBSTRING_INDEX(definer, '@', -1)";
        let user = name(&format!("LEFT(definer, CHAR_LENGTH(definer) - CHAR_LENGTH({host}) - 1)"));
        // A role has no host.
        let host = format!("IF({host} = '', '', CONCAT('@', {}))", name(host));
        let (db, event) = (name("db"), name("name"));
        let query = format!(
            "SELECT CONCAT('ALTER DEFINER = ', {user}, {host}, ' EVENT ', {db}, '.', {event}, ' ENABLE') INTO @baton \
            FROM mysql.event WHERE {CHECKSUM} = '{id}'; SELECT character_set_client AS client, \
            collation_connection AS connection FROM mysql.event WHERE {CHECKSUM} = '{id}'"
        );
        let found = Fields::parse(&client.execute(&query).await?);
        let [client_set, collation] = ["client", "connection"].map(|name| quote(found.text(name)));
        let alter = format!(
            "SET sql_log_bin = 1, character_set_client = {client_set}, collation_connection = {collation}; \
            EXECUTE IMMEDIATE @baton"
        );
        Ok(client.execute(&alter).await.map(drop)?)
    }
}

fn checksums(output: &str) -> impl Iterator<Item = u64> {
    output.lines().filter_map(|line| line.strip_prefix("id: ")?.parse().ok())
}
