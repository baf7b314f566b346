//! Decides which node serves while the two hear each other, but cannot agree through the log.

use std::{cmp::Reverse, mem, time::Duration};

use baton_protocol::pair::Clients;

use super::{Beacon, LogAccess, Merit, Situation, Stance, beacons};
use crate::{ids::Nanos, time::HardwareInstant};

/// For how long the stance in a beacon counts.
const BEACON_LIFETIME: Duration = beacons::INTERVAL.saturating_add(Duration::from_millis(150));
/// A rival that has not given way after this time does not hear this node.
const DEAF_AFTER: Duration = Duration::from_millis(400);
/// The connections of a node that is cut off outlast the default grace period at most.
const CLIENTS_LEAVE_AFTER: Duration = Duration::from_secs(3);

/// What the partner has last said about itself.
#[derive(Clone, Copy, Debug)]
struct Claim {
    stance: Stance,
    merit: Option<Merit>,
    heard: HardwareInstant,
}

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
    last_beacon: Option<Claim>,
    /// Since when this node has been alone, and its merit.
    alone: Option<(Nanos, Merit)>,
    /// Whether the present rival has been reported.
    knows_rival: bool,
    /// Whether a beacon since the last step has claimed to be alone. Another one may have replaced it.
    has_heard_rival: bool,
    /// Since when both nodes have claimed to be alone.
    contested_since: Option<HardwareInstant>,
    outcome: Outcome,
}

impl Precedence {
    pub fn on_beacon(&mut self, at: &Situation, beacon: Beacon) {
        if let Some(stance) = beacon.stance {
            self.last_beacon = Some(Claim { stance, merit: beacon.merit, heard: at.now });
            self.has_heard_rival |= stance == Stance::Alone;
        }
    }

    /// Returns whether a partner that was serving alone too has given way.
    /// `is_answered` says that the partner may be the one that answers for a VIP.
    pub fn observe(&mut self, at: &Situation, own: Stance, is_answered: bool) -> bool {
        // A heartbeat that follows a beacon closely may have been sent before it.
        self.last_beacon.take_if(|claim| at.instant_of(at.last_seen) > claim.heard + at.hold() / 2);
        self.observe_merit(at);
        let partner = self.partner_claim(at);
        let was_contested = mem::take(&mut self.has_heard_rival) || self.contested_since.is_some();
        match partner {
            Some(Claim { stance: Stance::Alone, heard, .. }) if own == Stance::Alone => {
                self.contested_since.get_or_insert(heard);
            }
            _ => self.contested_since = None,
        }
        // An agent that cannot commit its barrier serves nothing, although it may still extend an inherited lease.
        let serves_nothing = at.is_unfit && (own == Stance::Unfit || at.has_inherited_lease);
        self.outcome = match partner {
            _ if at.log == LogAccess::Overruled => Outcome::Withdraws,
            Some(claim) => self.decide(at, own, claim),
            // The answers prevent a takeover. A partner that still hears this node can then take its groups.
            None if is_answered && serves_nothing && at.owns_groups => Outcome::Withdraws,
            None => Outcome::Unopposed,
        };
        was_contested && self.contested_since.is_none() && own == Stance::Alone
    }

    fn observe_merit(&mut self, at: &Situation) {
        if !at.is_alone {
            self.alone = None;
            return;
        }
        let first = Merit { clients: Clients::Never, was_owner: at.owns_groups };
        let (since, merit) = self.alone.get_or_insert((at.boot_time, first));
        // Two rivals must compare the same values, or both could give way.
        if at.last_delivery > *since && self.contested_since.is_none() {
            let is_recent = at.now < at.instant_of(at.last_delivery) + CLIENTS_LEAVE_AFTER;
            merit.clients = if is_recent { Clients::Recently } else { Clients::Earlier };
        }
    }

    pub fn merit(&self) -> Option<Merit> {
        self.alone.map(|(_, merit)| merit)
    }

    /// Returns true once for each partner that has also run alone, and over which this node prevails.
    pub fn has_met_rival(&mut self, at: &Situation, own: Stance) -> bool {
        let has_rival = own == Stance::Alone && self.partner_claim(at).is_some_and(|claim| claim.merit.is_some());
        !mem::replace(&mut self.knows_rival, has_rival) && has_rival
    }

    fn decide(&self, at: &Situation, own: Stance, claim: Claim) -> Outcome {
        let Claim { stance: partner, heard, .. } = claim;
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
        // An earlier version sends no merit, and then neither counts.
        let (mine, theirs) = self.merit().zip(claim.merit).unzip();
        let is_outranked = (own, mine, Reverse(at.me)) < (partner, theirs, Reverse(at.other));
        let rival_is_deaf = self.contested_since.is_some_and(|since| heard >= since + DEAF_AFTER);
        let partner_must_take_over = partner < Stance::Serving || (partner == Stance::Serving && at.owns_groups);
        if !is_outranked && !rival_is_deaf {
            Outcome::Unopposed
        } else if partner_must_take_over && at.log != LogAccess::Shared {
            // The partner takes nothing from a node whose heartbeats it receives, unless that node withdraws.
            Outcome::Withdraws
        } else {
            Outcome::Defers
        }
    }

    fn partner_claim(&self, at: &Situation) -> Option<Claim> {
        let in_heartbeat = at.declaration.map(|declaration| Claim {
            stance: declaration.stance,
            merit: declaration.merit(at.partner_is_alone),
            heard: at.instant_of(at.last_seen),
        });
        self.last_beacon.filter(|claim| at.now < claim.heard + BEACON_LIFETIME).or(in_heartbeat)
    }

    pub fn partner_stance(&self, at: &Situation) -> Option<Stance> {
        self.partner_claim(at).map(|claim| claim.stance)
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
