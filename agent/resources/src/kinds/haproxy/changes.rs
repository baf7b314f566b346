//! The runtime changes of an instance, as its threads and the agent share them. The functions block, and never
//! run at real-time priority.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
        mpsc,
    },
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use super::{Contact, instance::Instance, liveness::Liveness, phase::SharedState, users::User};
use baton_haproxy::{
    changes::{Ledger, Page, Report},
    sources::Origin,
    tracker::Depth,
};
use baton_host::{lock, tasks::spawn_blocking, wakeup::Wakeup};
use baton_types::ids::VoterId;

/// How long a move waits for one exchange or one round of the copier.
pub const STEP_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long it may take to read the largest state.
pub const COMPLETE_TIMEOUT: Duration = Duration::from_secs(30);
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub struct Changes {
    /// The copier sets this once it has found a worker.
    pub ledger: OnceLock<Arc<Mutex<Ledger>>>,
    pub copier: Wakeup,
    pub courier: Notify,
    /// The callers that wait for a round. Each one blocks a thread, which limits their number.
    pub requests: Mutex<Vec<Request>>,
    /// The observer's newest signature of the servers.
    pub servers: AtomicU64,
    /// Whether the worker is being replaced without an operator's request.
    pub keep_for_next_worker: AtomicBool,
    /// Since when and why a reachable node has refused this one's changes.
    pub refusals: Mutex<BTreeMap<VoterId, (Instant, String)>>,
}

#[derive(Debug)]
pub struct Request {
    pub depth: Depth,
    pub deadline: Instant,
    pub reply: mpsc::Sender<Surveyed>,
}

/// What is known about the worker after a round.
#[derive(Clone, Debug)]
pub struct Surveyed {
    pub ledger: Arc<Mutex<Ledger>>,
    pub origin: Arc<Origin>,
    /// The [checksum](baton_haproxy::settings::checksum) of the new worker, if Baton saw it then.
    pub first_settings: Option<u32>,
}

impl Changes {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            ledger: OnceLock::new(),
            copier: Wakeup::new()?,
            courier: Notify::new(),
            requests: Mutex::default(),
            servers: AtomicU64::new(0),
            keep_for_next_worker: AtomicBool::new(false),
            refusals: Mutex::default(),
        })
    }

    pub fn set_servers(&self, signature: u64) {
        let before = self.servers.swap(signature, SeqCst);
        if before != signature {
            self.copier.send();
        }
    }

    /// Waits until the copier has found the worker's edits and applied the other nodes'.
    pub fn synchronize(&self, depth: Depth, limit: Duration) -> Result<Surveyed, String> {
        let (reply, result) = mpsc::channel();
        lock(&self.requests).push(Request { depth, deadline: Instant::now() + limit, reply });
        self.copier.send();
        result.recv_timeout(limit).map_err(|_| "HAProxy is reloading, or does not respond in time".to_owned())
    }

    /// Returns whether the condition has come true within one step.
    pub fn wait_for(&self, condition: impl Fn(&Ledger) -> bool) -> bool {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            if self.ledger.get().is_some_and(|ledger| condition(&lock(ledger))) {
                return true;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        false
    }
}

/// Finds the instance of a resource on the node `me`, for another node of its group.
fn find(me: VoterId, from: VoterId, resource: &str) -> Result<(Arc<SharedState>, Arc<User>), String> {
    for shared in Instance::all() {
        let mut users = shared.users.all().into_iter();
        let Some(user) = users.find(|user| user.setup.node_id == me && user.setup.name == resource) else { continue };
        if !user.setup.spec.config.contains_key(&from) {
            return Err(format!("only the nodes of {} have access to its HAProxy; use one of them", user.setup.group));
        }
        return Ok((shared, user));
    }
    Err(format!("it does not supervise {resource}; see `baton status`"))
}

/// Takes in a page that another node's courier has sent.
pub fn accept_changes(me: VoterId, from: VoterId, resource: &str, page: &[u8]) -> Result<(), String> {
    let (shared, _) = find(me, from, resource)?;
    if !shared.users.want_copies() {
        return Err("it has `copy_changes = false`".to_owned());
    }
    let page = Page::decode(page)?;
    let ledger = shared.changes.ledger.get().ok_or("its HAProxy has not started")?;
    let is_accepted = lock(ledger).merge(from.0, page);
    if !is_accepted {
        return Err("it has not heard from the owner yet".to_owned());
    }
    shared.changes.copier.send();
    shared.changes.courier.notify_one();
    Ok(())
}

pub fn list_changes(me: VoterId, from: VoterId, resource: &str) -> Result<Report, String> {
    let (shared, user) = find(me, from, resource)?;
    require_responsive(&shared)?;
    let surveyed = shared.changes.synchronize(Depth::Complete, COMPLETE_TIMEOUT)?;
    await_delivery(&shared);
    let mut report = lock(&surveyed.ledger).report(&user.setup.node);
    if !shared.users.want_copies() {
        report.notes = vec!["nothing is copied, because `copy_changes` is false".to_owned()];
    }
    Ok(report)
}

fn require_responsive(shared: &SharedState) -> Result<(), String> {
    let running = shared.phase().running()?;
    if shared.survey.borrow().liveness_of(&running) != Liveness::Responsive {
        return Err("HAProxy does not respond on its stats socket; see `baton status`".to_owned());
    }
    Ok(())
}

fn await_delivery(shared: &SharedState) {
    let mut peers = shared.users.peers();
    peers.retain(|node, user| user.contact(*node) == Contact::Ready);
    shared.changes.wait_for(|ledger| !ledger.has_records() || peers.keys().all(|node| ledger.has_sent_all(node.0)));
}

/// Sends what was changed just before the agent stops. A group without clients leaves without a planned move.
pub async fn send_last_changes() {
    let send = |shared: Arc<SharedState>| {
        if require_responsive(&shared).is_ok()
            && shared.changes.synchronize(Depth::Complete, LAST_ROUND_TIMEOUT).is_ok()
        {
            await_delivery(&shared);
        }
    };
    let tasks = Instance::all().into_iter().map(|shared| spawn_blocking(move || send(shared)));
    futures::future::join_all(tasks).await;
}
