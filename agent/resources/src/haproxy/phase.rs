//! The state of a HAProxy, which the resource shares with its supervisor thread.

use std::{
    io,
    os::fd::OwnedFd,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use rustix::event::{EventfdFlags, eventfd};

use super::launch::Running;

/// What the supervisor and the resource share.
#[derive(Debug)]
pub struct Shared {
    phase: Mutex<Phase>,
    changed: Condvar,
    /// Wakes the supervisor.
    pub wake: OwnedFd,
    /// Tells the supervisor to end.
    pub end: AtomicBool,
    /// The HAProxy that an operator wants restarted.
    restart: Mutex<Option<Arc<Running>>>,
}

/// In which state it is.
#[derive(Clone, Debug)]
pub enum Phase {
    /// It is being brought up.
    Coming,
    /// It runs.
    Up(Arc<Running>),
    /// It does not, and why.
    Down(String),
}

impl Shared {
    /// Creates the state of a HAProxy that is about to be brought up.
    ///
    /// # Errors
    /// The kernel's.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            phase: Mutex::new(Phase::Coming),
            changed: Condvar::new(),
            wake: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            end: AtomicBool::new(false),
            restart: Mutex::new(None),
        })
    }

    /// Asks the supervisor to restart the HAProxy that runs.
    pub fn request_restart(&self) {
        let mut phase = self.lock();
        if let Phase::Up(running) = &*phase {
            *self.restart.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(running));
            *phase = Phase::Coming;
            self.wake();
        }
    }

    /// Takes the HAProxy that is to be restarted.
    pub fn take_restart(&self) -> Option<Arc<Running>> {
        self.restart.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Now.
    pub fn phase(&self) -> Phase {
        self.lock().clone()
    }

    /// Changes the phase.
    pub fn set(&self, phase: Phase) {
        *self.lock() = phase;
        self.changed.notify_all();
    }

    /// Records the processes that serve after a reload, unless the master of `before` is no longer the current one.
    pub fn replace(&self, before: &Running, now: Running) {
        let mut phase = self.lock();
        if matches!(&*phase, Phase::Up(current) if Arc::ptr_eq(&current.master, &before.master)) {
            *phase = Phase::Up(Arc::new(now));
            self.wake();
        }
    }

    /// Asks for another try at once, if it is down; the budget stays what it is.
    pub fn again(&self) {
        let mut phase = self.lock();
        if matches!(&*phase, Phase::Down(_)) {
            *phase = Phase::Coming;
            self.wake();
        }
    }

    /// Waits until it runs, or does not.
    pub fn settled(&self, limit: Duration) -> Phase {
        let coming = |phase: &mut Phase| matches!(phase, Phase::Coming);
        let waited = self.changed.wait_timeout_while(self.lock(), limit, coming);
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Makes the supervisor look at what it shall do.
    pub fn wake(&self) {
        // It can fail only when 2^64 wakes wait.
        rustix::io::write(&self.wake, &1_u64.to_ne_bytes()).ok();
    }

    fn lock(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
