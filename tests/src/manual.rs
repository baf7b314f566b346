//! Agents that a test installs, configures and starts itself, as a reader of the manual would.

use std::time::Duration;

use anyhow::{Result, bail};

use crate::{overlap::Tenure, process::Proc, system::System, topology::Lab};

/// A system that the lab observes but does not control. The wire observer checks it for two owners.
#[derive(Clone, Copy, Debug)]
pub struct Manual {
    /// The lease that the test configures.
    pub lease: Duration,
}

impl Manual {
    fn unsupported<T>() -> Result<T> {
        bail!("the lab does not control agents that the test has started; use their machines directly")
    }
}

impl System for Manual {
    fn name(&self) -> &str {
        "baton"
    }

    fn profile(&self) -> &str {
        "manual"
    }

    fn period(&self) -> Duration {
        self.lease / 4
    }

    fn lease(&self) -> Option<Duration> {
        Some(self.lease)
    }

    fn failover_timeout(&self) -> Duration {
        10 * self.lease
    }

    fn start(&mut self, _lab: &Lab) -> Result<()> {
        Ok(())
    }

    fn ready(&mut self, _lab: &Lab) -> Result<bool> {
        Self::unsupported()
    }

    fn owner(&mut self, _lab: &Lab) -> Result<Option<usize>> {
        Self::unsupported()
    }

    fn process(&mut self, _node: usize) -> Option<&mut Proc> {
        None
    }

    fn planned_move(&mut self, _lab: &Lab, _from: usize, _to: usize) -> Result<()> {
        Self::unsupported()
    }

    fn hang(&mut self, _lab: &Lab, _node: usize) -> Result<()> {
        Self::unsupported()
    }

    fn failover_count(&mut self, _lab: &Lab) -> Result<u64> {
        Self::unsupported()
    }

    fn tenures(&mut self, _lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        Ok(None)
    }

    fn logs(&mut self) -> String {
        String::new()
    }

    fn stop(&mut self) -> Result<()> {
        Ok(())
    }
}
