//! The entries that change the membership and the lease duration (docs/internals/safety.md, rule
//! 9).

use serde::{Deserialize, Serialize};

use crate::ids::{Nanos, Role, VoterId};

/// One step of a change. All except [`Self::Both`] and [`Self::Settled`] begin a change, and are
/// rejected while another one is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VotersEntry {
    /// Adds a voter. It acknowledges heartbeats after its barrier, but does not count toward a
    /// majority yet.
    Admit {
        /// A new ID, or that of a removed voter that has kept its data directory or was replaced.
        voter: VoterId,
        role: Role,
    },
    /// From now on, a majority is needed both with and without the admitted voter. In a
    /// replacement, the new machine may start from now on.
    Both,
    /// Begins to remove a voter, which needs a majority both with and without it. The entry is
    /// rejected while the voter owns anything or may still write to a group's storage. For a voter
    /// that does not count yet, this cancels the admission.
    Remove(VoterId),
    /// Changes the lease duration.
    Lease(Nanos),
    /// Ends the change, once every owner's lease is based on its last step.
    Settled,
    /// One of three voters leaves its vote to the tie-breaker, and the other two become a pair
    /// (rule 12). This is a separate entry because existing logs may contain a rejected
    /// [`Self::Remove`] of the third voter, which must stay rejected.
    Vacate(VoterId),
    /// Retires the machine of a current or removed voter, so that another one can take its ID.
    Replace(VoterId),
}
