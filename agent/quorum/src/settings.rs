//! openraft's settings and the reasons for them.
//!
//! **Version 0.9, not 0.10.** Version 0.10 rejects a write unless a quorum has acknowledged a
//! request within the leader lease, which lasts milliseconds here (docs/internals/decisions.md). Its
//! leader transfer and pre-vote are emulated. A leader transfers leadership by stopping its
//! heartbeats until another voter is elected, and [`super::Quorum::elect`] queries the voters before
//! it increases the term.
//!
//! **Elections** are started only by the cluster core (`enable_elect = false`), based on the
//! kernel's heartbeats. Raft's own heartbeats are infrequent and are not used for failure
//! detection. A failed append is retried immediately anyway, so they only deliver a commit index
//! whose request was lost, and reveal a newer term to a leader that was partitioned.
//!
//! **Commit.** A new commit index is sent to each follower immediately, without waiting for a
//! heartbeat. openraft's `ReplicateCommitted` becomes an empty append if no other request is in
//! flight.
//!
//! **The leader lease** (`election_timeout_max`) is the time for which a voter refuses to vote
//! after a message from the leader. A candidate starts an election only after the hold (1.3 L + 0.5
//! ms), so a leader lease of L never delays a failover. It delays a planned leader transfer by up
//! to L. `election_timeout_min` must be smaller and has no other effect, because Baton sets its own
//! request timeouts (see [`super::types::Runtime`]).
//!
//! **The tick** is one and a half heartbeat intervals, and wakes the thread every six seconds.
//! [`super::pulse`] adds heartbeats after a change.

use openraft::{Config, SnapshotPolicy};

use baton_types::ids::{MILLISECOND, Nanos};

/// The minimum interval of Raft's heartbeats in an idle cluster.
const HEARTBEAT_MS: u64 = 4_000;
/// The default number of entries between snapshots.
const SNAPSHOT_ENTRIES: u64 = 1024;
/// The number of entries that are kept although a snapshot covers them, so that a briefly absent
/// voter needs no snapshot.
const KEPT_ENTRIES: u64 = 512;
/// The maximum number of entries in one append request.
const APPEND_ENTRIES_MAX: u64 = 128;

/// Returns the settings for a cluster with this lease duration.
pub(super) fn raft_config(cluster: &str, lease_ns: Nanos, snapshot_entries: Option<u64>) -> Config {
    let lease_ms = (lease_ns / MILLISECOND).max(2);
    let snapshot_entries = snapshot_entries.unwrap_or(SNAPSHOT_ENTRIES);
    Config {
        cluster_name: cluster.to_owned(),
        election_timeout_min: lease_ms - 1,
        election_timeout_max: lease_ms,
        heartbeat_interval: HEARTBEAT_MS,
        max_payload_entries: APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_entries),
        // A follower that lags this far gets a snapshot. The value must exceed the number of
        // entries that are always kept.
        replication_lag_threshold: 2 * snapshot_entries,
        max_in_snapshot_log_to_keep: KEPT_ENTRIES.min(snapshot_entries / 2),
        purge_batch_size: 64.min(snapshot_entries),
        enable_elect: false,
        ..Config::default()
    }
}
