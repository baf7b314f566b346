//! Drives the announcers of one group. Retries, verification and logging are implemented here, once
//! for all announcers.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{task::JoinSet, time::sleep};
use tracing::{info, warn};

use super::{Announcer, Selection, defaults};
use crate::{Operation, ResourceError, Work};
use baton_cluster::ids::Epoch;
use baton_host::repeats::Repeats;
use baton_netlink::{NetlinkError, link::Link};

const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);

/// The announcers of one group. Dropping this cancels their background work.
#[derive(Debug)]
pub struct Announcers {
    resource: Arc<str>,
    entries: Vec<Entry>,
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
    /// The error of the last attempt, if it failed.
    error: Option<String>,
}

#[derive(Clone, Debug)]
struct SharedState(Arc<Mutex<State>>);

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Stores the result of an attempt. Only the first failure and the recovery are logged.
    fn record(&mut self, result: &Result<(), ResourceError>) {
        let (resource, method) = (&*self.resource, self.announcer.name());
        self.error = result.as_ref().err().map(ToString::to_string);
        match &self.error {
            Some(error) if self.failures.failed() => warn!(resource, error, "{method} not yet sent for some VIPs"),
            Some(_) => {}
            None => {
                if let Some(failures) = self.failures.recovered() {
                    info!(resource, failures, "{method} is sent again");
                }
            }
        }
    }
}

impl Entry {
    /// Aborts the task. Returns whether it was maintaining an announcement.
    fn cancel(&mut self) -> bool {
        self.task.abort_all();
        self.task.detach_all();
        self.supervised.take().is_some()
    }
}

impl Announcers {
    pub fn new(resource: &str) -> Self {
        let mut announcers = Self { resource: Arc::from(resource), entries: Vec::new() };
        defaults(resource).into_iter().for_each(|announcer| announcers.push(announcer));
        announcers
    }

    pub fn push(&mut self, announcer: Box<dyn Announcer>) {
        let resource = Arc::clone(&self.resource);
        let state = State { resource, announcer, failures: Repeats::default(), error: None };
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
            match (state.announcer.announce(epoch, selection), state.announcer.verify_interval()) {
                (Work::Done(result), None) => state.record(&result),
                (attempt, interval) => {
                    state.error = Some("no response yet".to_owned());
                    entry.supervised = Some(epoch);
                    entry.task.spawn(supervise(entry.state.clone(), epoch, attempt, interval));
                }
            }
        }
    }

    /// Cancels all supervision. Returns whether there was any.
    pub fn suspend(&mut self) -> bool {
        let supervised = self.entries.iter_mut().filter(|entry| entry.supervised.is_some());
        supervised.fold(false, |any, entry| entry.cancel() | any)
    }

    /// Withdraws all announcements without waiting. A failure is only logged, because the next
    /// owner's announcement takes precedence.
    pub fn withdraw(&mut self) {
        for entry in &mut self.entries {
            entry.cancel();
            let mut state = entry.state.lock();
            let (resource, method) = (Arc::clone(&self.resource), state.announcer.name());
            let log = move |resource: &str, result: Result<(), ResourceError>| {
                if let Err(error) = result {
                    warn!(resource, %error, "cannot withdraw {method}");
                }
            };
            match state.announcer.withdraw() {
                Work::Done(result) => log(&resource, result),
                pending => drop(entry.task.spawn(async move {
                    log(&resource, pending.within(TIMEOUT, &resource, Operation::Stop).await);
                })),
            }
        }
    }

    /// Describes the first supervised announcement that is not confirmed.
    pub fn unconfirmed(&self) -> Option<String> {
        self.entries.iter().filter(|entry| entry.supervised.is_some()).find_map(|entry| {
            let state = entry.state.lock();
            Some(format!("{} is not confirmed ({})", state.announcer.name(), state.error.as_ref()?))
        })
    }
}

/// Retries an announcement until it is confirmed, and repeats it whenever a verification fails.
async fn supervise(state: SharedState, epoch: Epoch, mut attempt: Work<'static, ()>, interval: Option<Duration>) {
    let resource = Arc::clone(&state.lock().resource);
    let mut delay = RETRY_DELAY_MIN;
    loop {
        let result = attempt.within(TIMEOUT, &resource, Operation::Announce).await;
        state.lock().record(&result);
        if result.is_ok() {
            delay = RETRY_DELAY_MIN;
            let Some(interval) = interval else { return };
            loop {
                sleep(interval).await;
                let verification = state.lock().announcer.verify(epoch);
                if verification.within(TIMEOUT, &resource, Operation::Monitor).await != Ok(true) {
                    break;
                }
            }
        } else {
            sleep(delay).await;
            delay = RETRY_DELAY_MAX.min(2 * delay);
        }
        attempt = state.lock().announcer.announce(epoch, Selection::All);
    }
}
