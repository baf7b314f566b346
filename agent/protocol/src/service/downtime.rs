//! The length of an outage, and how well it is known.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::Epoch;

/// For how long the clients of a group were not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Downtime {
    /// The outage was observed from its beginning to its end.
    Measured(Duration),
    /// The time since a check, a monitor or a probe found the fault, which may be older.
    SinceDetection(Duration),
    /// A part of the outage was not observed.
    Unknown { at_least: Duration, at_most: Option<Duration> },
}

impl Downtime {
    pub const NONE: Self = Self::Measured(Duration::ZERO);
    pub const UNKNOWN: Self = Self::Unknown { at_least: Duration::ZERO, at_most: None };

    pub const fn at_least(self) -> Duration {
        match self {
            Self::Measured(length) | Self::SinceDetection(length) | Self::Unknown { at_least: length, .. } => length,
        }
    }

    pub const fn at_most(self) -> Option<Duration> {
        match self {
            Self::Measured(length) => Some(length),
            Self::SinceDetection(_) => None,
            Self::Unknown { at_most, .. } => at_most,
        }
    }

    /// Combines this figure with that of another member for the same outage. The other one only
    /// fills in what is unknown here.
    #[must_use]
    pub fn completed_by(self, other: Self) -> Self {
        match (self, other) {
            (Self::Measured(_) | Self::SinceDetection(_), _) => self,
            (Self::Unknown { .. }, Self::Measured(_) | Self::SinceDetection(_)) => other,
            (Self::Unknown { .. }, Self::Unknown { .. }) => {
                let at_least = self.at_least().max(other.at_least());
                let at_most = [self.at_most(), other.at_most()].into_iter().flatten().min();
                Self::Unknown { at_least, at_most: at_most.map(|at_most| at_most.max(at_least)) }
            }
        }
    }
}

/// A finished outage. A lossless move is one without downtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// The epoch in which the group was last seen to be served before, if it was.
    pub previous_epoch: Option<Epoch>,
    /// The epoch in which the group is served again.
    pub epoch: Epoch,
    pub downtime: Downtime,
    /// The first known cause, for people.
    pub cause: Option<String>,
}

impl Outage {
    /// Whether the group was served in the same epoch before, so that no failover ended the outage.
    pub fn is_within_epoch(&self) -> bool {
        self.previous_epoch == Some(self.epoch)
    }
}
