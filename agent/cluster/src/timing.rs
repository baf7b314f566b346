//! The time constants of the lease, and the arithmetic between them (docs/internals/safety.md, rules 1 to 3).

use serde::{Deserialize, Serialize};

use super::ids::{MILLISECOND, Nanos};

/// Heartbeats that a lease should outlast.
const BEATS_A_LEASE: u64 = 4;

/// The intervals that all voters of a cluster share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// Between two heartbeats on one link.
    pub interval_ns: Nanos,
    /// How long a lease lasts after the departure of the newest acknowledged heartbeat.
    pub lease_ns: Nanos,
    /// A token of progress that stands still for this long marks an agent as wedged.
    pub wedge_ns: Nanos,
}

impl Timing {
    /// What virtual machines bear: 10 ms beats, 50 ms lease.
    pub const DEFAULT: Self = Self::of(10 * MILLISECOND, 50 * MILLISECOND);
    /// Steady hardware: 4 ms beats, 16 ms lease.
    pub const QUICK: Self = Self::of(4 * MILLISECOND, 16 * MILLISECOND);
    /// Isolated, realtime hardware: 1 ms beats, 4 ms lease.
    pub const FAST: Self = Self::of(MILLISECOND, 4 * MILLISECOND);

    /// Timing from an interval and a lease, with the wedge bound that follows from them.
    pub const fn of(interval_ns: Nanos, lease_ns: Nanos) -> Self {
        let by_lease = 8 * lease_ns;
        let floor = 200 * MILLISECOND;
        Self { interval_ns, lease_ns, wedge_ns: if by_lease > floor { by_lease } else { floor } }
    }

    /// The longest time between two heartbeats while the cluster's lease is still this one, ns; 0: the configured interval will do.
    ///
    /// A longer lease comes into force only once all voters have the new configuration, with its longer interval.
    pub const fn interval_for(&self, lease_ns: Nanos) -> Nanos {
        if lease_ns == 0 || lease_ns >= self.lease_ns { 0 } else { lease_ns / BEATS_A_LEASE }
    }

    /// How long a voter waits after its last acknowledgement before it may promise: 1.3 L + 0.5 ms, by its own hardware's count.
    ///
    /// adjtimex(2) lets the other side's clock run at 0.774 of its speed or faster, so the lease there has ended by then.
    pub const fn hold_ns(&self) -> Nanos {
        self.lease_ns + 3 * self.lease_ns / 10 + MILLISECOND / 2
    }
}

/// How many of `voters` make a majority.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}
