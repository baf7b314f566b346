//! The task of one group: it follows what is wanted of the group and what happens to it, and looks after what runs in between.

use std::{collections::BTreeSet, net::IpAddr, rc::Rc, sync::Arc, time::Duration};

use tokio::sync::{Semaphore, mpsc::UnboundedSender};
use tracing::{error, info, warn};

use super::{
    AddressSource, FlowSource, LeaseCheck, Report,
    desired::AdminMode,
    inbox::{CancelOn, Inbox, QueuedJob},
    jobs::Job,
    live_migration::Migration,
    monitoring::MonitorState,
    operations::{Direction, run_in_order, run_on_each, run_with_timeout, stop, unblock},
    recurring::{Recurring, log_attempt},
    stack::{Condition, Policy, Stack},
    storage::Replicas,
};
use crate::{inputs::Input, peer_message::HandoverInbox};
use baton_cluster::ids::{Epoch, GroupId, MILLISECOND, Nanos};
use baton_host::clock;
use baton_netlink::{announce::Schedule, watch::Event};
use baton_resources::{Context, Health, Operation, ResourceError};
use baton_telemetry::{
    mark::Mark,
    notice::{Notice, NoticeKind},
    recorder::Recorder,
    run::GroupRun,
};

/// After how long a stop that failed is tried again.
const STOP_RETRY_DELAY: Nanos = 1_000 * MILLISECOND;
/// The longest that the task sleeps.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// What the tasks of all groups share.
pub(super) struct SharedContext {
    pub reports: UnboundedSender<Input>,
    pub recorder: Recorder,
    pub handovers: Arc<HandoverInbox>,
    pub flows: FlowSource,
    pub holds_lease: LeaseCheck,
    pub addresses: AddressSource,
    /// How many groups that must not run twice may be starting at once.
    pub starts: Semaphore,
    /// How many may list the sockets at once, each on a thread of its own.
    pub resets: Semaphore,
    /// How many may send at once what runs of them.
    pub migrations: Semaphore,
}

/// The task's state.
pub(super) struct GroupReconciler {
    pub id: GroupId,
    pub stack: Stack,
    pub inbox: Inbox,
    pub shared: Rc<SharedContext>,
    /// The epoch in which it runs, whatever is restarted of it.
    pub running: Option<Epoch>,
    /// It is as an earlier agent has left it, until it is started or stopped.
    pub adopted: bool,
    /// What operators have switched.
    pub mode: AdminMode,
    pub schedule: Option<Schedule>,
    /// When the addresses were last announced.
    pub announced_at: Nanos,
    /// What is known of its replicas on other nodes.
    pub replicas: Replicas,
    pub stop: StopState,
    pub watch: MonitorState,
    pub migration: Migration,
    pub reported: LastReported,
}

/// How far a stop of the group has come.
#[derive(Debug, Default)]
pub(super) struct StopState {
    /// Nothing of it is to run here, but for replicas: it was stopped since it last ran, or drains.
    pub at_rest: bool,
    /// The epoch of a stop that has failed so far, and when it is tried again: the core waits for its report.
    pub retry: Option<(Epoch, Nanos)>,
    /// What could not be stopped.
    pub blocked: Option<String>,
    /// Another node has it: until it is stopped, nothing here may keep its storage.
    pub lost: bool,
}

/// What others have heard last of this task, and its resources.
#[derive(Debug, Default)]
pub(super) struct LastReported {
    /// How the resources run.
    pub run: Option<GroupRun>,
    /// Why it could not be taken over here.
    pub unready: Option<String>,
    /// What is unmanaged, as the next agent will find it.
    pub unmanaged: BTreeSet<String>,
    /// Whether the resources know what operators have switched.
    pub mode_applied: bool,
    /// The VIPs that the addresses leave out, once that was said.
    pub withheld: Option<BTreeSet<IpAddr>>,
    /// The failures that have been logged.
    pub failures: Recurring,
}

impl GroupReconciler {
    pub fn new(id: GroupId, stack: Stack, inbox: Inbox, shared: Rc<SharedContext>) -> Self {
        let watch = MonitorState::new(stack.slots.len());
        Self {
            id,
            stack,
            inbox,
            shared,
            running: None,
            adopted: false,
            mode: AdminMode::default(),
            schedule: None,
            announced_at: 0,
            replicas: Replicas::default(),
            stop: StopState::default(),
            watch,
            migration: Migration::default(),
            reported: LastReported::default(),
        }
    }

    /// Works until the agent ends. What an earlier agent left is stopped first, unless it is adopted as it is.
    pub async fn run(mut self, adopted: bool) {
        self.adopted = adopted;
        self.reported.unmanaged = self.load_unmanaged();
        if !adopted {
            self.stop_leftovers().await;
        }
        self.start_standbys().await;
        loop {
            let sent = tokio::time::timeout(self.next_timeout(), self.inbox.next()).await.ok().flatten();
            self.reconcile().await;
            match sent {
                Some(QueuedJob { job: Job::Shutdown, .. }) => return,
                Some(sent) => self.handle_job(sent).await,
                None => {}
            }
            self.start_managed_again().await;
            self.retry_stop().await;
            self.resend_handover();
            self.repeat_announcement().await;
            self.recheck_after_lease_lapse();
            self.monitor_due().await;
            self.maintain_standbys().await;
            self.check_readiness().await;
            self.check_replicas().await;
            self.report_run();
        }
    }

    /// Until something is due.
    fn next_timeout(&self) -> Duration {
        let now = clock::now();
        let waits = |slot: &super::stack::Slot| self.is_monitored(slot) || self.is_kept_on_standby(slot);
        let looks = self.stack.slots.iter().zip(&self.watch.due).filter(|(slot, _)| waits(slot)).map(|(_, due)| *due);
        let announcement = self.schedule.as_ref().and_then(Schedule::due);
        let again = self
            .stop
            .retry
            .map(|(_, at)| at)
            .into_iter()
            .chain(self.migration.handover.as_ref().map(|handover| handover.due));
        let due = looks.chain(announcement).chain(again).chain([self.watch.readiness_due]).min();
        Duration::from_nanos(due.unwrap_or(now).saturating_sub(now)).min(MAX_SLEEP)
    }

    async fn handle_job(&mut self, QueuedJob { generation: orders, job }: QueuedJob) {
        match job {
            Job::SendFlows { slot, epoch, to, .. } => self.send_flows(slot, epoch, to),
            Job::Announce(_) if self.running.is_some() => self.schedule = Some(Schedule::starting_at(clock::now())),
            // It is about what ran before the last order.
            Job::Died(..) if orders < self.inbox.taken => {}
            Job::Operate { resource, action, ticket, .. } => {
                let answer = if orders < self.inbox.taken { None } else { self.operate(&resource, action).await };
                let interrupted =
                    || Err("the group was moved or stopped in the meantime; run the command again".to_owned());
                self.report_run();
                self.report(Report::Answer(ticket, answer.unwrap_or_else(interrupted)));
            }
            Job::Died(_, resource, status) => self.handle_death(&resource, &status).await,
            Job::Cleanup(_, resource) => self.clean_up(resource.as_deref()),
            Job::Network(event) => {
                let missed = self.inbox.events.taken();
                self.handle_network_event(&event).await;
                if missed {
                    warn!(group = %self.id, "network event queue overflowed; rechecking all resources");
                    self.handle_network_event(&Event::Resynced).await;
                }
            }
            Job::MonitorNow(_) => self.watch.due.fill(clock::now()),
            Job::CheckReadiness => self.watch.readiness_due = clock::now(),
            Job::Announce(_) | Job::Shutdown => {}
        }
    }

    /// Stops what an agent before this one may have left: the gates are closed, so nobody is served by it.
    async fn stop_leftovers(&mut self) {
        let context = self.context(0);
        let mut left = BTreeSet::new();
        for (at, slot) in self.stack.slots.iter_mut().enumerate() {
            let found = run_with_timeout(slot.resource.as_mut(), Operation::Probe, |r| r.probe()).await;
            if found.is_ok_and(|health| health != Health::Stopped) && !slot.is_clone() {
                left.insert(at);
            }
        }
        // What stands on something that is to be stopped is stopped before it. Until the log says what is unmanaged, the word of the agent
        // before counts.
        self.mode.unmanaged.clone_from(&self.reported.unmanaged);
        let left = self.affected(&left, CancelOn::Never).await.unwrap_or_default();
        self.mode.unmanaged.clear();
        unblock(&mut self.stack, &left, false).await;
        let recorder = &self.shared.recorder;
        let begin = |slot| stop(slot, context.clone(), recorder);
        for (_, error) in run_in_order(&mut self.stack, &left, Direction::Down, begin).await {
            error!(group = %self.id, %error, "cannot stop a resource left running by the previous agent");
        }
    }

    /// Brings up what runs on a standby too. Replicas that are looked after now and then are brought up by the first of those looks,
    /// which a takeover can cut short.
    async fn start_standbys(&mut self) {
        for at in 0..self.stack.slots.len() {
            if self.stack.slots[at].resource.standby_interval().is_some() {
                continue;
            }
            let attended = run_with_timeout(self.stack.slots[at].resource.as_mut(), Operation::StartStandby, |r| {
                r.start_standby()
            })
            .await;
            self.record_standby_result(at, attended);
        }
    }

    pub(super) async fn stop(&mut self, epoch: Epoch) {
        (self.running, self.adopted) = (None, false);
        self.schedule = None;
        let Some(mut left_running) = self.running_unmanaged(CancelOn::Shutdown).await else { return };
        let spared = if self.stop.lost { BTreeSet::new() } else { self.stack.with_requirements(&left_running) };
        let slots = &self.managed() - &spared;
        (self.migration.sent, self.migration.arrived, self.migration.handover) = (None, None, None);
        for at in &slots {
            self.stack.slots[*at].condition = Condition::Stopping;
        }
        if let Some(why) = self.blocked_by_unmanaged(&left_running) {
            spared.iter().for_each(|at| self.stack.slots[*at].condition = Condition::Stuck(why.clone()));
        }
        self.report_progress();
        if epoch != 0 && self.stop.retry.is_none() && slots.contains(&self.stack.slots.len().saturating_sub(1)) {
            self.reset_connections().await;
        }
        let Some(failed) = self.stop_slots(&slots, epoch, CancelOn::Shutdown).await else { return };
        if self.stop.blocked.is_none() {
            // Told once, and not again at each attempt.
            failed.iter().for_each(|(at, error)| self.record_failure(*at, error));
        }
        let mut failures: Vec<String> = failed.into_iter().map(|(_, error)| error.to_string()).collect();
        if failures.is_empty() && spared.is_empty() {
            // One may have been started meanwhile, or have ended with its storage.
            let Some(now) = self.running_unmanaged(CancelOn::Shutdown).await else { return };
            left_running = now;
        }
        failures.extend(self.blocked_by_unmanaged(&left_running));
        if failures.is_empty() {
            (self.stop.retry, self.stop.at_rest, self.stop.lost) = (None, true, false);
            // What operators have stopped themselves.
            let managed = self.managed();
            for (_, slot) in self.stack.slots.iter_mut().enumerate().filter(|(at, _)| !managed.contains(at)) {
                slot.condition = Condition::stopped(slot.resource.as_ref());
            }
            if self.stop.blocked.take().is_some() {
                let text = "the group has stopped and can now start on another node";
                self.shared.recorder.notice(Notice::for_group(NoticeKind::GroupUnblocked, &self.id, text));
            }
            // What stays as a replica is looked after at once.
            self.watch.due.fill(clock::now());
            self.report_run();
            self.shared.recorder.mark(clock::now(), Mark::Stopped { group: self.id.clone(), epoch });
            return self.report(Report::Stopped(self.id.clone(), epoch));
        }
        self.stop.retry = Some((epoch, clock::now() + STOP_RETRY_DELAY));
        let why = failures.join("; ");
        if self.stop.blocked.is_none() {
            let text = format!(
                "{why}. No other node can start the group until it has stopped on this node. Baton \
                         retries every second; run `baton group cleanup {}` to retry now, or power the node off \
                         if it cannot be repaired",
                self.id
            );
            self.shared.recorder.notice(Notice::for_group(NoticeKind::GroupBlocked, &self.id, text));
        }
        self.stop.blocked = Some(why);
    }

    /// A resource could not do what was asked of it.
    pub(super) fn record_failure(&self, at: usize, error: &ResourceError) {
        let notice = Notice::failed(&self.id, &self.stack.slots[at].name, error.operation(), error.to_string());
        self.shared.recorder.notice(notice);
    }

    /// Stops some slots. Returns what failed: something of it may still run. `None`: a job ended it.
    pub(super) async fn stop_slots(
        &mut self,
        slots: &BTreeSet<usize>,
        epoch: Epoch,
        until: CancelOn,
    ) -> Option<Vec<(usize, ResourceError)>> {
        let context = self.context(epoch);
        let is_retry = self.stop.blocked.is_some();
        let Self { stack, inbox, shared, .. } = self;
        inbox.run_cancellable(until, unblock(stack, slots, is_retry)).await?;
        let work = run_in_order(stack, slots, Direction::Down, |slot| stop(slot, context.clone(), &shared.recorder));
        inbox.run_cancellable(until, work).await
    }

    /// Tries again what could not be stopped.
    async fn retry_stop(&mut self) {
        if let Some((epoch, at)) = self.stop.retry
            && clock::now() >= at
        {
            self.stop(epoch).await;
            // What was ordered since waits for this.
            self.inbox.changed |= self.stop.retry.is_none();
        }
    }

    async fn handle_network_event(&mut self, event: &Event) {
        let errors = run_on_each(self.stack.slots.iter_mut(), Operation::Monitor, |r| r.on_network(event)).await;
        log_attempt(
            &mut self.reported.failures.network_changes,
            &errors,
            |error| warn!(group = %self.id, %error, "cannot apply network change"),
            |failures| info!(group = %self.id, failures, "network changes are applied again"),
        );
    }

    /// A resource's own news of its death, which the driver has recorded. Those that see to themselves need nothing more.
    async fn handle_death(&mut self, resource: &str, status: &str) {
        let named = |slot: &super::stack::Slot| slot.name == resource || slot.resource.name() == resource;
        let Some(at) = self.stack.slots.iter().position(named) else { return };
        let slot = &self.stack.slots[at];
        if self.running.is_some() && slot.policy != Policy::SelfManaged && slot.condition == Condition::Running {
            self.handle_failure(at, status.to_owned()).await;
        }
    }

    pub(super) fn context(&self, epoch: Epoch) -> Context {
        Context::new(self.id.clone(), epoch)
    }

    pub(super) fn report(&self, report: Report) {
        // The driver ends first only at a stop.
        drop(self.shared.reports.send(Input::Executor(report)));
    }
}
