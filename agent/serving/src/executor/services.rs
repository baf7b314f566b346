//! Follows the services that run on every node of a group, and tells the core what their health means:
//! whether this node is a good owner, and when it may have a failed group again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{
    Report,
    local_group::LocalGroup,
    outage_policy::{self, Kind, NOTIFY_WINDOW, RESTART_GRACE, Role, Verdict},
    slot::{self, Policy},
    starting,
};
use baton_cluster::{
    health::{
        Condition, Effect, catalog,
        shortfall::{Shortfall, Shortfalls, summarize},
    },
    ids::Nanos,
    time::Instant,
};
use baton_host::clock;
use baton_resources::ServiceHealth;

/// A service that fails as soon as it has recovered gets the group back no more often than this.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the status shows what the last move has skipped.
const SKIPPED_SHOWN_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct ServiceWatch {
    /// When the outage of each service began, by the resource's name.
    outages: BTreeMap<String, Instant>,
    taken_over_at: Option<Instant>,
    /// Whether a service is the reason for which the core refuses the group.
    awaits_recovery: bool,
    next_recovery: Instant,
    /// Until when the last crash counts against this node.
    crash_expires: Instant,
    skipped_expires: Instant,
    current: Findings,
    published: Findings,
}

/// Everything from which the conditions follow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Findings {
    is_owner: bool,
    /// The health of each service that is not merely awaited, by its position in the stack.
    services: Vec<(usize, ServiceHealth)>,
    crash: Option<String>,
    skipped: Option<String>,
}

impl ServiceWatch {
    /// Returns when a verdict can change without an event, if that is urgent.
    pub fn next_due(&self) -> Option<Nanos> {
        let ends = self.outages.values().map(|since| *since + RESTART_GRACE).chain([self.next_recovery]);
        ends.map(Instant::as_nanos).filter(|end| *end > clock::now()).min()
    }

    /// Records that the group's notify scripts are about to learn that this node is the owner.
    pub fn record_takeover(&mut self) {
        self.taken_over_at = Some(now());
        self.outages.clear();
    }

    /// Records that the group is released because one of these services does not work.
    pub fn record_release(&mut self) {
        self.awaits_recovery = true;
    }

    pub fn record_crash(&mut self, reason: String, penalty: Nanos) {
        self.current.crash = Some(reason);
        self.crash_expires = now() + Duration::from_nanos(penalty);
    }

    pub fn forget_failures(&mut self) {
        self.awaits_recovery = false;
        self.current.crash = None;
    }

    /// Records what the last move to this node has skipped.
    pub fn set_skipped(&mut self, skipped: Option<String>) {
        self.current.skipped = skipped;
        self.skipped_expires = now() + SKIPPED_SHOWN_FOR;
    }
}

fn now() -> Instant {
    Instant::from_nanos(clock::now())
}

/// Reads the health of the services, which takes no I/O, and reports what follows from it.
pub(super) fn update(group: &mut LocalGroup) {
    let now = now();
    group.services.current.services.clear();
    let mut are_all_up = true;
    for at in 0..group.stack.slots.len() {
        if let Some(health) = group.stack.slots[at].service_health() {
            are_all_up &= health.outage().is_none();
            follow(group, at, health, now);
        }
    }
    let watch = &mut group.services;
    // This matters only during an outage, and must not cause a report at every takeover.
    watch.current.is_owner = !are_all_up && !group.state.at_rest;
    if now >= watch.crash_expires {
        watch.current.crash = None;
    }
    if now >= watch.skipped_expires {
        watch.current.skipped = None;
    }
    if watch.published != watch.current {
        watch.published = watch.current.clone();
        group.report(Report::Services(group.id.clone(), conditions(group)));
    }
    // A group with exclusive resources is expensive to move, so it keeps its backoff.
    let may_return = are_all_up && group.state.at_rest && !group.stack.stops_first;
    if group.services.awaits_recovery && may_return && now >= group.services.next_recovery {
        group.services.awaits_recovery = false;
        group.services.next_recovery = now + RECOVERY_INTERVAL;
        group.report(Report::Recovered(group.id.clone()));
    }
}

fn follow(group: &mut LocalGroup, at: usize, health: ServiceHealth, now: Instant) {
    let name = group.stack.slots[at].resource.name().to_owned();
    let (kind, reason) = match &health {
        ServiceHealth::Up(_) => {
            group.services.outages.remove(&name);
            group.stack.slots[at].outage = None;
            return group.services.current.services.push((at, health));
        }
        ServiceHealth::Restarting => (Kind::Restarting, ""),
        ServiceHealth::Hung(reason) => (Kind::Hung, reason.as_str()),
        ServiceHealth::Down(reason) => (Kind::Down, reason.as_str()),
    };
    let since = *group.services.outages.entry(name.clone()).or_insert(now);
    let verdict = outage_policy::verdict(kind, role(group, at, kind, since), now.since(since));
    let slot = &mut group.stack.slots[at];
    if verdict == Verdict::Wait || kind == Kind::Restarting {
        slot.outage = Some(slot::Condition::Starting);
    } else {
        slot.outage = Some(slot::Condition::Failed(reason.to_owned()));
        slot.last_error = Some(reason.to_owned());
    }
    if verdict == Verdict::Release
        && let Some(epoch) = group.state.running
    {
        group.services.record_release();
        starting::give_up(group, epoch, format!("{name}: {reason}"));
        group.record_problem(at, baton_resources::Operation::Monitor, reason.to_owned());
    }
    if verdict == Verdict::Wait {
        // The other nodes still compare themselves with what this one lacked before the restart.
        let watch = &mut group.services;
        let earlier = watch.published.services.iter().find(|(slot, health)| *slot == at && health.outage().is_none());
        watch.current.services.extend(earlier.cloned());
    } else {
        group.services.current.services.push((at, health));
    }
}

fn role(group: &LocalGroup, at: usize, kind: Kind, since: Instant) -> Role {
    let slot = &group.stack.slots[at];
    let has_failure_policy = kind == Kind::Down && slot.policy != Policy::SelfManaged;
    if group.state.running.is_none() || group.mode.maintenance || group.is_unmanaged(slot) || has_failure_policy {
        Role::Bystander
    } else if group.services.taken_over_at.is_some_and(|at| since.since(at) < NOTIFY_WINDOW) {
        Role::NotifiedOwner
    } else {
        Role::Owner
    }
}

fn conditions(group: &LocalGroup) -> Vec<Condition> {
    let id = &group.id;
    let node = &group.stack.node;
    let findings = &group.services.current;
    let not_ready = |effect, reason: String| Condition { effect, ..catalog::not_ready(&id.0, node, &reason) };
    let mut found = Vec::new();
    let mut shortfalls = Vec::new();
    for (at, health) in &findings.services {
        let slot = &group.stack.slots[*at];
        let name = slot.resource.name();
        match health {
            ServiceHealth::Up(faults) => {
                for (Shortfall { part, text }, _) in &faults.shortfalls {
                    shortfalls.push(Shortfall { part: format!("{name}/{part}"), text: format!("{name}: {text}") });
                }
                found.extend(faults.unmet.iter().map(|unmet| not_ready(Effect::Degraded, format!("{name}: {unmet}"))));
            }
            ServiceHealth::Restarting => {
                let condition = catalog::SERVICE_RESTARTING.about(id, format!("{name} is still starting on {node}"));
                let condition = condition.on(node).item(&slot.name).reason(format!("{name} is still starting"));
                // Stopping the exclusive resources would cost more than the wait.
                let effect = if group.stack.stops_first { Effect::NoPlannedMove } else { condition.effect };
                found.push(
                    Condition { effect, ..condition }.next(format!("If this lasts, see the agent log on {node}")),
                );
            }
            ServiceHealth::Hung(reason) => {
                let condition = catalog::SERVICE_HUNG.about(id, format!("{name} is hung on {node}: {reason}"));
                let next = format!("Restart the service on {node}");
                found.push(condition.on(node).item(&slot.name).reason(format!("{name}: {reason}")).next(next));
            }
            ServiceHealth::Down(reason) => {
                // On the owner, the failure policy or the operator decides whether the group leaves.
                let effect = if findings.is_owner { Effect::NoPlannedMove } else { Effect::LastChoice };
                found.push(not_ready(effect, format!("{name}: {reason}")));
            }
        }
    }
    if let Some(summary) = summarize(shortfalls.iter().map(|shortfall| shortfall.text.as_str())) {
        let condition =
            catalog::SERVICE_DEGRADED.about(id, format!("a part of {id} does not work on {node}: {summary}"));
        found.push(Condition { shortfalls: Some(Arc::new(Shortfalls::new(shortfalls))), ..condition.on(node) });
    }
    if let Some(crash) = &findings.crash {
        let cleanup = format!("`baton group cleanup {id}`");
        let condition = catalog::SERVICE_CRASHED.about(id, format!("{id} has recently failed on {node}: {crash}"));
        let reason = format!("the service has recently failed ({crash}), which {cleanup} clears");
        found.push(condition.on(node).reason(reason).next(format!("Fix the cause, then run {cleanup}")));
    }
    if let Some(skipped) = &findings.skipped {
        found.push(catalog::PREPARATION_SKIPPED.about(id, skipped).on(node));
    }
    found
}
