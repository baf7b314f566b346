//! Decides which node serves while the two hear each other, but cannot agree through the log.

use std::{cmp::Reverse, mem, time::Duration};

use super::{Beacon, LogAccess, Situation, Stance, beacons};
use crate::time::Instant;

/// For how long the stance in a beacon counts.
const BEACON_LIFETIME: Duration = beacons::INTERVAL.saturating_add(Duration::from_millis(150));
/// A rival that has not given way after this time does not hear this node.
const DEAF_AFTER: Duration = Duration::from_millis(400);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outcome {
    #[default]
    Unopposed,
    /// Each node keeps the groups that it has.
    Coexists,
    /// The partner has precedence. Only its acknowledgments give this node a lease.
    Defers,
    /// This node also ignores acknowledgments, so that the partner can take over.
    Withdraws,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Precedence {
    last_beacon: Option<(Stance, Instant)>,
    /// Whether a beacon since the last step has claimed to be alone. Another one may have replaced it.
    has_heard_rival: bool,
    /// Since when both nodes have claimed to be alone.
    contested_since: Option<Instant>,
    outcome: Outcome,
}

impl Precedence {
    pub fn on_beacon(&mut self, at: &Situation, beacon: Beacon) {
        if let Some(stance) = beacon.stance {
            self.last_beacon = Some((stance, at.now));
            self.has_heard_rival |= stance == Stance::Alone;
        }
    }

    /// Returns whether a partner that was serving alone too has given way.
    pub fn observe(&mut self, at: &Situation, own: Stance) -> bool {
        // A heartbeat that follows a beacon closely may have been sent before it.
        self.last_beacon.take_if(|(_, heard)| at.instant_of(at.last_seen) > *heard + at.hold() / 2);
        let partner = self.partner_claim(at);
        let was_contested = mem::take(&mut self.has_heard_rival) || self.contested_since.is_some();
        match partner {
            Some((Stance::Alone, heard)) if own == Stance::Alone => drop(self.contested_since.get_or_insert(heard)),
            _ => self.contested_since = None,
        }
        self.outcome = match partner {
            _ if at.log == LogAccess::Overruled => Outcome::Withdraws,
            Some((stance, heard)) => self.decide(at, own, stance, heard),
            None => Outcome::Unopposed,
        };
        was_contested && self.contested_since.is_none() && own == Stance::Alone
    }

    fn decide(&self, at: &Situation, own: Stance, partner: Stance, heard: Instant) -> Outcome {
        if partner == Stance::Withdrawn {
            let stays_withdrawn = self.outcome == Outcome::Withdraws && at.me > at.other;
            return if stays_withdrawn { Outcome::Withdraws } else { Outcome::Unopposed };
        }
        let holds_up_log = at.log == LogAccess::DiskHangs && !at.owns_groups;
        let holds_up_groups = at.log != LogAccess::Shared && at.is_unfit && (at.owns_groups || at.is_alone);
        if holds_up_log || (holds_up_groups && partner > Stance::Unfit) {
            return Outcome::Withdraws;
        }
        if own == Stance::Serving && partner == Stance::Serving {
            return Outcome::Coexists;
        }
        let is_outranked = (own, Reverse(at.me)) < (partner, Reverse(at.other));
        let rival_is_deaf = self.contested_since.is_some_and(|since| heard >= since + DEAF_AFTER);
        if !is_outranked && !rival_is_deaf {
            Outcome::Unopposed
        } else if partner < Stance::Serving && at.log != LogAccess::Shared {
            // The partner takes nothing from a node whose heartbeats it receives, unless that node withdraws.
            Outcome::Withdraws
        } else {
            Outcome::Defers
        }
    }

    /// Returns the partner's stance, and when it was heard.
    fn partner_claim(&self, at: &Situation) -> Option<(Stance, Instant)> {
        match self.last_beacon {
            Some((stance, heard)) if at.now < heard + BEACON_LIFETIME => Some((stance, heard)),
            _ => at.declaration.map(|declaration| (declaration.stance, at.instant_of(at.last_seen))),
        }
    }

    pub fn partner_stance(&self, at: &Situation) -> Option<Stance> {
        self.partner_claim(at).map(|(stance, _)| stance)
    }

    /// Whether this node must not take over.
    pub fn is_opposed(&self) -> bool {
        self.outcome != Outcome::Unopposed
    }

    /// Whether this node must not have an extension.
    pub const fn must_stop_serving(&self) -> bool {
        matches!(self.outcome, Outcome::Defers | Outcome::Withdraws)
    }

    pub fn declared(&self, own: Stance) -> Stance {
        if self.outcome == Outcome::Withdraws { Stance::Withdrawn } else { own }
    }
}
