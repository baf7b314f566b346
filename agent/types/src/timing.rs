//! The time constants of the lease, and how they derive from each other (docs/internals/safety.md,
//! rules 1 to 3).

use serde::{Deserialize, Serialize};

use super::ids::{MILLISECOND, Nanos};

/// The number of heartbeat intervals that a lease should cover.
const HEARTBEATS_PER_LEASE: u64 = 4;

/// The intervals that all voters of a cluster share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The interval between two heartbeats on one link.
    pub interval_ns: Nanos,
    /// How long a lease lasts after the newest acknowledged heartbeat was sent.
    pub lease_ns: Nanos,
    /// An agent counts as hung if its progress counter is unchanged for this long.
    #[serde(rename = "wedge_ns")]
    pub hang_timeout_ns: Nanos,
    /// Whether the cluster may lengthen the lease. Earlier versions read the same files, so this is not
    /// in the configuration's digest.
    #[serde(skip)]
    pub is_adaptive: bool,
}

impl Timing {
    /// For virtual machines: 10 ms heartbeats and a 50 ms lease.
    pub const DEFAULT: Self = Self::of(10 * MILLISECOND, 50 * MILLISECOND);
    /// For a configuration that sets no timing.
    pub const ADAPTIVE: Self = Self { is_adaptive: true, ..Self::DEFAULT };
    /// For stable hardware: 4 ms heartbeats and a 16 ms lease.
    pub const QUICK: Self = Self::of(4 * MILLISECOND, 16 * MILLISECOND);
    /// For isolated real-time hardware: 1 ms heartbeats and a 4 ms lease.
    pub const FAST: Self = Self::of(MILLISECOND, 4 * MILLISECOND);

    /// Derives the timing from a heartbeat interval and a lease duration.
    pub const fn of(interval_ns: Nanos, lease_ns: Nanos) -> Self {
        let by_lease = 8 * lease_ns;
        let floor = 200 * MILLISECOND;
        Self {
            interval_ns,
            lease_ns,
            hang_timeout_ns: if by_lease > floor { by_lease } else { floor },
            is_adaptive: false,
        }
    }

    /// Returns a timing whose lease outlasts a stall. A fifth of the lease is the interval since the last
    /// acknowledged heartbeat, and the lease is a multiple of 10 ms.
    pub const fn tolerating(stall: Nanos) -> Self {
        let lease_ns = stall.div_ceil(8 * MILLISECOND).saturating_mul(10 * MILLISECOND);
        Self::of(lease_ns / 5, lease_ns)
    }

    /// Returns the longest heartbeat interval while the cluster's lease duration is still
    /// `lease_ns`, or 0 if the configured interval is short enough.
    ///
    /// A longer lease takes effect only once all voters have the new configuration, with its longer
    /// interval.
    pub const fn interval_for(&self, lease_ns: Nanos) -> Nanos {
        if lease_ns == 0 || lease_ns >= self.lease_ns { 0 } else { lease_ns / HEARTBEATS_PER_LEASE }
    }

    /// Returns how long a voter waits after its last acknowledgment before it may promise: 1.3 L +
    /// 0.5 ms on its hardware clock.
    ///
    /// adjtimex(2) can slow the other node's clock to no less than 0.774 of its speed, so its lease
    /// has expired by then.
    pub const fn hold_ns(&self) -> Nanos {
        self.lease_ns + 3 * self.lease_ns / 10 + MILLISECOND / 2
    }
}

/// Returns until when a heartbeat counts that has arrived `at`, if its sender may `rest` after it. 0 means never.
pub fn after_rest(at: Nanos, rest: Nanos, now: Nanos) -> Nanos {
    if at == 0 { 0 } else { at.max(now.min(at + rest)) }
}

/// Returns the size of a majority of `voters`.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}
