//! The stalls of this machine, which extend its timeouts (docs/internals/safety.md, rule 2).

use crate::ids::Nanos;

/// What the heartbeat thread reports about its own stalls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stalls {
    /// When the thread began to observe the clock. Time before this instant does not count.
    pub observing_since: Nanos,
    /// The total length of all completed stalls.
    pub total: Nanos,
    /// When the most recent completed stall ended.
    pub last_end: Nanos,
    /// When the current stall began, if the thread is overdue.
    pub current_since: Option<Nanos>,
}
