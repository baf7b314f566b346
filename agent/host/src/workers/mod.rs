//! Runs the agent's long-lived threads and tasks, so that none can panic, return or hang unnoticed
//! (docs/internals/architecture.md).

pub mod faults;
mod list;
mod run;
mod supervision;
mod task;
mod thread;

use std::{
    sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use tracing::error;

pub use self::{
    list::*,
    run::is_panic_fatal,
    supervision::{CHECK_INTERVAL, Supervision},
    task::{IO_LIMIT, OPERATION_LIMIT, Requests, blocking, part, request, spawn, step, tick, ticks},
    thread::{assist, block_on, dismiss, receive, runtime, wait},
};
use baton_types::backoff::Backoff;

const RESTART_DELAY: Backoff<Duration> =
    Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

/// What the failure of a worker means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The agent aborts, and its groups fail over.
    Essential,
    /// All members report the failure, and a worker that has ended starts again.
    Optional,
}

#[derive(Debug)]
pub struct Worker {
    pub name: &'static str,
    pub thread: &'static str,
    pub need: Need,
    /// What an operator loses while it does not work.
    pub purpose: &'static str,
    /// For how many seconds more than other workers it may block.
    allowance: u32,
    stack_bytes: usize,
    failures: AtomicU32,
    is_hung: AtomicBool,
    leads_clients: AtomicBool,
    injected: AtomicU8,
}

impl Worker {
    const fn new(name: &'static str, need: Need, purpose: &'static str) -> Self {
        Self {
            name,
            thread: name,
            need,
            purpose,
            allowance: 0,
            stack_bytes: 2 << 20,
            failures: AtomicU32::new(0),
            is_hung: AtomicBool::new(false),
            leads_clients: AtomicBool::new(false),
            injected: AtomicU8::new(0),
        }
    }

    const fn on(self, thread: &'static str) -> Self {
        Self { thread, ..self }
    }

    const fn may_block(self, seconds: u32) -> Self {
        Self { allowance: seconds, ..self }
    }

    /// Stacks count toward the limit on locked memory.
    const fn small(self) -> Self {
        Self { stack_bytes: 512 << 10, ..self }
    }

    /// Returns how often it has panicked or returned.
    pub fn failures(&self) -> u32 {
        self.failures.load(Relaxed)
    }

    pub fn is_hung(&self) -> bool {
        self.is_hung.load(Relaxed)
    }

    /// Returns a hung worker on this one's thread.
    pub fn blocked_by(&self) -> Option<&'static Self> {
        ALL.iter().copied().find(|other| other.thread == self.thread && other.is_hung())
    }

    /// Records that this worker has led a load balancer to a group that Baton does not announce.
    pub fn set_leads_clients(&self) {
        self.leads_clients.store(true, Relaxed);
    }

    /// Whether serving needs this worker, and it is hung or has ended for good.
    pub fn is_missed(&self, owns_unannounced_group: impl FnOnce() -> bool) -> bool {
        match self.need {
            Need::Essential => self.is_hung() || self.failures() > 0,
            Need::Optional => self.is_hung() && self.leads_clients.load(Relaxed) && owns_unannounced_group(),
        }
    }

    /// Acts on an end that nobody has asked for. Returns whether the worker must start again.
    fn fail(&self) -> bool {
        // An agent that exits closes its workers' channels.
        if supervision::has_ended() {
            return false;
        }
        self.failures.fetch_add(1, Relaxed);
        match self.need {
            // So does one that abandons its start. If the start succeeds, the first check finds the failure.
            _ if !supervision::has_begun() => {}
            Need::Optional => error!(worker = self.name, "worker has ended unexpectedly; starting it again"),
            // The agent's panic hook prints this, and aborts.
            Need::Essential => panic!("worker {} has ended, and the agent cannot serve without it", self.name),
        }
        self.need == Need::Optional
    }
}

/// The delay grows only while a worker keeps failing.
fn restart_delay(previous: Duration, has_run_for: Duration) -> Duration {
    if has_run_for > 6 * RESTART_DELAY.longest { RESTART_DELAY.first } else { RESTART_DELAY.after(previous) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_during_the_start_is_not_lost() {
        static ESSENTIAL: Worker = Worker::new("test", Need::Essential, "");
        ESSENTIAL.spawn_once(|| {}).unwrap().join().unwrap();
        assert!(ESSENTIAL.is_missed(|| false));

        static OPTIONAL: Worker = Worker::new("test", Need::Optional, "");
        let work = || {
            if OPTIONAL.failures() == 2 {
                dismiss();
            }
        };
        OPTIONAL.spawn(work).unwrap().join().unwrap();
        assert_eq!((OPTIONAL.failures(), OPTIONAL.is_missed(|| true)), (2, false));
    }

    #[test]
    fn a_hung_optional_worker_is_missed_only_while_clients_depend_on_it() {
        static WORKER: Worker = Worker::new("test", Need::Optional, "");
        WORKER.is_hung.store(true, Relaxed);
        assert!(!WORKER.is_missed(|| true));
        WORKER.set_leads_clients();
        assert!(WORKER.is_missed(|| true));
        assert!(!WORKER.is_missed(|| false));
    }

    #[test]
    fn a_worker_that_rarely_fails_starts_again_at_once() {
        let delay_ms = |seconds| restart_delay(Duration::from_secs(4), Duration::from_secs(seconds)).as_millis();
        assert_eq!([0, 30, 3_600].map(delay_ms), [8_000, 8_000, 100]);
    }
}
