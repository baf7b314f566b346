//! Keeps one worker and the ledger in step. Parts that take long to read have a thread of their own.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use crate::{
    changes::{Ledger, Part},
    lock,
    runtime::RuntimeError,
    schedule,
    sources::{Absent, Certificates, List, Origin, Servers, Source, lists},
    worker::Worker,
};

/// The costs in the unit of [`schedule`].
const QUERY_COST: usize = 400;
const CERTIFICATE_COST: usize = 100;
/// How often the certificates are counted, and the servers are read without a sign of a change.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(30);
/// Enough to restore the previous worker's changes, to follow the records, and to verify that.
const PASSES_MAX: usize = 3;

/// How much a round reads before it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    Due,
    /// All parts, except the slow ones.
    Quick,
    Complete,
}

#[derive(Clone)]
struct Slot {
    source: Arc<Mutex<dyn Source>>,
    cost: usize,
    /// Changes with most edits, and is cheap to find out. Only `set map` and a new certificate leave no trace.
    signature: u64,
    /// When the last scan began, and the signature at that time.
    scanned: Option<(Instant, u64)>,
}

impl Slot {
    fn new(source: impl Source + 'static) -> Self {
        Self { source: Arc::new(Mutex::new(source)), cost: 0, signature: 0, scanned: None }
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
    /// The parts that the slow thread has, and the thread, which returns those that have failed.
    slow: Option<(Vec<Part>, JoinHandle<Vec<Part>>)>,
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
                    Part::Servers => has_changed || at.elapsed() >= RECOUNT_INTERVAL,
                    _ => pace.is_due(at.elapsed(), has_changed),
                }
            });
            let is_slow = depth != Depth::Complete && (pace.is_slow || busy.is_some_and(|busy| busy.contains(part)));
            let is_wanted = if is_slow { is_due && busy.is_none() } else { is_due || depth != Depth::Due };
            if !is_wanted {
                continue;
            }
            slot.scanned = Some((Instant::now(), slot.signature));
            if is_slow {
                postponed.push((part.clone(), slot.clone()));
            } else if let Err(error) = self.access.synchronize(part, slot) {
                slot.scanned = None;
                outcome = Err(error);
            }
        }
        self.start_slow(postponed);
        outcome
    }

    /// Updates the costs and the signatures.
    fn refresh(&mut self, servers: u64) -> Result<(), RuntimeError> {
        let worker = &self.access.worker;
        self.slots.entry(Part::Servers).and_modify(|slot| slot.signature = servers);
        if self.counted.is_none_or(|at| at.elapsed() >= RECOUNT_INTERVAL) {
            let cost = QUERY_COST + CERTIFICATE_COST * Certificates::names(worker)?.len();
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
        let thread = thread::Builder::new().name("haproxy-large".into()).spawn(move || {
            let mut failed = Vec::new();
            for (part, slot) in slots {
                match access.synchronize(&part, &slot) {
                    Ok(()) => (access.notify)(),
                    Err(_) => failed.push(part),
                }
            }
            failed
        });
        // Without a thread, the parts wait for their next turn.
        self.slow = thread.ok().map(|thread| (parts, thread));
    }

    fn collect_slow(&mut self, depth: Depth) {
        let ended = self.slow.take_if(|(_, thread)| thread.is_finished() || depth == Depth::Complete);
        let Some((parts, thread)) = ended else { return };
        for part in thread.join().unwrap_or(parts) {
            self.slots.entry(part).and_modify(|slot| slot.scanned = None);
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
