//! The network as the tie-breaker of a pair (docs/internals/safety.md, rule 15).
//!
//! A node renews its lease only while its partner or a probe target answers. Waiting for that to end
//! takes the place of the fence in rule 12. So each node answers two questions:
//!
//! - Until when may it renew its own lease? This file keeps that [`LeaseLimit`].
//! - Has its partner's lease certainly ended? [`watch`] decides that.
//!
//! [`prober`] schedules the probes that both answers depend on.

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use self::watch::Takeover;
use self::{prober::Prober, watch::PartnerWatch};
use super::ClientProbe;
use crate::{
    ids::{Nanos, VoterId},
    time::{Instant, nanos},
};

#[cfg(test)]
mod model;
mod prober;
#[cfg(test)]
mod tests;
mod watch;

/// The time for two probes, once the partner's acknowledgments have been missing for a hold.
const PROBE_TIME: Duration = Duration::from_millis(150);
/// For how long an answer from a target lets a node renew its lease.
const EXTENSION: Duration = Duration::from_secs(3);
/// The time between probes while the partner does not answer.
const INTERVAL: Duration = Duration::from_secs(1);

// One lost probe must not end an extension.
const _: () = assert!(2 * INTERVAL.as_nanos() < EXTENSION.as_nanos());

/// Until when the heartbeat thread may renew the lease. It evaluates this by itself, so that a core
/// that hangs extends nothing. Like the kernel maps, it counts in plain nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseLimit {
    pub partner: VoterId,
    pub hold: Nanos,
    /// The begin and the end of the last extension.
    pub extension: (Nanos, Nanos),
    /// Whether this node has the tie-breaker vote.
    pub is_alone: bool,
}

impl LeaseLimit {
    /// `acknowledged` is the send time of the newest heartbeat that the partner has acknowledged, or
    /// 0 if there is none.
    pub fn until(&self, acknowledged: Nanos, partner_is_alone: bool) -> Nanos {
        let (extended_at, extended_until) = self.extension;
        let missed_at = acknowledged + self.hold;
        let by_partner = if acknowledged == 0 { 0 } else { missed_at + nanos(PROBE_TIME) };
        // A partner expects an extension only from a node that has missed it, so a later
        // acknowledgment ends the extension.
        let is_expected = extended_at >= missed_at;
        let partner_has_taken_over = partner_is_alone && !self.is_alone;
        if is_expected && !partner_has_taken_over { by_partner.max(extended_until) } else { by_partner }
    }
}

/// The partner, as its heartbeats show it now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Partner {
    /// Both nodes are a pair, and acknowledge each other.
    Paired,
    /// The partner hears this node, but cannot acknowledge it until its agent has started.
    Starting { seen: Instant },
    /// The partner's heartbeats arrive, but the two are not a pair.
    Heard,
    /// The partner is silent or hung. `released` is when this node last acknowledged it, once it is
    /// certain that no further acknowledgment is sent.
    Gone { released: Option<Instant> },
}

/// What one step depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub now: Instant,
    /// How long a lease lasts after its last renewal.
    pub lease: Duration,
    /// How long it takes to notice that heartbeats or acknowledgments are missing.
    pub hold: Duration,
    pub other: VoterId,
    pub partner: Partner,
    /// See [`LeaseLimit::until`].
    pub acknowledged: Instant,
    pub partner_is_alone: bool,
    pub is_alone: bool,
    /// Whether the restart helper has kept the previous agent's lease.
    pub has_inherited_lease: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Decision {
    /// The number of the probe to begin.
    pub probe: Option<u64>,
    pub takeover: Takeover,
    pub wake_at: Option<Instant>,
}

/// The state of this node's own right to renew its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnLease {
    Unbroken,
    /// The limit has passed. The partner may have taken over, and a target's answer says nothing
    /// about that. The node needs an acknowledgment, or must take over after the long wait.
    Lapsed,
}

/// A time in which this node may renew its lease without its partner. A later one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Extension {
    from: Instant,
    until: Instant,
}

impl Extension {
    fn by_probe(began: Instant) -> Self {
        Self { from: began, until: began + EXTENSION }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct NetworkTieBreaker {
    extension: Extension,
    prober: Prober,
    partner: PartnerWatch,
}

impl NetworkTieBreaker {
    pub fn step(&mut self, at: &Situation) -> Decision {
        let renews_until = self.renews_until(at);
        self.observe(at, renews_until);

        let takeover = self.partner.takeover(at);
        let probe_due = self.prober.next_due(at, renews_until, &self.partner);

        // A node that has taken over gets its lease from the same probe, even after a lapse.
        if let Takeover::Allowed { probe_began } = takeover
            && at.is_alone
        {
            self.extension = self.extension.max(Extension::by_probe(probe_began));
        }
        let probe = if at.now >= probe_due { self.prober.begin(at.now) } else { None };
        Decision { probe, takeover, wake_at: self.wake_at(at, probe_due) }
    }

    fn observe(&mut self, at: &Situation, renews_until: Instant) {
        let lease = if at.now < renews_until || at.has_inherited_lease { OwnLease::Unbroken } else { OwnLease::Lapsed };
        self.partner.observe(at, lease);
        // A partner that hears this node does not take over, even if it cannot acknowledge yet.
        if let Partner::Starting { seen } = at.partner
            && lease == OwnLease::Unbroken
        {
            self.extension = Extension { from: at.now, until: renews_until.max(seen + PROBE_TIME) };
        }
        if let Some((began, result)) = self.prober.take_result() {
            if result.reached_target() && lease == OwnLease::Unbroken {
                self.extension = Extension::by_probe(began);
            }
            self.partner.on_probe(began, result);
        }
    }

    fn wake_at(&self, at: &Situation, probe_due: Instant) -> Option<Instant> {
        let end_of_wait = self.partner.expiry(at).map(|expiry| expiry.certain);
        let next_extension = match at.partner {
            Partner::Starting { .. } => Some(at.now + PROBE_TIME / 4),
            _ => None,
        };
        let deadlines = [Some(probe_due), end_of_wait, next_extension];
        deadlines.into_iter().flatten().filter(|deadline| *deadline > at.now).min()
    }

    /// Keeps the result of a probe for the next step.
    pub fn on_probe(&mut self, number: u64, result: ClientProbe) {
        self.prober.on_result(number, result);
    }

    pub const fn last_result(&self) -> Option<ClientProbe> {
        self.prober.last_result()
    }

    pub fn limit(&self, at: &Situation) -> LeaseLimit {
        LeaseLimit {
            partner: at.other,
            hold: nanos(at.hold),
            extension: (self.extension.from.as_nanos(), self.extension.until.as_nanos()),
            is_alone: at.is_alone,
        }
    }

    /// Returns what the heartbeat thread makes of the limit in this situation.
    pub fn renews_until(&self, at: &Situation) -> Instant {
        Instant::from_nanos(self.limit(at).until(at.acknowledged.as_nanos(), at.partner_is_alone))
    }
}
