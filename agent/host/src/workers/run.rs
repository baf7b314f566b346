//! The signs of life of one thread, task or step, and which of them is executing.

use std::{
    cell::RefCell,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering::Relaxed},
    },
};

use futures_util::task::AtomicWaker;
use tokio::sync::watch;

use super::{Need, Worker};
use crate::lock;

/// The runs that the supervision has not taken over yet.
pub(super) static NEW: Mutex<Vec<Weak<Run>>> = Mutex::new(Vec::new());

thread_local! {
    static CURRENT: RefCell<Option<Arc<Run>>> = const { RefCell::new(None) };
    static THREAD_ID: i32 = rustix::thread::gettid().as_raw_nonzero().get();
}

#[derive(Debug)]
pub(super) struct Run {
    pub worker: &'static Worker,
    /// Changes whenever it takes up work.
    pub progress: AtomicU32,
    pub is_busy: AtomicBool,
    /// The thread on which it last took up work, or 0.
    pub thread: AtomicI32,
    /// The seconds that it may take, if it is a [`super::step`].
    pub step: Option<u32>,
    pub is_dismissed: AtomicBool,
    pub waker: AtomicWaker,
    /// A task and its parts share this, and end together.
    pub has_ended: watch::Sender<bool>,
}

impl Run {
    pub fn register(worker: &'static Worker, has_ended: watch::Sender<bool>) -> Arc<Self> {
        Self::register_step(worker, has_ended, None)
    }

    pub fn register_step(worker: &'static Worker, has_ended: watch::Sender<bool>, step: Option<u32>) -> Arc<Self> {
        let run = Arc::new(Self {
            worker,
            progress: AtomicU32::new(0),
            is_busy: AtomicBool::new(false),
            thread: AtomicI32::new(0),
            step,
            is_dismissed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            has_ended,
        });
        let mut new = lock(&NEW);
        new.retain(|run| run.strong_count() > 0);
        new.push(Arc::downgrade(&run));
        run
    }

    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Returns the run that was current before.
    pub fn make_current(run: Option<Arc<Self>>) -> Option<Arc<Self>> {
        CURRENT.replace(run)
    }

    pub fn begin_work(&self) {
        self.thread.store(THREAD_ID.with(|id| *id), Relaxed);
        self.progress.fetch_add(1, Relaxed);
        self.is_busy.store(true, Relaxed);
    }

    pub fn rest(&self) {
        self.is_busy.store(false, Relaxed);
    }
}

/// Returns whether a panic at this place must end the agent.
pub fn is_panic_fatal() -> bool {
    match Run::current() {
        Some(run) => run.worker.need == Need::Essential,
        // The caller of a task gets its panic as an error, whereas nothing would miss a thread.
        None => tokio::task::try_id().is_none(),
    }
}
