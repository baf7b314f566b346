//! The executor: a thread that starts and stops the resources of this node's groups, announces and repairs them, and reports.
//!
//! ```text
//! driver ─Wanted─► the newest state of a group ─► its task (following): starting · watching · moving ─Report─► driver
//!        ─Job────► what has happened ───────────►
//! ```
//! The core never waits for it. A group's task follows the newest wanted state, which it may see without those before it; groups do not
//! wait for one another, since no task of theirs blocks the thread.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    rc::Rc,
    sync::Arc,
    thread::JoinHandle,
};

use futures::future::join_all;
use tokio::{
    sync::{Semaphore, mpsc::UnboundedSender},
    task::LocalSet,
};
use tracing::{error, warn};

use super::{inputs::Input, peer_message::HandoverInbox};
use baton_cluster::{ids::GroupId, settings::MIGRATIONS_PER_NODE_MAX};
use baton_host::realtime;
use baton_kernel::{Flow, KernelError};
use baton_resources::vip::Vip;
use baton_telemetry::recorder::Recorder;

mod addresses;
mod benchmark;
mod desired;
mod failures;
mod following;
mod group;
mod inbox;
mod jobs;
mod live_migration;
mod monitoring;
mod operations;
mod operator_orders;
mod planned_move;
mod recurring;
mod stack;
mod starting;
mod storage;
#[cfg(test)]
mod tests;

pub use benchmark::{StackTiming, measure_stack};
pub use desired::{AdminMode, DesiredState, Stage};
use group::{GroupReconciler, SharedContext};
use inbox::Outbox;
pub use jobs::{Action, Job, Report, Ticket};
pub use stack::{Policy, Slot, Stack};

/// Reads the flows without connections of a row of the gate.
pub type FlowSource = Arc<dyn Fn(u32) -> Result<Vec<Flow>, KernelError> + Send + Sync>;

/// Whether this node holds its lease.
pub type LeaseCheck = Box<dyn Fn() -> bool + Send>;

/// Makes the addresses of a group that leave some VIPs out, and says how many are in them.
pub type AddressSource = Box<dyn Fn(&GroupId, &BTreeSet<IpAddr>) -> Result<(Vip, usize), String> + Send>;

/// What the thread needs of the rest of the agent.
pub struct ExecutorContext {
    /// Where its reports go.
    pub reports: UnboundedSender<Input>,
    /// The flight recorder.
    pub recorder: Recorder,
    /// What arrives from other agents.
    pub handovers: Arc<HandoverInbox>,
    /// The flows that are known here.
    pub flows: FlowSource,
    /// Whether this node holds its lease.
    pub holds_lease: LeaseCheck,
    /// What makes addresses anew.
    pub addresses: AddressSource,
    /// Groups that are adopted as they are: what runs of them is not stopped.
    pub adopted: BTreeSet<GroupId>,
    /// How many groups with resources may be starting at once.
    pub max_concurrent_starts: usize,
    /// Whether the thread gets a realtime priority.
    pub realtime: bool,
}

/// The handle of the executor's thread.
#[derive(Debug)]
pub struct Executor {
    groups: BTreeMap<GroupId, Outbox>,
    reports: UnboundedSender<Input>,
    thread: Option<JoinHandle<()>>,
}

impl Executor {
    /// Starts the thread with the stacks of all groups that may run here. What still runs of an earlier agent, and is not
    /// adopted, is stopped first.
    pub fn start(stacks: BTreeMap<GroupId, Stack>, executor_context: ExecutorContext) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let reports = executor_context.reports.clone();
        let mut groups = BTreeMap::new();
        let mut tasks = Vec::new();
        for (id, stack) in stacks {
            let (outbox, inbox) = inbox::channel();
            groups.insert(id.clone(), outbox);
            tasks.push((id, stack, inbox));
        }
        let thread = std::thread::Builder::new().name("executor".into()).spawn(move || {
            let ExecutorContext {
                reports,
                recorder,
                handovers,
                flows,
                holds_lease: leased,
                addresses,
                adopted,
                max_concurrent_starts,
                realtime,
            } = executor_context;
            // Threads and processes that come of it get no such priority: they block.
            if realtime && let Err(error) = realtime::become_fifo(realtime::WORKER_PRIORITY) {
                warn!(%error, "resource executor is running without real-time priority");
            }
            let (starts, sends) = (Semaphore::new(max_concurrent_starts), Semaphore::new(MIGRATIONS_PER_NODE_MAX));
            let resets = Semaphore::new(2);
            let shared = Rc::new(SharedContext {
                reports,
                recorder,
                handovers,
                flows,
                holds_lease: leased,
                addresses,
                starts,
                resets,
                migrations: sends,
            });
            let local = LocalSet::new();
            let tasks: Vec<_> = tasks
                .into_iter()
                .map(|(id, stack, inbox)| {
                    let adopted = adopted.contains(&id);
                    local.spawn_local(GroupReconciler::new(id, stack, inbox, Rc::clone(&shared)).run(adopted))
                })
                .collect();
            let ended = runtime.block_on(local.run_until(join_all(tasks)));
            if let Some(error) = ended.into_iter().find_map(Result::err) {
                // A group's task that is gone would leave its group to nobody: as with any other thread of the core's, all ends.
                std::panic::resume_unwind(error.into_panic());
            }
            // What a resource left to a thread that hangs does not hold up the end.
            runtime.shutdown_background();
        })?;
        Ok(Self { groups, reports, thread: Some(thread) })
    }

    /// Changes what is wanted of a group; `change` says whether something is different. Never waits.
    pub fn publish(&self, id: &GroupId, change: impl FnOnce(&mut DesiredState) -> bool) {
        if let Some(outbox) = self.groups.get(id) {
            return outbox.publish(change);
        }
        let mut desired = DesiredState::default();
        if change(&mut desired) {
            self.refuse(id, &desired);
        }
    }

    /// The same for all groups.
    pub fn publish_all(&self, mut change: impl FnMut(&GroupId, &mut DesiredState) -> bool) {
        for (id, outbox) in &self.groups {
            outbox.publish(|desired| change(id, desired));
        }
    }

    /// Hands a job over; never waits.
    pub fn send(&self, job: Job) {
        let Some(id) = job.group() else {
            for outbox in self.groups.values() {
                // A task that has ended needs no job.
                drop(outbox.send(job.clone()));
            }
            return;
        };
        if let Some(outbox) = self.groups.get(id)
            && let Err(job) = outbox.send(job)
        {
            error!(?job, "resource executor has exited");
        }
    }

    /// A group that this node's configuration does not name: what the core waits for is answered.
    fn refuse(&self, id: &GroupId, desired: &DesiredState) {
        let (id, reason) = (id.clone(), "the group is not in this node's configuration".to_owned());
        let report = match (&desired.stage, desired.stop) {
            (Stage::Running { epoch, .. }, _) => Report::StartFailed(id, *epoch, reason),
            (Stage::Receiving(movement), _) => Report::ReceiveFailed(id, *movement, reason),
            (Stage::Stopped, Some((_, epoch))) => Report::Stopped(id, epoch),
            _ => return,
        };
        drop(self.reports.send(Input::Executor(report)));
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        // What waits is worked off first; a thread that has ended needs no job.
        self.send(Job::Shutdown);
        if let Some(thread) = self.thread.take() {
            // An error is a panic of the thread, which was printed already.
            drop(thread.join());
        }
    }
}
