//! Keeps one worker and the ledger in step. Parts that take long to read have a thread of their own.

use std::{
    collections::BTreeMap,
    panic::resume_unwind,
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tracing::warn;

use crate::{
    changes::{Ledger, Part},
    runtime::RuntimeError,
    schedule,
    sources::{Absent, Certificates, List, Origin, Servers, Source, lists},
    worker::Worker,
};
use baton_host::{lock, workers};

/// The costs in the unit of [`schedule`].
const QUERY_COST: usize = 400;
const CERTIFICATE_COST: usize = 100;
/// How often the certificates are counted, and the servers are read without a sign of a change.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(30);
/// How often a worker without TLS is searched for a first certificate.
const EMPTY_INTERVAL: Duration = Duration::from_secs(4);
/// Enough to restore the previous worker's changes, to follow the records, and to verify that.
const PASSES_MAX: usize = 3;
/// After this many failures in a row, a part is reported, and rounds succeed without it.
const FAILURES_MAX: u32 = 3;
const FAILING_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// How much a round reads before it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    Due,
    /// All parts, except the slow ones.
    Quick,
    Complete,
}

type Outcome = Result<(), RuntimeError>;

#[derive(Clone)]
struct Slot {
    source: Arc<Mutex<dyn Source>>,
    cost: usize,
    /// Changes with most edits, and is cheap to find out. Only `set map` and a new certificate leave no trace.
    signature: u64,
    /// When the last scan began, and the signature at that time.
    scanned: Option<(Instant, u64)>,
    failures: u32,
}

impl Slot {
    fn new(source: impl Source + 'static) -> Self {
        Self { source: Arc::new(Mutex::new(source)), cost: 0, signature: 0, scanned: None, failures: 0 }
    }

    fn is_failing(&self) -> bool {
        self.failures >= FAILURES_MAX
    }

    /// Takes in the outcome of a scan, and returns an error for which the round must be repeated.
    fn finish(&mut self, access: &Access, part: &Part, outcome: Outcome) -> Outcome {
        let Err(error) = outcome else {
            self.failures = 0;
            lock(&access.ledger).failing.remove(part);
            return Ok(());
        };
        if !self.is_failing() && access.worker.responds() {
            self.failures += 1;
            if self.is_failing() {
                warn!(%part, %error, "cannot read or write a part of the HAProxy state");
            }
        }
        if self.is_failing() {
            lock(&access.ledger).failing.insert(part.clone());
            return Ok(());
        }
        self.scanned = None;
        Err(error)
    }
}

/// What both threads need for a scan.
#[derive(Clone)]
pub struct Access {
    pub worker: Worker,
    pub ledger: Arc<Mutex<Ledger>>,
    /// Is called when the slow thread has finished a part.
    pub notify: Arc<dyn Fn() + Send + Sync>,
}

pub struct Tracker {
    access: Access,
    origin: Arc<Origin>,
    slots: BTreeMap<Part, Slot>,
    counted: Option<Instant>,
    /// The parts that the slow thread has, and the thread, which returns their outcomes.
    slow: Option<(Vec<Part>, JoinHandle<Vec<Outcome>>)>,
}

impl Tracker {
    pub fn new(access: Access, origin: Arc<Origin>) -> Result<Self, RuntimeError> {
        let earlier = |part: &Part| {
            lock(&access.ledger).local_changes(part).map(|(key, setting)| (key.clone(), setting.clone())).collect()
        };
        let mut slots = BTreeMap::from([
            (Part::Servers, Slot::new(Servers::new(Arc::clone(&origin), earlier(&Part::Servers)))),
            (Part::Certificates, Slot::new(Certificates::new(Arc::clone(&origin), earlier(&Part::Certificates)))),
        ]);
        for listed in lists(&access.worker)? {
            slots.insert(listed.part(), Slot::new(List::new(Arc::clone(&origin), earlier(&listed.part()), &listed)));
        }
        Ok(Self { access, origin, slots, counted: None, slow: None })
    }

    pub fn origin(&self) -> &Arc<Origin> {
        &self.origin
    }

    /// Finds the worker's edits and applies the records. `servers` is the newest [`crate::servers::signature`].
    pub fn round(&mut self, depth: Depth, servers: u64) -> Result<(), RuntimeError> {
        self.collect_slow(depth);
        self.refresh(servers)?;
        let busy = self.slow.as_ref().map(|(parts, _)| parts.as_slice());
        let mut slots: Vec<_> = self.slots.iter_mut().collect();
        slots.sort_by_key(|(_, slot)| slot.cost);
        let costs: Vec<usize> = slots.iter().map(|(_, slot)| slot.cost).collect();
        let mut outcome = Ok(());
        let mut postponed = Vec::new();
        for ((part, slot), pace) in slots.into_iter().zip(schedule::paces(&costs)) {
            let is_due = slot.scanned.is_none_or(|(at, signature)| {
                let has_changed = signature != slot.signature || lock(&self.access.ledger).needs_scan(part);
                match part {
                    _ if slot.is_failing() => at.elapsed() >= FAILING_RETRY_INTERVAL && pace.is_due(at.elapsed(), true),
                    Part::Servers => has_changed || at.elapsed() >= RECOUNT_INTERVAL,
                    Part::Certificates if slot.cost == QUERY_COST => has_changed || at.elapsed() >= EMPTY_INTERVAL,
                    _ => pace.is_due(at.elapsed(), has_changed),
                }
            });
            let is_busy = busy.is_some_and(|busy| busy.contains(part));
            let is_slow = depth != Depth::Complete && (pace.is_slow || is_busy || slot.is_failing());
            let is_wanted = if is_slow { is_due && busy.is_none() } else { is_due || depth != Depth::Due };
            if !is_wanted {
                continue;
            }
            slot.scanned = Some((Instant::now(), slot.signature));
            if is_slow {
                postponed.push((part.clone(), slot.clone()));
            } else {
                let result = self.access.synchronize(part, slot);
                outcome = outcome.and(slot.finish(&self.access, part, result));
            }
        }
        self.start_slow(postponed);
        outcome
    }

    /// Updates the costs and the signatures.
    fn refresh(&mut self, servers: u64) -> Result<(), RuntimeError> {
        let worker = &self.access.worker;
        self.slots.entry(Part::Servers).and_modify(|slot| slot.signature = servers);
        // The scan of the certificates reports a failure, which must not hold up the other parts.
        if self.counted.is_none_or(|at| at.elapsed() >= RECOUNT_INTERVAL)
            && let Ok(names) = Certificates::names(worker)
        {
            let cost = QUERY_COST + CERTIFICATE_COST * names.len();
            self.slots.entry(Part::Certificates).and_modify(|slot| slot.cost = cost);
            self.counted = Some(Instant::now());
        }
        if self.slots.keys().any(|part| matches!(part, Part::Map(_) | Part::Acl(_))) {
            for listed in lists(worker)? {
                let Some(slot) = self.slots.get_mut(&listed.part()) else { continue };
                let entries =
                    listed.entries.unwrap_or_else(|| slot.source.try_lock().map_or(slot.cost, |it| it.size()));
                slot.cost = QUERY_COST + entries;
                slot.signature = u64::from(listed.version) << 32 | listed.entries.unwrap_or(0) as u64;
            }
        }
        for part in lock(&self.access.ledger).parts() {
            self.slots.entry(part.clone()).or_insert_with(|| Slot::new(Absent));
        }
        Ok(())
    }

    fn start_slow(&mut self, slots: Vec<(Part, Slot)>) {
        if slots.is_empty() {
            return;
        }
        let parts = slots.iter().map(|(part, _)| part.clone()).collect();
        let access = self.access.clone();
        let thread = thread::Builder::new().name("haproxy-large".into()).spawn(workers::assist(move || {
            slots.iter().map(|(part, slot)| access.synchronize(part, slot).inspect(|()| (access.notify)())).collect()
        }));
        // Without a thread, the parts wait for their next turn.
        self.slow = thread.ok().map(|thread| (parts, thread));
    }

    fn collect_slow(&mut self, depth: Depth) {
        let ended = self.slow.take_if(|(_, thread)| thread.is_finished() || depth == Depth::Complete);
        let Some((parts, thread)) = ended else { return };
        for (part, outcome) in parts.iter().zip(thread.join().unwrap_or_else(|panic| resume_unwind(panic))) {
            if let Some(slot) = self.slots.get_mut(part) {
                // This round repeats the scan.
                slot.finish(&self.access, part, outcome).ok();
            }
        }
    }
}

impl Access {
    fn synchronize(&self, part: &Part, slot: &Slot) -> Result<(), RuntimeError> {
        let mut source = lock(&slot.source);
        for _ in 0..PASSES_MAX {
            let was_serving = lock(&self.ledger).is_serving();
            let scan = source.scan(&self.worker)?;
            let mut ledger = lock(&self.ledger);
            if ledger.worker() != self.worker.pid {
                return Err(RuntimeError::Interrupted);
            }
            let writes = ledger.reconcile(part, &scan, &*source, was_serving);
            drop(ledger);
            if writes.is_empty() {
                break;
            }
            match source.write(&self.worker, &writes) {
                // The next scan finds what is missing.
                Ok(()) | Err(RuntimeError::Refused { .. }) => {}
                Err(error) => {
                    lock(&self.ledger).repeat_writes(part);
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}
