//! Acts on the failures of the other workers. It runs on the core thread, whose own hang the other members detect.

use std::{collections::BTreeMap, time::Duration};

use super::NodeHandle;
use crate::configuration::active::ConfigStore;
use baton_cluster::{
    core::Core,
    health::{Condition, catalog},
    ids::{GroupId, Role},
    placement::Ineligibility,
    time::Instant,
    timing::majority,
};
use baton_host::workers::{self, CHECK_INTERVAL, Supervision, Worker};
use baton_node::Input;

const FAILURE_SHOWN_FOR: Duration = Duration::from_secs(600);

pub struct Supervisor {
    supervision: Supervision,
    node: NodeHandle,
    store: ConfigStore,
    due: Instant,
    lease_loss: LeaseLoss,
    /// The number of each worker's failures, and the time of the last one.
    failures: BTreeMap<&'static str, (u32, Instant)>,
    published: Vec<Condition>,
}

impl Supervisor {
    pub fn new(node: NodeHandle, store: ConfigStore) -> Self {
        Self {
            supervision: Supervision::begin(),
            node,
            store,
            due: Instant::default(),
            lease_loss: LeaseLoss::default(),
            failures: BTreeMap::new(),
            published: Vec::new(),
        }
    }

    /// Publishes the workers' problems if that is due. Returns a worker because of which the agent must abort.
    pub fn check(&mut self, now: Instant, core: &Core) -> Option<&'static Worker> {
        if now < self.due {
            return None;
        }
        self.due = now + CHECK_INTERVAL;
        self.supervision.check();
        self.lease_loss.observe(core.settings().role, core.holds_lease());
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
        let missed = workers::ALL.iter().find(|worker| worker.is_missed(|| self.owns_unannounced_group(core)))?;
        let quorum = core.quorum();
        let has_ended = !missed.is_hung();
        let is_spared = || self.lease_loss.is_lasting() || can_be_spared(quorum.online, quorum.voters, &outlooks(core));
        (has_ended || is_spared()).then_some(missed)
    }

    fn owns_unannounced_group(&self, core: &Core) -> bool {
        let config = self.store.config();
        let mut owned = core.state().groups.iter().filter(|(_, group)| group.owner == Some(core.settings().me));
        owned.any(|(id, _)| config.shared.groups.get(id).is_some_and(|group| !group.is_announced()))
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

/// Counts the consecutive checks at which a node had no lease. An arbiter needs none.
#[derive(Clone, Copy, Debug, Default)]
struct LeaseLoss(u32);

impl LeaseLoss {
    const LASTING_CHECKS: u32 = 10;

    fn observe(&mut self, role: Role, holds_lease: bool) {
        self.0 = if holds_lease || role == Role::Arbiter { 0 } else { self.0.saturating_add(1) };
    }

    /// Whether the node has no clients that an abort could harm. A hung worker may be the reason.
    fn is_lasting(self) -> bool {
        self.0 >= Self::LASTING_CHECKS
    }
}

/// What an abort would mean for a group that this node owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlook {
    FailsOver,
    /// Its configuration ties it to this node, or to another group here.
    Tied,
    /// No other node can take it at present.
    Stranded,
}

fn outlooks(core: &Core) -> Vec<Outlook> {
    let me = core.settings().me;
    let outlook = |group: &GroupId| {
        let nodes = core.explain(group).into_iter().flat_map(|explanation| explanation.candidates);
        let obstacles: Vec<_> = nodes.filter(|it| it.node != me).map(|it| it.ineligible).collect();
        let follows = obstacles.iter().any(|it| *it == [Ineligibility::Without]);
        if core.state().maintenance(group).is_some() {
            Outlook::Stranded
        } else if follows || core.settings().group(group).is_some_and(|group| group.nodes == [me]) {
            Outlook::Tied
        } else if obstacles.iter().any(Vec::is_empty) {
            Outlook::FailsOver
        } else {
            Outlook::Stranded
        }
    };
    core.state().groups.iter().filter(|(_, group)| group.owner == Some(me)).map(|(id, _)| outlook(id)).collect()
}

/// Whether the others would keep a quorum and serve the groups. A hung worker may resume, and the kernel serves
/// clients meanwhile, so an abort could otherwise only do harm.
fn can_be_spared(online: usize, voters: usize, groups: &[Outlook]) -> bool {
    let keeps_quorum = online == voters || online > majority(voters);
    let helps = groups.is_empty() || groups.contains(&Outlook::FailsOver);
    keeps_quorum && helps && !groups.contains(&Outlook::Stranded)
}

#[cfg(test)]
mod tests {
    use super::{LeaseLoss, Outlook::*, Role, can_be_spared};

    #[test]
    fn only_a_lasting_loss_of_a_nodes_lease_ends_the_agent() {
        let is_lasting = |role, leases: &[&[bool]]| {
            let mut loss = LeaseLoss::default();
            leases.concat().into_iter().for_each(|holds_lease| loss.observe(role, holds_lease));
            loss.is_lasting()
        };
        assert!(is_lasting(Role::Node, &[&[true], &[false; 10]]));
        assert!(!is_lasting(Role::Node, &[&[false; 9], &[true], &[false; 9]]));
        assert!(!is_lasting(Role::Node, &[&[false; 99], &[true]]));
        assert!(!is_lasting(Role::Arbiter, &[&[false; 99]]));
    }

    #[test]
    fn a_hang_ends_the_agent_only_if_the_others_can_serve() {
        assert!(can_be_spared(2, 2, &[]));
        assert!(can_be_spared(2, 2, &[FailsOver, Tied]));
        assert!(can_be_spared(4, 5, &[FailsOver]));
        assert!(!can_be_spared(2, 2, &[Tied]));
        assert!(!can_be_spared(2, 2, &[FailsOver, Stranded]));
        assert!(!can_be_spared(2, 3, &[FailsOver]));
        assert!(!can_be_spared(1, 2, &[]));
    }
}
