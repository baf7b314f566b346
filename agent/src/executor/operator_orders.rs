//! What operators ask of a group and its resources: hands off, a restart, a fresh start for what failed. And what they are told.

use std::{collections::BTreeSet, fs};

use futures::future::join_all;
use tracing::warn;

use super::{
    Action, Report,
    desired::AdminMode,
    group::GroupReconciler,
    inbox::CancelOn,
    operations::run_with_timeout,
    stack::{Condition, Policy, Slot},
};
use baton_host::clock;
use baton_resources::{Health, Operation, ReloadStep, common};
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    run::{GroupRun, ResourceState, RunState},
};

/// The kind that only asks: to start it changes nothing, and before that it does not count as running anywhere.
const ASKS: &str = "check";

impl GroupReconciler {
    /// The slots that may be touched. What is on its way to another node, or has come, must be seen to at its end in any case.
    pub(super) fn managed(&self) -> BTreeSet<usize> {
        let travels =
            self.stack.migrating().filter(|_| self.migration.sent.is_some() || self.migration.arrived.is_some());
        let managed = |(at, slot): &(usize, &Slot)| !self.mode.unmanaged.contains(&slot.name) || travels == Some(*at);
        self.stack.slots.iter().enumerate().filter(managed).map(|(at, _)| at).collect()
    }

    /// Operators have switched something.
    pub(super) fn apply_mode(&mut self, mode: AdminMode) {
        let before = std::mem::replace(&mut self.mode, mode);
        self.reported.mode_applied = true;
        for slot in &mut self.stack.slots {
            slot.resource.set_unmanaged(self.mode.maintenance || self.mode.unmanaged.contains(&slot.name));
        }
        if before.maintenance && !self.mode.maintenance {
            // What has failed meanwhile is mended now.
            let now = clock::now();
            let failed = |slot: &Slot| matches!(slot.condition, Condition::Failed(_));
            let looks = self.stack.slots.iter().zip(&mut self.watch.due).filter(|(slot, _)| failed(slot));
            looks.for_each(|(_, due)| *due = now);
        }
    }

    /// What was unmanaged when the agent before this one was told last. After a loss of power nothing runs, and nothing is known.
    pub(super) fn load_unmanaged(&self) -> BTreeSet<String> {
        let names = self.stack.unmanaged.as_ref().and_then(|file| fs::read(file).ok());
        names.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    /// Tells the next agent what is unmanaged: what it finds running it stops before the log has said so.
    pub(super) async fn save_unmanaged(&mut self) {
        let Some(file) = self.stack.unmanaged.clone().filter(|_| self.reported.unmanaged != self.mode.unmanaged) else {
            return;
        };
        self.reported.unmanaged.clone_from(&self.mode.unmanaged);
        let names = self.reported.unmanaged.clone();
        let left = tokio::task::spawn_blocking(move || common::save_state(&file, &names)).await;
        if let Err(error) = left.unwrap_or_else(|error| Err(error.into())) {
            warn!(
                group = %self.id,
                %error,
                "cannot record unmanaged resources in `run_dir`; they will be stopped if the agent restarts after a \
                 crash"
            );
        }
    }

    /// In maintenance what does not run stays so, whoever has stopped it: it may be a guest whose disk is being worked on, or that somebody
    /// has migrated. `None`: a job ended the look.
    pub(super) async fn mark_stopped_as_failed(&mut self) -> Option<()> {
        let managed = self.managed();
        let Self { stack, inbox, .. } = self;
        let unknown = |(at, slot): &(usize, &mut Slot)| {
            let touched = slot.policy != Policy::SelfManaged && slot.kind != ASKS;
            touched && slot.condition == Condition::Stopped && managed.contains(at)
        };
        let looks = stack.slots.iter_mut().enumerate().filter(unknown).map(|(at, slot)| async move {
            (at, run_with_timeout(slot.resource.as_mut(), Operation::Probe, |r| r.probe()).await)
        });
        for (at, found) in inbox.run_cancellable(CancelOn::Stop, join_all(looks)).await? {
            let slot = &mut self.stack.slots[at];
            let what = match found {
                Ok(Health::Running) => continue,
                Ok(Health::Stopped) => format!("{} is not running", slot.name),
                Ok(Health::Failed(what)) => what,
                Err(error) => error.to_string(),
            };
            let text = format!("{what}; no action is taken until maintenance ends");
            slot.condition = Condition::Failed(text.clone());
            slot.last_error = Some(text.clone());
            self.shared.recorder.notice(Notice::failed(&self.id, &slot.name, Operation::Probe, text));
        }
        Some(())
    }

    /// Restarts or reloads the resources of a name, of which only HAProxy can have several. `None`: a newer order interrupted it.
    pub(super) async fn operate(&mut self, name: &str, action: Action) -> Option<Result<String, String>> {
        let named: Vec<usize> = (0..self.stack.slots.len()).filter(|at| self.stack.slots[*at].name == name).collect();
        if named.is_empty() {
            return Some(Err(format!("the group has no resource named {name} in that node's configuration")));
        }
        for at in named {
            let outcome = match action {
                Action::Restart => self.restart(at).await?,
                Action::Reload(step) => self.reload(at, step).await?,
            };
            if let Err(why) = outcome {
                return Some(Err(why));
            }
        }
        Some(Ok(match action {
            Action::Restart => format!("restarted {name}"),
            Action::Reload(ReloadStep::Validate) => format!("{name} can be reloaded"),
            Action::Reload(ReloadStep::Apply) => format!("reloaded {name}"),
        }))
    }

    async fn reload(&mut self, at: usize, step: ReloadStep) -> Option<Result<(), String>> {
        let Self { stack, inbox, running, .. } = self;
        let slot = &mut stack.slots[at];
        if running.is_none() && !slot.resource.runs_everywhere() && !slot.resource.replicates() {
            return None;
        }
        let work = run_with_timeout(slot.resource.as_mut(), Operation::Reload, |r| r.reload(step));
        // A takeover does not wait for a reload.
        Some(inbox.run_cancellable(CancelOn::NewStage, work).await?.map_err(|error| error.to_string()))
    }

    async fn restart(&mut self, at: usize) -> Option<Result<(), String>> {
        const WHY: &str = "requested by an operator";
        let (epoch, name) = (self.running?, self.stack.slots[at].name.clone());
        let resource = &mut self.stack.slots[at].resource;
        let limit = resource.timeouts().of(Operation::Restart);
        if let Some(work) = resource.restart_in_place() {
            let restarted =
                self.inbox.run_cancellable(CancelOn::Stop, work.within(limit, &name, Operation::Restart)).await?;
            if restarted.is_ok() {
                self.shared
                    .recorder
                    .notice(Notice::for_group(NoticeKind::ResourceRestarted, &self.id, WHY).resource(&name));
            }
            return Some(restarted.map_err(|error| error.to_string()));
        }
        let running_unmanaged = self.running_unmanaged(CancelOn::Stop).await?;
        let on_it = &self.stack.dependents(&BTreeSet::from([at])) & &running_unmanaged;
        if let Some(why) = self.blocked_by_unmanaged(&on_it) {
            return Some(Err(format!("{name} was not restarted, because another resource requires it: {why}")));
        }
        self.stack.slots[at].resource.restart_at_next_start();
        let restarted = self.restart_with_dependents(at, epoch, WHY).await?;
        // The group continues without a resource whose failures are ignored.
        Some(restarted.and_then(|()| match &self.stack.slots[at].condition {
            Condition::Failed(why) => Err(why.clone()),
            _ => Ok(()),
        }))
    }

    /// Forgets what failed, and tries again at once what could not be stopped.
    pub(super) fn clean_up(&mut self, resource: Option<&str>) {
        let concerned = |slot: &Slot| resource.is_none_or(|name| slot.name == name);
        for (at, slot) in self.stack.slots.iter_mut().enumerate().filter(|(_, slot)| concerned(slot)) {
            self.watch.failures.forget(at);
            slot.last_error = None;
        }
        self.migration.backoff = None;
        if let Some((_, at)) = &mut self.stop.retry {
            *at = clock::now();
        }
    }

    /// The slots that are unmanaged and may run: nobody can say that the group is stopped, and what they require is not taken from under
    /// them. `None`: a job ended the look.
    pub(super) async fn running_unmanaged(&mut self, until: CancelOn) -> Option<BTreeSet<usize>> {
        let managed = self.managed();
        let Self { stack, inbox, .. } = self;
        let unmanaged = stack.slots.iter_mut().enumerate().filter(|(at, _)| !managed.contains(at));
        // Its group counts as stopped while it runs.
        let unmanaged = unmanaged.filter(|(_, slot)| !slot.is_clone());
        let looks = unmanaged.map(|(at, slot)| async move {
            (at, run_with_timeout(slot.resource.as_mut(), Operation::Probe, |r| r.probe()).await)
        });
        let found = inbox.run_cancellable(until, join_all(looks)).await?;
        Some(found.into_iter().filter(|(_, found)| *found != Ok(Health::Stopped)).map(|(at, _)| at).collect())
    }

    /// Why a group is not stopped while one of these runs.
    pub(super) fn blocked_by_unmanaged(&self, running_unmanaged: &BTreeSet<usize>) -> Option<String> {
        let (group, name) = (&self.id, &self.stack.slots[*running_unmanaged.first()?].name);
        Some(format!(
            "{name} is unmanaged and may still be running; stop it, or run `baton resource manage {group} \
                 {name}`"
        ))
    }

    /// As [`Self::report_run`], while something begins. Addresses alone are there at once: nothing is told ahead of them on the way
    /// of a takeover.
    pub(super) fn report_progress(&mut self) {
        if self.stack.slots.len() > 1 {
            self.report_run();
        }
    }

    /// Reports how the resources run, whenever that changes.
    pub(super) fn report_run(&mut self) {
        let now = clock::now();
        let resources = self.stack.slots.iter().enumerate().map(|(at, slot)| {
            let state = match &slot.condition {
                _ if self.mode.unmanaged.contains(&slot.name) => RunState::Unmanaged,
                Condition::Stopped => RunState::Stopped,
                Condition::Starting => RunState::Starting,
                Condition::Running => RunState::Running,
                Condition::Replica => RunState::Replica,
                Condition::Failed(_) => RunState::Failed,
                Condition::Stopping => RunState::Stopping,
                Condition::Stuck(_) => RunState::Blocked,
            };
            let before = self.reported.run.as_ref().and_then(|run| run.resources.get(at)).filter(|r| r.state == state);
            ResourceState {
                name: slot.name.clone(),
                kind: slot.kind.to_owned(),
                holds: slot.holds.clone(),
                state,
                optional: slot.policy == Policy::Ignore,
                since: before.map_or(now, |r| r.since),
                failures: self.watch.failures.count(at, now, self.stack.failure_timeout),
                last_error: slot.last_error.clone(),
            }
        });
        let epoch = self.running.filter(|_| self.stop.retry.is_none());
        let run = GroupRun { epoch, blocked: self.stop.blocked.clone(), resources: resources.collect() };
        if self.reported.run.as_ref() != Some(&run) {
            self.reported.run = Some(run.clone());
            self.report(Report::Run(self.id.clone(), run));
        }
    }
}
