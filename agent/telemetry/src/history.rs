//! This member's event history. The newest events are kept in memory, more are kept in a
//! size-limited file, and new ones are sent to subscribers.

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    io::{self, BufRead as _, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    time::{Duration, UNIX_EPOCH},
};

use tokio::sync::broadcast;

use super::{
    event::Event,
    histogram::Log2Histogram,
    notice::{Notice, NoticeKind},
    outage::DowntimeCounter,
    record::{FailoverRecord, PhaseName},
};
use crate::absence;
use baton_host::{clock, lock, workers};
use baton_protocol::{entry::Cause, service::Change};
use baton_types::{
    ids::{Epoch, GroupId, Nanos},
    time::{Instant, nanos},
};

/// The number of changes of owner that are kept in memory. Notices have a separate limit of the
/// same size, so that a repeatedly failing resource evicts no failovers.
const KEPT_MAX: usize = 256;
/// The number of events by which a subscriber may lag before it misses some.
const SUBSCRIBER_LAG_MAX: usize = 64;
/// The capacity of the queue for the file. Further events are not written, and are counted.
const WRITE_QUEUE_MAX: usize = 64;
/// The size at which the file is rotated. One older file is kept.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The name of the file in the data directory.
const FILE: &str = "failovers.jsonl";

/// A handle to the history. Clones share the same history.
#[derive(Clone, Debug)]
pub struct History(Arc<HistoryInner>);

#[derive(Debug)]
struct HistoryInner {
    state: Mutex<HistoryState>,
    subscribers: broadcast::Sender<Arc<Event>>,
    journal: Option<SyncSender<Arc<Event>>>,
    dropped: Arc<AtomicU64>,
    unwritten: AtomicU64,
}

#[derive(Debug, Default)]
struct HistoryState {
    last_seq: u64,
    kept: VecDeque<Arc<Event>>,
    stats: Stats,
    downtime: BTreeMap<GroupId, DowntimeCounter>,
}

/// Statistics over all events since the agent started, for the metrics.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// The number of changes of owner, by cause.
    pub failovers: BTreeMap<Cause, u64>,
    /// The number of notices, by kind, group and resource. A name is empty if it does not apply.
    pub notices: BTreeMap<(NoticeKind, String, String), u64>,
    /// The total downtime of each group, including a current outage.
    pub downtime: BTreeMap<String, Nanos>,
    /// The number of outages of each group that may have been longer than what `downtime` includes.
    pub unmeasured_outages: BTreeMap<String, u64>,
    /// The number of rounds that moved no group.
    pub fruitless_rounds: u64,
    /// The duration of each phase, measured from the previous phase.
    pub phases: BTreeMap<PhaseName, Log2Histogram>,
    /// The total duration of each change of owner.
    pub total: Log2Histogram,
    /// The number of inputs that were dropped because the recorder's queue was full.
    pub dropped: u64,
    /// The number of events that could not be written to the file.
    pub unwritten: u64,
}

impl History {
    /// Returns a history that has no file.
    pub fn in_memory() -> Self {
        Self::with(HistoryState::default(), None)
    }

    /// Loads the history from a data directory, and starts a thread that appends new events to the
    /// file.
    ///
    /// Call this from a thread with normal priority, because the new thread inherits the priority.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(FILE);
        let mut state = HistoryState::default();
        for file in [rotated_path(&path), path.clone()] {
            read_records(&file, &mut state)?;
        }
        let (journal, waiting) = sync_channel(WRITE_QUEUE_MAX);
        let history = Self::with(state, Some(journal));
        let unwritten = Arc::downgrade(&history.0);
        let count = move || {
            if let Some(inner) = unwritten.upgrade() {
                inner.unwritten.fetch_add(1, Ordering::Relaxed);
            }
        };
        workers::JOURNAL.spawn(move || write_records(&path, &waiting, &count))?;
        Ok(history)
    }

    fn with(state: HistoryState, journal: Option<SyncSender<Arc<Event>>>) -> Self {
        let (subscribers, _) = broadcast::channel(SUBSCRIBER_LAG_MAX);
        Self(Arc::new(HistoryInner {
            state: Mutex::new(state),
            subscribers,
            journal,
            dropped: Arc::default(),
            unwritten: AtomicU64::new(0),
        }))
    }

    /// Assigns a sequence number to an event and stores it. Never waits for the disk or a
    /// subscriber.
    pub fn add(&self, event: impl Into<Event>) {
        let mut event = event.into();
        let event = {
            let mut state = lock(&self.0.state);
            state.last_seq += 1;
            event.set_seq(state.last_seq);
            state.stats.count(&event);
            let event = Arc::new(event);
            state.insert(event.clone());
            event
        };
        if let Some(journal) = &self.0.journal
            && journal.try_send(event.clone()).is_err()
        {
            self.0.unwritten.fetch_add(1, Ordering::Relaxed);
        }
        // An error means that there are no subscribers.
        drop(self.0.subscribers.send(event));
    }

    /// Returns the events in memory whose sequence number is greater than `since`, oldest first.
    pub fn since(&self, since: u64) -> Vec<Arc<Event>> {
        lock(&self.0.state).kept.iter().filter(|event| event.seq() > since).cloned().collect()
    }

    /// Subscribes to new events. To miss none, subscribe first, then call [`Self::since`], and skip
    /// the duplicates.
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<Event>> {
        self.0.subscribers.subscribe()
    }

    pub fn stats(&self) -> Stats {
        let mut state = lock(&self.0.state);
        let mut stats = state.stats.clone();
        let now = Instant::from_nanos(clock::now());
        for (id, counter) in &mut state.downtime {
            stats.downtime.insert(id.to_string(), nanos(counter.read(now)));
            stats.unmeasured_outages.insert(id.to_string(), counter.unmeasured);
        }
        stats.dropped = self.0.dropped.load(Ordering::Relaxed);
        stats.unwritten = self.0.unwritten.load(Ordering::Relaxed);
        stats
    }

    /// Starts the downtime counters of those groups that have none at zero.
    pub fn track_groups<'a>(&self, groups: impl IntoIterator<Item = &'a GroupId>) {
        let mut state = lock(&self.0.state);
        for group in groups {
            state.downtime.entry(group.clone()).or_default();
        }
    }

    /// Updates the downtime counter of a group.
    pub(super) fn count_downtime(&self, now: Instant, group: GroupId, change: &Change) {
        lock(&self.0.state).downtime.entry(group).or_default().apply(now, change);
    }

    /// Returns how long ago this member recorded that `owner` got a group in `epoch`.
    pub fn age_of_epoch(&self, group: &str, epoch: Epoch, owner: &str) -> Option<Duration> {
        let state = lock(&self.0.state);
        let mut records = state.kept.iter().filter_map(|event| event.failover());
        let record = records
            .rfind(|it| it.epoch == epoch && it.group.as_deref() == Some(group) && it.to.as_deref() == Some(owner))?;
        let until_commit = record.at(PhaseName::Committed)?.saturating_sub(record.phases.first()?.at_ns);
        (UNIX_EPOCH + Duration::from_nanos(record.wall_ns.saturating_add(until_commit))).elapsed().ok()
    }

    /// Returns the counter of the recorder's dropped inputs.
    pub(super) fn dropped_inputs(&self) -> Arc<AtomicU64> {
        self.0.dropped.clone()
    }
}

impl HistoryState {
    fn insert(&mut self, mut event: Arc<Event>) {
        for other in &mut self.kept {
            if let Some(amended) = absence::amend(other, &event) {
                *other = Arc::new(amended);
            } else if let Some(amended) = absence::amend(&event, other) {
                event = Arc::new(amended);
            }
        }
        let same_kind = |other: &Arc<Event>| other.failover().is_some() == event.failover().is_some();
        if self.kept.iter().filter(|other| same_kind(other)).count() >= KEPT_MAX
            && let Some(oldest) = self.kept.iter().position(same_kind)
        {
            self.kept.remove(oldest);
        }
        self.kept.push_back(event);
    }
}

impl Stats {
    fn count(&mut self, event: &Event) {
        match event {
            Event::Notice(notice) => self.count_notice(notice),
            Event::Failover(record) => self.count_failover(record),
        }
    }

    fn count_notice(&mut self, notice: &Notice) {
        let [group, resource] = [&notice.group, &notice.resource].map(|name| name.clone().unwrap_or_default());
        *self.notices.entry((notice.kind, group, resource)).or_default() += 1;
    }

    fn count_failover(&mut self, record: &FailoverRecord) {
        if record.group.is_none() {
            self.fruitless_rounds += 1;
            return;
        }
        *self.failovers.entry(record.underlying_cause()).or_default() += 1;
        self.total.add(record.total_ns);
        for phase in record.phases.iter().skip(1) {
            self.phases.entry(phase.phase).or_default().add(phase.took_ns);
        }
    }
}

/// Returns the path of the older file.
fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("jsonl.1")
}

/// Reads the events in a file. Skips invalid lines, such as one that a crash truncated.
fn read_records(path: &Path, state: &mut HistoryState) -> io::Result<()> {
    let file = match fs::File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e),
    };
    // Read up to twice the limit, because the last event may have exceeded it.
    for line in io::BufReader::new(file.take(2 * FILE_BYTES_MAX)).split(b'\n') {
        if let Ok(event) = serde_json::from_slice::<Event>(&line?) {
            state.last_seq = state.last_seq.max(event.seq());
            state.insert(Arc::new(event));
        }
    }
    Ok(())
}

fn write_records(path: &Path, waiting: &Receiver<Arc<Event>>, failed: impl Fn()) {
    while let Ok(event) = workers::receive(waiting, None) {
        if let Err(e) = append(path, &event) {
            failed();
            tracing::warn!(error = %e, path = %path.display(), "cannot write to the event file");
        }
    }
}

fn append(path: &Path, event: &Event) -> io::Result<()> {
    let mut line = serde_json::to_vec(event)?;
    line.push(b'\n');
    // The leading newline terminates a line that a crash truncated. Empty lines are skipped when
    // reading.
    line.insert(0, b'\n');
    let mut file = fs::OpenOptions::new().create(true).append(true).open(path)?;
    file.write_all(&line)?;
    if file.metadata()?.len() > FILE_BYTES_MAX {
        #[expect(clippy::disallowed_methods, reason = "rotates a log")]
        fs::rename(path, rotated_path(path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use baton_protocol::entry::MoveReason;

    use super::*;

    #[test]
    fn file_is_rotated_at_its_size_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        let mut record = FailoverRecord {
            seq: 0,
            recorded_by: "lb1".into(),
            group: Some("web".into()),
            epoch: 1,
            cause: Cause::Unreachable,
            reason: MoveReason::Unspecified,
            from: None,
            to: Some("x".repeat(1_000)),
            wall_ns: 0,
            total_ns: 0,
            phases: Vec::new(),
            downtime_ns: None,
            downtime_bounds: None,
            ongoing: false,
            error: None,
            operator: None,
            old_owner: None,
            trial: false,
        };
        for seq in 1..=2_500 {
            record.seq = seq;
            append(&path, &record.clone().into()).unwrap();
        }
        for file in [path.clone(), rotated_path(&path)] {
            assert!((1..=FILE_BYTES_MAX + 2_000).contains(&fs::metadata(&file).unwrap().len()), "{}", file.display());
        }
        let mut state = HistoryState::default();
        read_records(&rotated_path(&path), &mut state).unwrap();
        read_records(&path, &mut state).unwrap();
        assert_eq!((state.last_seq, state.kept.len()), (2_500, KEPT_MAX));
    }

    #[test]
    fn old_records_and_new_notices_are_read_from_one_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        // This is the format of version 0.1.
        let old = r#"{"seq":4,"recorded_by":"lb2","group":"web","epoch":8,"cause":"order","from":"lb1","to":"lb2","wall_ns":1,"total_ns":5,"phases":[{"phase":"committed","at_ns":10,"took_ns":0}]}"#;
        fs::write(&path, format!("\n{old}\n\n{{\"seq\":9,\"rec")).unwrap();
        let mut notice = Notice::for_group(NoticeKind::GroupBlocked, &GroupId::new("db"), "busy");
        notice.seq = 5;
        append(&path, &notice.clone().into()).unwrap();
        let mut state = HistoryState::default();
        read_records(&path, &mut state).unwrap();
        assert_eq!(state.last_seq, 5);
        assert_eq!(state.kept[0].failover().unwrap().epoch, 8);
        assert_eq!(*state.kept[1], Event::Notice(notice));
    }

    #[test]
    fn repeated_notices_do_not_evict_failovers() {
        let history = History::in_memory();
        let record = FailoverRecord {
            seq: 0,
            recorded_by: "lb1".into(),
            group: Some("web".into()),
            epoch: 1,
            cause: Cause::Unreachable,
            reason: MoveReason::Unspecified,
            from: None,
            to: None,
            wall_ns: 0,
            total_ns: 0,
            phases: Vec::new(),
            downtime_ns: None,
            downtime_bounds: None,
            ongoing: false,
            error: None,
            operator: None,
            old_owner: None,
            trial: false,
        };
        history.add(record);
        let group = GroupId::new("db");
        for _ in 0..1_000 {
            history.add(Notice::for_group(NoticeKind::ResourceFailed, &group, "again").resource("data"));
        }
        let kept = history.since(0);
        assert_eq!((kept.len(), kept[0].seq(), kept[KEPT_MAX].seq()), (KEPT_MAX + 1, 1, 1_001));
        let all = (NoticeKind::ResourceFailed, "db".to_owned(), "data".to_owned());
        assert_eq!(history.stats().notices[&all], 1_000, "evicted events stay counted");
    }
}
