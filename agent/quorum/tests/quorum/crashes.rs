//! Tests recovery from a crash between two disk operations.

use std::fs;

use baton_quorum::{
    log::{Log, LogConfig, SEGMENT_BYTES},
    types::{LogEntry, LogId},
};
use baton_types::ids::VoterId;
use openraft::{
    CommittedLeaderId, EntryPayload,
    storage::{RaftLogStorage, RaftLogStorageExt},
};

use crate::support::{COUNTER_VOTER, Cluster, barrier, wait};

/// The last step of a snapshot installation that completed before the crash.
#[derive(Clone, Copy, Debug)]
enum CrashPoint {
    Stored,
    Truncated,
    Purged,
}

/// A former leader has unreplicated entries and was offline until the others took a snapshot. It
/// crashes while it installs that snapshot.
#[tokio::test]
async fn voter_recovers_from_a_crash_during_snapshot_install() {
    let mut cluster = Cluster::start(3).await;
    let mut n = 0;
    for after in [CrashPoint::Stored, CrashPoint::Truncated, CrashPoint::Purged] {
        cluster.form(3).await;
        n += 1;
        let common = cluster.voter(3).quorum.propose(barrier(COUNTER_VOTER, n)).await.expect("applied").index;
        let term = cluster.voter(3).quorum.view().term;
        // A voter without this entry could not be elected.
        cluster.wait_applied(1, common).await;
        close(&mut cluster, 3).await;
        cluster.elect(1).await;
        while cluster.voter(1).quorum.metrics().purged.is_none_or(|purged| purged.index <= common) {
            n += 1;
            cluster.voter(1).quorum.propose(barrier(COUNTER_VOTER, n)).await.expect("applied");
        }
        simulate_crash_during_install(&cluster, term, after).await;
        // The second start reads the files that the first one repaired.
        for _ in 0..2 {
            cluster.restart(3).await;
            n += 1;
            let last = cluster.voter(1).quorum.propose(barrier(COUNTER_VOTER, n)).await.expect("applied").index;
            cluster.wait_applied(3, last).await;
            assert_eq!(cluster.voter(3).quorum.state().0, cluster.voter(1).quorum.state().0, "{after:?}");
            close(&mut cluster, 3).await;
        }
        cluster.restart(3).await;
    }
}

async fn close(cluster: &mut Cluster, id: u8) {
    cluster.stop(id).await;
    wait("the log is closed", || cluster.is_closed(id)).await;
}

/// Puts the directory of voter 3 into the state after a crash, with its own entries beyond the
/// snapshot of voter 1.
async fn simulate_crash_during_install(cluster: &Cluster, term: u64, after: CrashPoint) {
    let covered = cluster.voter(1).quorum.metrics().snapshot.expect("present");
    let dir = cluster.data_dir(3).join("quorum");
    let config = LogConfig { dir: dir.clone(), me: VoterId(3), segment_bytes: SEGMENT_BYTES, on_thread: None };
    let mut log = Log::open(config).expect("opens");
    let own = |index| LogId::new(CommittedLeaderId::new(term, 3), index);
    let first = log.last().expect("log has entries").index + 1;
    let uncommitted = (first..covered.index + 100)
        .map(|index| LogEntry { log_id: own(index), payload: EntryPayload::Normal(barrier(8, index)) });
    log.blocking_append(uncommitted.collect::<Vec<_>>()).await.expect("appended");
    fs::copy(cluster.data_dir(1).join("quorum/snapshot"), dir.join("snapshot")).expect("copied");
    if !matches!(after, CrashPoint::Stored) {
        log.truncate(own(first)).await.expect("truncated");
    }
    if matches!(after, CrashPoint::Purged) {
        log.purge(covered).await.expect("purged");
    }
}
