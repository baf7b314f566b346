//! The limits that a standby must keep at least as high as its primary.

use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::PostgreSql;
use crate::databases::{Outcome, Pause, tools::Fields};

/// The settings that must not be lower on a standby than on its primary, and their names in the
/// control file.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting"),
    ("max_worker_processes", "max_worker_processes setting"),
    ("max_wal_senders", "max_wal_senders setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
];

/// How long a replica may take to reconnect to a restarted primary, and to replay its new limits.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(20);
const REPLAY_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const IS_PAUSED: &str = "CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS is_paused";

/// A limit that is configured lower than the primary's.
pub(super) struct Limit {
    pub name: &'static str,
    /// The name in the control file.
    recorded: &'static str,
    own: u64,
    /// The primary's value, as far as this server has replayed its log.
    pub on_primary: u64,
}

impl PostgreSql {
    pub(super) async fn lowered_limits(&self, control: &Fields) -> Outcome<Vec<Limit>> {
        // Clients wait for this while a primary restarts.
        let values = try_join_all(LIMITS.map(|(name, _)| self.configured(name))).await?;
        let mut lowered = Vec::new();
        for ((name, recorded), value) in LIMITS.into_iter().zip(values) {
            let on_primary = control.number(recorded)?;
            if let Ok(own) = value.parse::<u64>()
                && own < on_primary
            {
                lowered.push(Limit { name, recorded, own, on_primary });
            }
        }
        Ok(lowered)
    }

    /// Waits until this replica could start with its lower limits. Fails if the primary's are still higher.
    pub(super) async fn await_lowering(&self, lowered: &[Limit]) -> Outcome {
        let until = Instant::now() + REPLAY_TIMEOUT;
        for &Limit { name, recorded, own, .. } in lowered {
            let on_primary = self.limit_on_primary(name).await?;
            if own < on_primary {
                return Err(format!(
                    "`{name}` must be lowered on the primary first; set it to {on_primary} on this node, or to {own} \
                     on the primary and run `baton resource restart {} --in-place`, which causes downtime",
                    self.info.name()
                ));
            }
            while own < self.control_data().await?.number(recorded)? {
                if Instant::now() >= until {
                    return Err(format!(
                        "the replica has not replayed the primary's change of `{name}` yet; try again when it is in sync"
                    ));
                }
                sleep(REPLAY_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn limit_on_primary(&self, name: &str) -> Outcome<u64> {
        let failed = |cause: String| format!("cannot check whether the primary has lowered `{name}` too: {cause}");
        let output = self.ask_primary(&format!("SHOW {name}")).await.map_err(|error| failed(error.into()))?;
        output.lines().last().unwrap_or_default().parse::<u64>().map_err(|error| failed(error.to_string()))
    }

    pub(super) async fn explain_pause(&self) -> Outcome<Option<Pause>> {
        let columns = LIMITS.map(|(name, _)| format!("current_setting('{name}') AS {name}")).join(", ");
        let running = self.sql(&format!("SELECT {IS_PAUSED}, {columns}")).await?;
        if running.text("is_paused") != "t" {
            return Ok(None);
        }
        // The server records the primary's limits before it pauses for them.
        let control = self.control_data().await?;
        let mut too_low = Vec::new();
        for (name, recorded) in LIMITS {
            let own = running.number(name)?;
            let on_primary = control.number(recorded)?;
            if own < on_primary {
                too_low.push(format!("`{name}` is {own} here and {on_primary} on the primary"));
            }
        }
        let node = &self.info.node;
        if too_low.is_empty() {
            let remedy = format!("Run `SELECT pg_wal_replay_resume()` on {node}");
            return Ok(Some(Pause { cause: "recovery has paused".to_owned(), remedy }));
        }
        Ok(Some(Pause {
            cause: format!("recovery has paused, because {}", too_low.join(", and ")),
            remedy: format!(
                "Raise that on {node}, then run `baton resource restart {} --node {node}`",
                self.info.name()
            ),
        }))
    }
}
