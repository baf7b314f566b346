//! Looking at what runs, by interval; and whether the group could be taken over here.

use std::time::Duration;

use super::{
    Report,
    failures::FailureHistory,
    group::GroupReconciler,
    inbox::CancelOn,
    operations::run_with_timeout,
    stack::{Condition, Policy, Slot},
};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_resources::{Health, Operation, Readiness, Resource, ResourceError};
use baton_telemetry::notice::Notice;
use futures::future::join_all;

/// How long a resource may take to say whether its group could be taken over here.
pub(super) const READINESS_TIMEOUT: Duration = Duration::from_millis(250);
/// How often it is asked whether the group could be taken over here.
const READINESS_INTERVAL: Nanos = 2_000 * MILLISECOND;
/// So often other jobs may cut looks short, one after the other; then only a stop does.
const INTERRUPTIONS_MAX: u32 = 3;

/// What is looked at when, and what was found.
#[derive(Debug)]
pub(super) struct MonitorState {
    /// When each slot is looked at next, or its replica looked after.
    pub due: Vec<Nanos>,
    /// How often looks were cut short, one after the other.
    pub interruptions: u32,
    pub readiness_due: Nanos,
    pub failures: FailureHistory,
    /// Something has failed while this node held no lease, and was left so.
    pub failed_without_lease: bool,
}

impl MonitorState {
    /// All of so many slots are looked at at once.
    pub fn new(slots: usize) -> Self {
        let now = clock::now();
        Self {
            due: vec![now; slots],
            interruptions: 0,
            readiness_due: now,
            failures: FailureHistory::default(),
            failed_without_lease: false,
        }
    }
}

impl GroupReconciler {
    /// Whether a slot is looked at now and then.
    pub(super) fn is_monitored(&self, slot: &Slot) -> bool {
        self.running.is_some()
            && slot.interval_ns() > 0
            && matches!(slot.condition, Condition::Running | Condition::Failed(_))
            && !self.mode.unmanaged.contains(&slot.name)
    }

    /// Whether a slot's replica is looked after now and then: the group runs on another node, or on none.
    pub(super) fn is_kept_on_standby(&self, slot: &Slot) -> bool {
        self.stop.at_rest
            && !self.mode.maintenance
            && slot.resource.standby_interval().is_some()
            && !self.mode.unmanaged.contains(&slot.name)
    }

    /// The next looks are an interval away; but a start has not looked at what runs everywhere.
    pub(super) fn postpone_monitors(&mut self) {
        let now = clock::now();
        for (slot, due) in self.stack.slots.iter().zip(&mut self.watch.due) {
            let later = now + slot.interval_ns();
            *due = if slot.is_clone() { later.min(*due) } else { later };
        }
    }

    /// Starts again what should run here for the owner, and does not.
    pub(super) async fn maintain_standbys(&mut self) {
        for at in 0..self.stack.slots.len() {
            if self.watch.due[at] > clock::now() || !self.is_kept_on_standby(&self.stack.slots[at]) {
                continue;
            }
            let Self { stack, inbox, .. } = self;
            let work =
                run_with_timeout(stack.slots[at].resource.as_mut(), Operation::StartStandby, |r| r.start_standby());
            // A replica that hangs keeps no takeover waiting.
            let Some(record_standby_result) = inbox.run_cancellable(CancelOn::NewStage, work).await else { return };
            self.watch.due[at] = clock::now() + self.stack.slots[at].interval_ns();
            self.record_standby_result(at, record_standby_result);
        }
    }

    /// What runs on a standby too was brought up, or was not.
    pub(super) fn record_standby_result(&mut self, at: usize, result: Result<(), ResourceError>) {
        let slot = &mut self.stack.slots[at];
        let Err(error) = result else {
            if slot.resource.replicates() {
                slot.condition = Condition::Replica;
            }
            return;
        };
        let text = error.to_string();
        if slot.resource.standby_interval().is_some() {
            slot.condition = Condition::Failed(text.clone());
        }
        // The same failure is told once, however often it is tried.
        if slot.last_error.replace(text.clone()) != Some(text) {
            self.record_failure(at, &error);
        }
    }

    /// Looks at the resources whose time has come, at all of them at once. What arrives meanwhile goes first.
    pub(super) async fn monitor_due(&mut self) {
        let now = clock::now();
        let due = |(at, slot): &(usize, &Slot)| self.is_monitored(slot) && self.watch.due[*at] <= now;
        let due: Vec<usize> = self.stack.slots.iter().enumerate().filter(due).map(|(at, _)| at).collect();
        if due.is_empty() {
            return;
        }
        let patient = self.watch.interruptions >= INTERRUPTIONS_MAX;
        let Self { stack, inbox, .. } = self;
        let looks =
            stack.slots.iter_mut().enumerate().filter(|(at, _)| due.contains(at)).map(|(at, slot)| async move {
                (at, run_with_timeout(slot.resource.as_mut(), Operation::Monitor, |r| r.monitor()).await)
            });
        let until = if patient { CancelOn::Stop } else { CancelOn::Anything };
        let Some(seen) = inbox.run_cancellable(until, join_all(looks)).await else {
            self.watch.interruptions += 1;
            return;
        };
        self.watch.interruptions = 0;
        let now = clock::now();
        let mut failed = None;
        for (at, seen) in seen {
            let slot = &mut self.stack.slots[at];
            self.watch.due[at] = now + slot.interval_ns();
            let (problem, operation) = match seen {
                Ok(Health::Running) => {
                    // One whose failures are ignored may come back by itself.
                    slot.condition = Condition::Running;
                    continue;
                }
                Ok(Health::Stopped) => (format!("{} stopped unexpectedly", slot.name), Operation::Monitor),
                Ok(Health::Failed(what)) => (format!("{}: {what}", slot.name), Operation::Monitor),
                Err(error) => (error.to_string(), error.operation()),
            };
            match slot.policy {
                // It sees to itself: it is told of once.
                Policy::SelfManaged if slot.last_error.as_ref() == Some(&problem) => {}
                Policy::SelfManaged => {
                    slot.last_error = Some(problem.clone());
                    self.shared.recorder.notice(Notice::failed(&self.id, &slot.name, operation, problem));
                }
                _ if matches!(slot.condition, Condition::Failed(_))
                    && (slot.policy == Policy::Ignore || self.mode.maintenance || self.watch.failed_without_lease) => {}
                Policy::Restart | Policy::Move | Policy::Ignore => failed = failed.or(Some((at, operation, problem))),
            }
        }
        if let Some((at, operation, problem)) = failed {
            let notice = Notice::failed(&self.id, &self.stack.slots[at].name, operation, problem.clone());
            self.shared.recorder.notice(notice);
            // Others that have failed as well are looked at again when this is over.
            self.handle_failure(at, problem).await;
        }
    }

    /// Reports whether the group could be taken over here, whenever that changes.
    pub(super) async fn check_readiness(&mut self) {
        let now = clock::now();
        if now < self.watch.readiness_due {
            return;
        }
        self.watch.readiness_due = now + READINESS_INTERVAL;
        let Self { stack, inbox, .. } = self;
        // A resource that hangs must not hold up a takeover.
        let asked = first_unready(&mut stack.slots);
        let Some(unready) = inbox.run_cancellable(CancelOn::Stop, asked).await else { return };
        if self.reported.unready != unready {
            self.reported.unready.clone_from(&unready);
            self.report(Report::Readiness(self.id.clone(), unready));
        }
    }
}

async fn first_unready(slots: &mut [Slot]) -> Option<String> {
    for slot in slots {
        if let Some(why) = unready(slot.resource.as_mut(), READINESS_TIMEOUT).await {
            return Some(why);
        }
    }
    None
}

/// Why a resource is not ready to be taken over here, in words.
pub(super) async fn unready(resource: &mut dyn Resource, within: Duration) -> Option<String> {
    let name = resource.name().to_owned();
    match resource.readiness().within(within, &name, Operation::Readiness).await {
        Ok(Readiness::Ready) => None,
        Ok(Readiness::NotReady(why)) => Some(format!("{name}: {why}")),
        // This limit is not configurable, so the general advice for timeouts does not apply.
        Err(ResourceError::TimedOut { .. }) => {
            Some(format!("{name}: no response within {within:?}; check the node's load"))
        }
        Err(error) => Some(error.to_string()),
    }
}
