//! Two nodes that are both alone hear each other again (docs/internals/safety.md, rule 15).
//!
//! The weaker one closes its gates and restarts. It sets its log aside only when the other confirms
//! that it is still alone, so they cannot both do that.

use std::{cmp::Reverse, time::Duration};

use crate::{ids::VoterId, time::Instant};

/// The number of heartbeats that the weaker node still sends, so that the winner sees it too.
const FAREWELL_HEARTBEATS: u32 = 3;

/// A node's claim to remain alone. The fields are compared in order, and the greater claim wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    pub holds_lease: bool,
    pub term: u64,
    /// The lower ID wins.
    pub id: Reverse<VoterId>,
}

/// What a node that is alone knows while the other node's heartbeats say that it is alone too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Encounter {
    pub mine: Claim,
    pub theirs: Claim,
    /// Whether this node owns any group.
    pub owns_groups: bool,
}

impl Encounter {
    /// A node that is alone takes all groups, and its gates are open while it holds its lease.
    fn overlap(self) -> Overlap {
        if self.owns_groups && self.mine.holds_lease && self.theirs.holds_lease {
            Overlap::Proven
        } else {
            Overlap::Unknown
        }
    }
}

/// Whether the two nodes have served at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Overlap {
    /// They may have run alone one after the other, as after a power cut. A heartbeat does not say
    /// when its sender last served.
    Unknown,
    /// Both held a lease when they heard each other. That is a split brain.
    Proven,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    NoRival,
    BothAlone {
        since: Instant,
        latest: Encounter,
        overlap: Overlap,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Stay,
    WaitUntil(Instant),
    Yield,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Rivalry {
    state: State,
    /// When this node last outlasted a split brain.
    pub split_at: Option<Instant>,
    /// When a rivalry last ended with [`Overlap::Unknown`].
    pub diverged_at: Option<Instant>,
}

impl Rivalry {
    pub fn on_rival(&mut self, now: Instant, encounter: Encounter) {
        self.state = match self.state {
            State::NoRival => State::BothAlone { since: now, latest: encounter, overlap: encounter.overlap() },
            State::BothAlone { since, overlap, .. } => {
                State::BothAlone { since, latest: encounter, overlap: overlap.max(encounter.overlap()) }
            }
        };
    }

    /// If this ends a rivalry, returns what is known about it.
    pub fn on_no_rival(&mut self, now: Instant) -> Option<Overlap> {
        let State::BothAlone { overlap, .. } = self.state else { return None };
        self.state = State::NoRival;
        match overlap {
            Overlap::Proven => self.split_at = Some(now),
            Overlap::Unknown => self.diverged_at = Some(now),
        }
        Some(overlap)
    }

    pub fn verdict(&self, now: Instant, heartbeat_interval: Duration) -> Verdict {
        let State::BothAlone { since, latest, .. } = self.state else { return Verdict::Stay };
        let due = since + FAREWELL_HEARTBEATS * heartbeat_interval;
        if now < due {
            Verdict::WaitUntil(due)
        } else if latest.mine < latest.theirs {
            Verdict::Yield
        } else {
            Verdict::Stay
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pair::tests::at_ms;

    const INTERVAL: Duration = Duration::from_millis(10);
    const FIRST: Claim = Claim { holds_lease: true, term: 5, id: Reverse(VoterId(1)) };
    const SECOND: Claim = Claim { id: Reverse(VoterId(2)), ..FIRST };

    fn facing(mine: Claim, theirs: Claim) -> Rivalry {
        let mut rivalry = Rivalry::default();
        rivalry.on_rival(at_ms(0), Encounter { mine, theirs, owns_groups: true });
        rivalry
    }

    #[test]
    fn the_lease_decides_before_the_term_and_the_term_before_the_id() {
        for (winner, loser) in [
            (SECOND, Claim { holds_lease: false, term: 9, ..FIRST }),
            (SECOND, Claim { term: 4, ..FIRST }),
            (FIRST, SECOND),
        ] {
            assert_eq!(facing(winner, loser).verdict(at_ms(30), INTERVAL), Verdict::Stay);
            assert_eq!(facing(loser, winner).verdict(at_ms(30), INTERVAL), Verdict::Yield);
        }
    }

    #[test]
    fn a_split_brain_stays_on_record_when_the_rival_loses_its_lease() {
        let lapsed = Encounter { mine: FIRST, theirs: Claim { holds_lease: false, ..SECOND }, owns_groups: true };
        let mut rivalry = facing(FIRST, SECOND);
        rivalry.on_rival(at_ms(10), lapsed);
        assert_eq!(rivalry.on_no_rival(at_ms(20)), Some(Overlap::Proven));
        assert_eq!(rivalry.on_no_rival(at_ms(30)), None);
        rivalry.on_rival(at_ms(40), lapsed);
        assert_eq!(rivalry.on_no_rival(at_ms(50)), Some(Overlap::Unknown));
        assert_eq!((rivalry.split_at, rivalry.diverged_at), (Some(at_ms(20)), Some(at_ms(50))));
    }

    #[test]
    fn two_leases_without_a_group_are_not_a_split_brain() {
        assert_eq!(Encounter { mine: FIRST, theirs: SECOND, owns_groups: false }.overlap(), Overlap::Unknown);
    }

    #[test]
    fn the_weaker_node_waits_for_three_heartbeats_and_stays_if_its_rival_vanishes() {
        let mut rivalry = facing(SECOND, FIRST);
        rivalry.on_rival(at_ms(20), Encounter { mine: SECOND, theirs: FIRST, owns_groups: true });
        assert_eq!(rivalry.verdict(at_ms(20), INTERVAL), Verdict::WaitUntil(at_ms(30)));
        rivalry.on_no_rival(at_ms(25));
        assert_eq!(rivalry.verdict(at_ms(30), INTERVAL), Verdict::Stay);
    }
}
