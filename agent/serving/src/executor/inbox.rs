//! The input of a reconciler: the newest desired state and a queue of messages. The inbox also
//! cancels an operation in progress when the input makes it obsolete.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use tokio::sync::{
    mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    oneshot, watch,
};

use super::{DesiredState, Job, Stack};
use baton_cluster::ids::{Index, Nanos};

/// The number of network events that can be queued for one group. Further events are dropped, and
/// the reconciler rechecks everything instead.
pub(super) const EVENTS_MAX: usize = 4096;

pub(super) enum Message {
    /// A job, and the generation of the desired state when it was sent.
    Job { generation: u64, job: Job },
    /// See [`Executor::reconfigure`](super::Executor::reconfigure).
    Reconfigure { stack: Option<Box<Stack>>, done: oneshot::Sender<()> },
}

/// The input that cancels an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CancelOn {
    /// The agent is exiting. All other variants include this one.
    Shutdown,
    /// A stop is requested.
    Stop,
    /// A stop is requested, or starts are paused.
    StopOrPause,
    /// Any newer stage is requested.
    NewStage,
    /// A stop is requested, or this outgoing move ends.
    MoveEnded(Index),
    /// Any message or change of the desired state arrives.
    Anything,
}

/// Input that arrives during an operation.
#[derive(Debug)]
pub(super) enum Arrival<'d> {
    Job(Job),
    Desired(&'d DesiredState),
}

pub(super) fn channel() -> (Outbox, Inbox) {
    let (messages, queue) = unbounded_channel();
    let (sender, newest) = watch::channel(DesiredState::default());
    let events = Arc::new(EventCounter::default());
    let outbox = Outbox { newest: sender, messages, events: Arc::clone(&events) };
    let desired = DesiredState::default();
    let pending = VecDeque::new();
    (
        outbox,
        Inbox {
            newest,
            desired,
            changed: false,
            generation: 0,
            queue,
            pending,
            shutting_down: false,
            paused_until: 0,
            events,
        },
    )
}

pub(super) struct Outbox {
    newest: watch::Sender<DesiredState>,
    messages: UnboundedSender<Message>,
    events: Arc<EventCounter>,
}

impl Outbox {
    /// Returns the number of queued network events.
    #[cfg(test)]
    pub fn waiting(&self) -> usize {
        self.events.waiting.load(SeqCst)
    }

    /// Changes the desired state, and wakes the reconciler if `change` returns true.
    pub fn publish(&self, change: impl FnOnce(&mut DesiredState) -> bool) {
        self.newest.send_if_modified(change);
    }

    /// Queues a job. Returns false if the reconciler has ended.
    pub fn send(&self, job: Job) -> bool {
        if matches!(job, Job::Network(_)) && !self.events.admit() {
            return true;
        }
        let generation = self.newest.borrow().generation;
        self.messages.send(Message::Job { generation, job }).is_ok()
    }

    /// Queues a new configuration. If the reconciler has ended, `done` is dropped.
    pub fn reconfigure(&self, stack: Option<Stack>, done: oneshot::Sender<()>) {
        self.messages.send(Message::Reconfigure { stack: stack.map(Box::new), done }).ok();
    }

    pub fn is_closed(&self) -> bool {
        self.messages.is_closed()
    }
}

/// Limits the network events in a queue to [`EVENTS_MAX`].
#[derive(Debug, Default)]
pub(super) struct EventCounter {
    waiting: AtomicUsize,
    overflowed: AtomicBool,
}

impl EventCounter {
    fn admit(&self) -> bool {
        if self.waiting.fetch_add(1, SeqCst) < EVENTS_MAX {
            return true;
        }
        // Set the flag before the decrement, so that the consumer of the last event sees it.
        self.overflowed.store(true, SeqCst);
        self.waiting.fetch_sub(1, SeqCst);
        false
    }

    /// Counts one event as handled. Returns whether events were dropped since the last call.
    pub fn take_one(&self) -> bool {
        self.waiting.fetch_sub(1, SeqCst);
        self.overflowed.swap(false, SeqCst)
    }
}

pub(super) struct Inbox {
    newest: watch::Receiver<DesiredState>,
    /// The last desired state that was received.
    desired: DesiredState,
    /// Whether `desired` has changed since the reconciler took it.
    changed: bool,
    /// The generation of the stage that is being applied, or was applied last.
    generation: u64,
    queue: UnboundedReceiver<Message>,
    /// The messages that arrived during an operation, oldest first.
    pending: VecDeque<Message>,
    shutting_down: bool,
    /// See [`Job::PauseStarts`].
    pub paused_until: Nanos,
    events: Arc<EventCounter>,
}

impl Inbox {
    /// Returns the next message, or `None` if the desired state has changed. The last message is
    /// [`Job::Shutdown`].
    pub async fn next(&mut self) -> Option<Message> {
        if self.changed {
            return None;
        }
        let shutdown = Message::Job { generation: self.generation, job: Job::Shutdown };
        let message = match self.pending.pop_front() {
            Some(message) => message,
            None if self.shutting_down => shutdown,
            None => tokio::select! {
                biased;
                Ok(()) = self.newest.changed() => {
                    self.refresh();
                    return None;
                }
                message = self.queue.recv() => message.unwrap_or(shutdown),
            },
        };
        // A desired state that was published before the message must be applied before it.
        if self.newest.has_changed().unwrap_or(false) {
            self.refresh();
        }
        Some(message)
    }

    /// Returns the desired state, and clears [`Self::has_changed`].
    pub fn take_desired(&mut self) -> DesiredState {
        self.changed = false;
        self.desired.clone()
    }

    pub fn is_paused(&self) -> bool {
        self.paused_until > baton_host::clock::now()
    }

    pub fn has_changed(&self) -> bool {
        self.changed
    }

    /// Makes the reconciler apply the desired state again without waiting.
    pub fn mark_changed(&mut self) {
        self.changed = true;
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Records that the stage of this generation is being applied. Only newer stages cancel it.
    pub fn begin(&mut self, generation: u64) {
        self.generation = generation;
    }

    pub fn events(&self) -> &Arc<EventCounter> {
        &self.events
    }

    /// Runs `work` to completion, or drops it and returns `None` once `cancel_on` applies. Messages
    /// that arrive in the meantime are kept for later.
    pub async fn run_cancellable<T>(&mut self, cancel_on: CancelOn, work: impl Future<Output = T>) -> Option<T> {
        let keep = async |arrival: Arrival<'_>| if let Arrival::Job(job) = arrival { Some(job) } else { None };
        self.run_cancellable_with(cancel_on, work, keep).await
    }

    /// Like [`Self::run_cancellable`], but passes jobs and desired states to `intercept` as they
    /// arrive. It returns the jobs that must wait.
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
                message = self.queue.recv() => match message {
                    None | Some(Message::Job { job: Job::Shutdown, .. }) => self.shutting_down = true,
                    Some(Message::Job { job: Job::PauseStarts(_, until), .. }) => self.paused_until = until,
                    Some(Message::Job { generation, job }) => {
                        let kept = intercept(Arrival::Job(job)).await;
                        self.pending.extend(kept.map(|job| Message::Job { generation, job }));
                    }
                    Some(message) => self.pending.push_back(message),
                }
            }
        }
        None
    }

    fn refresh(&mut self) {
        self.desired.clone_from(&self.newest.borrow_and_update());
        self.changed = true;
    }

    fn is_cancelled(&self, cancel_on: CancelOn) -> bool {
        self.shutting_down
            || match cancel_on {
                CancelOn::Shutdown => false,
                CancelOn::Stop => self.desired.stops_after(self.generation),
                CancelOn::StopOrPause => self.desired.stops_after(self.generation) || self.is_paused(),
                CancelOn::NewStage => self.desired.generation > self.generation,
                CancelOn::MoveEnded(movement) => {
                    self.desired.stops_after(self.generation) || !self.desired.leaves_by(movement)
                }
                CancelOn::Anything => self.changed || !self.pending.is_empty(),
            }
    }
}
