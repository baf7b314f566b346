//! What reaches a group's task: the newest wanted state, and jobs in order; and what of it ends something that is under way.

use std::{
    collections::VecDeque,
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use tokio::sync::{
    mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    watch,
};

use super::{desired::DesiredState, jobs::Job};
use baton_cluster::ids::Index;

/// Network events that may wait for one group; what comes beyond is dropped, and everything is looked at once instead.
pub(super) const EVENTS_MAX: usize = 4096;

/// The sending side.
#[derive(Debug)]
pub(super) struct Outbox {
    newest: watch::Sender<DesiredState>,
    jobs: UnboundedSender<QueuedJob>,
    events: Arc<EventCounter>,
}

/// The receiving side.
#[derive(Debug)]
pub(super) struct Inbox {
    newest: watch::Receiver<DesiredState>,
    /// What was wanted when it was looked at last.
    pub desired: DesiredState,
    /// It has changed since the task followed it.
    pub changed: bool,
    /// The number of the order that the task carries out, or has carried out last.
    pub taken: u64,
    queue: UnboundedReceiver<QueuedJob>,
    /// Taken out of the queue while something was under way, oldest first.
    pending: VecDeque<QueuedJob>,
    /// The agent ends.
    shutting_down: bool,
    pub events: Arc<EventCounter>,
}

/// A job, and how many orders there were when it was sent.
#[derive(Debug)]
pub(super) struct QueuedJob {
    pub generation: u64,
    pub job: Job,
}

/// The network events in a queue.
#[derive(Debug, Default)]
pub(super) struct EventCounter {
    waiting: AtomicUsize,
    /// Some were dropped since everything was last looked at.
    missed: AtomicBool,
}

/// What ends something that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CancelOn {
    /// Nothing: it is done to its end.
    Never,
    /// The end of the agent. All that follow include it.
    Shutdown,
    /// The group is not wanted here any more.
    Stop,
    /// Any newer order: the group comes otherwise, or not at all.
    NewStage,
    /// A stop, or the end of this planned move away from here.
    MoveEnded(Index),
    /// Whatever there is to do.
    Anything,
}

/// What arrives while something is under way.
#[derive(Debug)]
pub(super) enum Arrival<'w> {
    Job(Job),
    Desired(&'w DesiredState),
}

/// The way to a group's task.
pub(super) fn channel() -> (Outbox, Inbox) {
    let (jobs, queue) = unbounded_channel();
    let (sender, newest) = watch::channel(DesiredState::default());
    let events = Arc::new(EventCounter::default());
    let outbox = Outbox { newest: sender, jobs, events: Arc::clone(&events) };
    let (wanted, pending) = (DesiredState::default(), VecDeque::new());
    (outbox, Inbox { newest, desired: wanted, changed: false, taken: 0, queue, pending, shutting_down: false, events })
}

impl Outbox {
    /// How many network events wait.
    #[cfg(test)]
    pub fn waiting(&self) -> usize {
        self.events.waiting.load(SeqCst)
    }

    /// Changes what is wanted. The task hears of it if `change` says that something is different.
    pub fn publish(&self, change: impl FnOnce(&mut DesiredState) -> bool) {
        self.newest.send_if_modified(change);
    }

    /// Hands a job over.
    ///
    /// # Errors
    /// The job, when nobody takes it any more.
    pub fn send(&self, job: Job) -> Result<(), Job> {
        if matches!(job, Job::Network(_)) && !self.events.admit() {
            return Ok(());
        }
        let orders = self.newest.borrow().generation;
        self.jobs.send(QueuedJob { generation: orders, job }).map_err(|refused| refused.0.job)
    }
}

impl EventCounter {
    /// Whether one more may wait.
    fn admit(&self) -> bool {
        if self.waiting.fetch_add(1, SeqCst) < EVENTS_MAX {
            return true;
        }
        // Before the place is given back: whoever takes the last event out sees it.
        self.missed.store(true, SeqCst);
        self.waiting.fetch_sub(1, SeqCst);
        false
    }

    /// One was taken out; whether some were dropped meanwhile.
    pub fn taken(&self) -> bool {
        self.waiting.fetch_sub(1, SeqCst);
        self.missed.swap(false, SeqCst)
    }
}

impl Inbox {
    /// The next job, or `None` once something else is wanted. The last one is [`Job::End`].
    pub async fn next(&mut self) -> Option<QueuedJob> {
        if self.changed {
            return None;
        }
        let end = QueuedJob { generation: self.taken, job: Job::Shutdown };
        let sent = match self.pending.pop_front() {
            Some(sent) => sent,
            None if self.shutting_down => end,
            None => tokio::select! {
                biased;
                Ok(()) = self.newest.changed() => {
                    self.refresh();
                    return None;
                }
                sent = self.queue.recv() => sent.unwrap_or(end),
            },
        };
        // What was wanted when it was sent comes first.
        if self.newest.has_changed().unwrap_or(false) {
            self.refresh();
        }
        Some(sent)
    }

    fn refresh(&mut self) {
        self.desired.clone_from(&self.newest.borrow_and_update());
        self.changed = true;
    }

    /// Does something to its end, unless something arrives that ends it: then it is dropped, and `None` returned. Jobs that arrive
    /// meanwhile wait.
    pub async fn run_cancellable<T>(&mut self, cancel_on: CancelOn, work: impl Future<Output = T>) -> Option<T> {
        let waits = async |arrival: Arrival<'_>| if let Arrival::Job(job) = arrival { Some(job) } else { None };
        self.run_cancellable_with(cancel_on, work, waits).await
    }

    /// The same; what arrives meanwhile goes to `takes` first, which hands back the jobs that have to wait.
    pub async fn run_cancellable_with<T>(
        &mut self,
        cancel_on: CancelOn,
        work: impl Future<Output = T>,
        mut intercept: impl AsyncFnMut(Arrival<'_>) -> Option<Job>,
    ) -> Option<T> {
        let mut work = pin!(work);
        while !self.is_cancelled(cancel_on) {
            tokio::select! {
                biased;
                done = &mut work => return Some(done),
                Ok(()) = self.newest.changed() => {
                    self.refresh();
                    intercept(Arrival::Desired(&self.desired)).await;
                }
                sent = self.queue.recv() => match sent {
                    None | Some(QueuedJob { job: Job::Shutdown, .. }) => self.shutting_down = true,
                    Some(QueuedJob { generation: orders, job }) => {
                        self.pending.extend(intercept(Arrival::Job(job)).await.map(|job| QueuedJob { generation: orders, job }));
                    }
                }
            }
        }
        None
    }

    fn is_cancelled(&self, cancel_on: CancelOn) -> bool {
        let stops = self.shutting_down || self.desired.stops_after(self.taken);
        match cancel_on {
            CancelOn::Never => false,
            CancelOn::Shutdown => self.shutting_down,
            CancelOn::Stop => stops,
            CancelOn::NewStage => self.shutting_down || self.desired.generation > self.taken,
            CancelOn::MoveEnded(movement) => stops || !self.desired.leaves_by(movement),
            CancelOn::Anything => self.shutting_down || self.changed || !self.pending.is_empty(),
        }
    }
}
