//! The thread that finds the runtime changes of the current worker, and applies those of the other nodes. It
//! has normal priority, and a failover does not wait for it.

use std::{
    collections::BTreeMap,
    fs, io, mem,
    sync::{Arc, Mutex, atomic::Ordering::SeqCst},
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime},
};

use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::{
    Setup,
    changes::{Request, Surveyed},
    invocation::Invocation,
    launch::{Running, run_file},
    liveness::Liveness,
    phase::SharedState,
    response::Info,
    runtime::RuntimeError,
    users::Role,
};
use crate::common::save_state;
use baton_haproxy::{
    changes::{Gap, Ledger, Obstacle, Succession},
    settings,
    sources::Origin,
    tracker::{Access, Depth, Tracker},
};
use baton_host::{
    clock, lock,
    process::{Identity, Process},
    workers,
};

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
/// The time that a controller gets to make the same change on every node.
const WARNING_DELAY: Duration = Duration::from_secs(2);
/// Longer than the start or the reconfiguration of an agent.
const REFUSAL_DELAY: Duration = Duration::from_secs(15);
/// At boot, the agent may start this long after HAProxy.
const NEW_WORKER_AGE: Duration = Duration::from_secs(60);
const START_TIME_RESOLUTION: Duration = Duration::from_millis(10);
/// Saving takes at most one part in this many of the thread's time.
const SAVE_SHARE: u32 = 20;
/// The most texts in the warning.
const DIFFERENCES_MAX: usize = 3;

/// What the next agent needs to tell copies from the node's own changes.
#[derive(Serialize, Deserialize)]
struct Stored<L> {
    worker: Identity,
    first_settings: Option<u32>,
    ledger: L,
}

pub fn spawn(setup: &Arc<Setup>, shared: &Arc<SharedState>) -> io::Result<JoinHandle<()>> {
    let setup = Arc::clone(setup);
    let shared = Arc::clone(shared);
    // Creating it reads a file, which the caller must not wait for.
    let mut copier = None;
    workers::HAPROXY_COPIER
        .spawn(move || copier.get_or_insert_with(|| Copier::new(Arc::clone(&setup), Arc::clone(&shared))).run())
}

struct Copier {
    setup: Arc<Setup>,
    shared: Arc<SharedState>,
    ledger: Arc<Mutex<Ledger>>,
    /// The worker that the ledger describes.
    worker: Option<Identity>,
    first_settings: Option<u32>,
    tracker: Option<Tracker>,
    /// Since when and why every round has failed.
    failure: Option<(Instant, String)>,
    /// The revision of the ledger of which the courier has been told, and the one in the file.
    announced: Option<u64>,
    saved: u64,
    save_at: Instant,
    compact_at: Instant,
    differs_since: Option<Instant>,
    logged_gaps: Vec<String>,
}

impl Copier {
    fn new(setup: Arc<Setup>, shared: Arc<SharedState>) -> Self {
        // Without a usable file, all changes count as the node's own, as in an HAProxy that is being adopted.
        let bytes = fs::read(run_file(&setup, "changes")).unwrap_or_default();
        let stored =
            serde_json::from_slice::<Stored<Ledger>>(&bytes).ok().filter(|it| Process::find(&it.worker).is_ok());
        let worker = stored.as_ref().map(|stored| stored.worker.clone());
        let first_settings = stored.as_ref().and_then(|stored| stored.first_settings);
        let ledger = stored.map(|stored| stored.ledger).unwrap_or_default().resume(setup.node_id.0, clock::wall());
        let now = Instant::now();
        Self {
            setup,
            shared,
            ledger: Arc::new(Mutex::new(ledger)),
            worker,
            first_settings,
            tracker: None,
            failure: None,
            announced: None,
            saved: 0,
            save_at: now,
            compact_at: now + COMPACTION_INTERVAL,
            differs_since: None,
            logged_gaps: Vec::new(),
        }
    }

    fn run(&mut self) {
        let mut requests: Vec<Request> = Vec::new();
        while !self.shared.is_dismissed() {
            requests.append(&mut lock(&self.shared.changes.requests));
            requests.retain(|request| Instant::now() < request.deadline);
            let depth = requests.iter().map(|request| request.depth).max().unwrap_or(Depth::Due);
            let outcome = self.round(depth);
            self.tell_courier();
            self.save();
            let since = self.failure.take().map_or_else(Instant::now, |(since, _)| since);
            match outcome {
                // A caller may have stopped waiting.
                Ok(Some(surveyed)) => requests.drain(..).for_each(|request| drop(request.reply.send(surveyed.clone()))),
                Ok(None) => {}
                Err(error) => {
                    // The observer finds a new worker, and reports one that does not respond.
                    debug!(resource = self.setup.name, %error, "cannot synchronize the runtime changes of HAProxy");
                    self.shared.observer.send();
                    self.failure = Some((since, error.to_string()));
                }
            }
            self.report();
            self.compact();
            self.shared.changes.copier.pause(if requests.is_empty() { INTERVAL } else { RETRY_INTERVAL });
        }
    }

    /// Returns `None` if there is no worker to ask.
    fn round(&mut self, depth: Depth) -> Result<Option<Surveyed>, RuntimeError> {
        let running = self.shared.phase().running().ok();
        // A reload by Baton restores some of the state itself, and the new worker counts only after that.
        if let Some(running) = &running
            && self.shared.reloading.try_lock().is_ok()
        {
            self.follow_worker(running);
        }
        if running.is_some() {
            self.shared.changes.ledger.get_or_init(|| Arc::clone(&self.ledger));
        }
        self.follow_roles();
        let Some(running) = running.filter(|running| self.describes(running)) else { return Ok(None) };
        if self.shared.survey.borrow().liveness_of(&running) != Liveness::Responsive {
            return Ok(None);
        }
        let tracker = match self.tracker.take() {
            Some(tracker) => tracker,
            None => self.start_tracker(&running)?,
        };
        if self.first_settings.is_none() && running.worker.age() < NEW_WORKER_AGE {
            // Without it, there is only no soft stop.
            self.first_settings = settings::checksum(&running.api()).ok();
        }
        let tracker = self.tracker.insert(tracker);
        tracker.round(depth, self.shared.changes.servers.load(SeqCst))?;
        let origin = Arc::clone(tracker.origin());
        Ok(Some(Surveyed { ledger: Arc::clone(&self.ledger), origin, first_settings: self.first_settings }))
    }

    fn describes(&self, running: &Running) -> bool {
        self.worker.as_ref().is_some_and(|it| it.pid == running.worker.pid() && it.started == running.worker.started())
    }

    fn follow_worker(&mut self, running: &Running) {
        if self.describes(running) {
            return;
        }
        let is_unasked = self.shared.changes.keep_for_next_worker.swap(false, SeqCst);
        let is_first = self.shared.changes.ledger.get().is_none();
        let owner_since = self.shared.users.all().iter().filter_map(|user| user.owner_since()).min();
        let succession = if is_unasked {
            Succession::Unasked
        } else if owner_since.is_some_and(|since| since.elapsed() + START_TIME_RESOLUTION >= running.worker.age()) {
            Succession::OnOwner
        } else {
            Succession::OnStandby
        };
        let mut ledger = lock(&self.ledger);
        if is_first {
            // The stored worker is only finishing its connections.
            *ledger = Ledger::default().resume(self.setup.node_id.0, clock::wall());
        }
        ledger.replace_worker(running.worker.pid(), succession);
        self.worker = running.worker.identity().ok();
        self.first_settings = None;
        self.tracker = None;
    }

    fn follow_roles(&mut self) {
        if !self.shared.users.want_copies() {
            return lock(&self.ledger).isolate();
        }
        let mut groups = BTreeMap::new();
        for user in self.shared.users.all() {
            if let Role::Owner(epoch) = user.role() {
                groups.insert(user.setup.group.to_string(), epoch);
            }
        }
        lock(&self.ledger).serve(&groups);
    }

    fn start_tracker(&self, running: &Running) -> Result<Tracker, RuntimeError> {
        let worker = running.api();
        let age = running.worker.age();
        let began = Info::parse(&worker.query("show info float")?).started.unwrap_or_else(|| SystemTime::now() - age);
        let invocation = Invocation::of(&running.master, &self.setup.config);
        let origin = Origin::read(&invocation.files(), invocation.directory, began, age);
        let shared = Arc::clone(&self.shared);
        let notify = Arc::new(move || shared.changes.copier.send());
        Tracker::new(Access { worker, ledger: Arc::clone(&self.ledger), notify }, Arc::new(origin))
    }

    fn tell_courier(&mut self) {
        let revision = self.shared.changes.ledger.get().map(|ledger| lock(ledger).revision());
        if revision != self.announced {
            self.announced = revision;
            self.shared.changes.courier.notify_one();
        }
    }

    fn save(&mut self) {
        let began = Instant::now();
        let ledger = lock(&self.ledger);
        if ledger.revision() == self.saved || began < self.save_at {
            return;
        }
        let Some(worker) = self.worker.clone() else { return };
        self.saved = ledger.revision();
        let stored = Stored { worker, first_settings: self.first_settings, ledger: &*ledger };
        if let Err(error) = save_state(&run_file(&self.setup, "changes"), &stored) {
            warn!(resource = self.setup.name, %error, "cannot record the runtime changes of HAProxy for the next agent");
        }
        self.save_at = began + began.elapsed().saturating_sub(RETRY_INTERVAL) * SAVE_SHARE;
    }

    fn compact(&mut self) {
        if Instant::now() >= self.compact_at {
            self.compact_at = Instant::now() + COMPACTION_INTERVAL;
            let peers = self.shared.users.peers().keys().map(|node| node.0).collect();
            lock(&self.ledger).compact(&peers);
        }
    }

    fn report(&mut self) {
        let gaps = lock(&self.ledger).gaps(&self.setup.node, |_| true);
        let logged = mem::replace(&mut self.logged_gaps, gaps);
        for gap in self.logged_gaps.iter().filter(|gap| !logged.contains(gap)) {
            warn!(resource = self.setup.name, skipped = gap, "some runtime changes of HAProxy are not copied");
        }
        let mut differences = if self.shared.users.want_copies() { self.differences() } else { Vec::new() };
        self.differs_since = if differences.is_empty() { None } else { self.differs_since.or(Some(Instant::now())) };
        if self.differs_since.is_some_and(|since| since.elapsed() < WARNING_DELAY) {
            return;
        }
        differences.truncate(DIFFERENCES_MAX);
        // The first group speaks for a shared instance.
        for user in self.shared.users.all() {
            user.set_differences(mem::take(&mut differences));
        }
    }

    fn differences(&self) -> Vec<String> {
        let node = &self.setup.node;
        let ledger = lock(&self.ledger);
        // A missing server or list is what the node's own files ask for.
        let mut texts = ledger.unmet(node, |obstacle| obstacle != Obstacle::Missing);
        texts.extend(ledger.gaps(node, |gap| gap != Gap::UnknownBaseline));
        if let Some((since, error)) = &self.failure
            && since.elapsed() >= REFUSAL_DELAY
        {
            texts.push(format!("any runtime changes (on {node}, {error})"));
        }
        for (peer, (since, reason)) in &*lock(&self.shared.changes.refusals) {
            if ledger.is_serving() && !ledger.has_sent_all(peer.0) && since.elapsed() >= REFUSAL_DELAY {
                texts.push(format!("the runtime changes that {node} cannot send to {} ({reason})", peer.name()));
            }
        }
        texts
    }
}
