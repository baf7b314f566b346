//! Decides when a damaged gate is repaired, and whether the node counts as enforcing its lease.

use std::{collections::VecDeque, time::Duration};

use baton_cluster::time::Instant;
use baton_kernel::{DisplacedProgram, GateFault};

/// The interval between attempts to be first again when another program insists on that position.
const CONTEST: Duration = Duration::from_secs(10);
/// Software that starts may attach several programs in a row, and that must not move a group.
const QUICK_REPAIRS: usize = 3;
/// How long incoming test packets must be missing if nothing else is wrong. An overloaded kernel drops them too.
const SUSPICION: Duration = Duration::from_secs(2);
/// How long a gate must work before the node is trusted again.
const PROBATION: Duration = Duration::from_secs(3);
/// How long the BPF programs must pass their tests before they do without the help of nftables.
const RELIABLE_AFTER: Duration = Duration::from_secs(30);

/// What is wrong with the BPF programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// Another program runs first, and passes the test packets on.
    Behind,
    /// The programs seem to be in place, but a test packet has not come back.
    Suspected,
    Bypassed,
    Removed,
}

impl Damage {
    pub fn of(displaced: &[DisplacedProgram], faults: &[GateFault]) -> Option<Self> {
        let is_bypassed = faults.iter().any(GateFault::is_bypass);
        let has_leaked = faults.iter().any(|fault| matches!(fault, GateFault::Bypassed { is_incoming: false, .. }));
        if displaced.iter().any(|program| program.removed) {
            Some(Self::Removed)
        } else if has_leaked || (is_bypassed && !displaced.is_empty()) {
            Some(Self::Bypassed)
        } else if is_bypassed {
            Some(Self::Suspected)
        } else if !displaced.is_empty() {
            Some(Self::Behind)
        } else {
            None
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    #[default]
    Working,
    /// Packets bypass the BPF programs, but nftables enforces the lease.
    Bypassed,
    Failed,
}

#[derive(Debug, Default)]
pub(super) struct Judge {
    /// The times of the last repairs.
    repairs: VecDeque<Instant>,
    verdict: Verdict,
    faulty_at: Instant,
    damaged_since: Option<Instant>,
    intact_since: Option<Instant>,
}

impl Judge {
    /// Records what a test has found.
    pub fn observe_damage(&mut self, now: Instant, damage: Option<Damage>) {
        if damage.is_none() {
            self.damaged_since = None;
            self.intact_since.get_or_insert(now);
        } else {
            self.intact_since = None;
            self.damaged_since.get_or_insert(now);
        }
    }

    /// Returns whether earlier damage has passed, including any that the previous agent has seen.
    pub fn is_reliable(&self, now: Instant) -> bool {
        self.intact_since.is_some_and(|since| now.since(since) >= RELIABLE_AFTER)
    }

    pub fn is_calm(&self, now: Instant) -> bool {
        self.verdict == Verdict::Working && self.damaged_since.is_none() && self.is_settled(now)
    }

    /// Returns whether the evidence justifies a repair, or giving up the groups.
    pub fn is_certain(&self, now: Instant, damage: Damage) -> bool {
        damage != Damage::Suspected || self.damaged_since.is_some_and(|since| now.since(since) >= SUSPICION)
    }

    pub fn should_repair(&self, now: Instant, damage: Damage) -> bool {
        let recent = self.repairs.iter().filter(|at| now.since(**at) < CONTEST).count();
        match damage {
            Damage::Removed => true,
            Damage::Bypassed if self.verdict == Verdict::Working => recent < QUICK_REPAIRS,
            Damage::Bypassed | Damage::Behind | Damage::Suspected => recent == 0,
        }
    }

    pub fn record_repair(&mut self, now: Instant) {
        self.repairs.push_front(now);
        self.repairs.truncate(QUICK_REPAIRS);
    }

    /// Returns whether the last repair has lasted.
    pub fn is_settled(&self, now: Instant) -> bool {
        self.repairs.front().is_none_or(|at| now.since(*at) >= CONTEST)
    }

    /// Records the state of the gate after any repair.
    pub fn observe(&mut self, now: Instant, found: Verdict) {
        if found != Verdict::Working {
            self.faulty_at = now;
            self.verdict = found;
        } else if now.since(self.faulty_at) >= PROBATION {
            self.verdict = found;
        }
    }

    pub const fn verdict(&self) -> Verdict {
        self.verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::BOOT + Duration::from_secs(100 + seconds)
    }

    #[test]
    fn a_bypass_is_repaired_a_few_times_and_then_only_rarely() {
        let mut judge = Judge::default();
        for second in 0..3 {
            assert!(judge.should_repair(at(second), Damage::Bypassed));
            judge.record_repair(at(second));
            assert!(!judge.should_repair(at(second), Damage::Behind));
        }
        assert!(!judge.should_repair(at(3), Damage::Bypassed));
        assert!(judge.should_repair(at(3), Damage::Removed));
        judge.observe(at(3), Verdict::Bypassed);
        assert!(!judge.should_repair(at(11), Damage::Bypassed));
        assert!(judge.should_repair(at(12), Damage::Bypassed));
    }

    #[test]
    fn test_packets_that_an_overloaded_kernel_drops_now_and_then_prove_nothing() {
        let mut judge = Judge::default();
        let lost = Some(Damage::Suspected);
        for (second, damage) in (0..).zip([lost, lost, None, lost, lost, lost]) {
            judge.observe_damage(at(second), damage);
            assert_eq!(judge.is_certain(at(second), Damage::Suspected), second == 5);
        }
    }

    #[test]
    fn a_repair_that_lasts_only_a_moment_does_not_restore_trust() {
        let mut judge = Judge::default();
        let (works, fails) = (Verdict::Working, Verdict::Failed);
        for (second, found, expected) in
            [(0, fails, fails), (1, works, fails), (2, fails, fails), (4, works, fails), (5, works, works)]
        {
            judge.observe(at(second), found);
            assert_eq!(judge.verdict(), expected, "at {second} s");
        }
    }

    #[test]
    fn the_programs_are_reliable_again_once_they_have_passed_every_test_for_a_while() {
        let (mut judge, start) = (Judge::default(), Instant::BOOT);
        judge.observe_damage(start, None);
        assert!(!judge.is_reliable(start) && judge.is_reliable(start + RELIABLE_AFTER));
        let later = start + 2 * RELIABLE_AFTER;
        judge.observe_damage(later, Some(Damage::Suspected));
        assert!(!judge.is_reliable(later + RELIABLE_AFTER));
        judge.observe_damage(later, None);
        assert!(!judge.is_reliable(later + RELIABLE_AFTER / 2) && judge.is_reliable(later + RELIABLE_AFTER));
    }
}
