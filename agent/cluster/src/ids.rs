//! The identifiers and time units of the cluster.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::names::MemberName;

/// A voter's ID, from 1 to [`VoterId::MAX`]. It comes from the configuration, and passes to
/// another machine only through a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VoterId(pub u8);

impl VoterId {
    /// The largest voter ID. It is also the last row of the kernel's peer table, whose row 0 is
    /// unused.
    pub const MAX: u8 = 8;

    /// Returns this voter's bit in a mask of voters.
    pub const fn bit(self) -> u16 {
        1 << self.0
    }

    /// Returns this member's name for display. See [`crate::names::register`].
    pub const fn name(self) -> MemberName {
        MemberName(self)
    }
}

impl fmt::Display for VoterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A group's name. Groups are identified by name instead of position, so that editing the
/// configuration never changes a group's identity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupId(pub Arc<str>);

impl GroupId {
    pub fn new(name: &str) -> Self {
        Self(Arc::from(name))
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A counter that increases each time a machine's agent starts. 0 means that it has never started.
pub type Incarnation = u64;

/// A counter that increases by one at every change of a group's owner. 0 means that the group has
/// never had an owner.
pub type Epoch = u64;

/// The index of a log entry. 0 means none, because the entries of the state machine have higher
/// indexes.
pub type Index = u64;

/// A time or duration in nanoseconds on this machine's `CLOCK_BOOTTIME`. Times are never compared
/// between machines.
pub type Nanos = u64;

/// One millisecond in [`Nanos`].
pub const MILLISECOND: Nanos = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Votes, and may own groups.
    Node,
    /// Only votes.
    Arbiter,
}

/// Identifies an operator's command across retries. The client chooses it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommandId(pub Arc<str>);
