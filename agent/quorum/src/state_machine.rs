//! Raft's state machine, which wraps the replicated cluster state and forwards each applied entry
//! to the event loop.

use std::{
    io::Cursor,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, StorageIOError, storage::RaftStateMachine};
use tokio::sync::{Notify, mpsc};

use super::{
    disk::DiskHealth,
    snapshot::{self, SnapshotError, SnapshotFile},
    types::{Applied, LogEntry, LogId, Snapshot, SnapshotMeta, StorageError, StoredMembership, TypeConfig},
};
use baton_host::{lock, tasks::spawn_blocking};
use baton_protocol::{entry::Entry, state::State};
use baton_types::ids::Index;

/// The delay between attempts to write a snapshot to a full disk.
const DISK_FULL_RETRY: Duration = Duration::from_secs(1);

/// Returns the format version that prevents older agents from reading only part of `state`.
fn version(state: &State) -> snapshot::Version {
    if state.has_first_voters() { snapshot::VERSION_1 } else { snapshot::VERSION_2 }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("entries", |bytes| {
    let mut state = State::default();
    for (line, index) in bytes.split(|byte| *byte == b'\n').zip(1..) {
        if let Ok(entry) = serde_json::from_slice::<Entry>(line) {
            drop(state.apply(index, &entry));
        }
    }
});

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppliedEvent {
    /// An entry was applied.
    Entry {
        index: Index,
        /// The entry; `None` for Raft's own blank and membership entries.
        entry: Option<Entry>,
        /// The result of the entry's compare-and-set.
        outcome: Result<(), String>,
    },
    /// The state was replaced by a snapshot.
    Restored {
        /// The index of the last entry that the snapshot covers.
        index: Index,
        state: Box<State>,
    },
}

/// The ordered queue of events for the event loop. [`Self::limit_to`] bounds it.
pub struct AppliedEvents {
    receiver: mpsc::UnboundedReceiver<AppliedEvent>,
    backlog: Arc<Backlog>,
}

/// What the two ends of the queue of events share.
struct Backlog {
    depth: AtomicUsize,
    limit: AtomicUsize,
    shrunk: Notify,
}

impl AppliedEvents {
    /// Makes the state machine wait before its next batch or snapshot while `limit` events are queued.
    ///
    /// The limit cannot apply earlier, because Raft replays the stored log before it returns this
    /// queue. Until then, the length of that log is the bound.
    pub fn limit_to(&self, limit: usize) {
        self.backlog.limit.store(limit, Relaxed);
    }

    /// Returns the next event, or `None` once Raft has stopped.
    pub async fn recv(&mut self) -> Option<AppliedEvent> {
        let event = self.receiver.recv().await;
        self.count_received(event)
    }

    /// Returns the next event, if one is queued.
    pub fn try_recv(&mut self) -> Option<AppliedEvent> {
        let event = self.receiver.try_recv().ok();
        self.count_received(event)
    }

    /// Returns the number of queued events.
    pub fn depth(&self) -> usize {
        self.backlog.depth.load(Relaxed)
    }

    fn count_received(&self, event: Option<AppliedEvent>) -> Option<AppliedEvent> {
        if event.is_some() {
            self.backlog.depth.fetch_sub(1, Relaxed);
            self.backlog.shrunk.notify_one();
        }
        event
    }
}

pub(super) type SharedAppliedState = Arc<Mutex<AppliedState>>;

/// The replicated state and the last entry that was applied to it.
#[derive(Clone, Default)]
pub(super) struct AppliedState {
    pub state: State,
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
}

pub struct StateMachine {
    view: SharedAppliedState,
    snapshot_store: SnapshotStore,
    events: mpsc::UnboundedSender<AppliedEvent>,
    backlog: Arc<Backlog>,
}

impl StateMachine {
    /// Restores the state machine from the snapshot in `dir`, or creates an empty one. Also returns
    /// its event queue.
    pub fn open(dir: &Path, disk: Arc<DiskHealth>) -> Result<(Self, AppliedEvents), SnapshotError> {
        let snapshots = SnapshotFile::open(dir)?;
        let (events, receiver) = mpsc::unbounded_channel();
        let backlog = Arc::new(Backlog {
            depth: AtomicUsize::new(0),
            limit: AtomicUsize::new(usize::MAX),
            shrunk: Notify::new(),
        });
        let machine = Self {
            view: SharedAppliedState::default(),
            snapshot_store: SnapshotStore { snapshots, disk },
            events,
            backlog: Arc::clone(&backlog),
        };
        if let Some(snapshot) = machine.snapshot_store.snapshots.current() {
            machine
                .restore(&snapshot.meta, snapshot.snapshot.get_ref())
                .map_err(|source| SnapshotError::Unreadable { path: dir.to_owned(), source })?;
        }
        Ok((machine, AppliedEvents { receiver, backlog }))
    }

    /// Returns the store for snapshots that other voters send.
    pub(super) fn snapshot_store(&self) -> SnapshotStore {
        self.snapshot_store.clone()
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.snapshot_store.snapshots.current().is_some()
    }

    /// Returns the ID of the last entry that the snapshot covers.
    pub(super) fn snapshot_end(&self) -> Option<LogId> {
        self.snapshot_store.snapshots.current()?.meta.last_log_id
    }

    pub(super) fn view(&self) -> SharedAppliedState {
        Arc::clone(&self.view)
    }

    fn restore(&self, meta: &SnapshotMeta, data: &[u8]) -> Result<(), serde_json::Error> {
        let state: State = serde_json::from_slice(data)?;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let view =
            AppliedState { state: state.clone(), applied: meta.last_log_id, membership: meta.last_membership.clone() };
        *lock(&self.view) = view;
        self.emit(AppliedEvent::Restored { index, state: Box::new(state) });
        Ok(())
    }

    /// Waits until the queue of events is below its limit, or its receiver is gone.
    async fn wait_for_room(&self) {
        while self.backlog.depth.load(Relaxed) >= self.backlog.limit.load(Relaxed) {
            tokio::select! {
                () = self.backlog.shrunk.notified() => {}
                () = self.events.closed() => return,
            }
        }
    }

    fn emit(&self, event: AppliedEvent) {
        self.backlog.depth.fetch_add(1, Relaxed);
        if self.events.send(event).is_err() {
            // The receiver was dropped, so the agent is stopping.
            self.backlog.depth.fetch_sub(1, Relaxed);
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        let view = lock(&self.view);
        Ok((view.applied, view.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Applied>, StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.wait_for_room().await;
        let mut view = lock(&self.view);
        let mut all = Vec::new();
        for LogEntry { log_id, payload } in entries {
            let index = log_id.index;
            let (entry, outcome) = match payload {
                EntryPayload::Blank => {
                    view.state.skip(index);
                    (None, Ok(()))
                }
                EntryPayload::Membership(membership) => {
                    view.state.skip(index);
                    view.membership = StoredMembership::new(Some(log_id), membership);
                    (None, Ok(()))
                }
                EntryPayload::Normal(entry) => {
                    // Discard the effects. The core obtains them by applying the entry to its own
                    // copy of the state.
                    let outcome = view.state.apply(index, &entry).map(drop).map_err(|refusal| refusal.to_string());
                    (Some(entry), outcome)
                }
            };
            view.applied = Some(log_id);
            self.emit(AppliedEvent::Entry { index, entry, outcome: outcome.clone() });
            all.push(Applied { index, outcome });
        }
        Ok(all)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let view = lock(&self.view).clone();
        SnapshotBuilder { view, snapshot_store: self.snapshot_store.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let data = snapshot.into_inner();
        // Decode first, so that an unreadable snapshot never replaces the one on disk.
        let state: State =
            serde_json::from_slice(&data).map_err(|error| StorageIOError::read_snapshot(None, &error))?;
        self.snapshot_store.store_with_retry(meta, version(&state), &data).await?;
        self.wait_for_room().await;
        self.restore(meta, &data).map_err(|error| StorageIOError::read_snapshot(None, &error).into())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError> {
        Ok(self.snapshot_store.snapshots.current())
    }
}

/// Writes snapshots on a blocking thread, so that the failover path never waits for them.
#[derive(Clone)]
pub(super) struct SnapshotStore {
    snapshots: SnapshotFile,
    disk: Arc<DiskHealth>,
}

impl SnapshotStore {
    /// Stores a snapshot from another voter before it is passed to Raft. This tries only once,
    /// because the sender retries.
    ///
    /// Raft purges the entries that a snapshot covers while the state machine is still writing it.
    /// With a full or hung disk, a crash in between would lose both.
    pub async fn receive(&self, meta: &SnapshotMeta, data: &[u8]) -> Result<(), String> {
        let state: State = serde_json::from_slice(data).map_err(|error| error.to_string())?;
        match self.try_store(meta, version(&state), data).await {
            Ok(true) => Ok(()),
            Ok(false) => Err("the disk is full".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Stores a snapshot, retrying while the disk is full. An error would stop Raft, which is
    /// unnecessary while the log still has space.
    #[expect(clippy::result_large_err, reason = "openraft requires this error type")]
    async fn store_with_retry(
        &self,
        meta: &SnapshotMeta,
        version: snapshot::Version,
        data: &[u8],
    ) -> Result<(), StorageError> {
        while !self.try_store(meta, version, data).await? {}
        Ok(())
    }

    /// Tries to store a snapshot once. If the disk is full, returns `false` after a delay.
    #[expect(clippy::result_large_err, reason = "openraft requires this error type")]
    async fn try_store(
        &self,
        meta: &SnapshotMeta,
        version: snapshot::Version,
        data: &[u8],
    ) -> Result<bool, StorageError> {
        let (snapshots, meta, data) = (self.snapshots.clone(), meta.clone(), data.to_vec());
        let stored = spawn_blocking(move || snapshots.store(meta, version, data)).await;
        let stored = stored.map_err(|error| StorageIOError::write_snapshot(None, &error))?;
        let failure = match &stored {
            Err(SnapshotError::Io { source, .. }) => Some(source),
            _ => None,
        };
        if self.disk.record_if_full("the snapshot", failure) {
            tokio::time::sleep(DISK_FULL_RETRY).await;
            return Ok(false);
        }
        stored.map_err(|error| StorageIOError::write_snapshot(None, &error))?;
        Ok(true)
    }
}

/// Builds a snapshot of the state at one moment.
pub struct SnapshotBuilder {
    view: AppliedState,
    snapshot_store: SnapshotStore,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError> {
        let data =
            serde_json::to_vec(&self.view.state).map_err(|error| StorageIOError::write_snapshot(None, &error))?;
        let last_log_id = self.view.applied;
        let snapshot_id = last_log_id.map_or_else(|| "empty".to_owned(), |id| id.to_string());
        let meta = SnapshotMeta { last_log_id, last_membership: self.view.membership.clone(), snapshot_id };
        self.snapshot_store.store_with_retry(&meta, version(&self.view.state), &data).await?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(data)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the state machine applies an entry without waiting.
    async fn applies(machine: &mut StateMachine) -> bool {
        let entry = LogEntry { log_id: LogId::default(), payload: EntryPayload::Blank };
        tokio::time::timeout(Duration::from_millis(10), machine.apply([entry])).await.is_ok()
    }

    #[tokio::test]
    async fn entries_wait_while_the_queue_of_events_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let (mut machine, mut events) = StateMachine::open(dir.path(), Arc::new(DiskHealth::new(dir.path()))).unwrap();
        events.limit_to(1);
        assert!(applies(&mut machine).await);
        assert!(!applies(&mut machine).await);
        let (has_applied, received) = tokio::join!(applies(&mut machine), events.recv());
        assert!(has_applied && received.is_some());
        assert_eq!(events.depth(), 1);
        drop(events);
        assert!(applies(&mut machine).await, "a stopping agent must not wait");
    }
}
