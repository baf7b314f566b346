//! Computes the quorum lease from the acknowledgments (docs/internals/safety.md, rule 1).
//!
//! S is the newest timestamp such that a majority of the electorate has acknowledged a heartbeat
//! sent at or after S. This voter counts itself in that majority. The lease expires at S plus the
//! lease duration, on this voter's clock.

use crate::{
    layout::{Control, PEERS},
    wire::VOTERS_MAX,
};

/// Returns 1 if `a >= b`, and 0 otherwise. Both must be below 2^63 (292 years in nanoseconds).
///
/// This avoids a branch. With one branch for each pair of voters, the verifier would explore every
/// combination.
#[inline(always)]
const fn at_least(a: u64, b: u64) -> u64 {
    1 ^ (a.wrapping_sub(b) >> 63)
}

/// Returns the larger value. Both must be below 2^63.
#[inline(always)]
const fn branchless_max(a: u64, b: u64) -> u64 {
    let take = 0u64.wrapping_sub(at_least(a, b));
    (a & take) | (b & !take)
}

/// Returns the newest timestamp that at least `needed` of `stamps` have reached, or 0 if there is
/// none.
#[inline(always)]
pub fn majority_stamp(stamps: &[u64; VOTERS_MAX], needed: u64) -> u64 {
    let mut best = 0;
    let mut i = 0;
    while i < VOTERS_MAX {
        let mut reached = 0;
        let mut j = 0;
        while j < VOTERS_MAX {
            reached += at_least(stamps[j], stamps[i]);
            j += 1;
        }
        let enough = 0u64.wrapping_sub(at_least(reached, needed));
        best = branchless_max(best, stamps[i] & enough);
        i += 1;
    }
    best
}

/// Extends `lease_end` to what the acknowledgments allow. The lease is never shortened.
#[inline(always)]
pub fn renew(control: &Control) {
    let end = lease_expiry(control);
    if end != 0 {
        control.lease_end.raise(end);
    }
}

/// Returns the lease expiry that the acknowledged timestamps allow. Returns 0 if they allow no
/// lease, or if the electorate needs no acknowledgment from another voter.
#[inline(always)]
pub fn lease_expiry(control: &Control) -> u64 {
    let electorate = control.electorate.load();
    let majority = electorate >> 16;
    if majority < 2 {
        return 0;
    }
    let needed = majority - 1;
    let others = electorate & 0xffff;
    let started = control.started.load() & (u64::MAX >> 1);
    let mut stamps = [0; VOTERS_MAX];
    let mut i = 1;
    while i < PEERS {
        let stamp = control.acked[i].load() & (u64::MAX >> 1);
        // Voters outside the electorate do not count, and neither do timestamps from before this
        // incarnation.
        let counts = (others >> i & 1) & at_least(stamp, started);
        stamps[i - 1] = stamp & 0u64.wrapping_sub(counts);
        i += 1;
    }
    let reached = majority_stamp(&stamps, needed);
    if reached == 0 { 0 } else { reached + control.lease_ns.load() }
}

/// Renews the lease of a voter that is a majority by itself. The heartbeat thread calls this,
/// because no acknowledgment is needed. The lease does not extend beyond `limit`.
pub fn renew_alone(control: &Control, now: u64, limit: u64) {
    if control.electorate.load() >> 16 == 1 && control.incarnation.load() != 0 {
        control.lease_end.raise(limit.min(now + control.lease_ns.load()));
    }
}
