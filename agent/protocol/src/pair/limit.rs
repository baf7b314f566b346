//! Until when a node may renew its own lease.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Declaration, notice};
use crate::{
    ids::{Nanos, VoterId},
    time::nanos,
};

/// The latest end of the lease. The heartbeat thread evaluates this by itself, so that a core that hangs
/// extends nothing. Like the kernel maps, it counts in nanoseconds on `CLOCK_BOOTTIME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseLimit {
    pub partner: VoterId,
    /// How long the lease lasts after an acknowledged heartbeat was sent.
    pub allowance: Nanos,
    /// The acknowledgment of a heartbeat that was sent after this time ends the extension.
    pub extended_since: Nanos,
    pub extended_until: Nanos,
    /// Whether this node has the tie-breaker vote.
    pub is_alone: bool,
    pub declaration: Declaration,
}

impl LeaseLimit {
    /// `acknowledged` is the send time of the newest heartbeat that the partner has acknowledged, or
    /// 0 if there is none.
    pub fn until(&self, acknowledged: Nanos, partner_is_alone: bool) -> Nanos {
        let by_partner = if acknowledged == 0 { 0 } else { acknowledged + self.allowance };
        let partner_has_taken_over = partner_is_alone && !self.is_alone;
        if acknowledged > self.extended_since || partner_has_taken_over {
            by_partner
        } else {
            by_partner.max(self.extended_until)
        }
    }
}

/// Returns from when the partner's acknowledgments count as missing. On a slow path, they are always late,
/// so its heartbeats must have stopped too. `rest` is this node's own.
pub fn acknowledgment_due(lease: Nanos, acknowledged: Nanos, last_seen: Nanos, rest: Nanos) -> Nanos {
    let notice = nanos(notice(Duration::from_nanos(lease)));
    // The second acknowledgment needs a moment to arrive.
    (acknowledged.max(last_seen) + notice + notice / 20).min(acknowledged + 2 * notice + rest)
}
