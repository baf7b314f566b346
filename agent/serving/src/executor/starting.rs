//! Starts a group, restarts failed resources in place, and gives up when the failure policy says
//! so.
//!
//! Functions that return an `Option` return `None` if a stop, a pause or the shutdown canceled them.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    Report,
    failure_policy::{Failure, Reaction, Repair},
    failures::restart_backoff,
    inbox::{CancelOn, Inbox},
    local_group::{LocalGroup, PausedStart},
    slot::{Condition, Policy, Slot},
    stack::Direction,
};
use baton_cluster::ids::Epoch;
use baton_host::{clock, rcu};
use baton_resources::{Context, Health, Operation, ServiceHealth};
use baton_telemetry::mark::Mark;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SERVICE_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartMode {
    /// Wait while too many other groups are starting. If many groups loaded the disks and CPUs at
    /// the same time, all of them would be late.
    Throttled,
    Immediate,
    /// Adopt what is running and leave everything else stopped, for maintenance mode.
    AdoptOnly,
}

/// Starts the group and reports the outcome. A canceled start is not reported. Returns whether the
/// group is running.
pub(super) async fn start(group: &mut LocalGroup, inbox: &mut Inbox, epoch: Epoch) -> bool {
    group.state.at_rest = false;
    if group.stack.stops_first {
        rcu::expedite();
    }
    // Anything that still runs from a drain or a previous agent is adopted by starting it again.
    group.stack.slots.iter_mut().for_each(|slot| slot.condition = Condition::Stopped);
    let mode = start_mode(group);
    group.services.forget_failures();
    if group.stack.has_notify_scripts && !group.state.adopted {
        group.services.record_takeover();
    }
    group.state.adopted = false;
    let id = group.id.clone();
    let outcome = match dead_service(group) {
        Some(reason) => {
            group.services.record_release();
            Some(Err(reason))
        }
        None => bring_up(group, inbox, epoch, mode).await,
    };
    match outcome {
        None => false,
        Some(Err(reason)) => {
            group.mark(Mark::StartFailed { group: id.clone(), epoch, reason: reason.clone() });
            group.report(Report::StartFailed(id, epoch, reason));
            false
        }
        Some(Ok(())) => {
            group.state.running = Some(epoch);
            group.postpone_monitors();
            group.mark(Mark::Started { group: id.clone(), epoch });
            group.report(Report::Started(id, epoch));
            true
        }
    }
}

/// Describes a service that is down, and that neither the start nor a notify script would bring up.
fn dead_service(group: &mut LocalGroup) -> Option<String> {
    if group.stack.has_notify_scripts || group.mode.maintenance {
        return None;
    }
    for slot in &mut group.stack.slots {
        if slot.policy == Policy::SelfManaged
            && let Some(ServiceHealth::Down(reason)) = slot.service_health()
            && !group.mode.unmanaged.contains(&slot.name)
        {
            return Some(format!("{}: {reason}", slot.resource.name()));
        }
    }
    None
}

fn start_mode(group: &LocalGroup) -> StartMode {
    if group.state.adopted && group.mode.maintenance {
        return StartMode::AdoptOnly;
    }
    // A migrated guest is paused until its start, so it must not wait for other groups.
    let has_migrated_here = group.state.arrived.is_some();
    if group.stack.stops_first && !has_migrated_here { StartMode::Throttled } else { StartMode::Immediate }
}

/// Continues a start that a pause has interrupted. Returns whether the group has begun to run.
pub(super) async fn resume(group: &mut LocalGroup, inbox: &mut Inbox) -> bool {
    if inbox.is_paused() || inbox.has_changed() {
        return false;
    }
    let Some(PausedStart { generation, epoch }) = group.state.paused_start.take() else { return false };
    if generation != inbox.generation() {
        return false;
    }
    if group.state.running != Some(epoch) {
        return start(group, inbox, epoch).await;
    }
    // `start_missing` does the rest.
    for slot in group.stack.slots.iter_mut().filter(|slot| slot.condition == Condition::Starting) {
        slot.condition = Condition::Stopped;
    }
    false
}

/// Starts the resources of a running group that were unmanaged or not configured at its start.
pub(super) async fn start_missing(group: &mut LocalGroup, inbox: &mut Inbox) {
    let is_missing = |slot: &Slot| slot.condition == Condition::Stopped && !group.is_unmanaged(slot);
    let Some(epoch) = group.state.running else { return };
    if !group.stack.slots.iter().any(is_missing) {
        return;
    }
    let mode = if group.mode.maintenance { StartMode::AdoptOnly } else { StartMode::Immediate };
    if let Some(Err(reason)) = bring_up(group, inbox, epoch, mode).await {
        give_up(group, epoch, reason);
    }
}

/// Handles a resource's report that its process has died. Self-managed resources need nothing.
pub(super) async fn handle_death(group: &mut LocalGroup, inbox: &mut Inbox, resource: &str, status: String) {
    let named = |slot: &Slot| slot.name == resource || slot.resource.name() == resource;
    let Some(at) = group.stack.slots.iter().position(named) else { return };
    let slot = &group.stack.slots[at];
    if slot.policy != Policy::SelfManaged && slot.condition == Condition::Running {
        handle_failure(group, inbox, at, &status).await;
    }
}

/// Handles a death for which the core is already releasing the group.
pub(super) fn handle_release(group: &mut LocalGroup, epoch: Epoch, resource: &str, status: &str) {
    let is_outdated = group.state.running.is_some_and(|running| running != epoch);
    if !is_outdated
        && group.stack.slots.iter_mut().any(|slot| slot.is_node_service() && slot.resource.name() == resource)
    {
        group.state.running = None;
        group.services.record_release();
        group.services.record_crash(format!("{resource}: {status}"), group.stack.failure_penalty);
    }
}

/// Applies the failure policy to a resource of the running group.
pub(super) async fn handle_failure(group: &mut LocalGroup, inbox: &mut Inbox, at: usize, reason: &str) {
    let Some(epoch) = group.state.running else { return };
    group.stack.slots[at].set_failed(reason);
    match observe_failure(group, at).reaction() {
        Reaction::Show => {}
        Reaction::ShowAndCount => {
            count_failure(group, at);
        }
        Reaction::AwaitLease => group.state.failed_without_lease = true,
        Reaction::Repair(repair) => {
            if let Err(reason) = permit_restart(group, at, repair, reason) {
                return give_up(group, epoch, reason);
            }
            let why = format!("failure {} of {} before failover", recent_failures(group, at), group.stack.threshold);
            // A failed restart has already released the group.
            drop(restart_with_dependents(group, inbox, at, epoch, &why).await);
        }
    }
}

/// Stops a slot and its dependents, and starts them again. If that fails, the group is released.
pub(super) async fn restart_with_dependents(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    at: usize,
    epoch: Epoch,
    why: &str,
) -> Option<Result<(), String>> {
    let mut outcome = stop_for_restart(group, inbox, &BTreeSet::from([at]), epoch).await?;
    if outcome.is_ok() {
        wait_before_restart(group, inbox, at).await?;
        outcome = bring_up(group, inbox, epoch, StartMode::Immediate).await?;
    }
    match &outcome {
        Err(reason) => give_up(group, epoch, reason.clone()),
        Ok(()) => {
            group.record_restart(at, why);
            group.postpone_monitors();
        }
    }
    Some(outcome)
}

pub(super) fn give_up(group: &mut LocalGroup, epoch: Epoch, reason: String) {
    group.state.running = None;
    group.mark(Mark::ResourceFailed { group: group.id.clone(), epoch, reason: reason.clone() });
    group.report(Report::Failed(group.id.clone(), epoch, reason));
}

/// Starts everything that is not running, and retries until it runs or the policy gives up. In
/// maintenance mode, resources that have already failed are not repaired.
async fn bring_up(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    epoch: Epoch,
    mode: StartMode,
) -> Option<Result<(), String>> {
    let adopt_only = mode == StartMode::AdoptOnly;
    if adopt_only {
        inbox.run_cancellable(CancelOn::Stop, mark_stopped_as_failed(group)).await?;
    }
    let shared = Rc::clone(&group.shared);
    loop {
        let permit = match mode {
            StartMode::Throttled => Some(inbox.run_cancellable(CancelOn::Stop, shared.starts.acquire()).await?),
            StartMode::Immediate | StartMode::AdoptOnly => None,
        };
        let mut slots = group.managed();
        slots.retain(|at| match group.stack.slots[*at].condition {
            Condition::Running => false,
            Condition::Failed(_) => !group.mode.maintenance,
            _ => true,
        });
        group.set_condition(&slots, &Condition::Starting);
        group.report_progress();
        // Only the first attempt may resume a migrated resource.
        let context = Context { migrated: group.state.arrived.take().is_some(), ..group.context(epoch) };
        let work =
            group.stack.run_in_order(&slots, Direction::Up, |slot| slot.start(&context, &shared.recorder, adopt_only));
        let Some(failed) = inbox.run_cancellable(CancelOn::StopOrPause, work).await else {
            // After a stop, the generation is newer and the start is not resumed.
            group.state.paused_start = Some(PausedStart { generation: inbox.generation(), epoch });
            return None;
        };
        let Some((at, error)) = failed.first() else { return Some(Ok(())) };
        if (shared.may_return_groups)() {
            // A repair would remove the addresses with which the old daemon has served until now.
            group.report_progress();
            inbox.run_cancellable(CancelOn::Stop, poll_until(|| !(shared.may_return_groups)())).await?;
        }
        let repair = observe_failure(group, *at).repair();
        if let Err(reason) = permit_restart(group, *at, repair, &error.to_string()) {
            return Some(Err(reason));
        }
        // The dependents may still be running from a previous agent.
        let slots = failed.iter().map(|(at, _)| *at).collect();
        if let Err(reason) = stop_for_restart(group, inbox, &slots, epoch).await? {
            return Some(Err(reason));
        }
        // Let other groups start during the backoff.
        drop(permit);
        wait_before_restart(group, inbox, *at).await?;
        inbox.run_cancellable(CancelOn::Stop, poll_until(&shared.holds_lease)).await?;
    }
}

async fn poll_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Marks the resources that are not running as failed, so that maintenance mode does not start
/// them. An operator may be working on a guest's disk, or may have migrated the guest.
async fn mark_stopped_as_failed(group: &mut LocalGroup) {
    let managed = group.managed();
    let would_start = |at, slot: &Slot| {
        let has_effect = slot.policy != Policy::SelfManaged && !slot.is_check;
        has_effect && slot.condition == Condition::Stopped && managed.contains(&at)
    };
    for (at, found) in group.probe(would_start).await {
        let problem = match found {
            Ok(Health::Running) => continue,
            Ok(Health::Stopped) => format!("{} is not running", group.stack.slots[at].name),
            Ok(Health::Failed(problem)) => problem,
            Err(error) => error.to_string(),
        };
        let text = format!("{problem}; no action is taken until maintenance ends");
        group.stack.slots[at].set_failed(&text);
        group.record_problem(at, Operation::Probe, text);
    }
}

fn observe_failure(group: &mut LocalGroup, at: usize) -> Failure {
    let promotable = group.stack.slots[at].resource.promotable();
    let prefers_failover = promotable.is_some_and(|resource| resource.prefers_failover());
    let slot = &group.stack.slots[at];
    Failure {
        policy: slot.policy,
        is_unmanaged: group.is_unmanaged(slot),
        in_maintenance: group.mode.maintenance,
        holds_lease: group.holds_lease(),
        prefers_failover,
    }
}

/// Counts the failure if `repair` calls for that. An error is the reason to release the group.
fn permit_restart(group: &mut LocalGroup, at: usize, repair: Repair, reason: &str) -> Result<(), String> {
    let reason = match repair {
        Repair::Retry => return Ok(()),
        Repair::ReleaseGroup => reason.to_owned(),
        Repair::RestartWithinThreshold => {
            let failures = count_failure(group, at);
            if failures < group.stack.threshold {
                return Ok(());
            }
            let name = &group.stack.slots[at].name;
            let within = baton_config::duration::show(group.stack.failure_timeout);
            format!("{name} failed {failures} times within {within} (last error: {reason})")
        }
    };
    if group.stack.slots[at].is_node_service() {
        group.services.record_release();
        group.services.record_crash(reason.clone(), group.stack.failure_penalty);
    }
    Err(reason)
}

/// Records a failure, and returns the number of recent ones.
fn count_failure(group: &mut LocalGroup, at: usize) -> u32 {
    group.stack.slots[at].failures.record(clock::now(), group.stack.failure_timeout)
}

fn recent_failures(group: &LocalGroup, at: usize) -> u32 {
    group.stack.slots[at].failures.count(clock::now(), group.stack.failure_timeout)
}

/// Stops slots and their dependents. After an error, some of them may still be running.
async fn stop_for_restart(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    slots: &BTreeSet<usize>,
    epoch: Epoch,
) -> Option<Result<(), String>> {
    let slots = inbox.run_cancellable(CancelOn::Stop, group.stoppable_with_dependents(slots)).await?;
    let failed = inbox.run_cancellable(CancelOn::Stop, group.stop_slots(&slots, epoch)).await?;
    failed.iter().for_each(|(at, error)| group.record_failure(*at, error));
    match failed.first() {
        None => Some(Ok(())),
        Some((_, error)) => Some(Err(format!("cannot stop the resource for a restart: {error}"))),
    }
}

/// The backoff delays only Baton's restart. It ends when someone else has started a node service.
async fn wait_before_restart(group: &mut LocalGroup, inbox: &mut Inbox, at: usize) -> Option<()> {
    let backoff = Duration::from_nanos(restart_backoff(recent_failures(group, at)));
    let slot = &mut group.stack.slots[at];
    let wait = async {
        if !slot.is_node_service() {
            return sleep(backoff).await;
        }
        let end = Instant::now() + backoff;
        while Instant::now() < end && slot.run(Operation::Monitor, |r| r.monitor()).await != Ok(Health::Running) {
            sleep(SERVICE_POLL_INTERVAL).await;
        }
    };
    inbox.run_cancellable(CancelOn::Stop, wait).await
}
