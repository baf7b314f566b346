//! The I/O of the network tie-breaker (docs/internals/safety.md, rule 15). The agent and the restart helper
//! both use it, and [`baton_cluster::pair`] makes the decisions.

mod beacon_path;
mod caretaker;
mod plan;
mod prober;
pub mod records;
mod sockets;
mod survey;

use std::{collections::BTreeSet, io};

use tokio::sync::mpsc;

pub use self::{caretaker::start_caretaker, plan::Plan, survey::find_missing_target};
use self::{
    prober::{Job, NetworkProber},
    records::RecordStore,
};
use baton_cluster::{
    ids::GroupId,
    pair::{NetworkCommand, NetworkEvent, Records},
};
use baton_host::{realtime, workers};

/// The core repeats its requests, so those beyond this number can be dropped.
const JOBS_MAX: usize = 256;

/// A handle to the threads, which exit when it is dropped.
pub struct NetworkDriver {
    jobs: mpsc::Sender<Job>,
    store: RecordStore,
}

impl NetworkDriver {
    pub fn start(plan: Plan, report: impl Fn(NetworkEvent) + Clone + Send + 'static) -> io::Result<Self> {
        let store = RecordStore::open(&plan.data_dir, &plan.run_dir, report.clone())?;
        let runtime = workers::runtime()?;
        let (jobs, queue) = mpsc::channel(JOBS_MAX);
        workers::TIE_BREAKER.spawn_once(move || {
            if plan.is_realtime {
                realtime::prioritize(realtime::WORKER_PRIORITY);
            }
            workers::block_on(&runtime, NetworkProber::new(plan, Box::new(report)).run(queue));
        })?;
        Ok(Self { jobs, store })
    }

    pub const fn records(&self) -> Records {
        self.store.records()
    }

    /// Returns whether the plan was accepted.
    pub fn replace_plan(&self, plan: Plan) -> bool {
        self.jobs.try_send(Job::Replan(Box::new(plan))).is_ok()
    }

    /// `foreign_groups` returns the groups that the partner may be serving.
    pub fn execute(&mut self, command: NetworkCommand, foreign_groups: impl FnOnce() -> BTreeSet<GroupId>) {
        let job = match command {
            NetworkCommand::Store(records) => return self.store.save(records),
            NetworkCommand::AskTargets { at, by_arp } => Job::AskTargets { at, by_arp },
            NetworkCommand::AskVips { every_group } => Job::AskVips { groups: foreign_groups(), every_group },
            NetworkCommand::Beacon(beacon) => Job::Beacon(beacon),
        };
        // A thread that is this far behind also reports no target's answer, so no takeover follows.
        self.jobs.try_send(job).ok();
    }
}
