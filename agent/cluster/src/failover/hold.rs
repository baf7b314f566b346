//! Computes the hold, which is the time that a voter waits before it may promise
//! (docs/internals/safety.md, rules 2 and 5).

use crate::{
    ids::Nanos,
    mutations::{Mutation, Mutations},
    timing::Timing,
};

/// The times from which a voter's hold for one node counts, all on the voter's clock. The latest
/// one applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hold {
    /// R: when this voter last acknowledged the node. It must be read after the floor was raised.
    pub(crate) last_acknowledged: Nanos,
    /// When this core started. An earlier incarnation may have acknowledged the node until then.
    pub(crate) started: Nanos,
    /// When this voter's barrier was applied here.
    pub(crate) barrier: Nanos,
    /// When the last conclusion about the node was applied here. This keeps one round from
    /// immediately following another.
    pub(crate) concluded: Nanos,
}

impl Hold {
    /// Returns the time from which the hold counts.
    pub(crate) fn base(&self, mutations: Mutations) -> Nanos {
        if mutations.has(Mutation::SkipHoldAfterBarrier) {
            return self.last_acknowledged;
        }
        let restarted = self.started.max(self.barrier);
        self.last_acknowledged.max(self.concluded).max(restarted)
    }
}

/// Returns the hold for the longest lease that may have been granted, which is the configured one
/// or the one in the log.
pub(crate) fn hold_ns(timing: &Timing, lease_in_log_ns: Nanos) -> Nanos {
    Timing { lease_ns: timing.lease_ns.max(lease_in_log_ns), ..*timing }.hold_ns()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MILLISECOND;

    #[test]
    fn the_newest_instant_counts() {
        let mutations = Mutations::default();
        let zero = Hold::default();
        assert_eq!(zero.base(mutations), 0);
        for hold in [
            Hold { last_acknowledged: 7, ..zero },
            Hold { started: 7, ..zero },
            Hold { barrier: 7, ..zero },
            Hold { concluded: 7, ..zero },
        ] {
            assert_eq!(hold.base(mutations), 7);
        }
    }

    #[test]
    fn the_hold_outlasts_the_lease_on_the_slowest_clock() {
        // The speed of a clock that NTP slows as much as it can, in parts per million
        // (docs/internals/safety.md, rule 2). The loop adds 500 ppm for the difference between the
        // two machines' hardware.
        const SLOWEST: u128 = 1_000_000 - 100_000 - 500 - 500 - 125_000;
        for lease in [4, 16, 50, 1000] {
            let lease = lease * MILLISECOND;
            let seen = u128::from(lease) * 1_000_500 / SLOWEST;
            assert!(u128::from(Timing::of(MILLISECOND, lease).hold_ns()) > seen);
        }
    }

    #[test]
    fn the_longer_lease_counts() {
        let t = Timing::QUICK;
        assert_eq!(hold_ns(&t, 0), t.hold_ns());
        assert_eq!(hold_ns(&t, Timing::DEFAULT.lease_ns), Timing::DEFAULT.hold_ns());
    }
}
