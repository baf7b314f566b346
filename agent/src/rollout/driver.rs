//! Performs the actions of the rollout engine, one at a time.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::sleep;
use tracing::warn;

use super::{
    Rollouts,
    installer::{Attempt, Installer},
    is_ready, now,
    set_aside::Loss,
};
use crate::admin::AdminService;
use baton_api::Backend as _;
use baton_cluster::{
    entry::RevisionEntry,
    health::{Condition, Subject, catalog},
    rollout::{Action, Engine, RevertCause},
    time::Instant,
};
use baton_host::{clock, sanitize, secrets, workers};
use baton_serving::{executor::Evidence, node::Snapshot};
use baton_telemetry::notice::{Notice, NoticeKind};

/// The cause of a revert is stored in the Raft log.
const REASON_CHARS_MAX: usize = 400;
/// The engine has timers while a change is in progress, and an idle core publishes few snapshots.
const TICK: Duration = Duration::from_millis(50);
/// How often a node checks whether an operator has accepted the loss of its changes.
const LOSS_INTERVAL: Duration = Duration::from_secs(1);
/// After this long without news or an action, the driver looks at one snapshot per second.
const IDLE_AFTER: Duration = Duration::from_secs(10);

struct Driver {
    rollouts: Arc<Rollouts>,
    service: Arc<AdminService>,
    engine: Engine,
    /// When the last installation began, or this agent started.
    changed_at: Instant,
    /// Why the last action failed. A repeated error is logged only once.
    last_error: Option<String>,
    loss: Option<Loss>,
    /// `None` until the agent has rejoined the cluster.
    loss_read_at: Option<Instant>,
}

impl Rollouts {
    /// Runs until the agent exits.
    pub async fn drive(self: Arc<Self>, service: Arc<AdminService>) {
        let mut snapshots = self.node.subscribe();
        let mut news = self.node.board.news();
        let mut active_at = now();
        let mut driver = Driver {
            rollouts: Arc::clone(&self),
            service,
            engine: Engine::default(),
            changed_at: now(),
            last_error: None,
            loss: None,
            loss_read_at: None,
        };
        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            let progress = self.journal.get();
            if let Some(snapshot) = snapshot.filter(|snapshot| !snapshot.lifecycle.is_exiting()) {
                if is_ready(&snapshot)
                    && let Some(rejoined) = progress.rejoined()
                {
                    // If the count of starts stays too high, the worst result is a revert.
                    self.blocking(|this| this.journal.set(rejoined)).await.ok();
                }
                if is_ready(&snapshot) && !driver.settle_losses(&snapshot).await {
                    sleep(LOSS_INTERVAL).await;
                    continue;
                }
                let progress = self.journal.get();
                let began = now();
                let action = driver.engine.next(began, &snapshot.core, is_ready(&snapshot), &progress.installation);
                driver.service.health.publish("rollout", driver.conditions(&snapshot));
                if let Some(action) = action {
                    let result = workers::step(workers::OPERATION_LIMIT, driver.perform(&snapshot, &action)).await;
                    driver.on_result(began, action, result);
                    // The next decision needs a snapshot that shows the result.
                    self.node.snapshot().await;
                    active_at = now();
                }
            }
            let is_idle = now() >= active_at + IDLE_AFTER;
            tokio::select! {
                changed = snapshots.changed(), if !is_idle => if changed.is_err() { return },
                Ok(()) = news.changed() => active_at = now(),
                () = workers::tick(), if is_idle => {}
                () = sleep(TICK), if progress.installation.unconfirmed.is_some() || driver.last_error.is_some() => {}
            }
        }
    }
}

impl Driver {
    /// Returns false while the journal may still describe a revision that the cluster has discarded.
    async fn settle_losses(&mut self, snapshot: &Snapshot) -> bool {
        if self.loss_read_at.is_none()
            && let Err(error) = self.rollouts.settle_log_set_aside(&self.service, snapshot).await
        {
            self.log_failure(&error);
            return false;
        }
        if self.loss_read_at.is_none_or(|read| self.loss.is_some() && now() >= read + LOSS_INTERVAL) {
            self.loss = self.rollouts.undecided_loss(&snapshot.core.state().revisions).await;
            self.loss_read_at = Some(now());
        }
        true
    }

    async fn perform(&mut self, snapshot: &Arc<Snapshot>, action: &Action) -> Result<()> {
        let rollouts = &self.rollouts;
        let service = &*self.service;
        let progress = rollouts.journal.get();
        match action.clone() {
            Action::Install { revision, is_supervised } => {
                let revisions = &snapshot.core.state().revisions;
                let installer = Installer::install(progress, rollouts.member(), revisions, &revision, is_supervised);
                Attempt::new(rollouts, service, snapshot, &revision).run(installer, &mut self.changed_at).await
            }
            Action::Undo(revision) => {
                let installer = Installer::undo(progress, &revision);
                Attempt::new(rollouts, service, snapshot, &revision).run(installer, &mut self.changed_at).await
            }
            Action::Keep => {
                let snapshot = Arc::clone(snapshot);
                rollouts.blocking(move |this| this.keep(&snapshot)).await
            }
            Action::Verify { since, whole_cluster } => {
                let evidence =
                    Evidence { failures_since: self.changed_at.as_nanos(), successes_since: since.as_nanos() };
                let fitness = progress.baseline.compare(service, evidence, whole_cluster).await?;
                self.engine.on_fitness(now(), fitness);
                Ok(())
            }
            Action::Revert(cause) => self.revert(snapshot, &cause).await,
            Action::Propose(entry) => rollouts.propose(entry).await,
            Action::Command(request) => Ok(service.submit_unchecked(None, request).await?),
            Action::Key(rotation, phase) => rollouts.advance_key(rotation, phase).await,
        }
    }

    fn on_result(&mut self, began: Instant, action: Action, result: Result<()>) {
        let Err(error) = result else {
            self.engine.on_success();
            self.last_error = None;
            return;
        };
        self.engine.on_failure(now(), began, action);
        self.log_failure(&error);
    }

    fn log_failure(&mut self, error: &anyhow::Error) {
        let error = format!("{error:#}");
        if self.last_error.as_ref() != Some(&error) {
            warn!(error, "a step of a change has failed; retrying");
            self.last_error = Some(error);
        }
    }

    async fn revert(&self, snapshot: &Snapshot, cause: &RevertCause) -> Result<()> {
        // The output of a check may contain secrets, and stays in this node's log.
        let reason = sanitize::mask_controls(&secrets::strip_quoted_output(&cause.to_string())).replace('\n', " ");
        let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
        let newest = snapshot.core.state().revisions.newest();
        let revert = newest.and_then(|newest| newest.revert(clock::unix_time(), snapshot.name(snapshot.me()), &reason));
        let revert = revert.context("the revision cannot be reverted")?;
        let notice = Notice::new(NoticeKind::ReloadFailed, revert.description.clone());
        self.rollouts.propose(RevisionEntry::Revert(Box::new(revert))).await?;
        self.service.record(notice);
        Ok(())
    }

    fn conditions(&self, snapshot: &Snapshot) -> Vec<Condition> {
        let revisions = &snapshot.core.state().revisions;
        let mut conditions = Vec::from_iter(self.stuck_task(snapshot));
        conditions.extend(self.loss.as_ref().map(|loss| loss.condition(snapshot)));
        if let Some(newest) = revisions.newest()
            && newest.trial_ends.is_some()
        {
            let cause = format!("revision {} of the configuration is on trial", newest.number);
            let next = "Keep it with `baton config confirm`";
            conditions.push(catalog::REVISION_ON_TRIAL.about(Subject::Cluster, cause).next(next));
        }
        if revisions.rotation.is_some() && snapshot.peers().any(|peer| !snapshot.receives_heartbeats(peer)) {
            let cause = "the key rotation continues when all members are running";
            conditions.push(catalog::KEY_ROTATION_PAUSED.about(Subject::Cluster, cause).next("See `baton key list`"));
        }
        conditions
    }

    /// The status page is public, so an error that may quote a file is only logged.
    fn stuck_task(&self, snapshot: &Snapshot) -> Option<Condition> {
        let revisions = &snapshot.core.state().revisions;
        let task = match self.engine.stuck(now())? {
            Action::Install { revision, .. } => {
                format!("install revision {} of the configuration and its files", revision.number)
            }
            Action::Undo(revision) => format!("undo revision {} of the configuration", revision.number),
            Action::Key(..) if revisions.rotation.is_some() => "rotate its key".to_owned(),
            _ => return None,
        };
        let node = snapshot.name(snapshot.me());
        Some(
            catalog::ROLLOUT_STUCK.about(Subject::Cluster, format!("{node} cannot {task}; see its agent log")).on(node),
        )
    }
}
