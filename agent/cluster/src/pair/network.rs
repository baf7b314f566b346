//! The network as the tie-breaker of a pair (docs/internals/safety.md, rule 15).
//!
//! A node renews its lease only while its partner or a probe target answers. Waiting for that to end
//! takes the place of the fence in rule 12.

use serde::{Deserialize, Serialize};

use super::{ClientProbe, ClientSide};
use crate::ids::{MILLISECOND, Nanos, VoterId};

#[cfg(test)]
mod model;

/// The time for two probes, once the partner's acknowledgments have been missing for a hold.
const PROBE_TIME: Nanos = 150 * MILLISECOND;
/// For how long an answer from a target lets a node renew its lease.
const EXTENSION: Nanos = 3_000 * MILLISECOND;
/// The time between probes while the partner answers, while it does not, and after a failed probe.
const IDLE_INTERVAL: Nanos = 10_000 * MILLISECOND;
const INTERVAL: Nanos = 1_000 * MILLISECOND;
const RETRY_INTERVAL: Nanos = 200 * MILLISECOND;
/// A target that answers this often counts as continuously reachable. Gateways limit their replies.
const ANSWER_GAP_MAX: Nanos = 1_500 * MILLISECOND;

/// Until when the heartbeat thread may renew the lease. It evaluates this by itself, so that a core
/// that hangs extends nothing.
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
    /// `acknowledged` is the send time of the newest heartbeat that the partner has acknowledged.
    pub fn until(&self, acknowledged: Nanos, partner_is_alone: bool) -> Nanos {
        let by_partner = if acknowledged == 0 { 0 } else { acknowledged + self.hold + PROBE_TIME };
        // A partner that acknowledges again no longer expects an extension.
        let is_extended = acknowledged + self.hold <= self.extension.0 && (self.is_alone || !partner_is_alone);
        by_partner.max(if is_extended { self.extension.1 } else { 0 })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Partner {
    /// Both nodes are a pair, and acknowledge each other.
    Paired,
    /// The partner hears this node, but cannot acknowledge it until its agent has started.
    Starting {
        seen: Nanos,
    },
    Heard,
    /// The partner is silent or hung. `released` is when this node last acknowledged it, once it is
    /// certain that no further acknowledgment is sent.
    Gone {
        released: Option<Nanos>,
    },
}

/// What one step depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    pub now: Nanos,
    pub lease: Nanos,
    pub hold: Nanos,
    pub other: VoterId,
    pub partner: Partner,
    /// See [`LeaseLimit::until`].
    pub acknowledged: Nanos,
    pub partner_is_alone: bool,
    pub is_alone: bool,
    /// Whether the restart helper has kept the previous agent's lease.
    pub has_inherited_lease: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Decision {
    /// The number of the probe to begin.
    pub probe: Option<u64>,
    /// Whether the partner's lease has ended, so that this node may continue alone.
    pub may_take_over: bool,
    pub wake_at: Nanos,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NetworkTieBreaker {
    extension: (Nanos, Nanos),
    /// The number of the last probe, and when it began.
    probe: (u64, Nanos),
    is_probing: bool,
    result: Option<ClientProbe>,
    pub last_result: Option<ClientProbe>,
    paired_since: Option<Nanos>,
    /// Whether the partner can have had no extension when it vanished.
    was_paired: bool,
    /// The first and the last of a series of probes in which a target answered and no VIP did.
    clear: Option<(Nanos, Nanos)>,
    gone_since: Option<Nanos>,
}

/// Adds the margin for a partner's clock that is 22.6% slow while this one is as much too fast (rule 2).
const fn with_margin(time: Nanos) -> Nanos {
    time + 6 * time / 10
}

impl NetworkTieBreaker {
    pub fn on_probe(&mut self, number: u64, result: ClientProbe) {
        if number == self.probe.0 && std::mem::take(&mut self.is_probing) {
            (self.result, self.last_result) = (Some(result), Some(result));
        }
    }

    pub fn limit(&self, at: &Situation) -> LeaseLimit {
        LeaseLimit { partner: at.other, hold: at.hold, extension: self.extension, is_alone: at.is_alone }
    }

    pub fn step(&mut self, at: &Situation) -> Decision {
        let Situation { now, hold, .. } = *at;
        let until = self.limit(at).until(at.acknowledged, at.partner_is_alone);
        // After a lapse, the partner may have taken over, and a target's answer says nothing about that.
        let is_unbroken = now < until || at.has_inherited_lease;
        self.observe_partner(at, is_unbroken);
        if let Partner::Starting { seen } = at.partner
            && is_unbroken
        {
            self.extension = (now, until.max(seen + PROBE_TIME));
        }
        if let Some(result) = self.result.take() {
            self.evaluate(result, is_unbroken);
        }

        // When the partner's lease ends, and when that is certain on this node's clock.
        let (short, long) = (hold + PROBE_TIME + at.lease, EXTENSION + at.lease);
        let expiry = match (at.partner, self.clear) {
            (Partner::Gone { released: Some(released) }, _) if self.was_paired && now < released + 2 * short => {
                Some((released + short, released + with_margin(short)))
            }
            (Partner::Gone { released: Some(released) }, Some((first, _))) => {
                Some(first.max(released) + with_margin(long)).map(|end| (end, end))
            }
            _ => None,
        };
        let confirmed_at = self.clear.map(|(_, last)| last).filter(|last| now < last + INTERVAL);
        let proof = confirmed_at.filter(|last| expiry.is_some_and(|(ends, certain)| *last >= ends && now >= certain));
        if let Some(began) = proof.filter(|_| at.is_alone) {
            self.extension = self.extension.max((began, began + EXTENSION));
        }

        let due = self.next_probe(at, until, expiry.map(|(ends, _)| ends));
        let probe = (now >= due && !self.is_probing).then(|| {
            (self.probe, self.is_probing) = ((self.probe.0 + 1, now), true);
            self.probe.0
        });
        let is_starting = matches!(at.partner, Partner::Starting { .. });
        let deadlines = [Some(due), expiry.map(|(_, certain)| certain), is_starting.then_some(now + PROBE_TIME / 4)];
        let wake_at = deadlines.into_iter().flatten().filter(|time| *time > now).min().unwrap_or(0);
        Decision { probe, may_take_over: proof.is_some(), wake_at }
    }

    fn observe_partner(&mut self, at: &Situation, is_unbroken: bool) {
        self.paired_since = (at.partner == Partner::Paired).then(|| self.paired_since.unwrap_or(at.now));
        if matches!(at.partner, Partner::Gone { .. }) {
            self.gone_since.get_or_insert(at.now);
            self.was_paired &= is_unbroken;
        } else {
            // The last hold may already have been silent.
            self.was_paired = self.paired_since.is_some_and(|since| at.now >= since + 2 * at.hold);
            (self.gone_since, self.clear) = (None, None);
        }
    }

    fn evaluate(&mut self, result: ClientProbe, is_unbroken: bool) {
        let (began, has_target) = (self.probe.1, result.client_side == ClientSide::Proven);
        if has_target && is_unbroken {
            self.extension = (began, began + EXTENSION);
        }
        if result.vip_answered == Some(true) {
            self.clear = None;
        } else if has_target && self.gone_since.is_some_and(|since| began >= since) {
            let series = self.clear.filter(|(_, last)| began <= last + ANSWER_GAP_MAX);
            self.clear = Some((series.map_or(began, |(first, _)| first), began));
        }
    }

    fn next_probe(&self, at: &Situation, until: Nanos, expiry: Option<Nanos>) -> Nanos {
        let Some(result) = self.last_result else { return 0 };
        let (last, missed_at, has_target) =
            (self.probe.1, at.acknowledged + at.hold, result.client_side == ClientSide::Proven);
        let interval = match (at.now >= missed_at || (self.gone_since.is_some() && !at.is_alone), has_target) {
            (false, true) => IDLE_INTERVAL,
            (false, false) | (true, true) => INTERVAL,
            (true, false) if (at.now..at.now + RETRY_INTERVAL).contains(&until) => PROBE_TIME / 5,
            (true, false) => RETRY_INTERVAL,
        };
        // A probe that begins before `missed_at` extends nothing, and would delay the one that does.
        let earliest = self.gone_since.filter(|_| at.now < missed_at).map_or(0, |since| since + at.hold);
        [Some(missed_at), expiry]
            .into_iter()
            .flatten()
            .filter(|time| *time > last)
            .fold(earliest.max(last + interval), Nanos::min)
    }
}
