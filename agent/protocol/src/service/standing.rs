//! What a member tells the others and its event history about the service of a group.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Outage;
use crate::{ids::Epoch, time::Instant};

/// Whether an owner counts downtime, and why. Every version that sends reports knows these states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// The group is not up, but this is no downtime. It may be starting for the first time.
    #[default]
    Off,
    /// Clients are served.
    Up,
    /// The group is being assigned or started.
    Starting,
    /// Clients are not served, for this reason.
    Down(String),
    /// A resource failed on the owner, with this error.
    Failed(String),
    /// The owner could not start the group, with this error.
    StartFailed(String),
}

impl ServiceState {
    /// Whether time in this state counts as downtime.
    pub const fn is_outage(&self) -> bool {
        !matches!(self, Self::Off | Self::Up)
    }

    pub const fn is_failure(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::StartFailed(_))
    }

    pub fn cause(&self) -> Option<&str> {
        match self {
            Self::Off | Self::Up | Self::Starting => None,
            Self::Down(cause) | Self::Failed(cause) | Self::StartFailed(cause) => Some(cause),
        }
    }
}

/// The state of the accounting, for records and metrics that cannot wait for the end of an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The group is not expected to run.
    #[default]
    Off,
    Served(Epoch),
    /// The downtime grows, as if the group had been down without a break since this instant.
    Down {
        since: Instant,
    },
    /// The group may be served or not. It was down for `so_far` before.
    Uncertain {
        so_far: Duration,
    },
}

impl Standing {
    /// The time for which the group is known to have been down in the present outage.
    pub const fn downtime_so_far(self, now: Instant) -> Duration {
        match self {
            Self::Off | Self::Served(_) => Duration::ZERO,
            Self::Down { since } => now.since(since),
            Self::Uncertain { so_far } => so_far,
        }
    }
}

/// Something that the event history must know about a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Standing(Standing),
    /// The group has failed on the owner of this epoch.
    Failed(Epoch, ServiceState),
    /// An outage ended at this instant.
    Recovered(Instant, Outage),
}
