//! The chaos schedule. A seed determines the faults, their victims and their timing.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};

use super::cases::{CASES, Case, FaultKind, kinds};

const SHORTEST_PAUSE: Duration = Duration::from_millis(100);

/// A case and its timing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The position in the schedule, counted from 1.
    pub number: usize,
    pub case: &'static Case,
    /// The idle time before the fault, which randomizes its phase relative to the agents' timers.
    pub delay: Duration,
    /// The time between two overlapping faults.
    pub spacing: Duration,
    /// How long the fault lasts after it has taken effect.
    pub hold: Duration,
    /// A random number for the details of a fault, such as the step at which a command is killed.
    pub choice: usize,
}

impl Step {
    /// The length of a [`FaultKind::BriefPause`]: between one and four leases.
    pub fn brief_pause(&self) -> Duration {
        SHORTEST_PAUSE + self.spacing
    }
}

/// The endless schedule of a seed. Every kind of fault occurs once before any repeats.
#[derive(Debug)]
pub struct Schedule {
    random: SmallRng,
    number: usize,
    remaining_kinds: Vec<&'static str>,
}

impl Schedule {
    pub fn new(seed: u64) -> Self {
        Self { random: SmallRng::seed_from_u64(seed), number: 0, remaining_kinds: Vec::new() }
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        if self.remaining_kinds.is_empty() {
            self.remaining_kinds = kinds();
            self.remaining_kinds.shuffle(&mut self.random);
        }
        let kind = self.remaining_kinds.pop()?;
        let cases: Vec<_> = CASES.iter().filter(|case| case.kind() == kind).collect();
        let case = cases[self.random.random_range(0..cases.len())];
        let mut within = |milliseconds: u64| Duration::from_micros(self.random.random_range(0..milliseconds * 1_000));
        let (delay, spacing, hold) = (within(400), within(300), within(1_500));
        let hold = if matches!(case.faults, [(FaultKind::Pause, _)]) { SHORTEST_PAUSE + 2 * hold } else { hold };
        self.number += 1;
        Some(Step { number: self.number, case, delay, spacing, hold, choice: self.random.random_range(0..10_000) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(seed: u64, count: usize) -> Vec<Step> {
        Schedule::new(seed).take(count).collect()
    }

    #[test]
    fn schedule_is_determined_by_the_seed() {
        assert_eq!(steps(7, 200), steps(7, 200));
        assert_ne!(steps(7, 200), steps(8, 200));
        assert_eq!(steps(7, 3).iter().map(|s| s.number).collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn every_kind_occurs_before_any_repeats() {
        let kinds = kinds();
        for seed in 0..50 {
            for round in steps(seed, 3 * kinds.len()).chunks(kinds.len()) {
                let mut seen: Vec<_> = round.iter().map(|step| step.case.kind()).collect();
                seen.sort_unstable();
                seen.dedup();
                assert_eq!(seen.len(), kinds.len(), "seed {seed}");
            }
        }
    }

    #[test]
    fn every_case_occurs_eventually() {
        let steps = steps(1, 100 * kinds().len());
        let missed: Vec<_> = CASES.iter().filter(|case| !steps.iter().any(|step| step.case == *case)).collect();
        assert!(missed.is_empty(), "{missed:?}");
    }
}
