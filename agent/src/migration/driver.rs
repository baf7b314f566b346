//! Takes the steps of the newest attempt, one after another.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Result;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{Migration, probes};
use crate::rollout::is_node;
use baton_cluster::{health::catalog, ids::VoterId};
use baton_host::workers;
use baton_migration::progress::{Attempt, Next, Peer, Progress, Side, Step};
use baton_serving::node::in_time;
use baton_telemetry::notice::{Notice, NoticeKind};

/// How often a waiting member checks whether another one is lost.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);
/// This exceeds the timeouts of all steps, so it ends only a wait for a member that cannot undo the attempt.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const UNDONE_WARNING_TIME: Duration = Duration::from_secs(900);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Migration {
    pub(super) async fn drive(self: Arc<Self>) {
        // Members that serve exchange no reports, so their silence counts only from the start of an attempt.
        let mut busy_since = Instant::now();
        let mut waiting_since = Instant::now();
        let mut has_worked = false;
        loop {
            let progress = self.progress();
            if let Some(newer) = self.newer_attempt() {
                self.advance(&progress, newer).await;
                continue;
            }
            self.publish_holds();
            has_worked |= !progress.is_finished();
            match self.next(&progress, busy_since) {
                Next::Finished => {
                    if let Err(error) = self.update_barrier().await {
                        warn!("cannot keep {} from being started again: {error:#}", self.old_daemon);
                    }
                    self.await_news(&progress.attempt, std::mem::take(&mut has_worked)).await;
                    busy_since = Instant::now();
                }
                Next::WaitFor(_) if !progress.may_undo || waiting_since.elapsed() < WAIT_TIMEOUT => {
                    timeout(WAIT_INTERVAL, self.news.notified()).await.ok();
                    continue;
                }
                Next::WaitFor(member) | Next::UndoBecauseOf(member) => {
                    let failure = format!("{} stopped responding", self.config().shared.name_of(member));
                    self.advance(&progress, progress.undo(failure)).await;
                }
                Next::Perform(step) => workers::step(workers::OPERATION_LIMIT, self.take_step(&progress, step)).await,
            }
            waiting_since = Instant::now();
        }
    }

    /// Warns for a while about an attempt that has just been undone, because its command may have lost its terminal.
    async fn await_news(&self, attempt: &Attempt, has_just_finished: bool) {
        if let Some(failure) = attempt.failure.as_ref().filter(|_| has_just_finished && self.is_node()) {
            let text = match attempt.target {
                Side::OldDaemon => format!("the cutover was undone, because {failure}"),
                Side::Baton => format!("the rollback was undone, because {failure}"),
            };
            self.agent.health.set(&catalog::CUTOVER_UNDONE, Some(text));
            let next_attempt = async {
                while !self.is_superseded(attempt) {
                    self.publish_holds();
                    self.news.notified().await;
                }
            };
            timeout(UNDONE_WARNING_TIME, next_attempt).await.ok();
            return self.agent.health.set(&catalog::CUTOVER_UNDONE, None);
        }
        self.news.notified().await;
    }

    /// Undoes a cutover as soon as an owner has died, also during a step. Its clients wait until the old daemon
    /// runs again.
    pub(super) async fn watch_owners(self: Arc<Self>) {
        let mut changes = self.record.subscribe();
        loop {
            let Progress { attempt, steps_done, may_undo } = changes.borrow_and_update().progress.clone();
            // The first step finds the probes.
            if !may_undo || attempt.target != Side::Baton || steps_done == 0 || !self.is_in_progress() {
                changes.changed().await.ok();
                continue;
            }
            sleep(WAIT_INTERVAL).await;
            let Some(owner) = self.silent_owner(&attempt).await else { continue };
            // An agent that has only paused or restarted leaves its VIPs working.
            let is_dead = probes::all_fail(&self.record().probes).await && self.silent_owner(&attempt).await.is_some();
            let progress = self.progress();
            if is_dead && progress.attempt == attempt && !progress.is_finished() {
                let mut undo = progress.undo(format!("{} stopped responding", self.config().shared.name_of(owner)));
                undo.attempt.lost_owner = Some(owner);
                self.advance(&progress, undo).await;
                self.news.notify_one();
            }
        }
    }

    async fn silent_owner(&self, attempt: &Attempt) -> Option<VoterId> {
        let snapshot = in_time(self.agent.node.snapshot()).await.ok()?;
        attempt.owners.values().copied().find(|owner| *owner != snapshot.me() && !snapshot.receives_heartbeats(*owner))
    }

    /// Whether the attempt has been replaced, here or on another member.
    pub(super) fn is_superseded(&self, attempt: &Attempt) -> bool {
        self.progress().attempt.rank() != attempt.rank() || self.newer_attempt().is_some()
    }

    /// Returns the progress with which this member follows another one. An arbiter begins no attempt.
    pub(super) fn newer_attempt(&self) -> Option<Progress> {
        let config = self.config();
        let own = self.progress();
        let known = self.known();
        let nodes = known.peers.iter().filter(|(id, _)| is_node(&config, **id));
        let mut newer =
            nodes.filter_map(|(_, heard)| own.follow(&heard.report.progress)).max_by_key(|it| it.attempt.rank())?;
        newer.may_undo &= self.is_node();
        Some(newer)
    }

    fn next(&self, progress: &Progress, busy_since: Instant) -> Next {
        let known: BTreeMap<VoterId, Progress> =
            self.known().peers.iter().map(|(id, heard)| (*id, heard.report.progress.clone())).collect();
        progress.next(self.config().this.id, |member| Peer {
            progress: known.get(&member),
            is_lost: self.is_lost(member, Some(busy_since))
                || (progress.attempt.lost_owner == Some(member) && !self.has_heartbeats(member)),
        })
    }

    async fn take_step(self: &Arc<Self>, progress: &Progress, step: Step) {
        let action = step.describe(self.old_daemon);
        info!(step = action, "taking a step of the {}", progress.attempt.target.operation());
        let Err(error) = self.perform(step, progress).await else {
            return self.advance(progress, Progress { steps_done: progress.steps_done + 1, ..progress.clone() }).await;
        };
        // The step may have failed only because another member has begun to undo the attempt.
        if self.is_superseded(&progress.attempt) {
            return;
        }
        let failure = format!("could not {action}: {error:#}");
        if progress.may_undo {
            self.advance(progress, progress.undo(format!("{} {failure}", self.config().this.name))).await;
        } else {
            self.report_stuck(&failure).await;
        }
    }

    async fn report_stuck(&self, failure: &str) {
        let text = format!("{failure}; there is no failover until this step succeeds");
        self.agent.health.set(&catalog::CUTOVER_STUCK, Some(text));
        sleep(RETRY_INTERVAL).await;
    }

    async fn advance(&self, from: &Progress, to: Progress) {
        match self.replace_progress(from, to).await {
            Ok(()) => self.agent.health.set(&catalog::CUTOVER_STUCK, None),
            Err(error) => self.report_stuck(&format!("{error:#}")).await,
        }
    }

    /// Stores new progress, unless an order has replaced `from` in the meantime.
    pub(super) async fn replace_progress(&self, from: &Progress, to: Progress) -> Result<()> {
        self.update(|record| {
            if record.progress == *from {
                record.set_progress(to.clone());
            }
        })
        .await?;
        if self.progress() != to {
            return Ok(());
        }
        let target = to.attempt.target;
        let text = match (&to.attempt.failure, to.steps_done) {
            (Some(failure), 0) => {
                warn!(failure, "undoing the {}", target.other().operation());
                format!("the {} is being undone, because {failure}", target.other().operation())
            }
            (None, 0) => format!("the {} has begun", target.operation()),
            _ if to.is_finished() => format!("the {} has finished on {}", target.operation(), self.config().this.name),
            _ => return Ok(()),
        };
        self.agent.recorder.notice(Notice::new(NoticeKind::Cutover, text));
        Ok(())
    }
}
