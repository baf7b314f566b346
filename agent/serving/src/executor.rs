//! The executor: a thread with one reconciler task per group, which starts, stops, monitors and
//! repairs the group's resources on this node.
//!
//! ```text
//!        ─DesiredState─► the newest state only ─►┐
//! node   ─Job──────────► a queue ───────────────►├ GroupReconciler ─Report─► node
//!        ─Stack────────► the same queue ────────►┘
//! ```
//!
//! The caller never waits for the executor. A reconciler sees only the newest desired state, and
//! may skip the states in between. Groups do not wait for each other, because no task blocks the
//! thread.

mod addresses;
mod admin;
mod assignment;
mod benchmark;
mod desired;
mod failure_policy;
mod failures;
mod group;
mod inbox;
mod jobs;
mod live_migration;
mod local_group;
mod monitoring;
mod outage_policy;
mod planned_move;
mod preparation;
mod receiving;
mod reconfiguration;
mod services;
mod slot;
mod stack;
mod starting;
mod stopping;
mod storage;
mod switchover;
#[cfg(test)]
mod tests;
mod verification;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    rc::Rc,
    sync::Arc,
    thread::JoinHandle,
};

use tokio::{
    sync::{
        Mutex, Semaphore,
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot,
    },
    task::{JoinSet, LocalSet},
};
use tracing::error;

pub use self::{
    benchmark::{StackTiming, measure_stack},
    desired::{AdminMode, DesiredState, Stage},
    jobs::{Action, INTERRUPTED, Job, Report, Ticket},
    slot::{Policy, Slot},
    stack::{AddressSource, Stack},
    verification::Evidence,
};
use self::{
    group::GroupReconciler,
    inbox::{Inbox, Outbox},
};
use crate::{node::CutoverCheck, peer_message::HandoverInbox};
use baton_cluster::{command::ReceiveFailure, ids::Epoch, ids::GroupId, settings::MIGRATIONS_PER_NODE_MAX};
use baton_host::{realtime, workers};
use baton_kernel::{Flow, KernelError};
use baton_telemetry::recorder::Recorder;

/// The number of groups that may list the TCP sockets concurrently, each on its own thread.
const CONCURRENT_RESETS: usize = 2;

/// Receives the executor's reports. It is called on the executor's threads and must not block.
pub type ReportSink = Arc<dyn Fn(Report) + Send + Sync>;

/// Reads the connectionless flows of a gate slot.
pub type FlowSource = Arc<dyn Fn(u32) -> Result<Vec<Flow>, KernelError> + Send + Sync>;

/// Returns whether this node holds its lease.
pub type LeaseCheck = Box<dyn Fn() -> bool + Send>;

/// For a group whose gate is closed, returns its next epoch and how many packets the gate has refused.
pub type ClosedGate = Box<dyn Fn(&GroupId) -> Option<(Epoch, u64)> + Send>;

/// What the executor needs from the rest of the agent.
pub struct ExecutorContext {
    pub reports: ReportSink,
    pub recorder: Recorder,
    /// The resource state that other agents send for planned moves.
    pub handovers: Arc<HandoverInbox>,
    pub flows: FlowSource,
    /// Prepares the local clients of a VIP before it moves to this node.
    pub drains: Option<crate::drains::Drains>,
    pub holds_lease: LeaseCheck,
    pub closed_gate: ClosedGate,
    /// Whether another daemon gets the groups back, as they are, if they fail to start.
    pub may_return_groups: CutoverCheck,
    /// The groups that the previous agent handed over. Their running resources are not stopped.
    pub adopted: BTreeSet<GroupId>,
    /// The number of groups with exclusive resources that may start concurrently.
    pub max_concurrent_starts: usize,
    /// Whether the thread gets real-time priority.
    pub realtime: bool,
}

/// What the reconcilers of all groups share.
struct SharedContext {
    reports: ReportSink,
    recorder: Recorder,
    handovers: Arc<HandoverInbox>,
    flows: FlowSource,
    drains: Option<crate::drains::Drains>,
    holds_lease: LeaseCheck,
    closed_gate: ClosedGate,
    may_return_groups: CutoverCheck,
    starts: Semaphore,
    resets: Semaphore,
    migrations: Semaphore,
}

/// A group for which the thread must start a reconciler.
struct NewGroup {
    id: GroupId,
    stack: Stack,
    inbox: Inbox,
    adopted: bool,
}

/// The handle of the executor's thread. Dropping it ends the thread, and leaves the resources as
/// they are.
pub struct Executor {
    groups: BTreeMap<GroupId, Outbox>,
    /// The removed groups that may still be stopping.
    retiring: Vec<Outbox>,
    reports: ReportSink,
    thread: Option<(UnboundedSender<NewGroup>, JoinHandle<()>)>,
}

impl Executor {
    /// Starts the thread with the stacks of all groups that may run on this node. Resources that a
    /// previous agent left running are stopped first, unless their group is adopted.
    pub fn start(stacks: BTreeMap<GroupId, Stack>, context: ExecutorContext) -> io::Result<Self> {
        let runtime = workers::runtime()?;
        let shared = SharedContext {
            reports: Arc::clone(&context.reports),
            recorder: context.recorder,
            handovers: context.handovers,
            flows: context.flows,
            drains: context.drains,
            holds_lease: context.holds_lease,
            closed_gate: context.closed_gate,
            may_return_groups: context.may_return_groups,
            starts: Semaphore::new(context.max_concurrent_starts),
            resets: Semaphore::new(CONCURRENT_RESETS),
            migrations: Semaphore::new(MIGRATIONS_PER_NODE_MAX),
        };
        let (sender, new_groups) = unbounded_channel();
        let thread = workers::EXECUTOR.spawn_once(move || {
            // The threads and processes that resources start do not inherit the priority.
            if context.realtime {
                realtime::prioritize(realtime::WORKER_PRIORITY);
            }
            workers::block_on(&runtime, LocalSet::new().run_until(run_reconcilers(new_groups, Rc::new(shared))));
            // A blocking call that hangs must not delay the exit.
            runtime.shutdown_background();
        })?;
        let groups = BTreeMap::new();
        let retiring = Vec::new();
        let thread = Some((sender, thread));
        let mut executor = Self { groups, retiring, reports: context.reports, thread };
        for (id, stack) in stacks {
            let adopted = context.adopted.contains(&id);
            executor.add(id, stack, adopted);
        }
        Ok(executor)
    }

    /// Adds, changes or removes a group without blocking.
    ///
    /// - A new group starts like one that was not adopted, and `done` is signaled immediately.
    /// - An existing group takes on the VIPs, health checks and settings of `stack` after its
    ///   current operation. A service that `stack` lacks is stopped first, and `done` is dropped if
    ///   that fails. All other resources must be unchanged, and keep running. After `done`,
    ///   a removed VIP is never added again, and the caller must remove it from its interface.
    ///   [`DesiredState::withheld`] is reset, because `stack` already omits the withheld VIPs.
    /// - With `None`, the group's resources and standby instances are stopped before `done`. From
    ///   this call on, the group is treated as unknown.
    ///
    /// `done` is dropped if the executor shuts down first.
    pub fn reconfigure(&mut self, group: GroupId, stack: Option<Stack>, done: oneshot::Sender<()>) {
        self.retiring.retain(|outbox| !outbox.is_closed());
        match (self.groups.get(&group), stack) {
            (Some(outbox), Some(stack)) => {
                outbox.publish(|desired| desired.withheld.take().is_some());
                outbox.reconfigure(Some(stack), done);
            }
            (Some(outbox), None) => {
                outbox.reconfigure(None, done);
                self.retiring.extend(self.groups.remove(&group));
            }
            (None, stack) => {
                if let Some(stack) = stack {
                    self.add(group, stack, false);
                }
                done.send(()).ok();
            }
        }
    }

    /// Changes the desired state of a group without blocking. `change` returns whether it changed
    /// anything.
    pub fn publish(&self, id: &GroupId, change: impl FnOnce(&mut DesiredState) -> bool) {
        if let Some(outbox) = self.groups.get(id) {
            return outbox.publish(change);
        }
        let mut desired = DesiredState::default();
        if change(&mut desired) {
            self.refuse(id, &desired);
        }
    }

    /// Like [`Self::publish`], for all groups.
    pub fn publish_all(&self, mut change: impl FnMut(&GroupId, &mut DesiredState) -> bool) {
        for (id, outbox) in &self.groups {
            outbox.publish(|desired| change(id, desired));
        }
    }

    /// Queues a job without blocking.
    pub fn send(&self, job: Job) {
        let Some(id) = job.group().cloned() else {
            for outbox in self.groups.values().chain(&self.retiring) {
                outbox.send(job.clone());
            }
            return;
        };
        if self.groups.get(&id).is_some_and(|outbox| !outbox.send(job)) {
            error!(group = %id, "resource executor has exited");
        }
    }

    fn add(&mut self, id: GroupId, stack: Stack, adopted: bool) {
        let (outbox, inbox) = inbox::channel();
        self.groups.insert(id.clone(), outbox);
        if let Some((new_groups, _)) = &self.thread {
            // If the thread has panicked, the next job reports that.
            new_groups.send(NewGroup { id, stack, inbox, adopted }).ok();
        }
    }

    /// Answers a request for a group that is not in this node's configuration, because the core
    /// waits for a report.
    fn refuse(&self, id: &GroupId, desired: &DesiredState) {
        let id = id.clone();
        let reason = "the group is not in this node's configuration".to_owned();
        (self.reports)(match (&desired.stage, desired.stop) {
            (Stage::Running { epoch, .. }, _) => Report::StartFailed(id, *epoch, reason),
            (Stage::Receiving(movement), _) => Report::ReceiveFailed(id, *movement, ReceiveFailure::Unready(reason)),
            (Stage::Stopped, Some((_, epoch))) => Report::Stopped(id, epoch),
            _ => return,
        });
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        // Each reconciler first handles the jobs that are already queued.
        self.send(Job::Shutdown);
        if let Some((new_groups, thread)) = self.thread.take() {
            drop(new_groups);
            // An error means that the thread panicked, which has already been printed.
            drop(thread.join());
        }
    }
}

/// Runs a reconciler for each new group, until the channel is closed and all of them have ended.
async fn run_reconcilers(mut new_groups: UnboundedReceiver<NewGroup>, shared: Rc<SharedContext>) {
    let mut tasks = JoinSet::new();
    // A group that is removed and added again waits until its previous reconciler has ended.
    let mut locks: BTreeMap<GroupId, Rc<Mutex<()>>> = BTreeMap::new();
    loop {
        tokio::select! {
            Some(NewGroup { id, stack, inbox, adopted }) = new_groups.recv() => {
                let lock = Rc::clone(locks.entry(id.clone()).or_default());
                let reconciler = GroupReconciler::new(id, stack, inbox, Rc::clone(&shared));
                tasks.spawn_local(async move {
                    let _exclusive = lock.lock().await;
                    reconciler.run(adopted).await;
                });
            }
            Some(ended) = tasks.join_next() => match ended {
                Ok(()) => locks.retain(|_, lock| Rc::strong_count(lock) > 1),
                // Nothing would manage the group anymore, so the panic must end the agent.
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            },
            else => return,
        }
    }
}
