//! The delays that members measure and report, and the limits within which the lease adapts to them.

use serde::{Deserialize, Serialize};

use crate::ids::{MILLISECOND, Nanos, VoterId};

mod meter;

pub use meter::{Contact, Measurement, Meter};

/// How long a busy machine may keep a thread with normal priority waiting.
pub const SCHEDULING_DELAY: Nanos = 200 * MILLISECOND;

/// A time for which a healthy node may get no acknowledgment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delay {
    pub kind: DelayKind,
    pub node: VoterId,
    pub length: Nanos,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DelayKind {
    /// Acknowledgments keep arriving, but late.
    RoundTrip,
    /// A bond needs this long to replace a dead port.
    Bond,
    /// The heartbeat thread has no real-time priority.
    Scheduling,
    /// Acknowledgments stop for a moment.
    #[serde(other)]
    Interruptions,
}

impl DelayKind {
    /// The name in the status and in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RoundTrip => "round_trip",
            Self::Bond => "bond",
            Self::Scheduling => "scheduling",
            Self::Interruptions => "interruptions",
        }
    }
}

impl Delay {
    /// Describes the delay for an operator. `node` is the name of [`Self::node`].
    pub fn describe(&self, node: &str) -> String {
        let ms = self.length / MILLISECOND;
        match self.kind {
            DelayKind::RoundTrip => format!("heartbeats to and from {node} took up to {ms} ms to be acknowledged"),
            DelayKind::Bond => format!("a bond on {node} needs up to {ms} ms to replace a dead port"),
            DelayKind::Scheduling => format!("the agent on {node} has no real-time priority"),
            DelayKind::Interruptions => format!("heartbeats were interrupted repeatedly, on {node} for {ms} ms"),
        }
    }
}

/// What a member knows about its own delays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delays {
    /// The longest delay that follows from the machine's setup.
    pub known: Option<Delay>,
    pub measured: Measurement,
}

/// How a kind of cluster may adapt its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest lease with which a failover takes less than a second.
    pub ceiling: Nanos,
}

impl Limits {
    pub const QUORUM: Self = Self { ceiling: 700 * MILLISECOND };
    /// The allowance of rule 15 is a little longer than the lease.
    pub const NETWORK_PAIR: Self = Self { ceiling: 600 * MILLISECOND };

    /// Returns the limits of a kind of cluster, or `None` if its lease never adapts.
    pub const fn for_cluster(is_pair: bool, uses_network: bool) -> Option<Self> {
        if !is_pair {
            Some(Self::QUORUM)
        } else if uses_network {
            Some(Self::NETWORK_PAIR)
        } else {
            // A pair with fence devices waits for `stall_tolerance`, whatever its lease.
            None
        }
    }

    /// Returns the lease that covers a delay.
    pub fn lease_for(self, delay: Delay) -> Nanos {
        let length = delay.length.min(self.ceiling);
        // A queue that has begun to fill usually keeps growing.
        let margin = if delay.kind == DelayKind::RoundTrip { length } else { length / 2 };
        (length + margin).next_multiple_of(GRANULARITY).min(self.ceiling)
    }
}

/// An adapted lease is a multiple of this.
pub const GRANULARITY: Nanos = 10 * MILLISECOND;
