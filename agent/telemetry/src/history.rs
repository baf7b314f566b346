//! What this machine has recorded: the newest in memory, more in a bounded file, what is new to whoever follows.

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    io::{self, BufRead as _, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
};

use tokio::sync::broadcast;

use super::{
    event::Event,
    log2::Log2,
    notice::{Happened, Notice},
    outage::{Change, Counter},
    record::{PhaseName, Record},
    recorder::STACK_BYTES,
};
use baton_cluster::{
    entry::Cause,
    ids::{GroupId, Nanos},
};
use baton_host::clock;

/// Changes of owner in memory; and as many other events, so that a resource that fails again and again drives no failover out.
const KEPT_MAX: usize = 256;
/// Records that a slow follower may be behind.
const BEHIND_MAX: usize = 64;
/// Records that wait for a slow disk; more are not written, and counted.
const UNWRITTEN_MAX: usize = 64;
/// The file is put aside (one generation) when it is larger than this.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The file in the data directory.
const FILE: &str = "failovers.jsonl";

/// A handle to the history; clones share it.
#[derive(Clone, Debug)]
pub struct History(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    state: Mutex<State>,
    news: broadcast::Sender<Arc<Event>>,
    journal: Option<SyncSender<Arc<Event>>>,
    dropped: Arc<AtomicU64>,
    unwritten: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    last_seq: u64,
    kept: VecDeque<Arc<Event>>,
    stats: Stats,
    downtime: BTreeMap<GroupId, Counter>,
}

/// Numbers over all records since the agent's start, for the metrics.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Changes of owner by cause.
    pub failovers: BTreeMap<Cause, u64>,
    /// Everything else: what happened, to which group and resource; both are empty where it was about neither.
    pub notices: BTreeMap<(Happened, String, String), u64>,
    /// For how long each group was not served, including an outage that is still going on.
    pub downtime: BTreeMap<String, Nanos>,
    /// Rounds that moved nothing.
    pub fruitless_rounds: u64,
    /// How long each phase took, from the phase before it.
    pub phases: BTreeMap<PhaseName, Log2>,
    /// How long all of it took.
    pub total: Log2,
    /// Facts and marks that found the recorder's queue full.
    pub dropped: u64,
    /// Records that could not be written to the file.
    pub unwritten: u64,
}

impl History {
    /// A history without a file.
    pub fn in_memory() -> Self {
        Self::with(State::default(), None)
    }

    /// The history in a data directory: reads what is there, and writes on from a thread of its own.
    ///
    /// Call it from a thread of ordinary priority: a thread inherits the priority of the one that starts it.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(FILE);
        let mut state = State::default();
        for file in [aside(&path), path.clone()] {
            read_records(&file, &mut state)?;
        }
        let (journal, waiting) = sync_channel(UNWRITTEN_MAX);
        let history = Self::with(state, Some(journal));
        let unwritten = Arc::downgrade(&history.0);
        let count = move || {
            if let Some(inner) = unwritten.upgrade() {
                inner.unwritten.fetch_add(1, Ordering::Relaxed);
            }
        };
        thread::Builder::new()
            .name("baton-journal".into())
            .stack_size(STACK_BYTES)
            .spawn(move || write_records(&path, &waiting, count))?;
        Ok(history)
    }

    fn with(state: State, journal: Option<SyncSender<Arc<Event>>>) -> Self {
        let (news, _) = broadcast::channel(BEHIND_MAX);
        Self(Arc::new(Inner {
            state: Mutex::new(state),
            news,
            journal,
            dropped: Arc::default(),
            unwritten: AtomicU64::new(0),
        }))
    }

    /// Numbers an event and keeps it; never waits for a disk or a reader.
    pub fn add(&self, event: impl Into<Event>) {
        let mut event = event.into();
        let event = {
            let mut state = self.state();
            state.last_seq += 1;
            event.set_seq(state.last_seq);
            state.stats.count(&event);
            let event = Arc::new(event);
            state.keep(event.clone());
            event
        };
        if let Some(journal) = &self.0.journal
            && journal.try_send(event.clone()).is_err()
        {
            self.0.unwritten.fetch_add(1, Ordering::Relaxed);
        }
        // An error means that nobody follows.
        drop(self.0.news.send(event));
    }

    /// The events in memory with a larger number than `since`, oldest first.
    pub fn since(&self, since: u64) -> Vec<Arc<Event>> {
        self.state().kept.iter().filter(|event| event.seq() > since).cloned().collect()
    }

    /// New events from now on. Subscribe first, then read [`Self::since`], and skip what came twice.
    pub fn follow(&self) -> broadcast::Receiver<Arc<Event>> {
        self.0.news.subscribe()
    }

    /// The numbers for the metrics.
    pub fn stats(&self) -> Stats {
        let mut state = self.state();
        let (mut stats, now) = (state.stats.clone(), clock::now());
        stats.downtime = state.downtime.iter_mut().map(|(id, counter)| (id.to_string(), counter.read(now))).collect();
        stats.dropped = self.0.dropped.load(Ordering::Relaxed);
        stats.unwritten = self.0.unwritten.load(Ordering::Relaxed);
        stats
    }

    /// Starts the downtime counters of these groups at zero.
    pub fn track<'a>(&self, groups: impl IntoIterator<Item = &'a GroupId>) {
        self.state().downtime.extend(groups.into_iter().map(|group| (group.clone(), Counter::default())));
    }

    /// Updates the downtime counter of a group.
    pub(super) fn count_downtime(&self, group: GroupId, change: Change) {
        self.state().downtime.entry(group).or_default().apply(change);
    }

    /// The counter of facts and marks that were dropped.
    pub(super) fn dropped_inputs(&self) -> Arc<AtomicU64> {
        self.0.dropped.clone()
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        // A panic elsewhere leaves at worst one record uncounted; the history goes on.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn keep(&mut self, event: Arc<Event>) {
        let alike = |other: &Arc<Event>| other.failover().is_some() == event.failover().is_some();
        if self.kept.iter().filter(|other| alike(other)).count() >= KEPT_MAX
            && let Some(oldest) = self.kept.iter().position(alike)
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
        *self.notices.entry((notice.what, group, resource)).or_default() += 1;
    }

    fn count_failover(&mut self, record: &Record) {
        if record.group.is_none() {
            self.fruitless_rounds += 1;
            return;
        }
        *self.failovers.entry(record.cause).or_default() += 1;
        self.total.add(record.total_ns);
        for phase in record.phases.iter().skip(1) {
            self.phases.entry(phase.phase).or_default().add(phase.took_ns);
        }
    }
}

/// The name of the older file.
fn aside(path: &Path) -> PathBuf {
    path.with_extension("jsonl.1")
}

/// Reads a file's events; a line that is none (a crash cut it, say) is passed over.
fn read_records(path: &Path, state: &mut State) -> io::Result<()> {
    let file = match fs::File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e),
    };
    // Twice the bound: the last record written may have gone over it.
    for line in io::BufReader::new(file.take(2 * FILE_BYTES_MAX)).split(b'\n') {
        if let Ok(event) = serde_json::from_slice::<Event>(&line?) {
            state.last_seq = state.last_seq.max(event.seq());
            state.keep(Arc::new(event));
        }
    }
    Ok(())
}

fn write_records(path: &Path, waiting: &Receiver<Arc<Event>>, failed: impl Fn()) {
    while let Ok(event) = waiting.recv() {
        if let Err(e) = append(path, &event) {
            failed();
            tracing::warn!(error = %e, path = %path.display(), "cannot write to the event file");
        }
    }
}

fn append(path: &Path, event: &Event) -> io::Result<()> {
    let mut line = serde_json::to_vec(event)?;
    line.push(b'\n');
    // A leading newline ends a line that a crash cut short; empty lines are passed over.
    line.insert(0, b'\n');
    let mut file = fs::OpenOptions::new().create(true).append(true).open(path)?;
    file.write_all(&line)?;
    if file.metadata()?.len() > FILE_BYTES_MAX {
        fs::rename(path, aside(path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use baton_cluster::entry::MoveReason;

    use super::*;

    #[test]
    fn the_file_is_put_aside_before_it_grows_too_large() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        let mut record = Record {
            seq: 0,
            recorded_by: "lb1".into(),
            group: Some("web".into()),
            epoch: 1,
            cause: Cause::Silent,
            reason: MoveReason::Unsaid,
            from: None,
            to: Some("x".repeat(1_000)),
            wall_ns: 0,
            total_ns: 0,
            phases: Vec::new(),
            downtime_ns: None,
            ongoing: false,
            error: None,
            operator: None,
        };
        for seq in 1..=2_500 {
            record.seq = seq;
            append(&path, &record.clone().into()).unwrap();
        }
        for file in [path.clone(), aside(&path)] {
            assert!((1..=FILE_BYTES_MAX + 2_000).contains(&fs::metadata(&file).unwrap().len()), "{}", file.display());
        }
        let mut state = State::default();
        read_records(&aside(&path), &mut state).unwrap();
        read_records(&path, &mut state).unwrap();
        assert_eq!((state.last_seq, state.kept.len()), (2_500, KEPT_MAX));
    }

    #[test]
    fn files_of_earlier_versions_are_read_and_what_they_did_not_know_stands_beside() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        // As version 0.1 wrote it.
        let old = r#"{"seq":4,"recorded_by":"lb2","group":"web","epoch":8,"cause":"order","from":"lb1","to":"lb2","wall_ns":1,"total_ns":5,"phases":[{"phase":"committed","at_ns":10,"took_ns":0}]}"#;
        fs::write(&path, format!("\n{old}\n\n{{\"seq\":9,\"rec")).unwrap();
        let mut notice = Notice::of(Happened::GroupBlocked, &GroupId::new("db"), "busy");
        notice.seq = 5;
        append(&path, &notice.clone().into()).unwrap();
        let mut state = State::default();
        read_records(&path, &mut state).unwrap();
        assert_eq!(state.last_seq, 5);
        assert_eq!(state.kept[0].failover().unwrap().epoch, 8);
        assert_eq!(*state.kept[1], Event::Notice(notice));
    }

    #[test]
    fn a_resource_that_fails_again_and_again_drives_no_failover_out() {
        let history = History::in_memory();
        let record = Record {
            seq: 0,
            recorded_by: "lb1".into(),
            group: Some("web".into()),
            epoch: 1,
            cause: Cause::Silent,
            reason: MoveReason::Unsaid,
            from: None,
            to: None,
            wall_ns: 0,
            total_ns: 0,
            phases: Vec::new(),
            downtime_ns: None,
            ongoing: false,
            error: None,
            operator: None,
        };
        history.add(record);
        let group = GroupId::new("db");
        for _ in 0..1_000 {
            history.add(Notice::of(Happened::ResourceFailed, &group, "again").resource("data"));
        }
        let kept = history.since(0);
        assert_eq!((kept.len(), kept[0].seq(), kept[KEPT_MAX].seq()), (KEPT_MAX + 1, 1, 1_001));
        let all = (Happened::ResourceFailed, "db".to_owned(), "data".to_owned());
        assert_eq!(history.stats().notices[&all], 1_000, "what is forgotten stays counted");
    }
}
