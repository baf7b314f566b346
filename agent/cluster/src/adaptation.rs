//! The adaptive lease (docs/operations/tune-timing.md).
//!
//! Each node measures how late its acknowledgments are ([`Meter`]), and reports that. Every member
//! remembers the reports (`history`), and the leader proposes the lease that fits them (`policy`).
//! These modules only choose a duration, and rule 9 of the safety argument makes any choice safe.

use serde::{Deserialize, Serialize};

use crate::ids::{MILLISECOND, Nanos, VoterId};

mod history;
mod meter;
mod policy;
#[cfg(test)]
mod tests;

pub(crate) use history::History;
pub use meter::{Contact, Measurement, Meter};
pub use policy::Limits;
pub(crate) use policy::proposal;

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
