//! Acts on the failures of the other workers. It runs on the core thread, whose own hang the other members detect.

use std::{collections::BTreeMap, time::Duration};

use super::NodeHandle;
use baton_cluster::{
    core::Core,
    health::{Condition, catalog},
    ids::GroupId,
    time::Instant,
    timing::majority,
};
use baton_host::workers::{self, CHECK_INTERVAL, Need, Supervision, Worker};
use baton_node::Input;

const FAILURE_SHOWN_FOR: Duration = Duration::from_secs(600);

pub struct Supervisor {
    supervision: Supervision,
    node: NodeHandle,
    due: Instant,
    /// The number of each worker's failures, and the time of the last one.
    failures: BTreeMap<&'static str, (u32, Instant)>,
    published: Vec<Condition>,
}

impl Supervisor {
    pub fn new(node: NodeHandle) -> Self {
        Self {
            supervision: Supervision::begin(),
            node,
            due: Instant::default(),
            failures: BTreeMap::new(),
            published: Vec::new(),
        }
    }

    /// Publishes the workers' problems if that is due. Returns a hung worker because of which the agent must abort.
    pub fn check(&mut self, now: Instant, core: &Core) -> Option<&'static Worker> {
        if now < self.due {
            return None;
        }
        self.due = now + CHECK_INTERVAL;
        self.supervision.check();
        for worker in workers::ALL {
            if worker.failures() > self.failures.get(worker.name).map_or(0, |(count, _)| *count) {
                self.failures.insert(worker.name, (worker.failures(), now));
            }
        }
        let conditions: Vec<Condition> =
            workers::ALL.iter().filter_map(|worker| self.problem(now, core, worker)).collect();
        if conditions != self.published {
            self.published.clone_from(&conditions);
            self.node.send(Input::Conditions("workers".to_owned(), conditions));
        }
        let hung = workers::ALL.iter().find(|worker| worker.need == Need::Essential && worker.is_hung())?;
        can_be_spared(core).then_some(hung)
    }

    fn problem(&self, now: Instant, core: &Core, worker: &Worker) -> Option<Condition> {
        let Worker { name, purpose, .. } = *worker;
        let (problem, state) = if worker.is_hung() {
            (&catalog::WORKER_HUNG, format!("the agent's worker {name} is hung"))
        } else {
            let (count, _) = self.failures.get(name).filter(|(_, at)| now.since(*at) < FAILURE_SHOWN_FOR)?;
            let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
            (&catalog::WORKER_FAILED, format!("the agent's worker {name} has failed {times}"))
        };
        let node = core.settings().me.name().to_string();
        let text = format!("{state}; it is responsible for {purpose}");
        Some(problem.on_machine(&node, text).item(name).next(format!("See the agent log on {node}")))
    }
}

/// Whether the others would keep a quorum and serve every group. A hung worker may resume, and the kernel serves
/// clients meanwhile, so an abort could otherwise only do harm.
fn can_be_spared(core: &Core) -> bool {
    let me = core.settings().me;
    let quorum = core.quorum();
    let has_successor = |group: &GroupId| {
        let mut nodes = core.explain(group).into_iter().flat_map(|explanation| explanation.candidates);
        core.state().maintenance(group).is_none() && nodes.any(|it| it.node != me && it.ineligible.is_empty())
    };
    let mut owned = core.state().groups.iter().filter(|(_, group)| group.owner == Some(me));
    let keeps_quorum = quorum.online == quorum.voters || quorum.online > majority(quorum.voters);
    keeps_quorum && owned.all(|(id, _)| has_successor(id))
}
