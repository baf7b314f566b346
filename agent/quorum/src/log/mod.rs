//! The durable Raft log: entries, the vote, and the committed and purged positions, in checksummed
//! and preallocated segment files.
//!
//! One thread writes and calls fdatasync. A *leader's* append is reported to Raft before it is on
//! disk, so that the leader and the followers write concurrently. Four rules together make that
//! safe:
//!
//! 1. A commit is not revealed until the entry is durable here. [`Log::wait_durable`] is awaited by
//!    `save_committed`, which Raft awaits before it applies, and by the network before it sends a
//!    `leader_commit`.
//! 2. A vote that is recovered at startup never continues a leadership, so the log IDs of a term
//!    are never assigned twice.
//! 3. Only entries of the term that this voter leads are reported early. No other leader can rely
//!    on that report.
//! 4. A failed write or sync is final. The thread exits, and every wait fails.
//!
//! Similarly, a *candidate* writes its vote for itself while it requests the other votes. This is
//! safe because of a fifth rule: the write is awaited before the voter becomes the leader. A
//! candidate that lost its own vote in a crash has therefore never led in that term.

mod probe;
mod purge;
mod record;
mod recover;
mod segment;
mod storage;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, mpsc},
};

use baton_host::lock;
use rustix::fs::{FlockOperation, flock};
use tokio::sync::watch;

use self::{
    purge::Tail,
    record::Record,
    writer::{Completion, Job, Progress, Writer},
};
use super::{
    disk::DiskHealth,
    tie_breaker::is_tie_breaker_entry,
    types::{LogEntry, LogId, Vote},
};
use baton_protocol::state::{State, TieBreakerState};
use baton_types::ids::VoterId;

/// An error from opening the log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("cannot read or write the Raft log at {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("another agent is using {}; stop it first, or give this agent a separate data directory", path.display())]
    InUse { path: PathBuf },
    /// Records that this voter has acknowledged are unreadable.
    #[error(
        "the Raft log {} is corrupt at byte {offset}: {what}. This member may have lost acknowledged \
                 entries and must not vote again. To rejoin, stop the agent, move the data \
                 directory away, check the disk, and run `baton member replace` on another member (see \
                 docs/operations/replace-a-failed-node.md)", path.display()
    )]
    Corrupt { path: PathBuf, offset: u64, what: &'static str },
}

pub struct LogConfig {
    /// The directory of the log. It is created if it is missing.
    pub dir: PathBuf,
    pub me: VoterId,
    /// The size of a segment file, which also limits the size of a record.
    pub segment_bytes: u64,
    /// Runs first on the log thread, to set its scheduling. A real-time policy should be combined
    /// with `SCHED_RESET_ON_FORK` (sched(7)), because this thread starts the helper thread that
    /// creates and removes files.
    pub on_thread: Option<Box<dyn FnOnce() + Send>>,
}

/// The default for [`LogConfig::segment_bytes`].
pub const SEGMENT_BYTES: u64 = 4 << 20;
/// The number of unsynced jobs beyond which a leader's append also waits for the disk.
const UNSYNCED_JOBS_MAX: u64 = 256;

/// A handle to the log. Clones share the same log.
#[derive(Clone)]
pub struct Log {
    shared: Arc<LogShared>,
}

struct LogShared {
    me: u64,
    memory: Mutex<LogCache>,
    progress: watch::Receiver<Progress>,
    disk: Arc<DiskHealth>,
}

/// The contents of the log in memory. Snapshots limit its size.
struct LogCache {
    /// Each entry with the ticket of the job that writes it.
    entries: BTreeMap<u64, (LogEntry, u64)>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    ticket: u64,
    /// The ticket of this voter's last vote for itself.
    self_vote_ticket: u64,
    jobs: mpsc::Sender<Job>,
}

impl Log {
    /// Opens or creates the log, and starts its thread.
    pub fn open(config: LogConfig) -> Result<Self, LogError> {
        let dir = config.dir;
        let io = |source| LogError::Io { path: dir.clone(), source };
        fs::create_dir_all(&dir).map_err(io)?;
        let lock = lock_directory(&dir)?;
        segment::remove_unfinished(&dir).map_err(io)?;
        let mut recovered = recover::recover(&dir, config.segment_bytes)?;
        if recovered.torn {
            tracing::warn!(
                directory = %dir.display(),
                "discarded an incomplete, unacknowledged write from the Raft log"
            );
        }
        segment::create(&dir, recovered.segment, config.segment_bytes).map_err(io)?;
        let file = segment::open(&dir, recovered.segment).map_err(io)?;
        segment::clear(&file, recovered.end).map_err(io)?;
        if recovered.torn {
            // The torn write may have reached the next segment.
            let next = recovered.segment + 1;
            if segment::path(&dir, next).try_exists().map_err(io)? {
                segment::clear(&segment::open(&dir, next).map_err(io)?, 0).map_err(io)?;
            }
        }
        // The recovered records may exist only in the page cache. Sync them before anything depends
        // on them.
        file.sync_data().map_err(io)?;
        let me = super::types::node_id(config.me);
        // Rule 2 of the module documentation: this voter led that term, but no longer does.
        if let Some(vote) = recovered.vote.as_mut()
            && vote.leader_id().voted_for() == Some(me)
        {
            vote.committed = false;
        }
        let (progress, watcher) = watch::channel(Progress::default());
        let disk = Arc::new(DiskHealth::new(&dir));
        let mut writer = Writer {
            disk: Arc::clone(&disk),
            dir: dir.clone(),
            segment_bytes: config.segment_bytes,
            segment: recovered.segment,
            file,
            offset: recovered.end,
            previous_end: recovered.previous_end,
            sealed: recovered.sealed,
            max_index: recovered.max_index,
            vote: recovered.vote,
            committed: recovered.committed,
            purged: recovered.purged,
            progress,
            lock,
        };
        if recovered.end == 0 {
            writer.write_segment_header().map_err(io)?;
        }
        let (jobs, todo) = mpsc::channel();
        let on_thread = config.on_thread;
        let thread = std::thread::Builder::new().name("baton-log".into()).spawn(move || {
            if let Some(hook) = on_thread {
                hook();
            }
            writer.run(todo);
        });
        thread.map_err(io)?;
        let memory = LogCache {
            entries: recovered.entries.into_iter().map(|(index, entry)| (index, (entry, 0))).collect(),
            vote: recovered.vote,
            committed: recovered.committed,
            purged: recovered.purged,
            ticket: 0,
            self_vote_ticket: 0,
            jobs,
        };
        let shared = LogShared { me, memory: Mutex::new(memory), progress: watcher, disk };
        Ok(Self { shared: Arc::new(shared) })
    }

    pub fn disk(&self) -> Arc<DiskHealth> {
        Arc::clone(&self.shared.disk)
    }

    fn memory(&self) -> MutexGuard<'_, LogCache> {
        lock(&self.shared.memory)
    }

    /// Returns whether this voter has never voted or stored an entry.
    pub fn is_empty(&self) -> bool {
        let memory = self.memory();
        memory.vote.is_none() && memory.purged.is_none() && memory.entries.is_empty()
    }

    /// Returns the ID of the last entry, or of the last purged entry if there is none.
    pub fn last(&self) -> Option<LogId> {
        let memory = self.memory();
        memory.entries.last_key_value().map(|(_, (entry, _))| entry.log_id).or(memory.purged)
    }

    /// Returns whether this voter has committed another entry at the index of `id`.
    pub fn has_committed_other_than(&self, id: LogId) -> bool {
        let memory = self.memory();
        let own = memory.entries.get(&id.index).map(|(entry, _)| entry.log_id);
        let Some(committed) = memory.committed.max(memory.purged).filter(|it| id.index <= it.index) else {
            return false;
        };
        // Of a purged entry, only the newest leader that it can have had is known.
        own.map_or(id.leader_id > committed.leader_id, |own| own != id)
    }

    /// Returns the index of the newest uncommitted entry that changes which node is alone.
    pub fn last_tie_breaker_entry(&self) -> Option<u64> {
        let memory = self.memory();
        let mut uncommitted = memory.entries.range(memory.committed.map_or(0, |id| id.index + 1)..);
        uncommitted.rfind(|(_, (entry, _))| is_tie_breaker_entry(&entry.payload)).map(|(index, _)| *index)
    }

    /// Calls `visit` for every entry after `index`, or for all entries.
    pub fn for_each_entry_after(&self, index: Option<u64>, mut visit: impl FnMut(&LogEntry)) {
        for (entry, _) in self.memory().entries.range(index.map_or(0, |index| index + 1)..).map(|(_, entry)| entry) {
            visit(entry);
        }
    }

    /// Returns the tie-breaker state as of the end of the log. `state` must contain all entries up
    /// to `applied`.
    pub fn pair_state(&self, state: &State, applied: Option<u64>) -> TieBreakerState {
        let memory = self.memory();
        let unapplied = memory.entries.range(applied.map_or(0, |index| index + 1)..);
        state.tie_breaker_after(unapplied.filter_map(|(index, (entry, _))| match &entry.payload {
            openraft::EntryPayload::Normal(entry) => Some((*index, entry)),
            _ => None,
        }))
    }

    /// Waits until the entry at `index` is on disk. Returns immediately if a snapshot covers it.
    pub async fn wait_durable(&self, index: u64) -> io::Result<()> {
        let ticket = self.memory().entries.get(&index).map_or(0, |(_, ticket)| *ticket);
        self.wait_for_ticket(ticket).await
    }

    /// Waits until a condition holds. It is evaluated after each sync.
    pub async fn wait_until(&self, mut holds: impl FnMut() -> bool) {
        let mut progress = self.shared.progress.clone();
        while !holds() && progress.changed().await.is_ok() {}
    }

    async fn wait_for_ticket(&self, ticket: u64) -> io::Result<()> {
        let mut progress = self.shared.progress.clone();
        let progress = progress.wait_for(|now| now.durable >= ticket || now.failed.is_some()).await;
        match progress.map(|now| now.failed.clone()) {
            Ok(None) => Ok(()),
            Ok(Some(error)) => Err(io::Error::other(error)),
            Err(_) => Err(io::Error::other("the Raft log thread has exited")),
        }
    }

    /// Writes records and waits until they are durable.
    async fn write(&self, records: Vec<Record>) -> io::Result<()> {
        let (waiter, written) = tokio::sync::oneshot::channel();
        self.memory().submit(records, true, Completion::Waiter(waiter))?;
        written.await.map_err(|_| io::Error::other("the Raft log thread has exited"))?
    }

    /// Removes the entries that a snapshot covers, and those that conflict with it.
    async fn purge_upto(&self, upto: LogId) -> io::Result<()> {
        let records = {
            let mut memory = self.memory();
            let LogCache { entries, purged, .. } = &mut *memory;
            match purge::purge(entries, purged, upto, |(entry, _)| entry.log_id) {
                Tail::Consistent => vec![Record::Purge(upto)],
                // Earlier versions may read this log, and they remove only what a record explicitly
                // specifies.
                Tail::Conflicting => vec![Record::Truncate(upto.index + 1), Record::Purge(upto)],
            }
        };
        self.write(records).await
    }

    /// Makes the log consistent with the snapshot that was found at startup.
    ///
    /// A received snapshot is stored before Raft truncates the entries that conflict with it, so a
    /// crash in between leaves both. Raft would treat the conflicting entries after the snapshot's
    /// index as its successors.
    pub(super) async fn reconcile_with_snapshot(&self, snapshot: LogId) -> io::Result<()> {
        let agrees = {
            let memory = self.memory();
            memory.purged >= Some(snapshot)
                || memory.entries.get(&snapshot.index).is_some_and(|(entry, _)| entry.log_id == snapshot)
        };
        if agrees {
            return Ok(());
        }
        tracing::info!(%snapshot, "replacing the Raft log with a newer snapshot");
        self.purge_upto(snapshot).await
    }

    /// Writes the first entry of an empty log, like openraft's `initialize` but without starting an
    /// election.
    pub async fn seed(&self, entry: LogEntry) -> io::Result<()> {
        let (waiter, written) = tokio::sync::oneshot::channel();
        {
            let mut memory = self.memory();
            let ticket = memory.submit(vec![Record::Entry(entry.clone())], true, Completion::Waiter(waiter))?;
            memory.entries.insert(entry.log_id.index, (entry, ticket));
        }
        written.await.map_err(|_| io::Error::other("the Raft log thread has exited"))?
    }
}

impl LogCache {
    /// Sends a job to the log thread and returns its ticket.
    fn submit(&mut self, records: Vec<Record>, sync: bool, done: Completion) -> io::Result<u64> {
        self.ticket += 1;
        let job = Job { records, ticket: self.ticket, sync, done };
        self.jobs.send(job).map_err(|_| io::Error::other("the Raft log thread has exited"))?;
        Ok(self.ticket)
    }
}

fn lock_directory(dir: &Path) -> Result<File, LogError> {
    let path = dir.join("lock");
    let file = File::create(&path).map_err(|source| LogError::Io { path, source })?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| LogError::InUse { path: dir.to_owned() })?;
    Ok(file)
}
