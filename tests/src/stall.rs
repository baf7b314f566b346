//! Measures the scheduling stalls of the test machine, and repeats a scenario that one has spoiled.

use std::{
    fmt,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use anyhow::Result;
use baton_host::clock;
use baton_types::ids::{MILLISECOND, Nanos};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::{lock, realtime, safety};

const TICK_NS: Nanos = 1_000_000;
/// Shorter delays are not recorded.
const THRESHOLD_NS: Nanos = 200_000;
const RECORDS_MAX: usize = 1 << 20;
/// How often [`repeat_if_stalled`] runs a scenario at most.
const ATTEMPTS_MAX: u32 = 3;

/// The context of an error that a measured stall explains.
#[derive(Debug)]
struct Stalled {
    stall_ns: Nanos,
    limit_ns: Nanos,
}

impl fmt::Display for Stalled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (stall, limit) = (self.stall_ns / MILLISECOND, self.limit_ns / MILLISECOND);
        write!(f, "the test machine stalled for {stall} ms, and the scenario tolerates {limit} ms")
    }
}

/// Runs a scenario, and repeats it only if [`StallMeter::explain`] has attributed its failure to a
/// stall. Only a run without a failure passes, and a safety violation is never repeated.
///
/// The scenario should take the lab's lock itself, so that a repetition gets the whole machine.
pub fn repeat_if_stalled(scenario: impl FnMut() -> Result<()>) -> Result<()> {
    // `cargo xtask test` lists these lines in its summary.
    repeat(scenario, |stalled| eprintln!("REPEATED: {stalled}"))
}

fn repeat(mut scenario: impl FnMut() -> Result<()>, report: fn(&Stalled)) -> Result<()> {
    for _ in 1..ATTEMPTS_MAX {
        let Err(error) = scenario() else { return Ok(()) };
        match error.downcast_ref::<Stalled>() {
            Some(stalled) if !safety::was_violated() => report(stalled),
            _ => return Err(error),
        }
        lock::stop_sharing();
    }
    scenario()
}

/// Runs a pinned `SCHED_FIFO` thread on each CPU that wakes every millisecond and records its own
/// delay. One CPU can stall while the others run.
#[derive(Debug)]
pub struct StallMeter {
    shared: Arc<MeterState>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct MeterState {
    stop: AtomicBool,
    /// The scheduled and actual times of each late tick.
    late: Mutex<Vec<(Nanos, Nanos)>>,
}

impl StallMeter {
    pub fn start() -> Result<Self> {
        let shared = Arc::new(MeterState { stop: AtomicBool::new(false), late: Mutex::new(Vec::with_capacity(4096)) });
        let mut meter = Self { shared, threads: Vec::new() };
        let cpus = sched_getaffinity(None)?;
        for cpu in (0..CpuSet::MAX_CPU).filter(|cpu| cpus.is_set(*cpu)) {
            let thread_state = meter.shared.clone();
            let thread = realtime::spawn("stall-meter", realtime::METER, move || {
                let mut only = CpuSet::new();
                only.set(cpu);
                sched_setaffinity(None, &only)?;
                Ok(move || thread_state.measure())
            })?;
            meter.threads.push(thread);
        }
        Ok(meter)
    }

    /// Returns the longest stall that overlaps the window, or 0 if every tick was within 0.2 ms.
    pub fn worst(&self, from: Nanos, to: Nanos) -> Nanos {
        let late = self.shared.late.lock().unwrap_or_else(PoisonError::into_inner);
        late.iter().filter(|(due, woke)| *due < to && *woke > from).map(|(due, woke)| woke - due).max().unwrap_or(0)
    }

    /// Returns the parts of all CPUs' stalls that lie in the window, in the order of their start.
    pub fn within(&self, from: Nanos, to: Nanos) -> Vec<Range<Nanos>> {
        let late = self.shared.late.lock().unwrap_or_else(PoisonError::into_inner);
        let mut stalls: Vec<_> = late.iter().map(|&(due, woke)| due.max(from)..woke.min(to)).collect();
        stalls.retain(|stall| !stall.is_empty());
        stalls.sort_unstable_by_key(|stall| stall.start);
        stalls
    }

    /// Returns the disjoint parts of the window in which at least one CPU was stalled, in order.
    fn merged(&self, from: Nanos, to: Nanos) -> Vec<Range<Nanos>> {
        let mut merged: Vec<Range<Nanos>> = Vec::new();
        for stall in self.within(from, to) {
            match merged.last_mut() {
                Some(last) if stall.start <= last.end => last.end = last.end.max(stall.end),
                _ => merged.push(stall),
            }
        }
        merged
    }

    /// Returns for how much of the window at least one CPU was stalled.
    pub fn total(&self, from: Nanos, to: Nanos) -> Nanos {
        self.merged(from, to).iter().map(|stall| stall.end - stall.start).sum()
    }

    /// Returns the greatest total of any period of `length_ns` that ends within the window.
    fn worst_burst(&self, from: Nanos, to: Nanos, length_ns: Nanos) -> Nanos {
        let stalls = self.merged(from.saturating_sub(length_ns), to);
        let mut worst = 0;
        for (index, last) in stalls.iter().enumerate().filter(|(_, last)| last.end > from) {
            let start = last.end.saturating_sub(length_ns);
            let burst = stalls[..=index].iter().rev().take_while(|stall| stall.end > start);
            worst = worst.max(burst.map(|stall| stall.end - stall.start.max(start)).sum());
        }
        worst
    }

    /// Attributes a failure to the test machine, if that stalled for longer than `limit_ns` within
    /// the window. Stalls count together if they fill more than half of twice that time.
    pub fn explain<T>(&self, (from, to): (Nanos, Nanos), limit_ns: Nanos, result: Result<T>) -> Result<T> {
        result.map_err(|error| {
            let stall_ns = self.worst(from, to).max(self.worst_burst(from, to, 2 * limit_ns));
            if stall_ns > limit_ns { error.context(Stalled { stall_ns, limit_ns }) } else { error }
        })
    }

    /// Discards the stalls that ended before an instant, to free space for later ones.
    pub fn forget(&self, before: Nanos) {
        self.shared.late.lock().unwrap_or_else(PoisonError::into_inner).retain(|(_, woke)| *woke >= before);
    }
}

impl MeterState {
    fn measure(&self) {
        let mut due = clock::now() + TICK_NS;
        while !self.stop.load(Ordering::Relaxed) {
            realtime::sleep_until(due);
            let now = clock::now();
            if now > due + THRESHOLD_NS {
                let mut late = self.late.lock().unwrap_or_else(PoisonError::into_inner);
                if late.len() < RECORDS_MAX {
                    late.push((due, now));
                }
            }
            // Skip missed ticks, because the record of the late tick already covers them.
            due = (due + TICK_NS).max(now);
        }
    }
}

impl Drop for StallMeter {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, anyhow};

    use super::*;

    const LIMIT_NS: Nanos = 200 * MILLISECOND;

    /// Returns a meter that has recorded one stall, from 1 s to 1.3 s.
    fn stalled_meter() -> StallMeter {
        let late = Mutex::new(vec![(1_000 * MILLISECOND, 1_300 * MILLISECOND)]);
        StallMeter { shared: Arc::new(MeterState { stop: AtomicBool::new(false), late }), threads: Vec::new() }
    }

    /// Returns whether a scenario passes, and how often it ran, if its first runs fail in a window.
    fn run(failures: u32, window_ms: (u64, u64), limit_ns: Nanos) -> (bool, u32) {
        let (meter, mut runs) = (stalled_meter(), 0);
        let scenario = || {
            runs += 1;
            let result = if runs <= failures { Err(anyhow!("lost probes")) } else { Ok(()) };
            let window = (window_ms.0 * MILLISECOND, window_ms.1 * MILLISECOND);
            meter.explain(window, limit_ns, result).context("in a reload")
        };
        (repeat(scenario, |_| ()).is_ok(), runs)
    }

    #[test]
    fn only_a_long_stall_during_the_failure_repeats_a_scenario() {
        assert_eq!(run(1, (1_200, 2_000), LIMIT_NS), (true, 2));
        assert_eq!(run(1, (1_400, 2_000), LIMIT_NS), (false, 1), "the stall was over");
        assert_eq!(run(1, (1_200, 2_000), 2 * LIMIT_NS), (false, 1), "the stall was too short");
        assert_eq!(run(0, (1_200, 2_000), LIMIT_NS), (true, 1));
    }

    #[test]
    fn short_stalls_explain_a_failure_only_if_they_follow_each_other_closely() {
        let is_explained = |stalls: [(Nanos, Nanos); 2]| {
            let meter = stalled_meter();
            meter.shared.late.lock().unwrap().extend(stalls);
            meter.explain::<()>((170, 230), 30, Err(anyhow!("lost probes"))).unwrap_err().is::<Stalled>()
        };
        assert!(is_explained([(155, 177), (189, 218)]));
        assert!(!is_explained([(135, 157), (189, 218)]));
    }

    #[test]
    fn simultaneous_stalls_of_two_cpus_count_once() {
        let meter = stalled_meter();
        meter.shared.late.lock().unwrap().extend([(30, 50), (0, 20), (35, 40), (45, 70)]);
        assert_eq!(meter.total(10, 60), 40);
    }

    #[test]
    fn a_scenario_that_is_always_stalled_fails() {
        assert_eq!(run(u32::MAX, (1_200, 2_000), LIMIT_NS), (false, ATTEMPTS_MAX));
    }
}
