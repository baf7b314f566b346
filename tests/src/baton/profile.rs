//! Timing profiles for a lab's agents.

use std::time::Duration;

use anyhow::{Result, bail};

/// The heartbeat interval and lease duration of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The name shown in tables.
    pub name: String,
    pub interval: Duration,
    pub lease: Duration,
    /// The configuration lines that select this profile.
    pub(super) line: String,
}

impl Profile {
    /// Returns the profile `default`, `quick` or `fast`.
    pub fn named(name: &str) -> Result<Self> {
        let (interval, lease) = match name {
            "default" => (10, 50),
            "quick" => (4, 16),
            "fast" => (1, 4),
            _ => bail!("unknown profile `{name}`; expected default, quick or fast"),
        };
        let (interval, lease) = (Duration::from_millis(interval), Duration::from_millis(lease));
        Ok(Self { name: name.to_owned(), interval, lease, line: format!("profile = \"{name}\"\n") })
    }

    /// Returns the timing of a file that sets none. Its lease starts at that of `default`.
    pub fn adaptive() -> Self {
        let (interval, lease) = (Duration::from_millis(10), Duration::from_millis(50));
        Self { name: "default".to_owned(), interval, lease, line: String::new() }
    }

    pub fn custom(interval: Duration, lease: Duration) -> Self {
        let (i, l) = (interval.as_millis(), lease.as_millis());
        let line = format!("interval = \"{i}ms\"\nlease = \"{l}ms\"\n");
        Self { name: format!("{i}ms/{l}ms"), interval, lease, line }
    }
}
