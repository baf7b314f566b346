//! Decides when the partner's lease has certainly ended (docs/internals/safety.md, rule 15).
//!
//! | State | Event | Next state |
//! | --- | --- | --- |
//! | Any | The partner is heard, but the two are not a pair | `Unpaired` |
//! | `Unpaired`, `Gone` | The two are a pair | `NewlyPaired` |
//! | `NewlyPaired` | Two holds have passed | `Paired` |
//! | `Paired` | The partner is silent | `Gone`, with the short wait |
//! | `Unpaired`, `NewlyPaired` | The partner is silent | `Gone`, with the long wait |
//! | `Gone` | This node's own lease has lapsed | `Gone`, with the long wait |
//!
//! A probe is *clear* if a target answered and no VIP did. A takeover needs the end of the wait, and
//! a recent clear probe that began after the partner's lease should have ended.

use std::time::Duration;

use super::{ClientProbe, EXTENSION, INTERVAL, OwnLease, PROBE_TIME, Partner, Situation};
use crate::time::Instant;

/// A target that answers this often counts as continuously reachable. Gateways limit their replies.
const ANSWER_GAP_MAX: Duration = Duration::from_millis(1_500);

const _: () = assert!(INTERVAL.as_nanos() < ANSWER_GAP_MAX.as_nanos());

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum PartnerWatch {
    #[default]
    Unpaired,
    /// The partner may still have an extension, because the last hold may already have been silent.
    NewlyPaired {
        since: Instant,
    },
    /// This node's acknowledgments have ended any extension of the partner.
    Paired {
        since: Instant,
    },
    Gone {
        since: Instant,
        wait: Wait,
        clear: Option<ClearProbes>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The partner had no extension when it vanished. If it has got one since, it reaches the client
    /// network, and answers for its VIPs.
    Short,
    /// The partner may have an extension, so the probes must be clear for longer than one lasts.
    Long,
}

/// When the first and the last probe of an unbroken series of clear probes began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClearProbes {
    first: Instant,
    last: Instant,
}

/// The end of the partner's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    /// The clear probe that allows a takeover must not begin earlier.
    pub expected: Instant,
    /// By this time, the lease has ended even if the two clocks run at different rates.
    pub certain: Instant,
}

/// Whether this node may continue alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::pair) enum Takeover {
    PartnerIsPresent,
    AwaitsClearProbe,
    AwaitsExpiry,
    Allowed { probe_began: Instant },
}

impl PartnerWatch {
    pub fn observe(&mut self, at: &Situation, own_lease: OwnLease) {
        *self = match (*self, at.partner) {
            (_, Partner::Heard | Partner::Starting { .. }) => Self::Unpaired,
            (Self::Unpaired | Self::Gone { .. }, Partner::Paired) => Self::NewlyPaired { since: at.now },
            (Self::NewlyPaired { since } | Self::Paired { since }, Partner::Paired) => {
                if at.now >= since + 2 * at.hold { Self::Paired { since } } else { Self::NewlyPaired { since } }
            }
            (Self::Paired { .. }, Partner::Gone { .. }) => Self::Gone { since: at.now, wait: Wait::Short, clear: None },
            (Self::Unpaired | Self::NewlyPaired { .. }, Partner::Gone { .. }) => {
                Self::Gone { since: at.now, wait: Wait::Long, clear: None }
            }
            (Self::Gone { .. }, Partner::Gone { .. }) => *self,
        };
        if let Self::Gone { wait, .. } = self
            && own_lease == OwnLease::Lapsed
        {
            *wait = Wait::Long;
        }
    }

    /// A VIP that answers ends a series of clear probes. A silent target ends it only by the gap
    /// that it leaves.
    pub fn on_probe(&mut self, began: Instant, result: ClientProbe) {
        let Self::Gone { since, clear, .. } = self else { return };
        if result.found_vip() {
            *clear = None;
        } else if result.reached_target() && began >= *since {
            match clear {
                Some(series) if began <= series.last + ANSWER_GAP_MAX => series.last = began,
                _ => *clear = Some(ClearProbes { first: began, last: began }),
            }
        }
    }

    pub fn takeover(&self, at: &Situation) -> Takeover {
        let Self::Gone { clear, .. } = *self else { return Takeover::PartnerIsPresent };
        let Some(clear) = clear else { return Takeover::AwaitsClearProbe };
        let Some(expiry) = self.expiry(at) else { return Takeover::AwaitsExpiry };
        if at.now < expiry.certain {
            return Takeover::AwaitsExpiry;
        }
        let is_recent = at.now < clear.last + INTERVAL;
        if is_recent && clear.last >= expiry.expected {
            Takeover::Allowed { probe_began: clear.last }
        } else {
            Takeover::AwaitsClearProbe
        }
    }

    /// Returns `None` while the wait has not begun.
    pub fn expiry(&self, at: &Situation) -> Option<Expiry> {
        let Self::Gone { wait, clear, .. } = *self else { return None };
        let Partner::Gone { released: Some(released) } = at.partner else { return None };
        let short = at.hold + PROBE_TIME + at.lease;
        // A node that misses this window falls back to the long wait: the partner may have got an
        // extension meanwhile, and then have lost the client network.
        if wait == Wait::Short && at.now < released + 2 * short {
            return Some(Expiry { expected: released + short, certain: released + with_margin(short) });
        }
        let began = clear?.first.max(released);
        let end = began + with_margin(EXTENSION + at.lease);
        Some(Expiry { expected: end, certain: end })
    }

    pub const fn gone_since(&self) -> Option<Instant> {
        match self {
            Self::Gone { since, .. } => Some(*since),
            _ => None,
        }
    }
}

/// Adds the margin for a partner's clock that is 22.6% slow while this one is as much too fast (rule 2).
fn with_margin(time: Duration) -> Duration {
    time + 6 * time / 10
}
