//! Looking at what runs, by interval; and whether the group could be taken over here.

use std::time::Duration;

use super::{
    Report,
    failures::Failures,
    group::Group,
    inbox::Until,
    stack::{Condition, Policy, Slot},
    time_limits::settle,
};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_resources::{Health, Operation, Readiness, Resource, ResourceError};
use baton_telemetry::notice::Notice;
use futures::future::join_all;

/// How long a resource may take to say whether its group could be taken over here.
pub(super) const READINESS_WITHIN: Duration = Duration::from_millis(250);
/// How often it is asked whether the group could be taken over here.
const READINESS_EVERY: Nanos = 2_000 * MILLISECOND;
/// So often other jobs may cut looks short, one after the other; then only a stop does.
const CUT_SHORT_MAX: u32 = 3;

/// What is looked at when, and what was found.
#[derive(Debug)]
pub(super) struct Watch {
    /// When each slot is looked at next, or its replica looked after.
    pub looks: Vec<Nanos>,
    /// How often looks were cut short, one after the other.
    pub cut_short: u32,
    pub readiness_due: Nanos,
    pub failures: Failures,
    /// Something has failed while this node held no lease, and was left so.
    pub lapsed: bool,
}

impl Watch {
    /// All of so many slots are looked at at once.
    pub fn new(slots: usize) -> Self {
        let now = clock::now();
        Self { looks: vec![now; slots], cut_short: 0, readiness_due: now, failures: Failures::default(), lapsed: false }
    }
}

impl Group {
    /// Whether a slot is looked at now and then.
    pub(super) fn is_looked_at(&self, slot: &Slot) -> bool {
        self.running.is_some()
            && slot.interval_ns() > 0
            && matches!(slot.condition, Condition::Running | Condition::Failed(_))
            && !self.mode.unmanaged.contains(&slot.name)
    }

    /// Whether a slot's replica is looked after now and then: the group runs on another node, or on none.
    pub(super) fn is_looked_after(&self, slot: &Slot) -> bool {
        self.stop.at_rest
            && !self.mode.maintenance
            && slot.resource.attend_interval().is_some()
            && !self.mode.unmanaged.contains(&slot.name)
    }

    /// The next looks are an interval away; but a start has not looked at what runs everywhere.
    pub(super) fn look_later(&mut self) {
        let now = clock::now();
        for (slot, due) in self.stack.slots.iter().zip(&mut self.watch.looks) {
            let later = now + slot.interval_ns();
            *due = if slot.is_clone() { later.min(*due) } else { later };
        }
    }

    /// Starts again what should run here for the owner, and does not.
    pub(super) async fn look_after_replicas(&mut self) {
        for at in 0..self.stack.slots.len() {
            if self.watch.looks[at] > clock::now() || !self.is_looked_after(&self.stack.slots[at]) {
                continue;
            }
            let Self { stack, inbox, .. } = self;
            let work = settle(stack.slots[at].resource.as_mut(), Operation::Attend, |r| r.attend());
            // A replica that hangs keeps no takeover waiting.
            let Some(attended) = inbox.unless(Until::Order, work).await else { return };
            self.watch.looks[at] = clock::now() + self.stack.slots[at].interval_ns();
            self.attended(at, attended);
        }
    }

    /// What runs on a standby too was brought up, or was not.
    pub(super) fn attended(&mut self, at: usize, result: Result<(), ResourceError>) {
        let slot = &mut self.stack.slots[at];
        let Err(error) = result else {
            if slot.resource.replicates() {
                slot.condition = Condition::Replica;
            }
            return;
        };
        let text = error.to_string();
        if slot.resource.attend_interval().is_some() {
            slot.condition = Condition::Failed(text.clone());
        }
        // The same failure is told once, however often it is tried.
        if slot.last_error.replace(text.clone()) != Some(text) {
            self.record_failure(at, &error);
        }
    }

    /// Looks at the resources whose time has come, at all of them at once. What arrives meanwhile goes first.
    pub(super) async fn look(&mut self) {
        let now = clock::now();
        let due = |(at, slot): &(usize, &Slot)| self.is_looked_at(slot) && self.watch.looks[*at] <= now;
        let due: Vec<usize> = self.stack.slots.iter().enumerate().filter(due).map(|(at, _)| at).collect();
        if due.is_empty() {
            return;
        }
        let patient = self.watch.cut_short >= CUT_SHORT_MAX;
        let Self { stack, inbox, .. } = self;
        let looks =
            stack.slots.iter_mut().enumerate().filter(|(at, _)| due.contains(at)).map(|(at, slot)| async move {
                (at, settle(slot.resource.as_mut(), Operation::Monitor, |r| r.monitor()).await)
            });
        let until = if patient { Until::Stop } else { Until::Anything };
        let Some(seen) = inbox.unless(until, join_all(looks)).await else {
            self.watch.cut_short += 1;
            return;
        };
        self.watch.cut_short = 0;
        let now = clock::now();
        let mut failed = None;
        for (at, seen) in seen {
            let slot = &mut self.stack.slots[at];
            self.watch.looks[at] = now + slot.interval_ns();
            let (ill, operation) = match seen {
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
                Policy::Own if slot.last_error.as_ref() == Some(&ill) => {}
                Policy::Own => {
                    slot.last_error = Some(ill.clone());
                    self.shared.recorder.notice(Notice::failed(&self.id, &slot.name, operation, ill));
                }
                _ if matches!(slot.condition, Condition::Failed(_))
                    && (slot.policy == Policy::Ignore || self.mode.maintenance || self.watch.lapsed) => {}
                Policy::Restart | Policy::Move | Policy::Ignore => failed = failed.or(Some((at, operation, ill))),
            }
        }
        if let Some((at, operation, ill)) = failed {
            let notice = Notice::failed(&self.id, &self.stack.slots[at].name, operation, ill.clone());
            self.shared.recorder.notice(notice);
            // Others that have failed as well are looked at again when this is over.
            self.failed(at, ill).await;
        }
    }

    /// Reports whether the group could be taken over here, whenever that changes.
    pub(super) async fn look_for_readiness(&mut self) {
        let now = clock::now();
        if now < self.watch.readiness_due {
            return;
        }
        self.watch.readiness_due = now + READINESS_EVERY;
        let Self { stack, inbox, .. } = self;
        // A resource that hangs must not hold up a takeover.
        let asked = first_unready(&mut stack.slots);
        let Some(unready) = inbox.unless(Until::Stop, asked).await else { return };
        if self.reported.unready != unready {
            self.reported.unready.clone_from(&unready);
            self.report(Report::Readiness(self.id.clone(), unready));
        }
    }
}

async fn first_unready(slots: &mut [Slot]) -> Option<String> {
    for slot in slots {
        if let Some(why) = unready(slot.resource.as_mut(), READINESS_WITHIN).await {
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
