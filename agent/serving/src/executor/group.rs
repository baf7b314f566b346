//! The reconciler of one group. Its loop compares the newest desired state with the actual state,
//! handles jobs and runs the periodic work. The work itself is done by the parts that it owns.

use std::{rc::Rc, time::Duration};

use tracing::warn;

use super::{
    Job, Report, SharedContext, Stack,
    addresses::AddressTracker,
    admin::{self, AdminFlags},
    desired::{DesiredState, Stage},
    inbox::{CancelOn, Inbox, Message},
    local_group::LocalGroup,
    monitoring::Monitor,
    planned_move::{self, OutgoingMove},
    preparation, receiving, reconfiguration, services, starting,
    stopping::{self, Stopper},
    storage::{self, ReplicaTracker},
    verification,
};
use baton_cluster::ids::{Epoch, GroupId};
use baton_host::{clock, timer};
use baton_netlink::watch::Event;
use baton_telemetry::mark::Mark;

const MAX_SLEEP: Duration = Duration::from_secs(1);

pub(super) struct GroupReconciler {
    group: LocalGroup,
    inbox: Inbox,
    addresses: AddressTracker,
    flags: AdminFlags,
    monitor: Monitor,
    outgoing: OutgoingMove,
    replicas: ReplicaTracker,
    stopper: Stopper,
}

impl GroupReconciler {
    pub fn new(id: GroupId, stack: Stack, inbox: Inbox, shared: Rc<SharedContext>) -> Self {
        Self {
            flags: AdminFlags::load(&stack),
            group: LocalGroup::new(id, stack, shared),
            inbox,
            addresses: AddressTracker::default(),
            monitor: Monitor::default(),
            outgoing: OutgoingMove::default(),
            replicas: ReplicaTracker::default(),
            stopper: Stopper::default(),
        }
    }

    /// Runs until the agent exits or the group is removed. Unless the group is `adopted`, whatever
    /// a previous agent left running is stopped first.
    pub async fn run(mut self, adopted: bool) {
        self.group.state.adopted = adopted;
        if !adopted {
            self.monitor.await_first_poll(&self.group);
            stopping::stop_leftovers(&mut self.group, self.flags.saved_unmanaged()).await;
        }
        for at in 0..self.group.stack.slots.len() {
            self.group.start_unpolled_standby(at).await;
        }
        loop {
            let timeout = timer::sleep(self.next_timeout());
            let message = tokio::select! {
                biased;
                message = self.inbox.next() => message,
                () = timeout => None,
            };
            self.reconcile().await;
            let Self { group, inbox, addresses, monitor, stopper, .. } = &mut self;
            match message {
                Some(Message::Job { job: Job::Shutdown, .. }) => return,
                Some(Message::Job { generation, job }) => self.handle_job(generation, job).await,
                Some(Message::Reconfigure { stack: Some(stack), done }) => {
                    let have_stopped = reconfiguration::stop_removed_services(group, &stack).await;
                    if have_stopped {
                        reconfiguration::apply(group, inbox, addresses, *stack).await;
                        monitor.check_readiness_now();
                        done.send(()).ok();
                    }
                }
                Some(Message::Reconfigure { stack: None, done }) => {
                    if stopper.retire(group, inbox).await.is_some() {
                        done.send(()).ok();
                    }
                    return;
                }
                None => {}
            }
            self.run_due_work().await;
        }
    }

    /// Returns the time until periodic work is due.
    fn next_timeout(&self) -> Duration {
        let others = [
            self.addresses.next_due(),
            self.stopper.next_due(),
            self.outgoing.next_due(),
            self.group.services.next_due(),
        ];
        let due = others.into_iter().flatten().fold(self.monitor.next_due(&self.group), Ord::min);
        Duration::from_nanos(due.saturating_sub(clock::now())).min(MAX_SLEEP)
    }

    /// Applies the newest desired state. Every step depends only on that state and on the actual
    /// state, never on the desired states in between.
    async fn reconcile(&mut self) {
        let desired = self.inbox.take_desired();
        // The settings come first, because they decide how resources are started.
        if let Some(mode) = &desired.mode {
            self.flags.apply(&mut self.group, mode).await;
        }
        self.replicas.set_outdated(&desired.outdated);
        self.addresses.is_yielding = self.group.stack.assigns_first && desired.leaving.is_some();
        if let Some(withheld) = &desired.withheld {
            self.addresses.withhold(&mut self.group, withheld).await;
        }
        self.reconcile_stage(&desired).await;
        // An outgoing move comes after a start, so that there is something to migrate.
        if !self.inbox.has_changed() {
            self.outgoing.reconcile(&mut self.group, &mut self.inbox, &mut self.addresses, &desired).await;
        }
    }

    /// Performs the last requested stop if it is outstanding, and then the newest stage. No later
    /// stage begins until that stop has succeeded.
    async fn reconcile_stage(&mut self, desired: &DesiredState) {
        let stop = if desired.stops_after(self.inbox.generation()) { desired.stop } else { None };
        if desired.owned_elsewhere && (stop.is_some() || self.stopper.is_retrying()) {
            self.stopper.release_storage(&mut self.group).await;
        }
        if let Some((generation, epoch)) = stop {
            self.inbox.begin(generation);
            self.stopper.keeps_connections = desired.keeps_connections;
            self.stop(epoch).await;
        }
        if desired.generation == self.inbox.generation() || self.stopper.is_retrying() {
            return;
        }
        let Self { group, inbox, .. } = self;
        inbox.begin(desired.generation);
        match &desired.stage {
            Stage::Untouched | Stage::Stopped => {}
            Stage::Receiving(movement) => match receiving::receive(group, inbox, *movement, desired).await {
                None => {}
                Some(Ok(())) => group.report(Report::Received(group.id.clone(), *movement)),
                Some(Err(failure)) => {
                    self.monitor.assume_unready(failure.to_string());
                    group.report(Report::ReceiveFailed(group.id.clone(), *movement, failure));
                }
            },
            Stage::Fenced(target) => storage::fence(group, inbox, target).await,
            Stage::Draining(epoch) => {
                self.addresses.stop_announcing();
                self.outgoing.cancel_handover();
                planned_move::drain_addresses(group, *epoch).await;
                group.mark(Mark::Draining { group: group.id.clone(), epoch: *epoch });
                // The clients of an overloaded service might not get in again.
                if !desired.is_overloaded {
                    planned_move::drain_services(group, inbox, *epoch).await;
                }
            }
            Stage::Resumed(epoch) => planned_move::drain_addresses(group, *epoch).await,
            Stage::Running { epoch, by_move } => {
                self.stopper.forget_loss();
                if group.state.arrived != *by_move {
                    // A migrated resource resumes only if its own move has brought the group here.
                    group.state.arrived = None;
                }
                if starting::start(group, inbox, *epoch).await {
                    self.addresses.schedule_repeats();
                }
            }
        }
    }

    async fn stop(&mut self, epoch: Epoch) {
        self.addresses.stop_announcing();
        self.outgoing.cancel_handover();
        self.stopper.stop(&mut self.group, &mut self.inbox, epoch).await;
    }

    async fn handle_job(&mut self, generation: u64, job: Job) {
        let Self { group, inbox, .. } = self;
        // A job that was sent before the current stage concerns resources that have since changed.
        let is_stale = generation < inbox.generation();
        match job {
            Job::SendFlows { slot, epoch, to, .. } => planned_move::send_flows(group, slot, epoch, to),
            Job::Announce(_) if group.state.running.is_some() => self.addresses.announce_now(),
            Job::Died(_, resource, status) if !is_stale => {
                starting::handle_death(group, inbox, &resource, status).await
            }
            Job::Released(_, epoch, resource, status) => starting::handle_release(group, epoch, &resource, &status),
            Job::Rehearse(_, reply) if !reply.is_closed() => {
                if let Some(rehearsal) = inbox.run_cancellable(CancelOn::NewStage, preparation::rehearse(group)).await {
                    // The caller may have stopped waiting.
                    reply.try_send(rehearsal).ok();
                }
            }
            Job::Operate { resource, action, ticket, .. } => {
                let answer = if is_stale { None } else { admin::operate(group, inbox, &resource, action).await };
                services::update(group);
                group.report_run();
                group.report(Report::Answer(ticket, answer.unwrap_or_else(|| Err(super::INTERRUPTED.to_owned()))));
            }
            Job::Cleanup(_, resource) => {
                admin::forget_failures(group, resource.as_deref());
                self.outgoing.reset_backoff();
                self.stopper.retry_now();
            }
            Job::Network(event) => {
                let overflowed = inbox.events().take_one();
                self.addresses.handle_event(group, &event).await;
                if overflowed {
                    warn!(group = %group.id, "network event queue overflowed; rechecking all resources");
                    self.addresses.handle_event(group, &Event::Resynced).await;
                }
            }
            Job::Verify(_, evidence, reply) if !reply.is_closed() => {
                if let Some(results) =
                    inbox.run_cancellable(CancelOn::NewStage, verification::verify(group, evidence)).await
                {
                    // The caller asks again if it has stopped waiting.
                    reply.try_send(results).ok();
                }
            }
            Job::Uncontested(_, epoch) => group
                .stack
                .slots
                .iter_mut()
                .filter_map(|slot| slot.resource.announced())
                .for_each(|vips| vips.set_uncontested(epoch)),
            Job::PauseStarts(_, until) => inbox.paused_until = until,
            Job::MonitorNow(_) => group.monitor_now(),
            Job::CheckReadiness => self.monitor.check_readiness_now(),
            Job::Announce(_) | Job::Died(..) | Job::Rehearse(..) | Job::Verify(..) | Job::Shutdown => {}
        }
    }

    async fn run_due_work(&mut self) {
        if starting::resume(&mut self.group, &mut self.inbox).await {
            self.addresses.schedule_repeats();
        }
        starting::start_missing(&mut self.group, &mut self.inbox).await;
        if let Some(epoch) = self.stopper.due_retry() {
            self.stop(epoch).await;
            if !self.stopper.is_retrying() {
                // A later stage may have been waiting for this stop.
                self.inbox.mark_changed();
            }
        }
        let Self { group, inbox, .. } = self;
        self.outgoing.resend_handover(group);
        // After an interrupted job, the group may already have another owner.
        if !inbox.has_changed() {
            self.addresses.repeat_announcement(group);
        }
        // The monitor operations can take long, and change what is known.
        services::update(group);
        self.monitor.run_due(group, inbox).await;
        services::update(group);
        self.replicas.check(group, inbox).await;
        group.report_run();
    }
}
