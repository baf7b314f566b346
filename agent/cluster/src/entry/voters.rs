//! The entries that change who votes on leases, and how long a lease lasts (docs/internals/safety.md, rule 9).

use serde::{Deserialize, Serialize};

use crate::ids::{Nanos, Role, VoterId};

/// One step of a change. [`Self::Admit`], [`Self::Remove`], [`Self::Vacate`] and [`Self::Lease`] begin one, and are refused while another is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VotersEntry {
    /// One voter more. It acknowledges from its barrier on, and does not count yet.
    Admit {
        /// Its number: a new one, or that of a voter which was removed and has kept its data folder.
        voter: VoterId,
        /// Node or arbiter.
        role: Role,
    },
    /// From now on majorities of the voters with and without the one that was admitted are needed.
    Both,
    /// One voter less; majorities with and without it are needed. Refused while it owns anything or may still write to anybody's
    /// storage. Of one that was admitted and does not count yet, the end of its admission.
    Remove(VoterId),
    /// Another lease, ns.
    Lease(Nanos),
    /// Every owner counts by the last step now: what was before it is over.
    Settled,
    /// One of three voters leaves its vote to the seat, and the other two are a pair (rule 12). An entry of its own, since a
    /// [`Self::Remove`] of the third voter that stands in a log was refused, and has to stay so.
    Vacate(VoterId),
}
