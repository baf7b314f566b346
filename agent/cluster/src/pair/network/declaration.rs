//! What a node declares in each heartbeat, and the times that follow from it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ANSWER_GAP_MAX, LONG_EXTENSION, PROBATION, SHORT_EXTENSION, Situation};
use crate::{
    ids::{MILLISECOND, Nanos},
    time::nanos,
    timing::Timing,
};

const PROBE_TIME_MIN: Duration = Duration::from_millis(10);
const PROBE_LEVEL_MAX: u8 = 7;
/// The fixed probe time of versions that make no declarations.
pub(super) const OLD_PROBE_TIME: Duration = Duration::from_millis(150);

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
    pub(super) fn decode(bits: u8) -> Option<Self> {
        let all = [Self::Withdrawn, Self::Unfit, Self::Idle, Self::Interrupted, Self::Serving, Self::Alone];
        all.into_iter().find(|stance| *stance as u8 == bits)
    }
}

/// For how long a node gets only short extensions after it has lost its partner. The strictest is first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Probation {
    #[default]
    Full,
    /// An owner has connections to lose.
    Brief,
    /// The targets answer too slowly for short extensions.
    Skipped,
}

impl Probation {
    pub const fn length(self) -> Duration {
        match self {
            Self::Full => PROBATION,
            Self::Brief => ANSWER_GAP_MAX,
            Self::Skipped => Duration::ZERO,
        }
    }
}

/// What a node will do when its partner's acknowledgments stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::pair) struct Terms {
    /// Each level doubles the probe time.
    pub(super) probe_level: u8,
    pub(super) probation: Probation,
}

impl Terms {
    /// Returns the terms that fit the targets' response time.
    pub(super) fn wanted(at: &Situation, response_time: Duration, partner_is_old: bool) -> Self {
        let probation = if partner_is_old || response_time > SHORT_EXTENSION / 2 {
            Probation::Skipped
        } else if at.owns_groups {
            Probation::Brief
        } else {
            Probation::Full
        };
        let mut terms = Self { probe_level: 0, probation };
        while terms.probe_level < PROBE_LEVEL_MAX && terms.probe_time(at.lease) < response_time * 3 / 2 {
            if partner_is_old && 2 * terms.probe_time(at.lease) > OLD_PROBE_TIME + at.lease {
                break;
            }
            terms.probe_level += 1;
        }
        terms
    }

    /// Returns terms that satisfy both.
    pub(super) fn stricter(self, other: Self) -> Self {
        Self { probe_level: self.probe_level.min(other.probe_level), probation: self.probation.min(other.probation) }
    }

    /// Returns the time that a target has for its first answer.
    pub(super) fn probe_time(self, lease: Duration) -> Duration {
        PROBE_TIME_MIN.max(lease * 2 / 3) * (1 << self.probe_level)
    }

    /// Returns how long the lease lasts after the last acknowledged heartbeat was sent.
    pub(super) fn allowance(self, lease: Duration) -> Duration {
        hold(lease) + self.probe_time(lease)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    pub(crate) stance: Stance,
    pub(super) terms: Terms,
    /// Whether the node misses its partner's acknowledgments, and may have an extension.
    pub(in crate::pair) may_extend: bool,
    /// Whether the node is stopping, and will not take over before it has rejoined its partner.
    pub(in crate::pair) waives: bool,
}

impl Declaration {
    /// Returns the ten bits in a heartbeat. They are never all zero.
    pub fn encode(self) -> u16 {
        self.stance as u16
            | u16::from(self.terms.probe_level) << 3
            | (self.terms.probation as u16) << 6
            | u16::from(self.may_extend) << 8
            | u16::from(self.waives) << 9
    }

    pub fn decode(bits: u16) -> Option<Self> {
        let probation = match bits >> 6 & 3 {
            0 => Probation::Full,
            1 => Probation::Brief,
            _ => Probation::Skipped,
        };
        Some(Self {
            stance: Stance::decode(bits as u8 & 7)?,
            terms: Terms { probe_level: (bits >> 3) as u8 & PROBE_LEVEL_MAX, probation },
            may_extend: bits >> 8 & 1 == 1,
            waives: bits >> 9 & 1 == 1,
        })
    }

    pub(in crate::pair) fn assurance(self, lease: Duration) -> Option<Assurance> {
        let assurance = Assurance { allowance: self.terms.allowance(lease), probation: self.terms.probation.length() };
        if self.may_extend { None } else { Some(assurance) }
    }
}

/// What is known about a partner that had no extension when it sent its last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::pair) struct Assurance {
    pub(super) allowance: Duration,
    pub(super) probation: Duration,
}

impl Assurance {
    pub fn of_old_version(lease: Duration) -> Self {
        Self { allowance: hold(lease) + OLD_PROBE_TIME + lease, probation: Duration::ZERO }
    }
}

pub(super) fn hold(lease: Duration) -> Duration {
    Duration::from_nanos(Timing::of(0, nanos(lease)).hold_ns())
}

/// Returns the length of an extension. It tolerates at least the stalls that the lease does.
pub(super) fn extension(is_established: bool, lease: Duration) -> Duration {
    let length = if is_established { LONG_EXTENSION } else { SHORT_EXTENSION };
    length.max(Terms::default().allowance(lease))
}

/// Adds the margin for a partner's clock that is 22.6% slow (rule 2).
pub(super) fn with_margin(time: Duration) -> Duration {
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
