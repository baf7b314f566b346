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
    task::{Requests, blocking, part, request, spawn, step, tick, ticks},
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

    /// Acts on an end that nobody has asked for.
    fn fail(&self) {
        if self.need == Need::Essential {
            // The agent's panic hook prints this, and aborts.
            panic!("worker {} has ended, and the agent cannot serve without it", self.name);
        }
        self.failures.fetch_add(1, Relaxed);
        error!(worker = self.name, "worker has ended unexpectedly; starting it again");
    }
}
