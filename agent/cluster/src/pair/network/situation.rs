//! What one step of the network tie-breaker depends on.

use std::time::Duration;

use super::{Assurance, Declaration, acknowledgment_due};
use crate::{
    ids::{Nanos, VoterId},
    time::{HardwareInstant, nanos},
};

/// Plain nanoseconds are on `CLOCK_BOOTTIME`, as in the kernel maps.
#[derive(Clone, Copy, Debug)]
pub(in crate::pair) struct Situation {
    pub now: HardwareInstant,
    pub boot_time: Nanos,
    /// See [`crate::view::View::clock_gain`].
    pub clock_gain: Duration,
    /// The lease duration that this node uses, and the longest that its partner may use.
    pub lease: Duration,
    pub longest_lease: Duration,
    pub me: VoterId,
    pub other: VoterId,

    pub partner: Partner,
    /// The arrival of the partner's newest heartbeat.
    pub last_seen: Nanos,
    /// See [`crate::view::View::rest`].
    pub rest: Nanos,
    /// What the partner's heartbeats declare, while they arrive and its agent is not hung.
    pub declaration: Option<Declaration>,
    /// The send time of the newest heartbeat that the partner has acknowledged, or 0.
    pub acknowledged: Nanos,
    pub partner_is_alone: bool,
    /// Whether the partner runs a version that makes no declarations.
    pub partner_is_old: bool,
    pub partner_lacks_target: bool,

    /// Whether this node has the tie-breaker vote, or is taking it.
    pub is_alone: bool,
    pub owns_groups: bool,
    /// When the network last delivered a packet for one of the VIPs that this node serves.
    pub last_delivery: Nanos,
    /// Whether this node has a group that it no longer serves, or has none and could run none.
    pub is_unfit: bool,
    pub log: LogAccess,
    /// Whether the agent is stopping, and has released its groups.
    pub is_leaving: bool,
    /// Whether the restart helper has kept the previous agent's lease.
    pub has_inherited_lease: bool,
}

/// The partner, as its heartbeats show it now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::pair) enum Partner {
    Present,
    /// The partner hears this node, but cannot acknowledge it until its agent has started.
    Starting,
    /// The partner is silent, hung or withdrawn, but the kernel may still acknowledge it.
    Missing,
    /// The same, and no further acknowledgment is sent.
    Gone {
        is_silent: bool,
        assurance: Assurance,
    },
}

impl Partner {
    pub const fn is_present(self) -> bool {
        matches!(self, Self::Present | Self::Starting)
    }
}

/// Whether this node can agree with its partner through the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::pair) enum LogAccess {
    Shared,
    /// Heartbeats or Raft's messages do not pass in both directions.
    Separate,
    DiskHangs,
    /// The partner's log continues, and this node is about to set its own aside.
    Overruled,
}

impl Situation {
    /// Returns how long it takes to notice that the partner is silent.
    pub fn hold(&self) -> Duration {
        super::hold(self.lease)
    }

    pub fn misses_acknowledgments(&self) -> bool {
        self.acknowledged == 0
            || self.boot_time >= acknowledgment_due(nanos(self.lease), self.acknowledged, self.last_seen, self.rest)
    }

    /// Returns when beacons begin. That is later than the first request, so that lost heartbeats cause few.
    pub fn beacons_due(&self) -> HardwareInstant {
        if self.acknowledged == 0 {
            return HardwareInstant::BOOT;
        }
        self.instant_of(self.acknowledged) + super::notice(self.lease) * 8 / 5
    }

    /// Whether the partner receives this node's stance in its heartbeats.
    pub fn is_in_contact(&self) -> bool {
        self.partner.is_present() && self.log == LogAccess::Shared
    }

    pub fn needs_targets(&self) -> bool {
        self.misses_acknowledgments() || !self.partner.is_present()
    }

    pub fn instant_of(&self, boot_time: Nanos) -> HardwareInstant {
        HardwareInstant::from_nanos(self.now.as_nanos().saturating_add(boot_time).saturating_sub(self.boot_time))
    }

    pub fn boot_time_of(&self, instant: HardwareInstant) -> Nanos {
        self.boot_time.saturating_add(instant.as_nanos()).saturating_sub(self.now.as_nanos())
    }
}
