//! Decides until when this node may renew its own lease.
//!
//! | State | Event | Next state |
//! | --- | --- | --- |
//! | Any | The partner acknowledges | Acknowledged |
//! | Acknowledged | The acknowledgments stop, and a target answers within the allowance | On probation |
//! | On probation | The targets have answered throughout the probation | Established |
//! | Any | The limit passes, or the partner has precedence | Lapsed |
//! | Lapsed | The node has waited for the partner's lease to end | On probation |

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    ANSWER_GAP_MAX, BootRecord, Declaration, LONG_EXTENSION, PROBATION, Partner, SHORT_EXTENSION, Situation, Stance,
    Terms, declaration::extension,
};
use crate::{
    ids::{Nanos, VoterId},
    time::{Instant, nanos},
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

/// An unbroken series of answers, during which this node has had an extension.
#[derive(Clone, Copy, Debug)]
struct Series {
    first_extension: Instant,
    last_extension: Instant,
    last_answer: Instant,
    established_at: Instant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct OwnLease {
    /// See [`LeaseLimit::extended_since`]. A restored extension has none until the first step.
    extended_since: Option<Nanos>,
    extended_until: Instant,
    series: Option<Series>,
    /// The terms in the heartbeats, and a time from which every heartbeat has had them.
    offered: Terms,
    offered_since: Option<Nanos>,
    /// The terms that satisfy whichever heartbeat the partner has received last.
    agreed: Terms,
}

impl OwnLease {
    pub fn restore(record: &BootRecord) -> Self {
        let extended_until = Instant::from_nanos(record.established_until);
        let last = extended_until.saturating_sub(LONG_EXTENSION);
        let series =
            Series { first_extension: Instant::BOOT, last_extension: last, last_answer: last, established_at: last };
        Self { extended_until, series: (record.established_until > 0).then_some(series), ..Self::default() }
    }

    /// Continues the limit of an agent that is restarting.
    pub fn inherit(&mut self, at: &Situation, limit: &LeaseLimit) {
        self.extended_since = Some(limit.extended_since);
        self.extended_until = at.instant_of(limit.extended_until);
    }

    pub fn observe(&mut self, at: &Situation) {
        if at.acknowledged > *self.extended_since.get_or_insert(at.acknowledged) {
            self.give_up_extension();
        }
        if !self.is_held(at) {
            self.series.take_if(|series| at.now > series.last_answer + ANSWER_GAP_MAX);
        } else if at.partner == Partner::Starting && at.misses_acknowledgments() {
            // A partner that hears this node does not take over, even if it cannot acknowledge yet.
            self.extend_until(at, at.instant_of(at.last_seen) + extension(false, at.lease));
        }
    }

    /// After a lapse, an answer extends nothing, because the partner may have taken over.
    pub fn on_answer(&mut self, at: &Situation, sent: Instant, is_partner_off: bool) {
        if self.is_held(at) {
            self.extend(at, sent, if is_partner_off { Duration::ZERO } else { self.agreed.probation.length() });
        }
        if let Some(series) = &mut self.series {
            series.last_answer = at.now;
        }
    }

    /// Ends a lapse. The partner's lease must have ended.
    pub fn resume(&mut self, at: &Situation, sent: Instant, is_partner_off: bool) {
        self.extend(at, sent, if is_partner_off { Duration::ZERO } else { PROBATION });
    }

    fn extend(&mut self, at: &Situation, sent: Instant, probation: Duration) {
        if !at.misses_acknowledgments() {
            return;
        }
        let series = self.series.get_or_insert(Series {
            first_extension: at.now,
            last_extension: sent,
            last_answer: at.now,
            established_at: at.now + probation,
        });
        series.last_extension = series.last_extension.max(sent);
        let is_established = at.now >= series.established_at;
        self.extend_until(at, sent + extension(is_established, at.lease));
    }

    fn extend_until(&mut self, at: &Situation, until: Instant) {
        self.extended_since = Some(at.boot_time.saturating_sub(nanos(at.hold())));
        self.extended_until = self.extended_until.max(until);
    }

    pub fn give_up_extension(&mut self) {
        self.extended_until = Instant::BOOT;
        self.series = None;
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
            self.agreed = self.agreed.stricter(wanted);
        } else if at.acknowledged > *self.offered_since.get_or_insert(at.boot_time + nanos(at.lease)) {
            self.agreed = wanted;
        }
    }

    pub fn limit(&self, at: &Situation, stance: Stance, waives: bool) -> LeaseLimit {
        let is_withdrawn = stance == Stance::Withdrawn;
        let mut limit = LeaseLimit {
            partner: at.other,
            allowance: if is_withdrawn { 0 } else { nanos(self.agreed.allowance(at.lease)) },
            extended_since: self.extended_since.unwrap_or(0),
            extended_until: at.boot_time_of(self.extended_until),
            is_alone: at.is_alone,
            declaration: Declaration { stance, terms: self.offered, may_extend: false, waives },
        };
        limit.declaration.may_extend =
            at.misses_acknowledgments() && at.boot_time < limit.until(at.acknowledged, at.partner_is_alone);
        limit
    }

    pub fn is_held(&self, at: &Situation) -> bool {
        let limit = self.limit(at, Stance::Idle, false);
        at.has_inherited_lease || at.boot_time < limit.until(at.acknowledged, at.partner_is_alone)
    }

    pub fn is_established(&self, at: &Situation) -> bool {
        self.established_until(at) > at.now + SHORT_EXTENSION
    }

    pub fn established_until(&self, at: &Situation) -> Instant {
        if self.series.is_some_and(|series| at.now >= series.established_at) {
            self.extended_until
        } else {
            Instant::BOOT
        }
    }

    pub const fn has_served_in_series(&self) -> bool {
        self.series.is_some()
    }

    /// Returns the end of the extension, once this node has served for so long that the partner must
    /// begin a new probation.
    pub fn exclusive_until(&self, at: &Situation) -> Option<Instant> {
        let series = self.series?;
        let has_lasted = series.last_extension > series.first_extension + ANSWER_GAP_MAX;
        (has_lasted && at.now < self.extended_until).then_some(self.extended_until)
    }
}
