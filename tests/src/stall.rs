//! The stall meter, which measures the scheduling stalls of the test machine during a trial.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use anyhow::Result;
use baton_cluster::ids::Nanos;
use baton_host::clock;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::realtime;

const TICK_NS: Nanos = 1_000_000;
/// Shorter delays are not recorded.
const THRESHOLD_NS: Nanos = 200_000;
const RECORDS_MAX: usize = 1 << 20;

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
