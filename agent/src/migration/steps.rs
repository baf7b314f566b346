//! What each step of a cutover or a rollback does on this machine.

use std::{fs, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::{Migration, network, observer, probes};
use crate::{
    lifecycle::{
        preflight::Identity,
        reload::{self, CHECK_TIMEOUT, DEFAULT_TIMEOUT, Method},
    },
    rollout::is_ready,
};
use baton_cluster::{ids::GroupId, service::Service};
use baton_config::{Config, Group, GroupState};
use baton_kernel::interfaces::unsuitable_sysctls;
use baton_migration::progress::{Attempt, Progress, Side, Step};
use baton_netlink::sysctl;
use baton_serving::{node::in_time, notify};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout of a wait during which clients are served.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a wait during which they may not be.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
/// A failover of the old daemon during a rollback is no reason to undo it.
const OLD_FAILOVER_TIMEOUT: Duration = Duration::from_secs(8);
/// The probes are repeated for this long, so that a late effect is noticed.
const VERIFY_TIME: Duration = Duration::from_secs(2);

/// Why a group that should stay on this node is not served.
struct Unserved {
    cause: String,
    /// False while the group may still be starting.
    has_failed: bool,
}

impl Migration {
    pub(super) async fn perform(self: &Arc<Self>, step: Step, progress: &Progress) -> Result<()> {
        let config = self.config();
        let attempt = &progress.attempt;
        let served = served_groups(&config, attempt)?;
        self.update_barrier().await?;
        match step {
            Step::StartBaton | Step::Release => self.switch_agent(progress).await,
            _ if !self.is_node() => Ok(()),
            Step::Check if progress.may_undo => self.check(&config, attempt).await,
            Step::Check => Ok(()),
            // A rollback that has failed early has not changed this node.
            Step::Prepare | Step::StopOnStandbys | Step::StopOnOwners if !config.is_trial() => Ok(()),
            Step::Prepare => self.prepare(&config).await,
            Step::StopOnStandbys if !served.is_empty() => Ok(()),
            Step::StopOnStandbys => self.stop_old_daemon(&config).await,
            Step::StopOnOwners => {
                self.stop_old_daemon(&config).await?;
                self.inherit_states(&config, progress)
            }
            Step::Adopt => self.adopt(&config, progress).await,
            Step::StartOnOwners if served.is_empty() => Ok(()),
            Step::StartOnOwners | Step::StartOnStandbys => self.start_old_daemon(&config, &served).await,
            Step::Settle => self.settle_old_daemon().await,
            Step::Resume => self.resume(&config, &served).await,
            Step::Verify => self.verify(progress).await,
        }
    }

    /// Repeats an operation until it succeeds, the time is up, or the attempt is undone.
    pub(super) async fn retry<F: Future<Output = Result<()>>>(
        &self,
        limit: Duration,
        operation: impl Fn() -> F,
    ) -> Result<()> {
        let (deadline, attempt) = (Instant::now() + limit, self.progress().attempt);
        loop {
            let result = operation().await;
            if result.is_ok() || Instant::now() >= deadline || self.is_superseded(&attempt) {
                return result;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check(&self, config: &Config, attempt: &Attempt) -> Result<()> {
        self.known().checked_digest = None;
        self.survey().await;
        if let Some(blocker) = self.known().survey.blockers.iter().find(|blocker| !blocker.can_force) {
            bail!("{}", blocker.text);
        }
        if attempt.target == Side::Baton {
            self.agent.executable.validate(&Identity::of(config), CHECK_TIMEOUT).await.map_err(anyhow::Error::msg)?;
            self.check_old_daemon().await?;
            self.retry(TIMEOUT, || self.become_owner(config, attempt)).await?;
        }
        let probes = probes::find_answered(config, attempt, &self.all_reports()).await;
        let stays_stopped = attempt.target == Side::Baton && !self.is_old_daemon_running().await?;
        self.update(|record| {
            record.probes = probes;
            record.stays_stopped = stays_stopped;
        })
        .await
    }

    /// Makes the Raft log name this node as the owner of what it serves.
    async fn become_owner(&self, config: &Config, attempt: &Attempt) -> Result<()> {
        let snapshot = in_time(self.agent.node.snapshot()).await?;
        for group in planned_groups(config, attempt) {
            let state = snapshot.core.state().groups.get(group).context("the cluster has not formed")?;
            ensure!(state.movement.is_none() && state.draining().is_none(), "{group} is moving");
        }
        let elsewhere: Vec<_> =
            planned_groups(config, attempt).filter(|it| snapshot.owned_epoch(it).is_none()).cloned().collect();
        let Some(first) = elsewhere.first().cloned() else { return Ok(()) };
        self.attract(elsewhere).await;
        bail!("Baton would not run {first} on this node; see `baton explain {first}`")
    }

    async fn prepare(&self, config: &Config) -> Result<()> {
        let sysctls = unsuitable_sysctls(config).filter_map(|it| Some((it.path(), sysctl::read(&it.path()).ok()?)));
        let sysctls: Vec<_> = sysctls.collect();
        self.update(|record| record.sysctls.extend(sysctls)).await?;
        self.pause_old_daemon().await
    }

    /// Records what the notify scripts have heard last, and checks that the old daemon has not failed over.
    fn inherit_states(&self, config: &Config, progress: &Progress) -> Result<()> {
        network::remove_local_routes(config)?;
        let served = served_groups(config, &progress.attempt)?;
        for group in network::local_groups(config) {
            let is_served = served.iter().any(|other| other.id == group.id);
            let owner = progress.attempt.owners.get(&group.id);
            let has_moved = is_served != (owner == Some(&config.this.id));
            ensure!(!(has_moved && progress.may_undo), "{} has moved {} in the meantime", self.old_daemon, group.id);
            let state = match owner {
                _ if is_served => GroupState::Owner,
                Some(_) => GroupState::Standby,
                None => GroupState::Stop,
            };
            notify::assume(config, group, state)?;
        }
        Ok(())
    }

    /// Restarts the agent in place in the other mode. The next agent repeats the step, and finishes it.
    async fn switch_agent(&self, progress: &Progress) -> Result<()> {
        let target = progress.attempt.target;
        self.update(|record| record.serving = target).await?;
        if self.config().is_trial() == (target == Side::OldDaemon) {
            if progress.attempt.lost_owner.is_some() {
                return Ok(());
            }
            let limit = if target == Side::Baton { TIMEOUT } else { SHORT_TIMEOUT };
            let rejoined = self.retry(limit, || async {
                ensure!(
                    self.agent.node.latest().is_some_and(|it| is_ready(&it)),
                    "the agent has not rejoined the cluster"
                );
                Ok(())
            });
            let rejoined = rejoined.await;
            // The old daemon needs no quorum.
            return if target == Side::Baton { rejoined } else { Ok(()) };
        }
        let restart = || async {
            let method = Method::Restart { timeout: DEFAULT_TIMEOUT, exit: false };
            reload::request(&self.agent.reloads, method, Some(self.config())).await?;
            std::future::pending().await
        };
        let refused = self.retry(SHORT_TIMEOUT, restart).await;
        if target == Side::OldDaemon && !progress.may_undo {
            // The next agent removes the VIPs from the gate, so it needs no restart helper to keep the lease.
            let installed = &self.agent.executable;
            return Err(installed.with_config(&self.config()).as_ref().unwrap_or(installed).execute());
        }
        self.update(|record| record.serving = target.other()).await?;
        refused
    }

    async fn adopt(&self, config: &Config, progress: &Progress) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while progress.may_undo
            && let Some(unserved) = self.unserved_group(&progress.attempt).await?
        {
            ensure!(
                !unserved.has_failed && Instant::now() < deadline && !self.is_superseded(&progress.attempt),
                unserved.cause
            );
            sleep(POLL_INTERVAL).await;
        }
        self.clean_up_after_old_daemon(config, progress.may_undo).await
    }

    async fn unserved_group(&self, attempt: &Attempt) -> Result<Option<Unserved>> {
        let status = in_time(self.agent.reports.status()).await??;
        for name in planned_groups(&self.config(), attempt) {
            let Some(group) = status.group(&name.0) else { continue };
            let state = status.state_of(group);
            if status.serves_here(group) && state == Service::Serving {
                continue;
            }
            let mut resources = group.runs.iter().filter(|on| on.node == status.node).flat_map(|on| &on.run.resources);
            let error = resources.find_map(|resource| resource.last_error.clone());
            return Ok(Some(Unserved {
                has_failed: error.is_some()
                    || group.owner.is_none()
                    || matches!(state, Service::Failed | Service::Unreachable),
                cause: error.unwrap_or_else(|| format!("the state of {name} is \"{}\"", state.as_str())),
            }));
        }
        Ok(None)
    }

    async fn start_old_daemon(&self, config: &Config, served: &[&Group]) -> Result<()> {
        let sysctls = self.record().sysctls;
        for (path, value) in &sysctls {
            if let Err(error) = sysctl::write(path, *value) {
                warn!(%error, "cannot restore a sysctl");
            }
        }
        let started = self.start_unless_running(config, served).await;
        // They are restored only once, because the old daemon may change them. A failed disk does not undo its start.
        if !sysctls.is_empty()
            && let Err(error) = self.update(|record| record.sysctls.clear()).await
        {
            warn!(%error, "cannot record that the sysctls were restored");
        }
        started
    }

    async fn start_unless_running(&self, config: &Config, served: &[&Group]) -> Result<()> {
        let record = self.record();
        // After a reboot, a daemon that was only disabled is not running either.
        let was_touched = record.is_old_daemon_stopped || !record.disabled_units.is_empty();
        if !was_touched || record.stays_stopped || self.is_old_daemon_running().await? {
            // Someone else may have started it while the VIPs still had Baton's form.
            if was_touched && network::has_own_addresses(served)? {
                network::add_local_routes(served)?;
                network::return_addresses(config, served).await?;
            }
            return network::remove_local_routes(config);
        }
        network::add_local_routes(served)?;
        let mut started = self.launch_old_daemon(config, served).await;
        if started.is_ok() {
            started = self.retry(SHORT_TIMEOUT, || self.check_taken_over(config, served)).await;
        }
        if started.is_err() {
            self.abort_launch(config).await?;
            for group in served {
                network::add_addresses(config, group).await?;
            }
        }
        network::remove_local_routes(config)?;
        started
    }

    async fn check_taken_over(&self, config: &Config, served: &[&Group]) -> Result<()> {
        ensure!(self.is_old_daemon_running().await?, "it has exited; see its log");
        let held = network::held_groups(config)?;
        // A forced rollback may omit groups that the old daemon does not have.
        let expects_vips = served.iter().any(|group| !group.vips.is_empty());
        // Baton has added them for it. One that starts as a backup or in a fault removes them.
        ensure!(!expects_vips || !held.is_empty(), "it has not kept the VIPs; see its log");
        Ok(())
    }

    async fn resume(&self, config: &Config, served: &[&Group]) -> Result<()> {
        // The machine may have been rebooted since the daemon was started.
        self.start_old_daemon(config, served).await?;
        if self.record().is_old_daemon_stopped {
            network::remove_duplicates(config).await?;
        }
        self.resume_old_daemon().await?;
        self.update(|record| {
            record.is_old_daemon_stopped = false;
            record.is_old_daemon_paused = false;
        })
        .await
    }

    async fn verify(&self, progress: &Progress) -> Result<()> {
        let attempt = &progress.attempt;
        let end = Instant::now() + VERIFY_TIME;
        // A node that returns late must not undo what the others have finished, because of outdated probes.
        let is_late =
            self.record().starts > 1 && self.config().peers().any(|peer| self.has_finished(peer.id, progress));
        if is_late {
            // The command lists the recorded probes as verified.
            let passed = probes::answered(self.record().probes).await;
            self.update(|record| record.probes = passed).await?;
        }
        let limit = if attempt.target == Side::Baton { SHORT_TIMEOUT } else { OLD_FAILOVER_TIMEOUT };
        while progress.may_undo && !is_late && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
            self.retry(limit, || self.probe(attempt)).await?;
        }
        if attempt.target == Side::Baton
            && let Err(error) = fs::remove_file(self.config().this.data_dir.join(observer::FILE))
        {
            // A later trial would only show more history.
            debug!(%error, "cannot remove the history of the trial");
        }
        Ok(())
    }

    async fn probe(&self, attempt: &Attempt) -> Result<()> {
        if let Some(probe) = probes::first_failure(&self.record().probes).await {
            bail!("{probe} was answered before, but is not now");
        }
        if attempt.target == Side::OldDaemon {
            ensure!(self.is_old_daemon_running().await?, "{} has exited; see its log", self.old_daemon);
        } else if let Some(unserved) = self.unserved_group(attempt).await? {
            bail!(unserved.cause);
        }
        Ok(())
    }
}

/// Returns the groups that should stay on this node.
fn planned_groups<'a>(config: &'a Config, attempt: &'a Attempt) -> impl Iterator<Item = &'a GroupId> {
    attempt.owners.iter().filter(|(_, owner)| **owner == config.this.id).map(|(group, _)| group)
}

/// Returns the groups that run on this node. After a fault, these are not the planned ones.
fn served_groups<'a>(config: &'a Config, attempt: &Attempt) -> Result<Vec<&'a Group>> {
    let held = network::held_groups(config)?;
    let is_served = |group: &&Group| {
        if group.vips.is_empty() {
            attempt.owners.get(&group.id) == Some(&config.this.id)
        } else {
            held.contains(&group.id)
        }
    };
    Ok(network::local_groups(config).filter(is_served).collect())
}
