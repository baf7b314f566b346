//! The systemd units of the old daemon.

use std::{collections::BTreeSet, fs, io, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, bail};
use tokio::time::Instant;

use super::Migration;
use crate::lifecycle::blocked_threads::write_in_time;
use baton_host::{
    files::{AtomicFile, parent_dir},
    process::own_service,
};
use baton_migration::progress::Side;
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

/// A mask would fail for a unit in /etc. The package's `prerm` removes these files.
fn barrier(unit: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.d/zz-replaced-by-baton.conf").into()
}

/// The drop-in tests for itself, so deleting it needs no reload.
fn write_barrier(unit: &str) -> io::Result<()> {
    let file = barrier(unit);
    fs::create_dir_all(parent_dir(&file))?;
    AtomicFile::durable(&file).write(format!(
        "# Baton serves instead of this unit, which would take its VIPs. `baton cutover --rollback` deletes this file.\n\
         [Unit]\nAssertPathExists=!{}\n",
        file.display()
    ))
}

fn remove_barrier(unit: &str) -> io::Result<()> {
    let file = barrier(unit);
    if file.exists() {
        fs::remove_file(&file)?;
        // The directory stays if it has other files.
        fs::remove_dir(parent_dir(&file)).ok();
    }
    Ok(())
}

impl Migration {
    /// Keeps the old daemon from starting between a finished cutover and the next attempt. This happens once, so
    /// an operator who needs the unit for another purpose can delete the file.
    pub(super) async fn update_barrier(&self) -> Result<()> {
        let record = self.record();
        let is_wanted = record.progress.is_finished() && record.progress.attempt.target == Side::Baton;
        let Some(unit) = self.replaced_unit().filter(|_| is_wanted != record.has_barrier) else { return Ok(()) };
        // After an earlier version's cutover, the unit may have been given other work.
        if is_wanted && bus().state(&unit).await?.active == "active" {
            return Ok(());
        }
        let file = barrier(&unit);
        let changed = write_in_time(move || if is_wanted { write_barrier(&unit) } else { remove_barrier(&unit) }).await;
        changed.map_err(anyhow::Error::msg)?.with_context(|| format!("cannot change {}", file.display()))?;
        if is_wanted {
            bus().reload_unit_files().await?;
        }
        self.update(|record| record.has_barrier = is_wanted).await
    }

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

    pub(super) async fn enable_units(&self, units: &BTreeSet<String>) -> Result<()> {
        if units.is_empty() {
            return Ok(());
        }
        let bus = bus();
        for unit in units {
            bus.enable(unit).await.with_context(|| format!("cannot enable {unit}"))?;
        }
        bus.reload_unit_files().await?;
        self.update(|record| record.disabled_units.clear()).await
    }
}
