//! The remaining lease of a member, as the page and `baton top` show it.

use super::status::{Life, StatusReport, VoterStatus};
use baton_cluster::ids::{Nanos, Role};

/// The lease of a machine, as a margin that shrinks and fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Margin {
    /// Whether it holds one. An arbiter serves nothing, and needs none.
    pub held: bool,
    /// What is left of it: exactly for this machine, by the age of the last heartbeat for the others.
    pub left_ns: Nanos,
    /// That age.
    pub heard_ns: Option<Nanos>,
}

impl StatusReport {
    /// What is left of a machine's lease, to whole heartbeats: less means nothing, and an open page would hear of it all the time.
    pub fn margin(&self, v: &VoterStatus) -> Margin {
        let interval = self.interval_ns.max(1);
        let heard_ns = v.last_seen_ns.map(|ago| ago / (2 * interval) * 2 * interval);
        let left_ns = match (v.me, heard_ns) {
            (true, _) => (self.lease.remaining_ns.div_ceil(interval) * interval).min(self.lease_ns),
            (false, Some(age)) => self.lease_ns.saturating_sub(age),
            (false, None) => 0,
        };
        let says = if v.me { self.lease.held } else { v.role == Role::Arbiter || v.holds_lease == Some(true) };
        Margin { held: v.life == Life::Alive && says, left_ns, heard_ns }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::healthy;

    #[test]
    fn a_lease_is_as_old_as_the_last_heartbeat() {
        let mut status = healthy();
        status.lease.remaining_ns = 41_000_000;
        assert_eq!(status.margin(&status.voters[0]).left_ns, 50_000_000, "this machine's, to whole heartbeats");
        status.voters[1].last_seen_ns = Some(25_000_000);
        assert_eq!(
            status.margin(&status.voters[1]),
            Margin { held: true, left_ns: 30_000_000, heard_ns: Some(20_000_000) }
        );
        status.voters[1].life = Life::Silent;
        assert!(!status.margin(&status.voters[1]).held, "what it said before is not what holds since");
    }
}
