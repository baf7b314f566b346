//! The state of an HAProxy instance, which its resources share with its threads.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Instant,
};

use tokio::sync::watch;

use super::{changes::Changes, launch::Running, observer::Survey, users::Users};
use crate::HealthEvent;
use baton_host::{lock, wakeup::Wakeup, workers};

#[derive(Debug)]
pub struct SharedState {
    phase: watch::Sender<Phase>,
    pub survey: watch::Sender<Survey>,
    pub users: Users,
    pub changes: Changes,
    /// When a stopping agent ends its drains.
    pub exit_at: watch::Sender<Option<Instant>>,
    pub supervisor: Wakeup,
    pub observer: Wakeup,
    /// Tells all threads to exit.
    pub shutdown: AtomicBool,
    /// Tells the supervisor that a process responds which it does not watch.
    pub has_other_worker: AtomicBool,
    /// Held during a reload.
    pub reloading: Mutex<()>,
    /// The instance that an operator has asked to restart.
    restart: Mutex<Option<Arc<Running>>>,
}

#[derive(Clone, Debug)]
pub enum Phase {
    /// HAProxy is loading its configuration, or is being restarted on purpose.
    Starting,
    Up(Arc<Running>),
    /// HAProxy has ended in this way, and the first attempt to bring it back is in progress.
    Exited(String),
    /// HAProxy is not running, for this reason.
    Down(String),
}

impl Phase {
    pub fn running(self) -> Result<Arc<Running>, String> {
        match self {
            Self::Up(running) => Ok(running),
            Self::Starting => Err("HAProxy is starting".to_owned()),
            Self::Exited(reason) | Self::Down(reason) => Err(reason),
        }
    }
}

impl SharedState {
    /// Creates the state of an instance that is about to be brought up.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            phase: watch::Sender::new(Phase::Starting),
            survey: watch::Sender::default(),
            users: Users::default(),
            changes: Changes::new()?,
            exit_at: watch::Sender::default(),
            supervisor: Wakeup::new()?,
            observer: Wakeup::new()?,
            shutdown: AtomicBool::new(false),
            has_other_worker: AtomicBool::new(false),
            reloading: Mutex::new(()),
            restart: Mutex::new(None),
        })
    }

    /// Returns whether the calling thread must exit, which then does not count as its failure.
    pub fn is_dismissed(&self) -> bool {
        let must_exit = self.shutdown.load(SeqCst);
        if must_exit {
            workers::dismiss();
        }
        must_exit
    }

    /// Asks the supervisor to restart the running instance.
    pub fn request_restart(&self) {
        self.phase.send_modify(|phase| {
            if let Phase::Up(running) = phase {
                *lock(&self.restart) = Some(Arc::clone(running));
                *phase = Phase::Starting;
                self.supervisor.send();
            }
        });
    }

    /// Takes the instance that is to be restarted.
    pub fn take_restart(&self) -> Option<Arc<Running>> {
        lock(&self.restart).take()
    }

    pub fn phase(&self) -> Phase {
        self.phase.borrow().clone()
    }

    /// Changes the phase. The caller reports that with an event of its own.
    pub fn set(&self, phase: Phase) {
        self.phase.send_replace(phase);
        self.observer.send();
        self.changes.copier.send();
    }

    /// Changes the phase, and tells the groups if it is a different one.
    pub fn announce(&self, phase: Phase) {
        let kind = std::mem::discriminant(&phase);
        let before = self.phase.send_replace(phase);
        if std::mem::discriminant(&before) != kind {
            self.observer.send();
            self.changes.copier.send();
            self.users.report(&HealthEvent::Changed);
        }
    }

    /// Records the processes that serve after a reload, unless the master of `before` is no longer
    /// the current one.
    pub fn replace(&self, before: &Running, now: Running) {
        self.phase.send_modify(|phase| {
            if matches!(&*phase, Phase::Up(current) if Arc::ptr_eq(&current.master, &before.master)) {
                *phase = Phase::Up(Arc::new(now));
                self.supervisor.send();
                self.observer.send();
                self.changes.copier.send();
            }
        });
    }

    /// Asks for an immediate retry if HAProxy is down. The restart budget is not reset.
    pub fn retry_now(&self) {
        self.phase.send_modify(|phase| {
            if matches!(phase, Phase::Down(_)) {
                *phase = Phase::Starting;
                self.supervisor.send();
            }
        });
    }

    pub async fn wait_for(&self, condition: impl FnMut(&Phase) -> bool) -> Phase {
        // This fails only without a sender.
        self.phase.subscribe().wait_for(condition).await.map_or(Phase::Starting, |phase| phase.clone())
    }

    pub async fn wait_for_survey(&self, condition: impl FnMut(&Survey) -> bool) -> Survey {
        self.survey.subscribe().wait_for(condition).await.map(|survey| *survey).unwrap_or_default()
    }
}
