//! How a machine is, in a word, and how much of its lease is left. The page and `baton top` say the same.

use super::{
    status::{GroupStatus, Life, StatusReport, VoterStatus},
    verdict::Severity,
};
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

impl VoterStatus {
    /// How bad it is, and a word where there is something to say.
    pub const fn condition(&self) -> (Severity, &'static str) {
        match self.life {
            Life::Silent => (Severity::Down, "silent"),
            Life::NeverSeen => (Severity::Down, "never heard"),
            Life::Wedged => (Severity::Down, "no progress"),
            Life::Alive if self.disk_hangs => (Severity::AtRisk, "waits for its disk"),
            Life::Alive if !self.votes => (Severity::AtRisk, "does not vote"),
            Life::Alive if self.maintenance => (Severity::AtRisk, "maintenance"),
            Life::Alive if self.standby => (Severity::AtRisk, "standby"),
            Life::Alive => (Severity::Well, ""),
        }
    }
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

    /// The groups, the gravest first; then those with remarks of their own, since a risk names all that it is about.
    pub fn by_gravity(&self) -> Vec<(Severity, &GroupStatus)> {
        let at_stake = |g: &GroupStatus| self.risks.iter().any(|risk| risk.groups.contains(&g.name));
        let severity = |g: &GroupStatus| match () {
            () if !self.stopped && g.is_down(&self.node) => Severity::Down,
            () if at_stake(g) || !g.remarks().is_empty() => Severity::AtRisk,
            () => Severity::Well,
        };
        let mut groups: Vec<(Severity, &GroupStatus)> = self.groups.iter().map(|g| (severity(g), g)).collect();
        groups.sort_by_cached_key(|(severity, group)| (*severity, group.remarks().is_empty()));
        groups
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

    #[test]
    fn groups_that_are_down_come_first() {
        let mut status = healthy();
        for name in ["a", "b", "c"] {
            status.groups.push(GroupStatus { name: name.into(), ..status.groups[0].clone() });
        }
        status.groups[1].maintenance = true;
        status.groups[2].owner = None;
        let order: Vec<_> = status.by_gravity().iter().map(|(severity, g)| (*severity, &*g.name)).collect();
        assert_eq!(
            order,
            [(Severity::Down, "b"), (Severity::AtRisk, "a"), (Severity::Well, "web"), (Severity::Well, "c")]
        );
    }
}
