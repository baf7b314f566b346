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
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    NoRival,
    BothAlone {
        since: Instant,
        latest: Encounter,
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
}

impl Rivalry {
    pub fn on_rival(&mut self, now: Instant, encounter: Encounter) {
        match &mut self.state {
            State::NoRival => self.state = State::BothAlone { since: now, latest: encounter },
            State::BothAlone { latest, .. } => *latest = encounter,
        }
    }

    /// Returns whether this ends a rivalry.
    pub fn on_no_rival(&mut self, now: Instant) -> bool {
        let State::BothAlone { .. } = self.state else { return false };
        self.state = State::NoRival;
        self.split_at = Some(now);
        true
    }

    pub fn verdict(&self, now: Instant, heartbeat_interval: Duration) -> Verdict {
        let State::BothAlone { since, latest } = self.state else { return Verdict::Stay };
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
        rivalry.on_rival(at_ms(0), Encounter { mine, theirs });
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
    fn the_weaker_node_waits_for_three_heartbeats_and_stays_if_its_rival_vanishes() {
        let mut rivalry = facing(SECOND, FIRST);
        rivalry.on_rival(at_ms(20), Encounter { mine: SECOND, theirs: FIRST });
        assert_eq!(rivalry.verdict(at_ms(20), INTERVAL), Verdict::WaitUntil(at_ms(30)));
        rivalry.on_no_rival(at_ms(25));
        assert_eq!(rivalry.verdict(at_ms(30), INTERVAL), Verdict::Stay);
    }
}
