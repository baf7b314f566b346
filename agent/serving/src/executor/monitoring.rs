//! Periodic checks: the health of running resources, polled standby instances, and whether this
//! node could take over the group.

use std::time::Duration;

use futures::future::join_all;

use super::{
    Report,
    inbox::{CancelOn, Inbox},
    local_group::LocalGroup,
    slot::{Condition, Policy, Slot},
    starting,
};
use baton_cluster::{ids::Nanos, time::Instant};
use baton_host::clock;
use baton_resources::{Health, Operation, Readiness, ResourceError, StandbyMode};

/// A readiness check delays the other work of the reconciler, so its timeout is short.
const READINESS_TIMEOUT: Duration = Duration::from_millis(250);
/// A busy machine can miss that timeout. The check is then repeated sooner, and the previous result
/// stands until the checks have timed out for a whole interval.
const READINESS_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const READINESS_INTERVAL: Duration = Duration::from_secs(2);
/// After this many consecutive interruptions, only a stop cancels the monitor operations.
const INTERRUPTIONS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Monitor {
    /// How often in a row other input has canceled the monitor operations.
    interruptions: u32,
    readiness_due: Instant,
    /// When the first of the consecutive readiness checks that timed out began.
    timing_out_since: Option<Instant>,
    /// The last reported reason why this node cannot take over the group.
    unready: Option<String>,
}

impl Monitor {
    pub fn next_due(&self, group: &LocalGroup) -> Nanos {
        let checked = group.stack.slots.iter().filter(|slot| is_checked(group, slot));
        checked.map(|slot| slot.monitor_due).fold(self.readiness_due.as_nanos(), Ord::min)
    }

    pub fn check_readiness_now(&mut self) {
        self.readiness_due = Instant::BOOT;
    }

    /// Records that a failed move was reported, so that the next readiness check can revoke it.
    pub fn assume_unready(&mut self, reason: String) {
        self.unready = Some(reason);
    }

    /// Reports that this node is not ready until its replicas have been checked, which includes their start.
    pub fn await_first_poll(&mut self, group: &LocalGroup) {
        if let Some(replica) = group.stack.slots.iter().find(|slot| slot.standby_mode == StandbyMode::PolledReplica) {
            self.unready = Some(format!("{}: the replica has not been checked yet", replica.name));
            group.report(Report::Readiness(group.id.clone(), self.unready.clone()));
        }
    }

    pub async fn run_due(&mut self, group: &mut LocalGroup, inbox: &mut Inbox) {
        // Once the lease is back, check everything: the cause may be a resource's requirement.
        if group.state.failed_without_lease && group.holds_lease() {
            group.state.failed_without_lease = false;
            group.monitor_now();
        }
        self.check_health(group, inbox).await;
        if poll_standbys(group, inbox).await {
            self.check_readiness_now();
        }
        self.check_readiness(group, inbox).await;
    }

    /// Monitors all due resources concurrently. New input takes precedence.
    async fn check_health(&mut self, group: &mut LocalGroup, inbox: &mut Inbox) {
        let now = clock::now();
        let is_due =
            |at: &usize| is_monitored(group, &group.stack.slots[*at]) && group.stack.slots[*at].monitor_due <= now;
        let due: Vec<usize> = (0..group.stack.slots.len()).filter(is_due).collect();
        if due.is_empty() {
            return;
        }
        let slots = group.stack.slots.iter_mut().enumerate().filter(|(at, _)| due.contains(at));
        let checks = slots.map(async |(at, slot)| (at, slot.run(Operation::Monitor, |r| r.monitor()).await));
        let cancel_on = if self.interruptions >= INTERRUPTIONS_MAX { CancelOn::Stop } else { CancelOn::Anything };
        let Some(results) = inbox.run_cancellable(cancel_on, join_all(checks)).await else {
            self.interruptions += 1;
            return;
        };
        self.interruptions = 0;
        let now = clock::now();
        let mut first_failure = None;
        for (at, result) in results {
            let failure = record_health(group, at, result, now);
            // Further failures are found again by the next check.
            if first_failure.is_none() {
                first_failure = failure;
            }
        }
        if let Some(Problem { at, operation, text }) = first_failure {
            group.record_problem(at, operation, text.clone());
            starting::handle_failure(group, inbox, at, &text).await;
        }
    }

    /// Reports whether this node could take over the group, if that has changed.
    async fn check_readiness(&mut self, group: &mut LocalGroup, inbox: &mut Inbox) {
        let now = Instant::from_nanos(clock::now());
        if now < self.readiness_due {
            return;
        }
        self.readiness_due = now + READINESS_INTERVAL;
        let first_reason = async {
            for slot in &mut group.stack.slots {
                if let Some(why) = unready_reason(slot, READINESS_TIMEOUT).await {
                    return Some(why);
                }
            }
            None
        };
        let Some(unready) = inbox.run_cancellable(CancelOn::NewStage, first_reason).await else {
            return self.check_readiness_now();
        };
        let has_timed_out = unready.as_ref().is_some_and(|unready| unready.has_timed_out);
        if has_timed_out {
            let since = *self.timing_out_since.get_or_insert(now);
            if now.since(since) < READINESS_INTERVAL {
                self.readiness_due = now + READINESS_RETRY_INTERVAL;
                return;
            }
        } else {
            self.timing_out_since = None;
        }
        let unready = unready.map(|unready| unready.reason);
        if self.unready != unready {
            self.unready.clone_from(&unready);
            group.report(Report::Readiness(group.id.clone(), unready));
        }
    }
}

/// What a monitor operation has found wrong with the slot at position `at`.
struct Problem {
    at: usize,
    operation: Operation,
    text: String,
}

/// Stores the result of a monitor operation. Returns the problem if the failure policy must be applied.
fn record_health(
    group: &mut LocalGroup,
    at: usize,
    result: Result<Health, ResourceError>,
    now: Nanos,
) -> Option<Problem> {
    let slot = &mut group.stack.slots[at];
    slot.monitor_due = now + slot.interval_ns();
    let operation = Operation::Monitor;
    let problem = match result {
        Ok(Health::Running) => {
            // A resource whose failures are ignored can recover on its own.
            slot.condition = Condition::Running;
            return None;
        }
        Ok(Health::Stopped) => Problem { at, operation, text: format!("{} stopped unexpectedly", slot.name) },
        Ok(Health::Failed(cause)) => Problem { at, operation, text: format!("{}: {cause}", slot.name) },
        Err(error) => Problem { at, operation: error.operation(), text: error.to_string() },
    };
    if slot.policy == Policy::SelfManaged {
        // The resource repairs itself, so each problem is only recorded, once.
        if slot.last_error.as_ref() != Some(&problem.text) {
            slot.last_error = Some(problem.text.clone());
            group.record_problem(at, problem.operation, problem.text);
        }
        return None;
    }
    let is_known = matches!(slot.condition, Condition::Failed(_));
    let is_tolerated = slot.policy == Policy::Ignore || group.mode.maintenance || group.state.failed_without_lease;
    if is_known && is_tolerated { None } else { Some(problem) }
}

/// Returns whether [`Slot::monitor_due`] applies to a slot.
pub(super) fn is_checked(group: &LocalGroup, slot: &Slot) -> bool {
    is_monitored(group, slot) || is_polled(group, slot)
}

fn is_monitored(group: &LocalGroup, slot: &Slot) -> bool {
    // The check would restore the VIPs that have ended because the core hangs.
    let may_be_lost = slot.carries_addresses && !group.holds_lease();
    group.state.running.is_some()
        && !may_be_lost
        && slot.interval_ns() > 0
        && matches!(slot.condition, Condition::Running | Condition::Failed(_))
        && !group.is_unmanaged(slot)
}

/// Returns whether a slot's standby instance is polled, because the group does not run here.
fn is_polled(group: &LocalGroup, slot: &Slot) -> bool {
    group.state.at_rest && !group.mode.maintenance && slot.standby_mode.is_polled() && !group.is_unmanaged(slot)
}

/// Restarts the standby instances that should be running and are not. Returns whether it has
/// checked any.
async fn poll_standbys(group: &mut LocalGroup, inbox: &mut Inbox) -> bool {
    let mut has_polled = false;
    for at in 0..group.stack.slots.len() {
        if group.stack.slots[at].monitor_due > clock::now() || !is_polled(group, &group.stack.slots[at]) {
            continue;
        }
        // A hung standby instance must not delay a takeover.
        let Some(()) = inbox.run_cancellable(CancelOn::NewStage, group.start_standby(at)).await else { return false };
        has_polled = true;
        let slot = &mut group.stack.slots[at];
        slot.monitor_due = clock::now() + slot.interval_ns();
    }
    has_polled
}

/// The result of a readiness check that did not pass.
pub(super) struct Unready {
    pub reason: String,
    has_timed_out: bool,
}

/// Returns why a resource is not ready for a takeover by this node, if it is not.
pub(super) async fn unready_reason(slot: &mut Slot, timeout: Duration) -> Option<Unready> {
    let name = slot.resource.name().to_owned();
    let (reason, has_timed_out) = match slot.resource.readiness().within(timeout, &name, Operation::Readiness).await {
        Ok(Readiness::Ready) => return None,
        Ok(Readiness::NotReady(why)) => (format!("{name}: {why}"), false),
        // This limit is not configurable, so the general advice for timeouts does not apply.
        Err(ResourceError::TimedOut { .. }) => {
            (format!("{name}: no response within {timeout:?}; check the node's load"), true)
        }
        Err(error) => (error.to_string(), false),
    };
    Some(Unready { reason, has_timed_out })
}
