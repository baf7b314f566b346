//! What a node declares in each heartbeat, and the times that follow from it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Merit;
use crate::{
    ids::{MILLISECOND, Nanos},
    time::nanos,
    timing::Timing,
};

/// A node objects to a takeover within this time, or has lost its extension.
pub const OBJECTION_TIME: Duration = Duration::from_millis(300);
const PROBE_TIME_MIN: Duration = Duration::from_millis(10);
const PROBE_LEVEL_MAX: u8 = 7;
/// Earlier versions have the length of a probation in these bits, and read this value as none.
const CURRENT_VERSION: u16 = 3;
/// The fixed probe time of versions that make no declarations.
pub const OLD_PROBE_TIME: Duration = Duration::from_millis(150);

/// A node's claim to serve. The greater one has precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stance {
    /// The node renews no lease, so that its partner can continue alone.
    Withdrawn = 1,
    /// It could not serve if it took over.
    Unfit,
    Idle,
    /// Its log says that it should serve, but it has no lease.
    Interrupted,
    /// It serves the groups that the shared log gives it.
    Serving,
    /// It holds a lease, and takes all groups.
    Alone,
}

impl Stance {
    pub fn decode(bits: u8) -> Option<Self> {
        let all = [Self::Withdrawn, Self::Unfit, Self::Idle, Self::Interrupted, Self::Serving, Self::Alone];
        all.into_iter().find(|stance| *stance as u8 == bits)
    }
}

/// What a node will do when its partner's acknowledgments stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Terms {
    /// Each level doubles the probe time.
    pub probe_level: u8,
}

impl Terms {
    /// Returns the terms that fit the targets' response time.
    pub fn wanted(lease: Duration, response_time: Duration, partner_is_old: bool) -> Self {
        let mut terms = Self::default();
        while terms.probe_level < PROBE_LEVEL_MAX && terms.probe_time(lease) < response_time * 3 / 2 {
            if partner_is_old && 2 * terms.probe_time(lease) > OLD_PROBE_TIME + lease {
                break;
            }
            terms.probe_level += 1;
        }
        terms
    }

    /// Returns the time that a target has for its first answer.
    pub fn probe_time(self, lease: Duration) -> Duration {
        PROBE_TIME_MIN.max(lease * 2 / 3) * (1 << self.probe_level)
    }

    /// Returns how long the lease lasts after the last acknowledged heartbeat was sent.
    pub fn allowance(self, lease: Duration) -> Duration {
        notice(lease) + self.probe_time(lease)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    pub stance: Stance,
    /// A node that is alone and may extend has the default terms, and sends its [`Merit`] in their place.
    pub terms: Terms,
    /// Whether the node misses its partner's acknowledgments, and may have or get an extension.
    pub may_extend: bool,
    /// Whether the node is stopping, and will not take over before it has rejoined its partner.
    pub waives: bool,
    /// Versions before 0.5 have a longer allowance, and keep an extension even if they cannot object.
    #[serde(default)]
    pub is_current: bool,
}

impl Declaration {
    /// Returns the ten bits in a heartbeat. They are never all zero.
    pub fn encode(self) -> u16 {
        self.stance as u16
            | u16::from(self.terms.probe_level) << 3
            | if self.is_current { CURRENT_VERSION << 6 } else { 0 }
            | u16::from(self.may_extend) << 8
            | u16::from(self.waives) << 9
    }

    pub fn decode(bits: u16) -> Option<Self> {
        Some(Self {
            stance: Stance::decode(bits as u8 & 7)?,
            terms: Terms { probe_level: (bits >> 3) as u8 & PROBE_LEVEL_MAX },
            is_current: bits >> 6 & 3 == CURRENT_VERSION,
            may_extend: bits >> 8 & 1 == 1,
            waives: bits >> 9 & 1 == 1,
        })
    }

    pub fn merit(self, is_alone: bool) -> Option<Merit> {
        if self.is_current && self.may_extend && is_alone { Merit::decode(self.terms.probe_level) } else { None }
    }

    pub fn assurance(self, lease: Duration, is_alone: bool) -> Assurance {
        let terms = if self.merit(is_alone).is_some() { Terms::default() } else { self.terms };
        let allowance = if self.is_current { terms.allowance(lease) } else { hold(lease) + terms.probe_time(lease) };
        Assurance { allowance, may_extend: self.may_extend }
    }
}

/// What the last heartbeat of a partner says about its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Assurance {
    pub allowance: Duration,
    pub may_extend: bool,
}

impl Assurance {
    pub const UNKNOWN: Self = Self { allowance: Duration::ZERO, may_extend: true };

    pub fn of_old_version(lease: Duration) -> Self {
        Self { allowance: hold(lease) + OLD_PROBE_TIME + lease, may_extend: false }
    }
}

pub fn hold(lease: Duration) -> Duration {
    Duration::from_nanos(Timing::of(0, nanos(lease)).hold_ns())
}

/// Returns the time after which a node asks a target. By default, two acknowledgments are missing then.
pub fn notice(lease: Duration) -> Duration {
    lease * 2 / 5
}

/// Returns how long a node has to object. That covers at least the stalls that the lease tolerates.
pub fn objection_time(lease: Duration) -> Duration {
    OBJECTION_TIME.max(Terms::default().allowance(lease))
}

/// Adds the margin for a partner's clock that is 22.6% slow (rule 2).
pub fn with_margin(time: Duration) -> Duration {
    time * 13 / 10
}

/// Returns the time from an owner's last heartbeat to the takeover, if the targets answer promptly.
pub fn takeover_time(lease: Duration) -> Duration {
    with_margin(Terms::default().allowance(lease))
}

/// Like [`takeover_time`], rounded up to milliseconds for people.
pub fn takeover_ns(timing: &Timing) -> Nanos {
    nanos(takeover_time(Duration::from_nanos(timing.lease_ns))).next_multiple_of(MILLISECOND)
}
