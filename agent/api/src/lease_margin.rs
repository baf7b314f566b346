//! The remaining lease of a member, as the page and `baton top` show it.

use super::status::{Liveness, StatusReport, VoterStatus};
use baton_cluster::ids::{Nanos, Role};

/// The remaining lease of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseMargin {
    /// Whether the member holds a lease. This is true for any online arbiter, which needs none.
    pub held: bool,
    /// The remaining time. For other members, it is estimated from the age of their last heartbeat.
    pub remaining_ns: Nanos,
    /// The age of the last heartbeat.
    pub heartbeat_age_ns: Option<Nanos>,
}

impl StatusReport {
    /// Returns the remaining lease of a member, rounded to heartbeat intervals. Finer values carry
    /// no information and would make open pages update constantly.
    pub fn lease_margin(&self, v: &VoterStatus) -> LeaseMargin {
        let interval = self.interval_ns.max(1);
        let heartbeat_age_ns = v.last_seen_ns.map(|ago| ago / (2 * interval) * 2 * interval);
        let remaining_ns = match (v.me, heartbeat_age_ns) {
            (true, _) => (self.lease.remaining_ns.div_ceil(interval) * interval).min(self.lease_ns),
            (false, Some(age)) => self.lease_ns.saturating_sub(age),
            (false, None) => 0,
        };
        let claims_lease = if v.me { self.lease.held } else { v.role == Role::Arbiter || v.holds_lease == Some(true) };
        LeaseMargin { held: v.liveness == Liveness::Alive && claims_lease, remaining_ns, heartbeat_age_ns }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::healthy;

    #[test]
    fn remaining_lease_is_estimated_from_the_last_heartbeat() {
        let mut status = healthy();
        status.lease.remaining_ns = 41_000_000;
        assert_eq!(
            status.lease_margin(&status.voters[0]).remaining_ns,
            50_000_000,
            "the local lease is rounded up to whole intervals"
        );
        status.voters[1].last_seen_ns = Some(25_000_000);
        assert_eq!(
            status.lease_margin(&status.voters[1]),
            LeaseMargin { held: true, remaining_ns: 30_000_000, heartbeat_age_ns: Some(20_000_000) }
        );
        status.voters[1].liveness = Liveness::Unreachable;
        assert!(!status.lease_margin(&status.voters[1]).held, "an unreachable member's last report is outdated");
    }
}
