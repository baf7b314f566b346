//! The systemd units of the old daemon.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::time::Instant;

use super::{Migration, pacemaker};
use baton_config::OldDaemon;
use baton_host::process::own_service;
use baton_resources::systemd::bus::{Bus, BusError, REPLY_TIMEOUT};

/// How long a unit may take to start or to stop.
const JOB_TIMEOUT: Duration = Duration::from_secs(60);

pub fn bus() -> Bus {
    Bus::new(None, REPLY_TIMEOUT)
}

pub fn deadline() -> Instant {
    Instant::now() + JOB_TIMEOUT
}

/// Fails unless systemd could start the unit.
pub async fn check_startable(unit: &str) -> Result<()> {
    match bus().state(unit).await?.load.as_str() {
        "loaded" => Ok(()),
        state => bail!("{unit} cannot be started, because its state is \"{state}\"; install or unmask it"),
    }
}

impl Migration {
    /// Makes the agent start at boot instead of these units. It restores them if the cutover is unfinished.
    pub(super) async fn disable_units(&self, units: &[&str]) -> Result<()> {
        let bus = bus();
        if let Some(own) = own_service().filter(|own| own.starts_with("baton"))
            && bus.state(&own).await.is_ok_and(|state| state.file == "disabled")
        {
            bus.enable(&own).await.with_context(|| format!("cannot enable {own}"))?;
        }
        for unit in units {
            match bus.state(unit).await {
                Ok(state) if state.file == "enabled" => {}
                // Without systemd, a cutover begins only after an operator has stopped the old daemon.
                Ok(_) | Err(BusError::Unreachable(_)) => continue,
                Err(error) => return Err(error.into()),
            }
            self.update(|record| record.disabled_units.extend([(*unit).to_owned()])).await?;
            bus.disable(unit).await.with_context(|| format!("cannot disable {unit}"))?;
        }
        Ok(())
    }

    pub(super) async fn enable_units(&self) -> Result<()> {
        let record = self.record();
        let mut units = record.disabled_units;
        // An operator may have disabled the old daemon, but after a rollback nothing else would serve.
        if record.progress.attempt.failure.is_none() {
            match self.old_daemon {
                OldDaemon::Keepalived => units.extend(record.keepalived.unit),
                OldDaemon::Pacemaker => units.extend(pacemaker::UNITS.map(str::to_owned)),
            }
        }
        if units.is_empty() {
            return Ok(());
        }
        let bus = bus();
        for unit in &units {
            bus.enable(unit).await.with_context(|| format!("cannot enable {unit}"))?;
        }
        bus.reload_unit_files().await?;
        self.update(|record| record.disabled_units.clear()).await
    }
}
