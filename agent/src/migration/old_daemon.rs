//! What a migration does with keepalived or with Pacemaker. No other module tells the two apart.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::{Migration, keepalived, network, pacemaker, probes};
use baton_config::{Config, Group, OldDaemon};
use baton_host::{clock, tasks::spawn_blocking};
use baton_migration::Survey;

const PACEMAKER_TIMEOUT: Duration = Duration::from_secs(120);

impl Migration {
    pub(super) async fn survey_old_daemon(&self, config: &Arc<Config>) -> Result<Survey> {
        match self.old_daemon {
            OldDaemon::Keepalived => keepalived::survey(config, &self.record().keepalived).await,
            OldDaemon::Pacemaker => pacemaker::survey(config).await,
        }
    }

    pub(super) async fn is_old_daemon_running(&self) -> Result<bool> {
        Ok(match self.old_daemon {
            OldDaemon::Keepalived => keepalived::find(&self.config(), &self.record().keepalived).await?.is_some(),
            OldDaemon::Pacemaker => spawn_blocking(pacemaker::find).await?.is_some(),
        })
    }

    /// Fails if a cutover would disturb an operator's work with the old daemon.
    pub(super) async fn check_old_daemon(&self) -> Result<()> {
        if self.old_daemon == OldDaemon::Pacemaker && self.is_old_daemon_running().await? {
            pacemaker::check().await?;
        }
        Ok(())
    }

    /// Makes sure that the old daemon leaves its groups as they are when it is stopped, and does not start at boot.
    pub(super) async fn pause_old_daemon(&self) -> Result<()> {
        if self.old_daemon == OldDaemon::Pacemaker {
            if self.is_old_daemon_running().await? {
                self.update(|record| record.is_old_daemon_paused = true).await?;
                pacemaker::pause().await?;
            }
            return self.disable_units(&pacemaker::UNITS).await;
        }
        if let Some(running) = keepalived::find(&self.config(), &self.record().keepalived).await? {
            self.update(|record| record.keepalived = running.installation.clone()).await?;
            keepalived::add_drop_in(&running.installation).await?;
        }
        self.disable_units(self.record().keepalived.unit.as_deref().as_slice()).await
    }

    pub(super) async fn stop_old_daemon(&self, config: &Config) -> Result<()> {
        if !self.record().is_old_daemon_stopped {
            self.update(|record| record.is_old_daemon_stopped = true).await?;
        }
        if self.old_daemon == OldDaemon::Keepalived {
            return keepalived::stop(config, &self.record().keepalived).await;
        }
        // An interrupted step may have stopped Pacemaker, but not Corosync.
        if self.record().is_old_daemon_paused || self.is_old_daemon_running().await? {
            pacemaker::stop().await?;
        }
        Ok(())
    }

    /// Removes what the old daemon has left behind, once Baton has adopted the groups.
    pub(super) async fn clean_up_after_old_daemon(&self, config: &Config, may_undo: bool) -> Result<()> {
        if self.old_daemon == OldDaemon::Keepalived {
            ensure!(!(may_undo && self.is_old_daemon_running().await?), "something has started keepalived again");
            keepalived::remove_leftovers(config, &self.record().keepalived)?;
            keepalived::remove_drop_in(&self.record().keepalived).await?;
        }
        Ok(())
    }

    /// Starts the old daemon so that it keeps the `served` groups.
    pub(super) async fn launch_old_daemon(&self, config: &Config, served: &[&Group]) -> Result<()> {
        if self.old_daemon == OldDaemon::Pacemaker {
            return pacemaker::start(config, served).await;
        }
        let orphans = self.await_orphans(config, served).await?;
        keepalived::start(config, &self.record().keepalived, served, &orphans).await
    }

    /// Ends an old daemon that has not kept the groups. Pacemaker is in maintenance mode, and does no harm.
    pub(super) async fn abort_launch(&self, config: &Config) -> Result<()> {
        match self.old_daemon {
            OldDaemon::Keepalived => keepalived::stop(config, &self.record().keepalived).await,
            OldDaemon::Pacemaker => Ok(()),
        }
    }

    /// Returns the groups of a lost owner that this node takes, as soon as a running keepalived would have taken them.
    /// One that starts as a backup would count the owner's silence only from its start.
    async fn await_orphans<'a>(&self, config: &'a Config, served: &[&Group]) -> Result<Vec<&'a Group>> {
        let record = self.record();
        let attempt = &record.progress.attempt;
        let Some(lost) = attempt.lost_owner else { return Ok(Vec::new()) };
        let is_orphan = |group: &&Group| {
            attempt.owners.get(&group.id) == Some(&lost)
                && group.nodes.iter().find(|node| **node != lost) == Some(&config.this.id)
                && served.iter().all(|other| other.id != group.id)
        };
        let orphans: Vec<&Group> = network::local_groups(config).filter(is_orphan).collect();
        if orphans.is_empty() {
            return Ok(orphans);
        }
        let silence = Duration::from_nanos(clock::now().saturating_sub(record.began_ns));
        sleep(keepalived::master_down_time(&record.keepalived, &orphans)?.saturating_sub(silence)).await;
        let is_gone = probes::all_fail(&record.probes).await && !self.has_heartbeats(lost);
        Ok(if is_gone { orphans } else { Vec::new() })
    }

    /// Waits until the old daemon has found the groups that it has been started beside.
    pub(super) async fn settle_old_daemon(&self) -> Result<()> {
        if self.record().is_old_daemon_paused && self.is_old_daemon_running().await? {
            self.retry(PACEMAKER_TIMEOUT, pacemaker::check_settled).await?;
        }
        Ok(())
    }

    /// Undoes [`Self::pause_old_daemon`].
    pub(super) async fn resume_old_daemon(&self) -> Result<()> {
        let record = self.record();
        // After a rollback, nothing else would serve, even if an operator has disabled the old daemon.
        let is_rollback = record.progress.attempt.failure.is_none();
        let mut units = record.disabled_units;
        match self.old_daemon {
            OldDaemon::Keepalived => {
                if record.is_old_daemon_stopped && !record.stays_stopped {
                    keepalived::resume(&self.config(), &record.keepalived).await?;
                }
                keepalived::remove_drop_in(&record.keepalived).await?;
                units.extend(record.keepalived.unit.filter(|_| is_rollback));
            }
            OldDaemon::Pacemaker => {
                if record.is_old_daemon_paused {
                    pacemaker::resume().await?;
                }
                if is_rollback {
                    units.extend(pacemaker::UNITS.map(str::to_owned));
                }
            }
        }
        self.enable_units(&units).await
    }

    /// Returns the unit that must not start while Baton serves.
    pub(super) fn replaced_unit(&self) -> Option<String> {
        let record = self.record();
        match self.old_daemon {
            OldDaemon::Keepalived => record.keepalived.unit,
            OldDaemon::Pacemaker => record.disabled_units.into_iter().find(|unit| unit.starts_with("pacemaker")),
        }
    }
}
