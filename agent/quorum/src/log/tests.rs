//! Tests the log across restarts: torn tails, corruption, truncation, purging, rotation, and a
//! comparison with a model.

use std::{
    fs::{self, OpenOptions},
    io::{Read, Seek, SeekFrom, Write},
    path::Path,
    time::{Duration, Instant},
};

use openraft::{
    EntryPayload, RaftLogReader,
    storage::{RaftLogStorage, RaftLogStorageExt},
};
use proptest::prelude::*;

use super::*;
use baton_protocol::entry::Entry;

const ME: VoterId = VoterId(1);
const SMALL: u64 = 8 << 10;

fn id(term: u64, node: u64, index: u64) -> LogId {
    LogId::new(openraft::CommittedLeaderId::new(term, node), index)
}

fn entry(term: u64, node: u64, index: u64) -> LogEntry {
    let barrier = Entry::Barrier { voter: VoterId(2), incarnation: index * 7 };
    LogEntry { log_id: id(term, node, index), payload: EntryPayload::Normal(barrier) }
}

/// Opens the log, waiting until the thread of the previous instance has released the lock.
fn open(dir: &Path) -> Result<Log, LogError> {
    let start = Instant::now();
    loop {
        let config = LogConfig { dir: dir.to_owned(), me: ME, segment_bytes: SMALL, on_thread: None };
        match Log::open(config) {
            Err(LogError::InUse { .. }) if start.elapsed() < Duration::from_secs(30) => std::thread::yield_now(),
            other => return other,
        }
    }
}

async fn entries(log: &mut Log) -> Vec<LogEntry> {
    log.try_get_log_entries(..).await.expect("read")
}

async fn append(log: &mut Log, entries: impl IntoIterator<Item = LogEntry, IntoIter: Send> + Send) {
    log.blocking_append(entries).await.expect("appended");
}

/// Flips one bit in a segment.
fn flip(dir: &Path, segment: u64, offset: u64) {
    let mut file = OpenOptions::new().read(true).write(true).open(segment::path(dir, segment)).expect("opened");
    let mut byte = [0];
    file.seek(SeekFrom::Start(offset)).expect("seek");
    file.read_exact(&mut byte).expect("read");
    file.seek(SeekFrom::Start(offset)).expect("seek");
    file.write_all(&[byte[0] ^ 0x40]).expect("written");
}

/// Returns the start offset of each record in a segment, and the end offset of the last.
fn offsets(dir: &Path, segment: u64) -> Vec<u64> {
    let bytes = fs::read(segment::path(dir, segment)).expect("read");
    let mut offsets = vec![0];
    while let Some(found) = record::decode(&bytes[offsets[offsets.len() - 1] as usize..], segment) {
        offsets.push(offsets[offsets.len() - 1] + found.size as u64);
    }
    offsets
}

#[tokio::test]
async fn acknowledged_records_survive_a_restart() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    assert!(log.is_empty());
    append(&mut log, (0..10).map(|n| entry(1, 2, n))).await;
    log.save_vote(&Vote::new(3, 2)).await.expect("saved");
    log.save_committed(Some(id(1, 2, 7))).await.expect("saved");
    log.truncate(id(1, 2, 8)).await.expect("truncated");
    append(&mut log, [entry(3, 2, 8)]).await;
    log.purge(id(1, 2, 4)).await.expect("purged");
    drop(log);
    let mut log = open(dir.path()).expect("opens");
    assert!(!log.is_empty());
    let expected = [entry(1, 2, 5), entry(1, 2, 6), entry(1, 2, 7), entry(3, 2, 8)];
    assert_eq!(entries(&mut log).await, expected);
    assert_eq!(log.read_vote().await.expect("read"), Some(Vote::new(3, 2)));
    assert_eq!(log.read_committed().await.expect("read"), Some(id(1, 2, 7)));
    assert_eq!(log.get_log_state().await.expect("read").last_purged_log_id, Some(id(1, 2, 4)));
    assert_eq!(log.last(), Some(id(3, 2, 8)));
}

#[tokio::test]
async fn leadership_does_not_survive_a_restart() {
    let dir = tempfile::tempdir().expect("temporary directory");
    for (node, leads_on) in [(2, true), (1, false)] {
        let mut log = open(dir.path()).expect("opens");
        log.save_vote(&Vote::new_committed(4 + 2 * (2 - node), node)).await.expect("saved");
        // The vote of an elected leader is not synced, so force a sync with another write.
        log.write(vec![]).await.expect("durable");
        drop(log);
        let mut log = open(dir.path()).expect("opens");
        let vote = log.read_vote().await.expect("read").expect("present");
        assert_eq!((vote.leader_id().voted_for(), vote.committed), (Some(node), leads_on));
    }
}

#[tokio::test]
async fn leader_append_returns_early_but_commit_waits_for_sync() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    log.save_vote(&Vote::new_committed(5, 1)).await.expect("saved");
    append(&mut log, [entry(5, 1, 0)]).await;
    log.save_committed(Some(id(5, 1, 0))).await.expect("saved");
    // The entry is durable now, so recovery finds it without another sync.
    let found = recover::recover(dir.path(), SMALL).expect("readable");
    assert_eq!(found.entries.into_values().collect::<Vec<_>>(), [entry(5, 1, 0)]);
}

#[tokio::test]
async fn a_candidate_leads_only_once_its_vote_for_itself_is_on_disk() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    for term in 1..50 {
        log.save_vote(&Vote::new(term, 1)).await.expect("begun");
        log.save_vote(&Vote::new_committed(term, 1)).await.expect("saved");
        let found = recover::recover(dir.path(), SMALL).expect("readable");
        assert_eq!(found.vote.map(|vote| *vote.leader_id()), Some(openraft::LeaderId::new(term, 1)));
    }
}

#[tokio::test]
async fn torn_tail_is_discarded_permanently() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    append(&mut log, [entry(1, 2, 0)]).await;
    // These two records are written together.
    append(&mut log, [entry(1, 2, 1), entry(1, 2, 2)]).await;
    drop(log);
    drop(open(dir.path()).expect("opens"));
    let at = offsets(dir.path(), 0);
    // The records are the head and entries 0, 1 and 2. Simulate that only the second half of the
    // last write reached the disk.
    flip(dir.path(), 0, at[2] + 20);
    let mut log = open(dir.path()).expect("a torn write is tolerated");
    assert_eq!(entries(&mut log).await, [entry(1, 2, 0)]);
    append(&mut log, [entry(2, 3, 1)]).await;
    drop(log);
    let mut log = open(dir.path()).expect("opens");
    assert_eq!(entries(&mut log).await, [entry(1, 2, 0), entry(2, 3, 1)], "the record after the torn one is discarded");
}

#[tokio::test]
async fn corrupt_acknowledged_record_is_rejected_with_a_remedy() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    for n in 0..4 {
        append(&mut log, [entry(1, 2, n)]).await;
    }
    drop(log);
    drop(open(dir.path()).expect("opens"));
    let at = offsets(dir.path(), 0);
    for damaged in &at[..4] {
        flip(dir.path(), 0, damaged + 40);
        let refused = open(dir.path()).err().expect("refused");
        assert!(matches!(refused, LogError::Corrupt { .. }));
        assert!(refused.to_string().contains("baton member replace"), "{refused}");
        flip(dir.path(), 0, damaged + 40);
    }
    open(dir.path()).expect("open the repaired log");
}

#[tokio::test]
async fn snapshot_drops_conflicting_entries_and_keeps_later_ones() {
    // This voter led term 1 or 5. The snapshot ends with an entry of term 2 that it never had.
    for term in [1, 5] {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut log = open(dir.path()).expect("opens");
        append(&mut log, (0..10).map(|n| entry(term, 1, n))).await;
        log.reconcile_with_snapshot(id(2, 2, 4)).await.expect("written");
        for _ in 0..2 {
            assert_eq!((entries(&mut log).await, log.last()), (vec![], Some(id(2, 2, 4))));
            drop(log);
            log = open(dir.path()).expect("opens");
        }
        append(&mut log, (5..8).map(|n| entry(6, 2, n))).await;
        log.reconcile_with_snapshot(id(2, 2, 4)).await.expect("nothing to do");
        log.reconcile_with_snapshot(id(6, 2, 5)).await.expect("nothing to do");
        drop(log);
        let mut log = open(dir.path()).expect("opens");
        assert_eq!(entries(&mut log).await, (5..8).map(|n| entry(6, 2, n)).collect::<Vec<_>>());
    }
}

/// Earlier versions purged without truncating the conflicting entries, and then rejected their own
/// log as corrupt.
#[tokio::test]
async fn purge_without_truncation_from_older_versions_is_readable() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    append(&mut log, (0..10).map(|n| entry(1, 1, n))).await;
    let records = [Record::Purge(id(2, 2, 4)), Record::Entry(entry(2, 2, 5)), Record::Entry(entry(2, 2, 6))];
    log.write(records.into()).await.expect("written");
    drop(log);
    let mut log = open(dir.path()).expect("opens");
    assert_eq!(entries(&mut log).await, [entry(2, 2, 5), entry(2, 2, 6)]);
}

#[tokio::test]
async fn segments_rotate_and_are_removed_after_a_purge() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    log.save_vote(&Vote::new(1, 2)).await.expect("saved");
    for n in 0..300 {
        append(&mut log, [entry(1, 2, n)]).await;
    }
    let segments = segment::list(dir.path()).expect("listed");
    assert!(segments.len() > 3, "{segments:?}");
    drop(log);
    let mut log = open(dir.path()).expect("opens");
    assert_eq!(entries(&mut log).await, (0..300).map(|n| entry(1, 2, n)).collect::<Vec<_>>());
    log.purge(id(1, 2, 250)).await.expect("purged");
    let start = Instant::now();
    while segment::list(dir.path()).expect("listed").first() == Some(&0) {
        assert!(start.elapsed() < Duration::from_secs(30), "the first segment was not removed");
        std::thread::yield_now();
    }
    drop(log);
    let mut log = open(dir.path()).expect("opens");
    assert_eq!(entries(&mut log).await, (251..300).map(|n| entry(1, 2, n)).collect::<Vec<_>>());
    assert_eq!(log.read_vote().await.expect("read"), Some(Vote::new(1, 2)));
}

#[tokio::test]
async fn incomplete_or_missing_segment_is_rejected() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    for n in 0..200 {
        append(&mut log, [entry(1, 2, n)]).await;
    }
    drop(log);
    drop(open(dir.path()).expect("opens"));
    let at = offsets(dir.path(), 0);
    flip(dir.path(), 0, at[at.len() - 2] + 40);
    assert!(matches!(open(dir.path()), Err(LogError::Corrupt { .. })), "the last record of a full segment");
    flip(dir.path(), 0, at[at.len() - 2] + 40);
    fs::remove_file(segment::path(dir.path(), 1)).expect("removed");
    assert!(matches!(open(dir.path()), Err(LogError::Corrupt { .. })), "a missing segment");
}

#[tokio::test]
async fn a_truncated_segment_is_refused_wherever_it_was_cut() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = open(dir.path()).expect("opens");
    for n in 0..5 {
        append(&mut log, [entry(1, 2, n)]).await;
    }
    drop(log);
    drop(open(dir.path()).expect("opens"));
    let at = offsets(dir.path(), 0);
    let file = segment::open(dir.path(), 0).expect("opened");
    // Inside a record, between two records, and at the start.
    for length in [at[3] + 20, at[2], 0] {
        file.set_len(length).expect("truncated");
        assert!(matches!(open(dir.path()), Err(LogError::Corrupt { offset, .. }) if offset == length), "{length}");
    }
}

#[test]
fn a_second_agent_on_the_same_dir_is_refused() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let _log = open(dir.path()).expect("opens");
    let config = LogConfig { dir: dir.path().to_owned(), me: ME, segment_bytes: SMALL, on_thread: None };
    assert!(matches!(Log::open(config), Err(LogError::InUse { .. })));
}

/// An operation on the log.
#[derive(Clone, Debug)]
enum Step {
    Append(u8),
    Truncate(u8),
    Purge(u8),
    Vote,
    Commit(u8),
    Reopen,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (1u8..20).prop_map(Step::Append),
        1 => any::<u8>().prop_map(Step::Truncate),
        1 => any::<u8>().prop_map(Step::Purge),
        1 => Just(Step::Vote),
        1 => any::<u8>().prop_map(Step::Commit),
        1 => Just(Step::Reopen),
    ];
    prop::collection::vec(step, 1..40)
}

/// The expected contents of the log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    entries: BTreeMap<u64, LogEntry>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    term: u64,
}

impl Model {
    fn pick(&self, n: u8) -> Option<LogId> {
        let at = usize::from(n) % self.entries.len().max(1);
        self.entries.values().nth(at).map(|entry| entry.log_id)
    }
}

async fn run_against_model(dir: &Path, steps: &[Step]) -> Result<(), TestCaseError> {
    let mut log = open(dir).expect("opens");
    let mut model = Model { term: 1, ..Model::default() };
    for step in steps {
        match step {
            Step::Append(count) => {
                let next = model.entries.last_key_value().map(|(last, _)| last + 1);
                let next = next.unwrap_or(model.purged.map_or(0, |purged| purged.index + 1));
                let new: Vec<_> = (next..next + u64::from(*count)).map(|n| entry(model.term, 2, n)).collect();
                append(&mut log, new.clone()).await;
                model.entries.extend(new.into_iter().map(|entry| (entry.log_id.index, entry)));
            }
            Step::Truncate(n) => {
                // Raft truncates only uncommitted entries.
                let Some(id) = model.pick(*n).filter(|id| Some(*id) > model.committed) else {
                    continue;
                };
                log.truncate(id).await.expect("truncated");
                model.entries.split_off(&id.index);
            }
            Step::Purge(n) => {
                let Some(id) = model.pick(*n) else { continue };
                log.purge(id).await.expect("purged");
                model.entries = model.entries.split_off(&(id.index + 1));
                model.purged = Some(id);
                model.committed = model.committed.max(Some(id));
                log.save_committed(model.committed).await.expect("saved");
            }
            Step::Vote => {
                model.term += 1;
                model.vote = Some(Vote::new(model.term, 2));
                log.save_vote(&Vote::new(model.term, 2)).await.expect("saved");
            }
            Step::Commit(n) => {
                model.committed = model.committed.max(model.pick(*n));
                log.save_committed(model.committed).await.expect("saved");
            }
            Step::Reopen => {
                drop(log);
                log = open(dir).expect("opens");
            }
        }
        let found = Model {
            entries: entries(&mut log).await.into_iter().map(|entry| (entry.log_id.index, entry)).collect(),
            purged: log.get_log_state().await.expect("read").last_purged_log_id,
            vote: log.read_vote().await.expect("read"),
            committed: log.read_committed().await.expect("read"),
            term: model.term,
        };
        prop_assert_eq!(&found, &model);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn the_log_agrees_with_a_model_through_restarts(steps in steps()) {
        let dir = tempfile::tempdir().expect("temporary directory");
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
        runtime.block_on(run_against_model(dir.path(), &steps))?;
    }

    #[test]
    fn flipped_byte_is_detected_or_loses_only_the_last_write(position in 0..100u64) {
        let dir = tempfile::tempdir().expect("temporary directory");
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
        let all: Vec<_> = (0..6).map(|n| entry(1, 2, n)).collect();
        runtime.block_on(async {
            let mut log = open(dir.path()).expect("opens");
            for one in &all {
                append(&mut log, [one.clone()]).await;
            }
        });
        drop(open(dir.path()).expect("opens"));
        let at = offsets(dir.path(), 0);
        flip(dir.path(), 0, position * at[at.len() - 1] / 100);
        match open(dir.path()) {
            Ok(mut log) => {
                let found = runtime.block_on(entries(&mut log));
                prop_assert!(found == all || found == all[..5], "{found:?}");
            }
            Err(LogError::Corrupt { .. }) => {}
            Err(error) => prop_assert!(false, "{error}"),
        }
    }
}
