//! The log thread, which writes records in order, syncs them and reports their completion.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::Duration,
};

use openraft::storage::LogFlushed;
use tokio::sync::{oneshot, watch};

use super::{
    probe::Probe,
    record::{Record, encode},
    segment,
};
use crate::{
    disk::DiskHealth,
    types::{LogId, TypeConfig, Vote},
};

/// The maximum number of jobs that share one sync.
const BATCH_MAX: usize = 64;
/// The delay between attempts to create a segment on a full disk.
const DISK_FULL_RETRY: Duration = Duration::from_secs(1);

/// The party to notify when a job is complete.
pub(super) enum Completion {
    None,
    Raft(LogFlushed<TypeConfig>),
    Waiter(oneshot::Sender<io::Result<()>>),
}

/// Records to write.
pub(super) struct Job {
    pub records: Vec<Record>,
    /// Increases with every job. [`Progress::durable`] reaches it once the job is on disk.
    pub ticket: u64,
    /// Whether the job must be synced before it is reported. Otherwise, a later job's sync covers
    /// it.
    pub sync: bool,
    pub done: Completion,
}

/// The progress of the log thread.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// Jobs up to this ticket are on disk.
    pub durable: u64,
    /// The error that stopped the thread. After a failed write or sync, the contents of the disk
    /// are unknown.
    pub failed: Option<String>,
}

/// A slow file operation on a segment, for the helper thread.
enum FileTask {
    Prepare(u64),
    Remove(u64),
}

/// The state of the log thread.
pub(super) struct Writer {
    pub dir: PathBuf,
    pub segment_bytes: u64,
    pub segment: u64,
    pub file: File,
    pub offset: u64,
    pub previous_end: u64,
    /// Every older segment, with its largest entry index.
    pub sealed: Vec<(u64, u64)>,
    pub max_index: u64,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub progress: watch::Sender<Progress>,
    pub disk: Arc<DiskHealth>,
    /// The lock on the directory, which is held until the last job is complete.
    pub lock: File,
}

impl Writer {
    /// Runs until all job senders are dropped or a write fails.
    pub fn run(mut self, jobs: mpsc::Receiver<Job>) {
        let (file_tasks, todo) = mpsc::channel();
        let (dir, bytes, disk) = (self.dir.clone(), self.segment_bytes, Arc::clone(&self.disk));
        let helper = std::thread::Builder::new().name("baton-log-files".into());
        let helper = helper.spawn(move || run_file_tasks(&dir, bytes, &disk, &todo));
        if let Err(error) = &helper {
            tracing::warn!(%error, "cannot start the Raft log helper thread; segments will be created on demand");
        }
        self.process_jobs(&jobs, &file_tasks);
        // Make further writes fail before joining the helper, which may be blocked on a hung disk.
        drop(jobs);
        drop(file_tasks);
        if helper.is_ok_and(|helper| helper.join().is_err()) {
            tracing::error!("Raft log helper thread panicked");
        }
        drop(self.lock);
    }

    fn process_jobs(&mut self, jobs: &mpsc::Receiver<Job>, file_tasks: &mpsc::Sender<FileTask>) {
        // Without the helper, segments are created on demand, which is only slower.
        let task = |task| drop(file_tasks.send(task));
        task(FileTask::Prepare(self.segment + 1));
        let mut durable = self.offset;
        while let Ok(first) = jobs.recv() {
            let mut batch = vec![first];
            batch.extend(jobs.try_iter().take(BATCH_MAX - 1));
            let before = self.segment;
            let disk = Arc::clone(&self.disk);
            let result = disk.track_write(|| self.write(&batch, &mut durable));
            if self.segment != before {
                task(FileTask::Prepare(self.segment + 1));
            }
            match &result {
                Ok(()) => {
                    while self
                        .sealed
                        .first()
                        .is_some_and(|(_, max_index)| self.purged.is_some_and(|p| *max_index <= p.index))
                    {
                        task(FileTask::Remove(self.sealed.remove(0).0));
                    }
                }
                Err(error) => {
                    tracing::error!(directory = %self.dir.display(), %error, "cannot write the Raft log");
                    self.progress.send_modify(|progress| progress.failed = Some(error.to_string()));
                }
            }
            for job in batch {
                complete(job.done, &result);
            }
            if result.is_err() {
                return;
            }
        }
    }

    fn write(&mut self, batch: &[Job], durable: &mut u64) -> io::Result<()> {
        let mut buffer = Vec::new();
        for record in batch.iter().flat_map(|job| &job.records) {
            let at = buffer.len();
            encode(record, self.segment, *durable, &mut buffer)?;
            if self.offset + buffer.len() as u64 > self.segment_bytes {
                buffer.truncate(at);
                self.write_buffer(&mut buffer)?;
                self.rotate(durable)?;
                encode(record, self.segment, *durable, &mut buffer)?;
                if self.offset + buffer.len() as u64 > self.segment_bytes {
                    return Err(io::Error::other("Raft log record exceeds the segment size"));
                }
            }
            match record {
                Record::Vote(vote) => self.vote = Some(*vote),
                Record::Committed(id) => self.committed = Some(*id),
                Record::Purge(id) => self.purged = Some(*id),
                Record::Entry(entry) => self.max_index = self.max_index.max(entry.log_id.index),
                Record::Truncate(_) | Record::Head { .. } => {}
            }
        }
        self.write_buffer(&mut buffer)?;
        if batch.iter().any(|job| job.sync) {
            self.disk.measure(|| self.file.sync_data())?;
            *durable = self.offset;
            if let Some(last) = batch.last() {
                self.progress.send_modify(|progress| progress.durable = last.ticket);
            }
        }
        Ok(())
    }

    fn write_buffer(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        self.file.write_all_at(buffer, self.offset)?;
        self.offset += buffer.len() as u64;
        buffer.clear();
        Ok(())
    }

    /// Continues in the next segment. The current one is synced first, so that only the last
    /// segment can have a torn tail.
    fn rotate(&mut self, durable: &mut u64) -> io::Result<()> {
        self.file.sync_data()?;
        let next = self.segment + 1;
        segment::create(&self.dir, next, self.segment_bytes)?;
        self.file = segment::open(&self.dir, next)?;
        self.sealed.push((self.segment, self.max_index));
        self.previous_end = self.offset;
        (self.segment, self.offset, self.max_index, *durable) = (next, 0, 0, 0);
        self.write_segment_header()
    }

    /// Writes the first record of an empty segment.
    pub fn write_segment_header(&mut self) -> io::Result<()> {
        let head = Record::Head {
            vote: self.vote,
            committed: self.committed,
            purged: self.purged,
            previous_end: self.previous_end,
        };
        let mut buffer = Vec::new();
        encode(&head, self.segment, 0, &mut buffer)?;
        self.write_buffer(&mut buffer)
    }
}

fn complete(done: Completion, result: &io::Result<()>) {
    let result = match result {
        Ok(()) => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    };
    match done {
        Completion::None => {}
        Completion::Raft(flushed) => flushed.log_io_completed(result),
        // The waiter may have been canceled.
        Completion::Waiter(waiter) => drop(waiter.send(result)),
    }
}

fn run_file_tasks(dir: &Path, bytes: u64, disk: &DiskHealth, todo: &mpsc::Receiver<FileTask>) {
    // The segment that could not be created because the disk is full. Removing other segments may
    // free space for it.
    let mut pending_segment = None;
    let mut probe = Probe::open(dir);
    loop {
        let task = todo.recv_timeout(if pending_segment.is_some() { DISK_FULL_RETRY } else { probe.pause(disk) });
        let task = match (task, pending_segment) {
            (Ok(task), _) => task,
            (Err(RecvTimeoutError::Timeout), Some(number)) => FileTask::Prepare(number),
            (Err(RecvTimeoutError::Timeout), None) => {
                probe.run(disk);
                continue;
            }
            (Err(RecvTimeoutError::Disconnected), _) => return,
        };
        let result = match task {
            FileTask::Prepare(number) => {
                let created = segment::create(dir, number, bytes);
                pending_segment =
                    disk.record_if_full("the next Raft log segment", created.as_ref().err()).then_some(number);
                if pending_segment.is_some() {
                    continue;
                }
                created
            }
            FileTask::Remove(number) => std::fs::remove_file(segment::path(dir, number)),
        };
        if let Err(error) = result {
            tracing::warn!(directory = %dir.display(), %error, "cannot create or remove a Raft log segment");
        }
    }
}
