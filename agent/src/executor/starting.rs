//! Starting a group: its resources as the order allows, again in place where that is the policy, until it runs or is given up.

use std::{collections::BTreeSet, time::Duration};

use futures::future::BoxFuture;

use super::{
    Report,
    failures::restart_backoff,
    group::GroupReconciler,
    inbox::CancelOn,
    operations::{Direction, run_in_order, run_with_timeout},
    stack::{Condition, Policy, Slot},
};
use baton_cluster::ids::Epoch;
use baton_host::clock;
use baton_host::rcu;
use baton_netlink::announce::Schedule;
use baton_resources::{Context, Operation, ResourceError};
use baton_telemetry::{
    mark::Mark,
    notice::{Notice, NoticeKind},
    recorder::Recorder,
};

/// Between two looks whether this node holds its lease again.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How a group is brought up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartMode {
    /// Only while not too many other groups are starting: many that load disks and processors at once would all be late.
    Throttled,
    /// At once.
    Immediate,
    /// In maintenance: what runs already is taken on, and all else is left as it is.
    AdoptOnly,
}

/// How bringing a group up ended.
#[derive(Debug, PartialEq, Eq)]
enum StartOutcome {
    /// All runs that shall.
    Up,
    /// A job that waits ended it.
    Interrupted,
    /// It cannot be, and why not.
    GivenUp(String),
}

impl GroupReconciler {
    /// Starts the group and reports what came of it; a stop that arrives meanwhile ends it without a report.
    pub(super) async fn start(&mut self, epoch: Epoch) {
        (self.stop.at_rest, self.stop.lost) = (false, false);
        if self.stack.stops_first {
            rcu::expedite();
        }
        // Whatever runs already, from a drain or of an earlier agent, is taken over by being started again.
        for slot in &mut self.stack.slots {
            slot.condition = Condition::Stopped;
        }
        let start_mode = if std::mem::take(&mut self.adopted) && self.mode.maintenance {
            StartMode::AdoptOnly
        } else if self.stack.stops_first && self.migration.arrived.is_none() {
            StartMode::Throttled
        } else {
            // What has come as it ran stands still until then.
            StartMode::Immediate
        };
        match self.bring_up(epoch, start_mode).await {
            StartOutcome::Interrupted => {}
            StartOutcome::GivenUp(reason) => {
                let mark = Mark::StartFailed { group: self.id.clone(), epoch, reason: reason.clone() };
                self.shared.recorder.mark(clock::now(), mark);
                self.report(Report::StartFailed(self.id.clone(), epoch, reason));
            }
            StartOutcome::Up => {
                self.running = Some(epoch);
                let now = clock::now();
                let mut schedule = Schedule::starting_at(now);
                // The start has announced already.
                schedule.take_due(now);
                self.schedule = Some(schedule);
                self.postpone_monitors();
                self.shared.recorder.mark(now, Mark::Started { group: self.id.clone(), epoch });
                self.report(Report::Started(self.id.clone(), epoch));
            }
        }
    }

    /// A resource of the running group has failed: what stands on it is stopped, and all is started again, or the group is given up.
    pub(super) async fn handle_failure(&mut self, at: usize, reason: String) {
        let Some(epoch) = self.running else { return };
        let policy = self.stack.slots[at].policy;
        self.stack.slots[at].condition = Condition::Failed(reason.clone());
        self.stack.slots[at].last_error = Some(reason.clone());
        if self.mode.unmanaged.contains(&self.stack.slots[at].name) {
            return;
        }
        if policy == Policy::Ignore || self.mode.maintenance {
            self.watch.failures.record(at, clock::now(), self.stack.failure_timeout);
            return;
        }
        if !(self.shared.holds_lease)() {
            // It may fail for that alone: storage that asks the log freezes, and whoever writes to it hangs. Nobody is served here meanwhile,
            // and if the others have a majority, one of them takes the group.
            self.watch.failed_without_lease = true;
            return;
        }
        if let Err(reason) = self.may_restart(at, &reason) {
            return self.give_up(epoch, reason);
        }
        let (failures, threshold) =
            (self.watch.failures.count(at, clock::now(), self.stack.failure_timeout), self.stack.threshold);
        let why = format!("failure {failures} of {threshold} before failover");
        // A restart that fails gives the group up.
        drop(self.restart_with_dependents(at, epoch, &why).await);
    }

    /// Where something has failed while there was no lease, all is looked at as soon as there is one: what that stands on may be the cause.
    pub(super) fn recheck_after_lease_lapse(&mut self) {
        if self.watch.failed_without_lease && (self.shared.holds_lease)() {
            self.watch.failed_without_lease = false;
            self.watch.due.fill(clock::now());
        }
    }

    /// Stops a slot and what requires it, and starts them again, for this reason. `None`: a stop interrupted it.
    pub(super) async fn restart_with_dependents(
        &mut self,
        at: usize,
        epoch: Epoch,
        why: &str,
    ) -> Option<Result<(), String>> {
        let affected = self.affected(&BTreeSet::from([at]), CancelOn::Stop).await?;
        let outcome = match self.stop_for_restart(&affected, epoch).await? {
            Err(reason) => StartOutcome::GivenUp(reason),
            Ok(()) if self.wait_before_restart(at).await => self.bring_up(epoch, StartMode::Immediate).await,
            Ok(()) => StartOutcome::Interrupted,
        };
        match outcome {
            StartOutcome::Interrupted => None,
            StartOutcome::GivenUp(reason) => {
                self.give_up(epoch, reason.clone());
                Some(Err(reason))
            }
            StartOutcome::Up => {
                let notice = Notice::for_group(NoticeKind::ResourceRestarted, &self.id, why);
                self.shared.recorder.notice(notice.resource(&self.stack.slots[at].name));
                self.postpone_monitors();
                Some(Ok(()))
            }
        }
    }

    /// Takes on what was unmanaged when the group was started, and is not any more.
    pub(super) async fn start_managed_again(&mut self) {
        let idle = |slot: &Slot| slot.condition == Condition::Stopped && !self.mode.unmanaged.contains(&slot.name);
        let Some(epoch) = self.running.filter(|_| self.stack.slots.iter().any(idle)) else { return };
        let start_mode = if self.mode.maintenance { StartMode::AdoptOnly } else { StartMode::Immediate };
        if let StartOutcome::GivenUp(reason) = self.bring_up(epoch, start_mode).await {
            self.give_up(epoch, reason);
        }
    }

    /// These slots and what requires them, as far as they may be stopped: what an unmanaged one stands on is only started again. `None`: a
    /// job ended the look.
    pub(super) async fn affected(&mut self, slots: &BTreeSet<usize>, until: CancelOn) -> Option<BTreeSet<usize>> {
        let left_running = self.running_unmanaged(until).await?;
        let spared = self.stack.with_requirements(&left_running);
        Some(&(&self.stack.dependents(slots) & &self.managed()) - &spared)
    }

    fn give_up(&mut self, epoch: Epoch, reason: String) {
        self.running = None;
        self.shared
            .recorder
            .mark(clock::now(), Mark::ResourceFailed { group: self.id.clone(), epoch, reason: reason.clone() });
        self.report(Report::Failed(self.id.clone(), epoch, reason));
    }

    /// Starts what does not run, until all does or the policy says that it is enough. In maintenance what has failed before is not mended.
    async fn bring_up(&mut self, epoch: Epoch, start_mode: StartMode) -> StartOutcome {
        let (in_turn, as_it_is) = (start_mode == StartMode::Throttled, start_mode == StartMode::AdoptOnly);
        if as_it_is && self.mark_stopped_as_failed().await.is_none() {
            return StartOutcome::Interrupted;
        }
        let turns = std::rc::Rc::clone(&self.shared);
        loop {
            let turn =
                if in_turn { self.inbox.run_cancellable(CancelOn::Stop, turns.starts.acquire()).await } else { None };
            if in_turn && turn.is_none() {
                return StartOutcome::Interrupted;
            }
            let maintenance = self.mode.maintenance;
            let down = |slot: &Slot| match slot.condition {
                Condition::Running => false,
                Condition::Failed(_) => !maintenance,
                _ => true,
            };
            let managed = self.managed();
            let mut slots = BTreeSet::new();
            for (at, slot) in self.stack.slots.iter_mut().enumerate().filter(|(at, s)| managed.contains(at) && down(s))
            {
                slot.condition = Condition::Starting;
                slots.insert(at);
            }
            self.report_progress();
            // Only the first attempt finds it as it came.
            let context = Context { migrated: self.migration.arrived.take().is_some(), ..self.context(epoch) };
            let addresses = self.stack.addresses;
            let Self { stack, inbox, shared, .. } = self;
            let begin = |slot| start(slot, context.clone(), &shared.recorder, addresses, as_it_is);
            let work = run_in_order(stack, &slots, Direction::Up, begin);
            let Some(failed) = inbox.run_cancellable(CancelOn::Stop, work).await else {
                return StartOutcome::Interrupted;
            };
            let Some((at, error)) = failed.first() else { return StartOutcome::Up };
            let (at, reason) = (*at, error.to_string());
            if let Err(reason) = self.may_restart(at, &reason) {
                return StartOutcome::GivenUp(reason);
            }
            // What stands on them may run still, since an agent before this one.
            let failed = failed.iter().map(|(at, _)| *at).collect();
            let Some(affected) = self.affected(&failed, CancelOn::Stop).await else { return StartOutcome::Interrupted };
            match self.stop_for_restart(&affected, epoch).await {
                None => return StartOutcome::Interrupted,
                Some(Err(reason)) => return StartOutcome::GivenUp(reason),
                Some(Ok(())) => {}
            }
            // Nobody waits for one that waits itself.
            drop(turn);
            if !self.wait_before_restart(at).await || !self.wait_for_lease().await {
                return StartOutcome::Interrupted;
            }
        }
    }

    /// Whether a resource that has failed once more may be started again in place; else why not.
    fn may_restart(&mut self, at: usize, reason: &str) -> Result<(), String> {
        let slot = &self.stack.slots[at];
        // Without a lease storage gets no leave from the log: that does not count.
        if slot.policy != Policy::SelfManaged && !(self.shared.holds_lease)() {
            return Ok(());
        }
        if matches!(slot.policy, Policy::SelfManaged | Policy::Move) {
            return Err(reason.to_owned());
        }
        let failures = self.watch.failures.record(at, clock::now(), self.stack.failure_timeout);
        if failures < self.stack.threshold {
            return Ok(());
        }
        let within = baton_config::duration::show(self.stack.failure_timeout);
        Err(format!("{} failed {failures} times within {within} (last error: {reason})", slot.name))
    }

    /// Stops some slots. `None`: a job ended it. An error: something of them may still run.
    async fn stop_for_restart(&mut self, slots: &BTreeSet<usize>, epoch: Epoch) -> Option<Result<(), String>> {
        let failed = self.stop_slots(slots, epoch, CancelOn::Stop).await?;
        failed.iter().for_each(|(at, error)| self.record_failure(*at, error));
        let failed = failed.into_iter().next();
        Some(failed.map_or(Ok(()), |(_, error)| Err(format!("cannot stop the resource for a restart: {error}"))))
    }

    /// False: a job ended the wait.
    async fn wait_before_restart(&mut self, at: usize) -> bool {
        let pause = restart_backoff(self.watch.failures.count(at, clock::now(), self.stack.failure_timeout));
        self.inbox.run_cancellable(CancelOn::Stop, tokio::time::sleep(Duration::from_nanos(pause))).await.is_some()
    }

    /// False: a job ended the wait.
    async fn wait_for_lease(&mut self) -> bool {
        let Self { inbox, shared, .. } = self;
        let held = async {
            while !(shared.holds_lease)() {
                tokio::time::sleep(LEASE_POLL_INTERVAL).await;
            }
        };
        inbox.run_cancellable(CancelOn::Stop, held).await.is_some()
    }
}

/// Starts a slot that is marked so, promotes it if it has roles, and stamps it. A start that is dropped leaves it `Starting`: it is
/// stopped by all means. `runs`: it was seen to run, so that a failure is only told of, unless it sees to itself.
fn start<'s>(
    slot: &'s mut Slot,
    context: Context,
    recorder: &'s Recorder,
    addresses: usize,
    runs: bool,
) -> BoxFuture<'s, Result<(), ResourceError>> {
    Box::pin(async move {
        let mut result = run_with_timeout(slot.resource.as_mut(), Operation::Start, |r| r.start(&context)).await;
        let started = clock::now();
        let has_roles = slot.resource.has_roles();
        if has_roles && result.is_ok() {
            result = run_with_timeout(slot.resource.as_mut(), Operation::Promote, |r| r.promote(&context)).await;
        }
        if let Err(error) = result {
            slot.condition = Condition::Failed(error.to_string());
            slot.last_error = Some(error.to_string());
            recorder.notice(Notice::failed(&context.group, &slot.name, error.operation(), error.to_string()));
            // What requires one whose failures are ignored starts all the same.
            let ignored = slot.policy == Policy::Ignore || runs && slot.policy != Policy::SelfManaged;
            return if ignored { Ok(()) } else { Err(error) };
        }
        slot.condition = Condition::Running;
        let Context { group, epoch, .. } = context;
        for milestone in slot.resource.milestones().iter().filter(|m| m.at != 0) {
            let mark = match milestone.phase {
                "address" => Mark::AddressesAdded { group: group.clone(), epoch, count: addresses },
                "announce" => Mark::Announced { group: group.clone(), epoch },
                _ => continue,
            };
            recorder.mark(milestone.at, mark);
        }
        let resource = slot.resource.name().to_owned();
        recorder.mark(started, Mark::ResourceStarted { group: group.clone(), epoch, resource: resource.clone() });
        if has_roles {
            recorder.mark(clock::now(), Mark::ResourcePromoted { group, epoch, resource });
        }
        Ok(())
    })
}
