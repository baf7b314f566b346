//! Drives the announcers of one group. Retries, verification and logging are implemented here, once
//! for all announcers.

use std::{
    fmt,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{task::JoinSet, time::sleep};
use tracing::{info, warn};

use super::{Announcer, Selection};
use crate::{ResourceError, Work};
use baton_host::{lock, repeats::Repeats};
use baton_netlink::{NetlinkError, link::Link};
use baton_types::announcement::AnnouncementProblem;
use baton_types::{backoff::Backoff, ids::Epoch};

const RETRY: Backoff<Duration> = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

/// The announcers of one group. Dropping this cancels their background work.
#[derive(Debug)]
pub struct Announcers {
    resource: Arc<str>,
    entries: Vec<Entry>,
    on_change: Listener,
}

/// Called when the result of [`Announcers::problem`] may have changed in the background.
#[derive(Clone)]
struct Listener(Arc<dyn Fn() + Send + Sync>);

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
}

#[derive(Debug)]
struct Entry {
    state: SharedState,
    /// The task that confirms and verifies an announcement, or completes a withdrawal.
    task: JoinSet<()>,
    /// The epoch whose announcement the task maintains.
    supervised: Option<Epoch>,
}

#[derive(Debug)]
struct State {
    resource: Arc<str>,
    announcer: Box<dyn Announcer>,
    failures: Repeats,
    /// The epoch whose announcement was in effect when that was last known.
    confirmed: Option<Epoch>,
    /// The error of the last attempt or verification, if it failed.
    error: Option<String>,
}

#[derive(Clone, Debug)]
struct SharedState(Arc<Mutex<State>>);

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

impl State {
    /// Stores the result of an attempt or a verification, and returns whether anything has changed.
    /// Only the first failure and the recovery are logged.
    fn record(&mut self, epoch: Epoch, result: &Result<bool, ResourceError>) -> bool {
        let resource = &*self.resource;
        let method = self.announcer.name();
        let before = (self.confirmed, self.error.take());
        match result {
            Ok(true) => {
                self.confirmed = Some(epoch);
                if let Some(failures) = self.failures.recovered() {
                    info!(resource, failures, "{method} succeeds again");
                }
            }
            Ok(false) => {
                self.confirmed = None;
                warn!(resource, "{method} is no longer in effect; repeating it");
            }
            Err(error) => {
                self.error = Some(error.to_string());
                if self.failures.failed() {
                    warn!(resource, %error, "{method} has failed; will retry");
                }
            }
        }
        before != (self.confirmed, self.error.clone())
    }
}

impl Entry {
    fn problem(&self) -> Option<AnnouncementProblem> {
        let epoch = self.supervised?;
        let state = self.state.lock();
        let was_confirmed = state.confirmed == Some(epoch);
        if was_confirmed && state.error.is_none() {
            return None;
        }
        Some(AnnouncementProblem {
            method: state.announcer.name().to_owned(),
            was_confirmed,
            error: state.error.clone(),
        })
    }

    /// Aborts the task. Returns whether it was maintaining an announcement.
    fn cancel(&mut self) -> bool {
        self.task.abort_all();
        self.task.detach_all();
        self.supervised.take().is_some()
    }
}

impl Announcers {
    pub fn new(resource: &str) -> Self {
        Self { resource: Arc::from(resource), entries: Vec::new(), on_change: Listener(Arc::new(|| {})) }
    }

    pub fn set_listener(&mut self, on_change: impl Fn() + Send + Sync + 'static) {
        self.on_change = Listener(Arc::new(on_change));
    }

    pub fn push(&mut self, announcer: Box<dyn Announcer>) {
        let resource = Arc::clone(&self.resource);
        let state = State { resource, announcer, failures: Repeats::default(), confirmed: None, error: None };
        let state = SharedState(Arc::new(Mutex::new(state)));
        self.entries.push(Entry { state, task: JoinSet::new(), supervised: None });
    }

    pub fn prepare(&mut self, interface: &str, link: Option<&Link>, vips: &[IpAddr]) -> Result<(), NetlinkError> {
        self.entries.iter().try_for_each(|entry| entry.state.lock().announcer.prepare(interface, link, vips))
    }

    /// Calls every announcer that is not already being supervised in this epoch. An announcer that
    /// completes synchronously and needs no verification causes no allocation and no task.
    pub fn announce(&mut self, epoch: Epoch, selection: Selection<'_>) {
        for entry in self.entries.iter_mut().filter(|entry| entry.supervised != Some(epoch)) {
            entry.cancel();
            let mut state = entry.state.lock();
            let attempt = state.announcer.announce(epoch, selection);
            if let Work::Done(result) = &attempt {
                state.record(epoch, &result.clone().map(|()| true));
                if state.announcer.verify_interval().is_none() {
                    continue;
                }
            }
            entry.supervised = Some(epoch);
            entry.task.spawn(supervise(entry.state.clone(), epoch, attempt, self.on_change.clone()));
        }
    }

    pub fn repeat(&self, epoch: Epoch, is_due: &dyn Fn(IpAddr) -> bool) {
        for mut state in self.entries.iter().map(|entry| entry.state.lock()) {
            if let Some(result) = state.announcer.repeat(is_due) {
                state.record(epoch, &result.map(|()| true));
            }
        }
    }

    /// Cancels all supervision. Returns whether there was any.
    pub fn suspend(&mut self) -> bool {
        let supervised = self.entries.iter_mut().filter(|entry| entry.supervised.is_some());
        supervised.fold(false, |any, entry| entry.cancel() | any)
    }

    pub fn for_each(&self, action: impl Fn(&mut dyn Announcer)) {
        self.entries.iter().for_each(|entry| action(&mut *entry.state.lock().announcer));
    }

    pub fn attract(&self, epoch: Epoch) -> Work<'static, ()> {
        let calls: Vec<_> =
            self.entries.iter().map(|entry| entry.state.lock().announcer.attract(epoch).done()).collect();
        Work::pending(async { futures::future::try_join_all(calls).await.map(drop) })
    }

    pub fn retreat(&mut self) {
        self.end(|announcer| announcer.retreat());
    }

    pub fn withdraw(&mut self) {
        self.end(|announcer| announcer.withdraw());
    }

    /// Ends all announcements without waiting. A failure is only logged, because the next owner's
    /// announcement takes precedence.
    fn end(&mut self, how: fn(&mut dyn Announcer) -> Work<'static, ()>) {
        for entry in &mut self.entries {
            entry.cancel();
            let mut state = entry.state.lock();
            state.confirmed = None;
            state.error = None;
            let withdrawal = how(&mut *state.announcer);
            if matches!(withdrawal, Work::Done(Ok(()))) {
                continue;
            }
            let resource = Arc::clone(&self.resource);
            let method = state.announcer.name().to_owned();
            entry.task.spawn(async move {
                if let Err(error) = withdrawal.done().await {
                    warn!(resource = &*resource, %error, "cannot withdraw {method}");
                }
            });
        }
    }

    /// Returns the most serious problem among the supervised announcements.
    pub fn problem(&self) -> Option<AnnouncementProblem> {
        self.entries.iter().filter_map(Entry::problem).min_by_key(|problem| problem.was_confirmed)
    }
}

/// Retries an announcement until it is confirmed, and repeats it whenever it is found to be gone.
async fn supervise(state: SharedState, epoch: Epoch, mut attempt: Work<'static, ()>, on_change: Listener) {
    let record = |result: &Result<bool, ResourceError>| {
        let has_changed = state.lock().record(epoch, result);
        if has_changed {
            (on_change.0)();
        }
    };
    let mut backoff = RETRY.first;
    loop {
        let mut result = attempt.done().await.map(|()| true);
        record(&result);
        if result.is_err() {
            sleep(backoff).await;
            backoff = RETRY.after(backoff);
        } else {
            // An error says nothing about the announcement, and repeating it would only add load.
            while result != Ok(false) {
                let Some(interval) = state.lock().announcer.verify_interval() else { return };
                if result.is_ok() {
                    backoff = RETRY.first;
                    sleep(interval).await;
                } else {
                    backoff = RETRY.after(backoff.max(interval));
                    sleep(interval.max(backoff)).await;
                }
                let verification = state.lock().announcer.verify(epoch);
                result = verification.done().await;
                record(&result);
            }
        }
        attempt = state.lock().announcer.announce(epoch, Selection::All);
    }
}
