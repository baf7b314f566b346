//! What the storage of a group asks of the executor: to fence whoever had it, and to see whose replicas have caught up.

use std::collections::{BTreeMap, BTreeSet};

use tracing::{info, warn};

use super::{
    Report, group::GroupReconciler, inbox::CancelOn, operations::run_with_timeout, recurring::log_attempt, stack::Slot,
};
use baton_cluster::ids::{Index, MILLISECOND, Nanos, VoterId};
use baton_host::clock;
use baton_host::rcu;
use baton_resources::fencing::{Target, fence_all};
use baton_resources::{Operation, Replica, ResourceError};

/// How often replicas that lack writes are looked at.
const LAGGING_CHECK_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// How often those that do not.
const IDLE_CHECK_INTERVAL: Nanos = 5_000 * MILLISECOND;

/// What is known of a group's replicas on other nodes.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// Whose lack writes, by the log.
    outdated: BTreeMap<VoterId, Index>,
    /// Whose lacked some when they were looked at last.
    behind: BTreeSet<VoterId>,
    /// When they are looked at next.
    due: Nanos,
}

impl Replicas {
    /// The log has said anew whose lack writes: they are looked at at once.
    pub fn new(outdated: BTreeMap<VoterId, Index>) -> Self {
        Self { outdated, ..Self::default() }
    }

    /// Whose lack writes, by the log.
    pub fn outdated(&self) -> &BTreeMap<VoterId, Index> {
        &self.outdated
    }
}

impl GroupReconciler {
    /// Fences a node, and reports what came of it. A newer order calls it off, without a report: the group is not wanted here any more, or
    /// the node has said itself that it has stopped, and must not be switched off for that.
    pub(super) async fn fence(&mut self, target: &Target) {
        rcu::expedite();
        let Self { stack, inbox, .. } = self;
        info!(group = %target.group, node = %target.name, epoch = target.writer.epoch, "fencing the previous owner");
        let Some(outcome) = inbox.run_cancellable(CancelOn::NewStage, fence_all(&mut stack.fences, target)).await
        else {
            return;
        };
        let outcome = outcome.map_err(|error| error.to_string());
        self.report(Report::Fenced(self.id.clone(), target.writer, outcome));
    }

    /// Reports whose replicas have all writes again, and whose lack some although the log does not say so: a disk that was lost while the
    /// connection stayed, say, or a node that came back under another number.
    pub(super) async fn check_replicas(&mut self) {
        let now = clock::now();
        let nodes: BTreeSet<VoterId> =
            self.stack.replicas.iter().chain(self.replicas.outdated.keys()).copied().collect();
        if nodes.is_empty() || self.running.is_none() || now < self.replicas.due {
            return;
        }
        let mut errors = Vec::new();
        for node in nodes {
            let Self { stack, inbox, .. } = self;
            let Some(found) = inbox.run_cancellable(CancelOn::Stop, replica(&mut stack.slots, node, &mut errors)).await
            else {
                return;
            };
            let was_behind = self.replicas.behind.contains(&node);
            match (found, self.replicas.outdated.get(&node)) {
                (Replica::None | Replica::UpToDate, Some(since)) => {
                    self.report(Report::CaughtUp(self.id.clone(), node, *since));
                }
                // The driver may be asking just now.
                (Replica::Behind, None) if was_behind => self.report(Report::Behind(self.id.clone(), node)),
                _ => {}
            }
            if found == Replica::Behind {
                self.replicas.behind.insert(node);
            } else {
                self.replicas.behind.remove(&node);
            }
        }
        log_attempt(
            &mut self.reported.failures.replica_checks,
            &errors,
            |(name, node, error)| {
                let resource = format!("{}/{name}", self.id);
                warn!(%resource, node = %node.name(), %error, "cannot check whether replica is up to date");
            },
            |failures| info!(group = %self.id, failures, "replica checks recovered"),
        );
        let quiet = self.replicas.outdated.is_empty() && self.replicas.behind.is_empty();
        self.replicas.due = now + if quiet { IDLE_CHECK_INTERVAL } else { LAGGING_CHECK_INTERVAL };
    }
}

/// What the resources say of a node's replicas; the worst counts.
///
/// Failed checks are appended to `errors` with the name of the resource.
async fn replica(slots: &mut [Slot], node: VoterId, errors: &mut Vec<(String, VoterId, ResourceError)>) -> Replica {
    let mut worst = Replica::None;
    for slot in slots {
        let found = run_with_timeout(slot.resource.as_mut(), Operation::Monitor, |r| r.replica(node)).await;
        worst = worst.max(found.unwrap_or_else(|error| {
            errors.push((slot.name.clone(), node, error));
            Replica::Unknown
        }));
    }
    worst
}
