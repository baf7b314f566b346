//! A group's storage: fencing the previous owner, and tracking which replicas are up to date.

use std::collections::{BTreeMap, BTreeSet};

use tracing::{info, warn};

use super::{
    Report, Slot,
    failures::log_attempt,
    inbox::{CancelOn, Inbox},
    local_group::LocalGroup,
};
use baton_cluster::ids::{Index, MILLISECOND, Nanos, VoterId};
use baton_host::{clock, rcu, repeats::Repeats};
use baton_resources::{
    Operation, Replica, ResourceError, Work,
    fencing::{Target, fence_all},
};

/// The interval between checks while some replica is missing writes, and while none is.
const LAGGING_CHECK_INTERVAL: Nanos = 1_000 * MILLISECOND;
const IDLE_CHECK_INTERVAL: Nanos = 5_000 * MILLISECOND;

/// Fences a node and reports the outcome.
///
/// A newer stage cancels this without a report. The group is then no longer wanted here, or the
/// node has confirmed its stop and must not be powered off.
pub(super) async fn fence(group: &mut LocalGroup, inbox: &mut Inbox, target: &Target) {
    rcu::expedite();
    info!(group = %target.group, node = %target.name, epoch = target.writer.epoch, "fencing the previous owner");
    if let Some(outcome) = inbox.run_cancellable(CancelOn::NewStage, fence_all(&mut group.stack.fences, target)).await {
        group.report(Report::Fenced(group.id.clone(), target.writer, outcome.map_err(|error| error.to_string())));
    }
}

/// Compares the replicas on other nodes with what the Raft log says about them.
#[derive(Debug, Default)]
pub(super) struct ReplicaTracker {
    /// The replicas that the Raft log marks as outdated, with the index of that entry.
    outdated: BTreeMap<VoterId, Index>,
    /// The replicas that were missing writes at the last check.
    behind: BTreeSet<VoterId>,
    due: Nanos,
    failures: Repeats,
}

impl ReplicaTracker {
    /// Takes on the state in the Raft log. A change makes the next check due immediately.
    pub fn set_outdated(&mut self, outdated: &BTreeMap<VoterId, Index>) {
        if self.outdated != *outdated {
            *self = Self { outdated: outdated.clone(), behind: BTreeSet::new(), due: 0, failures: self.failures };
        }
    }

    /// Reports the replicas that have caught up, and those that are missing writes although the log
    /// does not say so. That happens if a disk is lost while the connection stays up, or if a node
    /// returns with another ID.
    pub async fn check(&mut self, group: &mut LocalGroup, inbox: &mut Inbox) {
        let now = clock::now();
        let nodes: BTreeSet<VoterId> = group.stack.replicas.iter().chain(self.outdated.keys()).copied().collect();
        if nodes.is_empty() || group.state.running.is_none() || now < self.due {
            return;
        }
        let mut errors = Vec::new();
        for node in nodes {
            let query = worst_replica(&mut group.stack.slots, node, &mut errors);
            let Some(found) = inbox.run_cancellable(CancelOn::Stop, query).await else { return };
            let was_behind = self.behind.remove(&node);
            match (found, self.outdated.get(&node)) {
                (Replica::None | Replica::UpToDate, Some(since)) => {
                    group.report(Report::CaughtUp(group.id.clone(), node, *since));
                }
                // Wait for a second check, because the storage driver may be asking the log itself.
                (Replica::Behind, None) if was_behind => group.report(Report::Behind(group.id.clone(), node)),
                _ => {}
            }
            if found == Replica::Behind {
                self.behind.insert(node);
            }
        }
        log_attempt(
            &mut self.failures,
            &errors,
            |(name, node, error)| {
                let resource = format!("{}/{name}", group.id);
                warn!(%resource, node = %node.name(), %error, "cannot check whether replica is up to date");
            },
            |failures| info!(group = %group.id, failures, "replica checks recovered"),
        );
        let is_idle = self.outdated.is_empty() && self.behind.is_empty();
        self.due = now + if is_idle { IDLE_CHECK_INTERVAL } else { LAGGING_CHECK_INTERVAL };
    }
}

/// Returns the worst state of a node's replicas. Failed checks are appended to `errors` with the
/// name of the resource.
async fn worst_replica(
    slots: &mut [Slot],
    node: VoterId,
    errors: &mut Vec<(String, VoterId, ResourceError)>,
) -> Replica {
    let mut worst = Replica::None;
    for slot in slots {
        let query =
            slot.run(Operation::Monitor, |r| r.replicated().map_or(Work::ok(Replica::None), |r| r.replica(node)));
        worst = worst.max(query.await.unwrap_or_else(|error| {
            errors.push((slot.name.clone(), node, error));
            Replica::Unknown
        }));
    }
    worst
}
