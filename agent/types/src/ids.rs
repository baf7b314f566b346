//! The identifiers and time units of the cluster.

use std::{cmp::Ordering, fmt, sync::Arc};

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
///
/// Every step looks up every group in several maps. The second field holds the beginning of the name as
/// a number, which decides most comparisons.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Arc<str>", into = "Arc<str>")]
pub struct GroupId(pub Arc<str>, u64);

impl GroupId {
    pub fn new(name: &str) -> Self {
        Self::from(Arc::from(name))
    }
}

impl From<Arc<str>> for GroupId {
    fn from(name: Arc<str>) -> Self {
        let prefix = std::array::from_fn(|at| name.as_bytes().get(at).copied().unwrap_or(0));
        Self(name, u64::from_be_bytes(prefix))
    }
}

impl From<GroupId> for Arc<str> {
    fn from(id: GroupId) -> Self {
        id.0
    }
}

/// The order is that of the names.
impl Ord for GroupId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.1.cmp(&other.1).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for GroupId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GroupId").field(&self.0).finish()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_ids_are_ordered_and_stored_as_their_names() {
        let names = ["", "a", "a-", "b", "customer", "customer-10", "customer-2", "customes", "ü"];
        for a in names {
            assert!(names.iter().all(|b| GroupId::new(a).cmp(&GroupId::new(b)) == a.cmp(b)), "{a}");
            let json = serde_json::to_string(&GroupId::new(a)).unwrap();
            assert_eq!((serde_json::from_str(&json).ok(), json), (Some(GroupId::new(a)), format!("{a:?}")));
        }
    }
}
