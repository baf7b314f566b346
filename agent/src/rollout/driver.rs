//! Performs the actions of the rollout engine, one at a time.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::sleep;
use tracing::warn;

use super::{Rollouts, is_ready, journal::Progress};
use crate::{admin::AdminService, executor::Evidence, node::Snapshot};
use baton_api::Backend as _;
use baton_cluster::{
    entry::RevisionEntry,
    health::{Condition, Subject, catalog},
    ids::Nanos,
    rollout::{Action, Engine, RevertCause},
};
use baton_host::{clock, sanitize, secrets};
use baton_telemetry::notice::{Notice, NoticeKind};

/// The cause of a revert is stored in the Raft log.
const REASON_CHARS_MAX: usize = 400;
/// The engine has timers while a change is in progress, and an idle core publishes few snapshots.
const TICK: Duration = Duration::from_millis(50);

struct Driver {
    rollouts: Arc<Rollouts>,
    service: Arc<AdminService>,
    engine: Engine,
    /// When the last installation began, or this agent started.
    changed_at: Nanos,
}

impl Rollouts {
    /// Runs until the agent exits.
    pub async fn drive(self: Arc<Self>, service: Arc<AdminService>) {
        let mut snapshots = self.node.subscribe();
        let mut driver =
            Driver { rollouts: Arc::clone(&self), service, engine: Engine::default(), changed_at: clock::now() };
        let mut last_error = None;
        loop {
            let (snapshot, progress) = (snapshots.borrow_and_update().clone(), self.journal.get());
            if let Some(snapshot) = snapshot.filter(|snapshot| !snapshot.lifecycle.is_exiting()) {
                if progress.starts > 0 && is_ready(&snapshot) {
                    // If the count stays too high, the worst result is a revert.
                    self.blocking(|this| this.journal.set(Progress { starts: 0, ..this.journal.get() })).await.ok();
                }
                let began = clock::now();
                let action = driver.engine.next(began, &snapshot.core, is_ready(&snapshot), &progress.installation);
                driver.service.health.publish("rollout", driver.conditions(&snapshot));
                if let Some(action) = action {
                    let error = driver.perform(&snapshot, &action).await.err().map(|error| format!("{error:#}"));
                    driver.engine.on_result(clock::now(), began, action, error.is_none());
                    if std::mem::replace(&mut last_error, error.clone()) != error && error.is_some() {
                        warn!(error, "a step of a change has failed; retrying");
                    }
                    // The next decision needs a snapshot that shows the result.
                    self.node.snapshot().await;
                }
            }
            tokio::select! {
                changed = snapshots.changed() => if changed.is_err() { return },
                () = sleep(TICK), if progress.installation.unconfirmed.is_some() || last_error.is_some() => {}
            }
        }
    }
}

impl Driver {
    async fn perform(&mut self, snapshot: &Arc<Snapshot>, action: &Action) -> Result<()> {
        let (rollouts, service) = (&self.rollouts, &*self.service);
        let progress = rollouts.journal.get();
        match action.clone() {
            Action::Install { revision, is_supervised } => {
                if progress.installation.number < revision.number {
                    rollouts.begin(service, snapshot, &revision, is_supervised).await?;
                    self.changed_at = clock::now();
                }
                rollouts.complete(service).await
            }
            Action::Undo(revision) => {
                if !progress.installation.is_undone() {
                    rollouts
                        .blocking(move |this| this.journal.begin_undo(&this.running(), &this.file, &revision))
                        .await?;
                }
                rollouts.complete(service).await
            }
            Action::Keep => {
                let snapshot = Arc::clone(snapshot);
                rollouts.blocking(move |this| this.keep(&snapshot)).await
            }
            Action::Verify { since, whole_cluster } => {
                let evidence = Evidence { failures_since: self.changed_at, successes_since: since };
                let fitness = progress.baseline.compare(service, evidence, whole_cluster).await?;
                self.engine.on_fitness(clock::now(), fitness);
                Ok(())
            }
            Action::Revert(cause) => self.revert(snapshot, &cause).await,
            Action::Propose(entry) => rollouts.propose(entry).await,
            Action::Command(request) => Ok(service.submit_unchecked(None, request).await?),
            Action::Key(rotation, phase) => rollouts.advance_key(rotation, phase).await,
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
        let task = match self.engine.stuck(clock::now())? {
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
