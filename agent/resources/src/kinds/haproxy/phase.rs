//! The state of an HAProxy instance, which the resource shares with its supervisor thread.

use std::{
    io,
    os::fd::OwnedFd,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use rustix::event::{EventfdFlags, eventfd};

use super::launch::Running;

#[derive(Debug)]
pub struct SupervisorState {
    phase: Mutex<Phase>,
    changed: Condvar,
    /// An eventfd that wakes the supervisor.
    pub wake: OwnedFd,
    /// Tells the supervisor to exit.
    pub shutdown: AtomicBool,
    /// The instance that an operator has asked to restart.
    restart: Mutex<Option<Arc<Running>>>,
}

#[derive(Clone, Debug)]
pub enum Phase {
    Starting,
    Up(Arc<Running>),
    /// HAProxy is not running, for this reason.
    Down(String),
}

impl SupervisorState {
    /// Creates the state of an instance that is about to be brought up.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            phase: Mutex::new(Phase::Starting),
            changed: Condvar::new(),
            wake: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            shutdown: AtomicBool::new(false),
            restart: Mutex::new(None),
        })
    }

    /// Asks the supervisor to restart the running instance.
    pub fn request_restart(&self) {
        let mut phase = self.lock();
        if let Phase::Up(running) = &*phase {
            *self.restart.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(running));
            *phase = Phase::Starting;
            self.wake();
        }
    }

    /// Takes the instance that is to be restarted.
    pub fn take_restart(&self) -> Option<Arc<Running>> {
        self.restart.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub fn phase(&self) -> Phase {
        self.lock().clone()
    }

    pub fn set(&self, phase: Phase) {
        *self.lock() = phase;
        self.changed.notify_all();
    }

    /// Records the processes that serve after a reload, unless the master of `before` is no longer
    /// the current one.
    pub fn replace(&self, before: &Running, now: Running) {
        let mut phase = self.lock();
        if matches!(&*phase, Phase::Up(current) if Arc::ptr_eq(&current.master, &before.master)) {
            *phase = Phase::Up(Arc::new(now));
            self.wake();
        }
    }

    /// Asks for an immediate retry if HAProxy is down. The restart budget is not reset.
    pub fn retry_now(&self) {
        let mut phase = self.lock();
        if matches!(&*phase, Phase::Down(_)) {
            *phase = Phase::Starting;
            self.wake();
        }
    }

    /// Waits until the phase is no longer `Starting`, or until `limit` expires.
    pub fn wait_until_settled(&self, limit: Duration) -> Phase {
        let coming = |phase: &mut Phase| matches!(phase, Phase::Starting);
        let waited = self.changed.wait_timeout_while(self.lock(), limit, coming);
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Wakes the supervisor thread.
    pub fn wake(&self) {
        // The write can fail only if 2^64 wakeups are pending.
        rustix::io::write(&self.wake, &1_u64.to_ne_bytes()).ok();
    }

    fn lock(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
