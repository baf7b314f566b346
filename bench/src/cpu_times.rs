//! Measures how busy the test machine is.

use std::fs;

use anyhow::{Context, Result, bail};

/// The times of all CPUs since the boot, in clock ticks.
pub struct CpuTimes {
    busy: u64,
    idle: u64,
}

impl CpuTimes {
    pub fn read() -> Result<Self> {
        let text = fs::read_to_string("/proc/stat")?;
        let totals = text.lines().next().context("/proc/stat is empty")?;
        let ticks = totals.split_whitespace().skip(1).map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        let &[user, nice, system, idle, iowait, irq, softirq, ..] = ticks.as_slice() else {
            bail!("/proc/stat has too few columns: {totals}");
        };
        Ok(Self { busy: user + nice + system + irq + softirq, idle: idle + iowait })
    }

    /// Returns the share of the time since this reading in which the CPUs were busy.
    pub fn busy_percent_since(&self) -> Result<f64> {
        let now = Self::read()?;
        let busy = now.busy.saturating_sub(self.busy) as f64;
        let idle = now.idle.saturating_sub(self.idle) as f64;
        Ok(100.0 * busy / (busy + idle))
    }
}
