//! A group as it exists on this node: its resources, its actual state, and its reports.

use std::{collections::BTreeSet, rc::Rc};

use futures::future::join_all;

use super::{
    AdminMode, Report, SharedContext, Stack,
    services::ServiceWatch,
    slot::{Condition, Slot},
    stack::Direction,
};
use baton_cluster::ids::{Epoch, GroupId, Index};
use baton_host::clock;
use baton_resources::{Context, Health, Operation, ResourceError};
use baton_telemetry::{
    mark::Mark,
    notice::{Notice, NoticeKind},
    run::GroupRun,
};

/// The counterpart of [`DesiredState`](super::DesiredState).
#[derive(Debug, Default)]
pub(super) struct ActualState {
    /// The epoch in which the group runs, even while some of its resources are being restarted.
    pub running: Option<Epoch>,
    /// Whether the resources are as the previous agent left them. A start or a stop ends this.
    pub adopted: bool,
    /// Whether only standby instances should run, because the group has stopped or is draining.
    pub at_rest: bool,
    /// Why the last stop failed, until one succeeds.
    pub blocked: Option<String>,
    /// Set once a resource has migrated away or stopped early for a planned move. The target may
    /// have it, so nothing is started here until the core ends the move.
    pub sent: Option<Sent>,
    /// The planned move through which a resource has migrated here. The resource resumes only if
    /// the group arrives through this same move.
    pub arrived: Option<Index>,
    /// Whether a resource failed while the node had no lease, and has not been repaired.
    pub failed_without_lease: bool,
    pub paused_start: Option<PausedStart>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub movement: Index,
    /// The epoch in which the resource ran here.
    pub epoch: Epoch,
}

/// A start that a pause has interrupted.
#[derive(Clone, Copy, Debug)]
pub(super) struct PausedStart {
    /// The generation of the desired state that requested the start.
    pub generation: u64,
    pub epoch: Epoch,
}

pub(super) struct LocalGroup {
    pub id: GroupId,
    pub stack: Stack,
    pub mode: AdminMode,
    pub state: ActualState,
    pub services: ServiceWatch,
    pub shared: Rc<SharedContext>,
    last_run: Option<GroupRun>,
}

impl LocalGroup {
    pub fn new(id: GroupId, stack: Stack, shared: Rc<SharedContext>) -> Self {
        Self {
            id,
            stack,
            mode: AdminMode::default(),
            state: ActualState::default(),
            services: ServiceWatch::default(),
            shared,
            last_run: None,
        }
    }

    pub fn context(&self, epoch: Epoch) -> Context {
        Context::new(self.id.clone(), epoch)
    }

    pub fn holds_lease(&self) -> bool {
        (self.shared.holds_lease)()
    }

    /// Returns the context in which the VIPs are served here. That continues while a migrated
    /// resource is on the target of a planned move.
    pub fn serving_context(&self) -> Option<Context> {
        match (self.state.running, self.state.sent) {
            (Some(epoch), _) | (None, Some(Sent { epoch, .. })) => Some(self.context(epoch)),
            (None, None) => None,
        }
    }

    pub fn is_unmanaged(&self, slot: &Slot) -> bool {
        self.mode.unmanaged.contains(&slot.name)
    }

    /// Returns the slots that may be started and stopped. A resource in the middle of a live
    /// migration is included even if it is unmanaged, because the migration must be completed.
    pub fn managed(&self) -> BTreeSet<usize> {
        let is_moving = self.state.sent.is_some() || self.state.arrived.is_some();
        let migrating = if is_moving { self.stack.migrating() } else { None };
        let managed = |at: &usize| !self.is_unmanaged(&self.stack.slots[*at]) || migrating == Some(*at);
        (0..self.stack.slots.len()).filter(managed).collect()
    }

    /// Probes the selected slots concurrently.
    pub async fn probe(
        &mut self,
        select: impl Fn(usize, &Slot) -> bool,
    ) -> Vec<(usize, Result<Health, ResourceError>)> {
        let slots = self.stack.slots.iter_mut().enumerate().filter(|(at, slot)| select(*at, slot));
        join_all(slots.map(async |(at, slot)| (at, slot.run(Operation::Probe, |r| r.probe()).await))).await
    }

    /// Returns the unmanaged slots that may be running. While there are any, the group does not
    /// count as stopped. Clones are exempt, because they keep running anyway.
    pub async fn running_unmanaged(&mut self) -> BTreeSet<usize> {
        let managed = self.managed();
        let found = self.probe(|at, slot| !managed.contains(&at) && !slot.is_clone()).await;
        found.into_iter().filter(|(_, health)| *health != Ok(Health::Stopped)).map(|(at, _)| at).collect()
    }

    /// Explains why the group cannot stop while these unmanaged slots are running.
    pub fn blocked_by_unmanaged(&self, running: &BTreeSet<usize>) -> Option<String> {
        let group = &self.id;
        let name = &self.stack.slots[*running.first()?].name;
        Some(format!(
            "{name} is unmanaged and may still be running; stop it, or run `baton resource manage {group} {name}`"
        ))
    }

    /// Returns these slots and their dependents, as far as they may be stopped. Whatever a running
    /// unmanaged resource requires is left out.
    pub async fn stoppable_with_dependents(&mut self, slots: &BTreeSet<usize>) -> BTreeSet<usize> {
        let unmanaged = self.running_unmanaged().await;
        let still_required = self.stack.with_requirements(&unmanaged);
        let managed = self.managed();
        let mut stoppable = self.stack.dependents(slots);
        stoppable.retain(|at| managed.contains(at) && !still_required.contains(at));
        stoppable
    }

    /// Stops slots in dependency order, and returns those that failed and may still be running.
    pub async fn stop_slots(&mut self, slots: &BTreeSet<usize>, epoch: Epoch) -> Vec<(usize, ResourceError)> {
        for at in slots {
            let unblocked = self.stack.slots[*at].run_if(Operation::Stop, |r| Some(r.replicated()?.unblock())).await;
            match unblocked {
                Ok(()) => {}
                // A blocked stop is retried every second.
                Err(error) if self.state.blocked.is_some() => {
                    tracing::debug!(%error, "cannot unblock resource; the stop may hang");
                }
                Err(error) => tracing::warn!(%error, "cannot unblock resource; the stop may hang"),
            }
        }
        let context = self.context(epoch);
        let recorder = &self.shared.recorder;
        self.stack.run_in_order(slots, Direction::Down, |slot| slot.stop(&context, recorder)).await
    }

    /// Starts the standby instance of a slot. A polled one is left to the monitor instead, whose
    /// work a takeover can interrupt.
    pub async fn start_unpolled_standby(&mut self, at: usize) {
        if !self.stack.slots[at].standby_mode.is_polled() {
            self.start_standby(at).await;
        }
    }

    pub async fn start_standby(&mut self, at: usize) {
        if let Some(error) = self.stack.slots[at].start_standby().await {
            self.record_failure(at, &error);
        }
    }

    /// Makes every slot due for monitoring.
    pub fn monitor_now(&mut self) {
        self.stack.slots.iter_mut().for_each(|slot| slot.monitor_due = 0);
    }

    /// Schedules the next monitor operations one interval after a start. A start does not check
    /// clones, so they keep an earlier time.
    pub fn postpone_monitors(&mut self) {
        let now = clock::now();
        for slot in &mut self.stack.slots {
            let later = now + slot.interval_ns();
            slot.monitor_due = if slot.is_clone() { later.min(slot.monitor_due) } else { later };
        }
    }

    pub fn mark(&self, mark: Mark) {
        self.shared.recorder.mark(clock::now(), mark);
    }

    pub fn record_failure(&self, at: usize, error: &ResourceError) {
        self.record_problem(at, error.operation(), error.to_string());
    }

    pub fn record_problem(&self, at: usize, operation: Operation, text: String) {
        self.shared.recorder.notice(Notice::failed(&self.id, &self.stack.slots[at].name, operation, text));
    }

    pub fn record_restart(&self, at: usize, reason: &str) {
        let notice = Notice::for_group(NoticeKind::ResourceRestarted, &self.id, reason);
        self.shared.recorder.notice(notice.resource(&self.stack.slots[at].name));
    }

    pub fn report(&self, report: Report) {
        (self.shared.reports)(report);
    }

    /// Reports the state before a start or a stop. A group with only VIPs skips this, because they
    /// come up immediately and nothing should precede them on the failover path.
    pub fn report_progress(&mut self) {
        if self.stack.slots.len() > 1 {
            self.report_run();
        }
    }

    /// Reports the state of the resources if it has changed.
    pub fn report_run(&mut self) {
        let now = clock::now();
        let announcement =
            self.stack.slots.iter_mut().find_map(|slot| slot.resource.announced()?.announcement_problem());
        let before = self.last_run.as_ref().map_or(&[][..], |run| &run.resources);
        let resources = self.stack.slots.iter().enumerate().map(|(at, slot)| {
            let mut state = slot.describe(self.is_unmanaged(slot), now, self.stack.failure_timeout);
            // A reconfiguration can shift the slots.
            let previous = before.get(at).into_iter().chain(before).find(|previous| previous.name == slot.name);
            state.since = previous.filter(|previous| previous.state == state.state).map_or(now, |p| p.since);
            state
        });
        let epoch = if self.state.blocked.is_some() { None } else { self.state.running };
        let run = GroupRun { epoch, blocked: self.state.blocked.clone(), resources: resources.collect(), announcement };
        if self.last_run.as_ref() != Some(&run) {
            self.last_run = Some(run.clone());
            self.report(Report::Run(self.id.clone(), run));
        }
    }

    pub fn set_condition(&mut self, slots: &BTreeSet<usize>, condition: &Condition) {
        slots.iter().for_each(|at| self.stack.slots[*at].condition = condition.clone());
    }
}
