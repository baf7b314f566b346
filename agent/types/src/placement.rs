//! What the configuration says about where groups run.

pub mod size;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, MILLISECOND, Nanos};

/// The default time for which a node refuses a group that has failed there.
pub const FAILURE_EXPIRES: Nanos = 30_000 * MILLISECOND;

/// The default time for which a node must have been better before a group fails back to it.
pub const FAILBACK_AFTER: Nanos = 5_000 * MILLISECOND;

/// An amount of CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Amount {
    /// In thousandths of a CPU.
    pub cpu: u64,
    /// In bytes.
    pub memory: u64,
}

impl Amount {
    pub const ZERO: Self = Self { cpu: 0, memory: 0 };

    /// Saturating addition.
    pub fn plus(self, other: Self) -> Self {
        Self { cpu: self.cpu.saturating_add(other.cpu), memory: self.memory.saturating_add(other.memory) }
    }

    /// Saturating subtraction.
    pub fn minus(self, other: Self) -> Self {
        Self { cpu: self.cpu.saturating_sub(other.cpu), memory: self.memory.saturating_sub(other.memory) }
    }
}

/// What a node offers to groups, including overcommitment. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCapacity {
    /// In thousandths of a CPU.
    pub cpu: Option<u64>,
    /// In bytes.
    pub memory: Option<u64>,
}

impl NodeCapacity {
    /// Whether `needs` fits in addition to `used`. An amount of 0 always fits, even on a full or
    /// overloaded node.
    pub fn fits(&self, used: Amount, needs: Amount) -> bool {
        let fits = |capacity: Option<u64>, used: u64, needs: u64| {
            needs == 0 || capacity.is_none_or(|capacity| used.saturating_add(needs) <= capacity)
        };
        fits(self.cpu, used.cpu, needs.cpu) && fits(self.memory, used.memory, needs.memory)
    }
}

/// A group's constraints. All except the preferences are mandatory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraints {
    /// The group starts only while these groups are running, on any node.
    pub after: Vec<GroupId>,
    /// The group runs on the same node as these groups, or not at all.
    pub with: Vec<GroupId>,
    /// The group never shares a node with one of these groups. It gives way to one that has no other
    /// node, unless that group names this one too.
    pub apart: Vec<GroupId>,
    /// The capacity that the group needs on its node.
    pub needs: Amount,
    /// What is added to the score of the node that runs each of these groups. The value may be
    /// negative.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub prefer_with: BTreeMap<GroupId, i64>,
    /// The group's start waits for those of these groups that are also starting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefer_after: Vec<GroupId>,
}

impl Constraints {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
