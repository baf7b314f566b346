//! Decides until when this node may renew its own lease.
//!
//! | State | Event | Next state |
//! | --- | --- | --- |
//! | Any | The partner acknowledges | Acknowledged |
//! | Acknowledged | The acknowledgments stop. Within the allowance, a target answers and a beacon is sent | Extended |
//! | Any | The limit passes, or the partner has precedence | Lapsed |
//! | Lapsed | The partner has not objected to a takeover | Extended |

use super::{Declaration, EXTENSION, LeaseLimit, Merit, Partner, Situation, Stance, Terms, notice, objection_time};
use crate::{
    ids::Nanos,
    time::{HardwareInstant, nanos},
};

/// An acknowledgment for a heartbeat that was sent after this time ends the present loss.
fn loss_began(at: &Situation) -> Nanos {
    at.acknowledged.max(at.boot_time.saturating_sub(nanos(2 * notice(at.lease))))
}

#[derive(Clone, Debug, Default)]
pub(super) struct OwnLease {
    /// See [`LeaseLimit::extended_since`].
    extended_since: Nanos,
    extended_until: HardwareInstant,
    /// Like `extended_since`, for the last beacon. An extension needs one, or a short stall could hide it.
    objected_since: Option<Nanos>,
    /// The extension ends at this instant, unless the node has taken another step and so could object.
    responsive_until: Option<HardwareInstant>,
    /// The terms in the heartbeats, and a time from which every heartbeat has had them.
    offered: Terms,
    offered_since: Option<Nanos>,
    /// The terms that satisfy whichever heartbeat the partner has received last.
    agreed: Terms,
}

impl OwnLease {
    /// Continues the limit of an agent that is restarting.
    pub fn inherit(&mut self, at: &Situation, limit: &LeaseLimit) {
        self.extended_since = limit.extended_since;
        self.objected_since = Some(limit.extended_since);
        self.extended_until = at.instant_of(limit.extended_until);
    }

    pub fn observe(&mut self, at: &Situation, must_object: bool) {
        if at.acknowledged > self.extended_since || self.responsive_until.is_some_and(|until| at.now >= until) {
            self.give_up_extension();
        }
        self.responsive_until = must_object.then(|| at.now + objection_time(at.lease));
        if self.is_held(at) && at.partner == Partner::Starting {
            // A partner that hears this node does not take over, even if it cannot acknowledge yet.
            self.extend_until(at, at.instant_of(at.last_seen) + objection_time(at.lease));
        }
    }

    pub fn on_objection(&mut self, at: &Situation) {
        self.objected_since = Some(loss_began(at));
    }

    /// Whether an extension would not count yet, because no beacon has followed the last acknowledgment.
    pub fn lacks_objection(&self, at: &Situation) -> bool {
        (at.owns_groups || at.is_alone) && self.objected_since.is_none_or(|since| at.acknowledged > since)
    }

    /// After a lapse, an answer extends nothing, because the partner may have taken over. Nor does one whose request
    /// has preceded the loss, in which this node may have been cut off.
    pub fn on_answer(&mut self, at: &Situation, sent: HardwareInstant) {
        let follows_loss = at.acknowledged == 0 || sent >= at.instant_of(at.acknowledged) + notice(at.lease);
        if self.is_held(at) && follows_loss {
            self.resume(at, sent);
        }
    }

    /// Ends a lapse. The partner must have had its time to object.
    pub fn resume(&mut self, at: &Situation, sent: HardwareInstant) {
        self.extend_until(at, sent + EXTENSION.max(objection_time(at.lease)));
    }

    fn extend_until(&mut self, at: &Situation, until: HardwareInstant) {
        if at.misses_acknowledgments() {
            self.extended_since = loss_began(at);
            self.extended_until = self.extended_until.max(until);
        }
    }

    pub const fn give_up_extension(&mut self) {
        self.extended_until = HardwareInstant::BOOT;
    }

    /// Stricter terms apply at once, and others when the partner has acknowledged them.
    pub fn offer(&mut self, at: &Situation, wanted: Terms) {
        // While the lease is inherited, the heartbeats are those of the restart helper.
        if at.misses_acknowledgments() || at.has_inherited_lease {
            return;
        }
        if wanted != self.offered {
            self.offered = wanted;
            self.offered_since = None;
            self.agreed = self.agreed.min(wanted);
        } else if at.acknowledged > *self.offered_since.get_or_insert(at.boot_time + nanos(at.lease)) {
            self.agreed = wanted;
        }
    }

    pub const fn offered(&self) -> Terms {
        self.offered
    }

    /// `merit` is set while this node is alone.
    pub fn limit(&self, at: &Situation, stance: Stance, merit: Option<Merit>, waives: bool) -> LeaseLimit {
        let is_withdrawn = stance == Stance::Withdrawn;
        let may_resume = at.is_alone && !is_withdrawn;
        let may_extend = at.misses_acknowledgments() && (may_resume || at.boot_time < self.end(at));
        let terms = merit.filter(|_| may_extend).map_or(self.offered, |merit| Terms { probe_level: merit.encode() });
        let declaration = Declaration { stance, terms, may_extend, waives, is_current: true };
        let limit = self.limit_with(at, declaration);
        if is_withdrawn { LeaseLimit { allowance: 0, ..limit } } else { limit }
    }

    fn limit_with(&self, at: &Situation, declaration: Declaration) -> LeaseLimit {
        let terms = if at.is_alone && at.misses_acknowledgments() { Terms::default() } else { self.agreed };
        let until = self.responsive_until.map_or(self.extended_until, |until| until.min(self.extended_until));
        let until = if self.lacks_objection(at) { HardwareInstant::BOOT } else { until };
        LeaseLimit {
            partner: at.other,
            allowance: nanos(terms.allowance(at.lease)),
            extended_since: self.extended_since,
            extended_until: at.boot_time_of(until),
            is_alone: at.is_alone,
            declaration,
        }
    }

    fn end(&self, at: &Situation) -> Nanos {
        let unused = Declaration {
            stance: Stance::Idle,
            terms: self.offered,
            may_extend: true,
            waives: false,
            is_current: true,
        };
        self.limit_with(at, unused).until(at.acknowledged, at.partner_is_alone)
    }

    pub fn is_held(&self, at: &Situation) -> bool {
        at.has_inherited_lease || at.boot_time < self.end(at)
    }

    pub fn is_extended(&self, at: &Situation) -> bool {
        at.now < self.extended_until
    }

    /// Returns when the next step must keep the extension in force.
    pub fn due(&self, at: &Situation) -> Option<HardwareInstant> {
        (self.is_extended(at) && self.responsive_until.is_some()).then(|| at.now + objection_time(at.lease) / 6)
    }
}
