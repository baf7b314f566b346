//! Decides whose log continues when both nodes have run alone (docs/internals/safety.md, rule 15).
//!
//! The weaker one withdraws and restarts. It sets its log aside only when the other confirms that it
//! is still alone, so they cannot both do that.

use std::{cmp::Reverse, time::Duration};

use crate::{ids::VoterId, state::Changes, time::Instant};

/// For how many holds a claim must be the weaker one. The leases and the reports have settled by then.
const SETTLING_HOLDS: u32 = 3;
/// For how many holds the weaker node stays withdrawn, so that the other can take over at once.
const FAREWELL_HOLDS: u32 = 4;
/// Beacons and heartbeats may both reveal a split brain. Within this time, that is one event.
const SAME_EVENT: Duration = Duration::from_secs(10);

/// A node's claim to remain alone. The fields are compared in order, and the greater claim wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    /// Whether an operator has re-created the cluster on this node, and so discarded the other's log.
    pub is_new_cluster: bool,
    /// `None` on both sides if the other node runs a version that does not report its changes.
    pub changes: Option<Changes>,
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
    /// Whether both claims are known. That needs the channel, as copying the log does.
    pub is_complete: bool,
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
        weaker_since: Option<Instant>,
        latest: Encounter,
        overlap: Overlap,
    },
    Lost {
        restart_at: Instant,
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
    /// When a rivalry last ended with [`Overlap::Unknown`], and may have cost the other node its changes.
    pub diverged_at: Option<Instant>,
}

impl Rivalry {
    pub fn on_rival(&mut self, now: Instant, encounter: Encounter) {
        let (weaker_since, overlap) = match self.state {
            State::NoRival => (None, Overlap::Unknown),
            State::BothAlone { weaker_since, overlap, .. } => (weaker_since, overlap),
            State::Lost { .. } => return,
        };
        let is_weaker = encounter.is_complete && encounter.mine < encounter.theirs;
        self.state = State::BothAlone {
            weaker_since: if is_weaker { weaker_since.or(Some(now)) } else { None },
            latest: encounter,
            overlap: overlap.max(encounter.overlap()),
        };
    }

    /// If this ends a rivalry that this node has won, returns what is known about it.
    pub fn on_no_rival(&mut self, now: Instant) -> Option<Overlap> {
        let State::BothAlone { overlap, latest, .. } = std::mem::take(&mut self.state) else { return None };
        if overlap == Overlap::Unknown && latest.theirs.changes != Some(Changes::None) {
            self.diverged_at = Some(now);
        }
        Some(overlap)
    }

    /// Records the end of a rivalry, and returns whether it is a new event.
    pub fn record(&mut self, now: Instant, overlap: Overlap) -> bool {
        let is_new = self.split_at.is_none_or(|last| now > last + SAME_EVENT);
        if overlap == Overlap::Proven {
            self.split_at = Some(now);
        }
        is_new
    }

    pub fn decide(&mut self, now: Instant, hold: Duration) -> Verdict {
        if let State::BothAlone { weaker_since: Some(since), .. } = self.state {
            if now < since + SETTLING_HOLDS * hold {
                return Verdict::WaitUntil(since + SETTLING_HOLDS * hold);
            }
            self.concede(now, hold);
        }
        match self.state {
            State::Lost { restart_at } if now < restart_at => Verdict::WaitUntil(restart_at),
            State::Lost { .. } => Verdict::Yield,
            State::NoRival | State::BothAlone { .. } => Verdict::Stay,
        }
    }

    /// Gives this node's log up.
    pub fn concede(&mut self, now: Instant, hold: Duration) {
        if !self.has_lost() {
            self.state = State::Lost { restart_at: now + FAREWELL_HOLDS * hold };
        }
    }

    pub const fn has_lost(&self) -> bool {
        matches!(self.state, State::Lost { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pair::tests::at_ms;

    const HOLD: Duration = Duration::from_millis(10);
    const FIRST: Claim = Claim {
        is_new_cluster: false,
        changes: Some(Changes::None),
        holds_lease: true,
        term: 5,
        id: Reverse(VoterId(1)),
    };
    const SECOND: Claim = Claim { id: Reverse(VoterId(2)), ..FIRST };

    fn between(mine: Claim, theirs: Claim) -> Encounter {
        Encounter { mine, theirs, is_complete: true, owns_groups: true }
    }

    fn facing(encounter: Encounter) -> Rivalry {
        let mut rivalry = Rivalry::default();
        rivalry.on_rival(at_ms(0), encounter);
        rivalry
    }

    #[test]
    fn changes_decide_before_the_lease_the_term_and_the_id() {
        let with = |changes, claim| Claim { changes: Some(changes), ..claim };
        for (winner, loser) in [
            (Claim { is_new_cluster: true, ..SECOND }, with(Changes::Revisions, FIRST)),
            (with(Changes::Commands, Claim { holds_lease: false, term: 1, ..SECOND }), FIRST),
            (with(Changes::Revisions, SECOND), with(Changes::Commands, FIRST)),
            (SECOND, Claim { holds_lease: false, term: 9, ..FIRST }),
            (SECOND, Claim { term: 4, ..FIRST }),
            (FIRST, SECOND),
        ] {
            assert_eq!(facing(between(winner, loser)).decide(at_ms(30), HOLD), Verdict::Stay);
            let mut rivalry = facing(between(loser, winner));
            assert_eq!((rivalry.decide(at_ms(29), HOLD), rivalry.has_lost()), (Verdict::WaitUntil(at_ms(30)), false));
            assert_eq!((rivalry.decide(at_ms(30), HOLD), rivalry.has_lost()), (Verdict::WaitUntil(at_ms(70)), true));
            assert_eq!(rivalry.decide(at_ms(70), HOLD), Verdict::Yield);
        }
    }

    #[test]
    fn no_log_is_given_up_before_both_claims_are_known() {
        let mut rivalry = facing(Encounter { is_complete: false, ..between(SECOND, FIRST) });
        assert_eq!(rivalry.decide(at_ms(9_000), HOLD), Verdict::Stay);
    }

    #[test]
    fn a_split_brain_stays_on_record_when_the_rival_loses_its_lease() {
        let lapsed = between(FIRST, Claim { holds_lease: false, ..SECOND });
        let mut rivalry = facing(between(FIRST, SECOND));
        rivalry.on_rival(at_ms(10), lapsed);
        assert_eq!(rivalry.on_no_rival(at_ms(20)), Some(Overlap::Proven));
        assert_eq!(rivalry.on_no_rival(at_ms(30)), None);
        rivalry.on_rival(at_ms(40), lapsed);
        assert_eq!(rivalry.on_no_rival(at_ms(50)), Some(Overlap::Unknown));
        assert_eq!(rivalry.diverged_at, None, "the other node had no changes");
    }

    #[test]
    fn two_leases_without_a_group_are_not_a_split_brain() {
        assert_eq!(Encounter { owns_groups: false, ..between(FIRST, SECOND) }.overlap(), Overlap::Unknown);
    }

    #[test]
    fn the_weaker_node_stays_if_its_rival_vanishes() {
        let mut rivalry = facing(between(SECOND, FIRST));
        rivalry.decide(at_ms(30), HOLD);
        rivalry.on_no_rival(at_ms(40));
        assert_eq!(rivalry.decide(at_ms(70), HOLD), Verdict::Stay);
    }
}
