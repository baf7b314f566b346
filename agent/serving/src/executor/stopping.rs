//! Stops a group, and retries until the stop succeeds. The core waits for the report before another
//! node may start the group.

use std::{collections::BTreeSet, time::Duration};

use tracing::{error, warn};

use super::{
    Report,
    addresses::reset_connections,
    inbox::{CancelOn, Inbox},
    local_group::LocalGroup,
    slot::Condition,
};
use baton_cluster::{
    ids::{Epoch, Nanos},
    time::Instant,
};
use baton_host::clock;
use baton_resources::{Health, Operation};
use baton_telemetry::{
    mark::Mark,
    notice::{Notice, NoticeKind},
};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The next attempt of a stop that has failed so far.
#[derive(Clone, Copy, Debug)]
struct Retry {
    epoch: Epoch,
    due: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Stopper {
    retry: Option<Retry>,
    /// Whether another node owns the group, so that not even an unmanaged resource may keep its
    /// storage.
    lost: bool,
    /// Whether the current stop leaves the sockets of the VIPs open.
    pub keeps_connections: bool,
}

impl Stopper {
    pub fn is_retrying(&self) -> bool {
        self.retry.is_some()
    }

    pub fn next_due(&self) -> Option<Nanos> {
        self.retry.map(|retry| retry.due.as_nanos())
    }

    /// Returns the epoch of a failed stop whose next attempt is due.
    pub fn due_retry(&self) -> Option<Epoch> {
        let retry = self.retry?;
        if Instant::from_nanos(clock::now()) >= retry.due { Some(retry.epoch) } else { None }
    }

    pub fn retry_now(&mut self) {
        if let Some(retry) = &mut self.retry {
            retry.due = Instant::BOOT;
        }
    }

    /// Makes the resources give up their storage, once, because another node owns the group.
    pub async fn release_storage(&mut self, group: &mut LocalGroup) {
        if self.lost {
            return;
        }
        self.lost = true;
        for slot in &mut group.stack.slots {
            if let Err(error) = slot.run_if(Operation::Stop, |r| Some(r.replicated()?.release_storage())).await {
                warn!(group = %group.id, %error, "cannot release storage after losing the group; the stop may hang");
            }
        }
    }

    /// Records that this node owns the group again.
    pub fn forget_loss(&mut self) {
        self.lost = false;
    }

    /// Makes one attempt to stop the group. Only the shutdown cancels it.
    pub async fn stop(&mut self, group: &mut LocalGroup, inbox: &mut Inbox, epoch: Epoch) {
        group.state.running = None;
        group.state.adopted = false;
        match inbox.run_cancellable(CancelOn::Shutdown, self.attempt(group, epoch)).await {
            None => {}
            Some(problems) if problems.is_empty() => self.finish(group, epoch),
            Some(problems) => {
                self.retry = Some(Retry { epoch, due: Instant::from_nanos(clock::now()) + RETRY_DELAY });
                let why = problems.join("; ");
                let is_first_failure = group.state.blocked.is_none();
                group.state.blocked = Some(why.clone());
                if is_first_failure {
                    let text = format!(
                        "{why}. No other node can start the group until it has stopped on this node. Baton retries \
                         every second; run `baton group cleanup {}` to retry now, or power the node off if it cannot \
                         be repaired",
                        group.id
                    );
                    group.shared.recorder.notice(Notice::for_group(NoticeKind::GroupBlocked, &group.id, text));
                }
            }
        }
    }

    /// Stops a group that was removed from the configuration, including its standby instances.
    /// Unmanaged resources and what they require are left to the operator. Returns `None` if the
    /// agent exits first.
    pub async fn retire(&mut self, group: &mut LocalGroup, inbox: &mut Inbox) -> Option<()> {
        let epoch = match self.retry {
            Some(retry) => retry.epoch,
            None => group.state.running.unwrap_or(0),
        };
        let all = (0..group.stack.slots.len()).collect();
        loop {
            self.stop(group, inbox, epoch).await;
            let slots = inbox.run_cancellable(CancelOn::Shutdown, group.stoppable_with_dependents(&all)).await?;
            if slots
                .iter()
                .all(|at| matches!(group.stack.slots[*at].condition, Condition::Stopped | Condition::Replica))
            {
                for at in slots.into_iter().rev() {
                    let stopped =
                        inbox.run_cancellable(CancelOn::Shutdown, group.stack.slots[at].stop_standby()).await?;
                    stopped.unwrap_or_else(|error| group.record_failure(at, &error));
                }
                return Some(());
            }
            group.report_run();
            inbox.run_cancellable(CancelOn::Shutdown, tokio::time::sleep(RETRY_DELAY)).await?;
        }
    }

    /// Stops every resource that may be stopped, and returns why the group is not fully stopped.
    async fn attempt(&self, group: &mut LocalGroup, epoch: Epoch) -> Vec<String> {
        let mut unmanaged = group.running_unmanaged().await;
        // What a running unmanaged resource requires keeps running, unless another node has the group.
        let spared = if self.lost { BTreeSet::new() } else { group.stack.with_requirements(&unmanaged) };
        let slots = &group.managed() - &spared;
        group.state.sent = None;
        group.state.arrived = None;
        group.set_condition(&slots, &Condition::Stopping);
        if let Some(why) = group.blocked_by_unmanaged(&unmanaged) {
            group.set_condition(&spared, &Condition::Stuck(why));
        }
        group.report_progress();
        // Epoch 0 means that the stop ends no ownership, for example after an aborted move.
        let was_owner = epoch != 0;
        let resets = was_owner && !self.is_retrying() && !self.keeps_connections;
        if resets && slots.iter().any(|at| group.stack.slots[*at].carries_addresses) {
            reset_connections(group).await;
        }
        let failed = group.stop_slots(&slots, epoch).await;
        if group.state.blocked.is_none() {
            // Record the failures once, and not again for each retry.
            failed.iter().for_each(|(at, error)| group.record_failure(*at, error));
        }
        if failed.is_empty() && spared.is_empty() {
            // An unmanaged resource may have been started in the meantime, or may have exited
            // together with its storage.
            unmanaged = group.running_unmanaged().await;
        }
        failed.into_iter().map(|(_, error)| error.to_string()).chain(group.blocked_by_unmanaged(&unmanaged)).collect()
    }

    fn finish(&mut self, group: &mut LocalGroup, epoch: Epoch) {
        *self = Self::default();
        group.state.at_rest = true;
        group.services.set_skipped(None);
        // The operator has stopped the unmanaged resources.
        let managed = group.managed();
        let unmanaged = group.stack.slots.iter_mut().enumerate().filter(|(at, _)| !managed.contains(at));
        unmanaged.for_each(|(_, slot)| slot.set_stopped());
        if group.state.blocked.take().is_some() {
            let text = "the group has stopped and can now start on another node";
            group.shared.recorder.notice(Notice::for_group(NoticeKind::GroupUnblocked, &group.id, text));
        }
        // Check the remaining standby instances immediately.
        group.monitor_now();
        group.report_run();
        group.mark(Mark::Stopped { group: group.id.clone(), epoch });
        group.report(Report::Stopped(group.id.clone(), epoch));
    }
}

/// Stops what a previous agent left running. The gates are closed, so it serves no client.
///
/// The Raft log is not known yet, so `unmanaged` is what the previous agent saved.
pub(super) async fn stop_leftovers(group: &mut LocalGroup, unmanaged: &BTreeSet<String>) {
    let mut leftovers = BTreeSet::new();
    for (at, slot) in group.stack.slots.iter_mut().enumerate() {
        let found = slot.run(Operation::Probe, |r| r.probe()).await;
        if found.is_ok_and(|health| health != Health::Stopped) && !slot.is_clone() {
            leftovers.insert(at);
        }
    }
    group.mode.unmanaged.clone_from(unmanaged);
    let slots = group.stoppable_with_dependents(&leftovers).await;
    group.mode.unmanaged.clear();
    for (_, error) in group.stop_slots(&slots, 0).await {
        error!(group = %group.id, %error, "cannot stop a resource left running by the previous agent");
    }
}
