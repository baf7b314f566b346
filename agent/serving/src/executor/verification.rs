//! Determines whether a group's resources work on this node, for the health gate of a rollout.

use std::time::Duration;

use super::{
    local_group::LocalGroup,
    slot::{Condition, Policy, Slot},
};
use baton_cluster::{ids::Nanos, rollout::Fitness};
use baton_resources::{Operation, ServiceHealth};

/// A slower resource is asked again.
const TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub struct Evidence {
    /// A failure after this time counts, even if the resource has been restarted.
    pub failures_since: Nanos,
    /// A success must be newer than this.
    pub successes_since: Nanos,
}

/// Returns the fitness of each resource that the group depends on, by name.
pub(super) async fn verify(group: &mut LocalGroup, evidence: Evidence) -> Vec<(String, Fitness)> {
    let mut results = Vec::new();
    for at in group.managed() {
        let is_checked = super::monitoring::is_checked(group, &group.stack.slots[at]);
        let slot = &mut group.stack.slots[at];
        if slot.policy != Policy::Ignore {
            results.push((slot.name.clone(), verify_slot(slot, is_checked, evidence).await));
        }
    }
    results
}

async fn verify_slot(slot: &mut Slot, is_checked: bool, evidence: Evidence) -> Fitness {
    if slot.failed_at >= evidence.failures_since || matches!(slot.condition, Condition::Failed(_) | Condition::Stuck(_))
    {
        return Fitness::Failed(slot.last_error.clone().unwrap_or_else(|| "it has failed".to_owned()));
    }
    let needs_monitor = is_checked && !slot.is_check && slot.policy != Policy::SelfManaged;
    let last_monitored = slot.monitor_due.saturating_sub(slot.interval_ns());
    if needs_monitor && last_monitored < evidence.successes_since {
        slot.monitor_due = 0;
        return Fitness::Pending("its monitor operation has no new result".to_owned());
    }
    if let Some(problem) = slot.resource.announced().and_then(|vips| vips.announcement_problem()) {
        return Fitness::Pending(problem.to_string());
    }
    let verified = slot.resource.verify(evidence.successes_since).within(TIMEOUT, &slot.name, Operation::Readiness);
    let fitness = verified.await.unwrap_or_else(|error| Fitness::Pending(error.to_string()));
    match slot.service_health() {
        Some(ServiceHealth::Down(reason) | ServiceHealth::Hung(reason)) => Fitness::Failed(reason),
        Some(ServiceHealth::Restarting) => Fitness::Pending("it is still starting".to_owned()),
        Some(ServiceHealth::Up(faults)) if fitness == Fitness::Healthy => {
            // A backend that was down before the change must neither fail it nor hide one that it has broken.
            let new = faults.shortfalls.iter().find(|(_, since)| *since >= evidence.failures_since.max(1));
            new.map(|(shortfall, _)| shortfall.text.clone()).or(faults.unmet.clone()).map_or(fitness, Fitness::Failed)
        }
        _ => fitness,
    }
}
