//! Accounts for the client's gaps during a fault that must not interrupt the owner. A gap without a
//! cause fails the step.

use std::time::Duration;

use baton_types::ids::Nanos;
use serde::Serialize;

use super::cases::{Case, FaultKind};
use crate::scene::Scene;

/// A longer gap means that the lease expired or that packets were dropped.
pub const NOTICEABLE: Duration = Duration::from_millis(50);
/// An owner defends a VIP at most this often. Clients follow a repeated claim until the next defense.
const DEFENSE_INTERVAL: Duration = Duration::from_millis(250);
/// The time within which the agent must restore VIPs that another process has deleted.
const RESTORE_TIMEOUT: Duration = Duration::from_millis(250);

/// Why the client got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    AddressConflict,
    DeletedAddress,
    Stall,
    IdleClient,
}

impl GapCause {
    pub fn description(self) -> &'static str {
        match self {
            Self::AddressConflict => "the client followed the other machine's claim until the owner's next defense",
            Self::DeletedAddress => "the VIPs were missing until the agent restored them",
            Self::Stall => "the test machine stalled",
            Self::IdleClient => "the client itself was delayed, and none of its probes waited noticeably",
        }
    }
}

/// A time in which the client sent probes and got no response.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    pub length: Duration,
    /// For how much of the gap the test machine was stalled.
    stalled: Duration,
    /// Whether a stall during or just before the gap was long enough to expire the lease.
    stall_outlasted_lease: bool,
}

impl Gap {
    /// Returns what accounts for the whole gap, if anything does.
    pub fn cause(&self, case: &Case) -> Option<GapCause> {
        let excess = self.length.saturating_sub(self.stalled + NOTICEABLE);
        if excess.is_zero() || self.stall_outlasted_lease {
            return Some(GapCause::Stall);
        }
        match case.faults {
            [(FaultKind::AddressConflict, _)] if excess <= DEFENSE_INTERVAL => Some(GapCause::AddressConflict),
            [(FaultKind::DeleteVips, _)] if excess <= RESTORE_TIMEOUT => Some(GapCause::DeletedAddress),
            _ => None,
        }
    }
}

/// Returns the noticeable gaps of both probes in a window, shortest first.
pub fn observe(scene: &Scene, from: Nanos, to: Nanos) -> Vec<Gap> {
    let harmless_ns = scene.harmless_stall_ns();
    let mut gaps = Vec::new();
    for probe in [Some(&scene.probe), scene.probe6.as_ref()].into_iter().flatten() {
        for wait in probe.waits(from, to) {
            let length = Duration::from_nanos(wait.end - wait.start);
            if length > NOTICEABLE {
                gaps.push(Gap {
                    length,
                    stalled: Duration::from_nanos(scene.stall.total(wait.start, wait.end)),
                    stall_outlasted_lease: scene.stall.worst(wait.start - harmless_ns, wait.end) > harmless_ns,
                });
            }
        }
    }
    gaps.sort_unstable_by_key(|gap| gap.length);
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::cases::CASES;

    fn cause(case: &str, length_ms: u64, stalled_ms: u64) -> Option<GapCause> {
        let gap = Gap {
            length: Duration::from_millis(length_ms),
            stalled: Duration::from_millis(stalled_ms),
            stall_outlasted_lease: false,
        };
        gap.cause(CASES.iter().find(|known| known.text() == case).unwrap())
    }

    #[test]
    fn a_conflict_accounts_for_a_gap_only_until_the_next_defense() {
        assert_eq!(cause("stranger owner", 134, 0), Some(GapCause::AddressConflict));
        assert_eq!(cause("stranger owner", 400, 21), None);
    }

    #[test]
    fn short_stalls_account_only_for_their_own_length() {
        assert_eq!(cause("lossy owner", 134, 21), None);
        assert_eq!(cause("lossy owner", 134, 100), Some(GapCause::Stall));
    }
}
