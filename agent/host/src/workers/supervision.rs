//! Finds the workers that hang. It waits for no lock, and wakes no idle worker.

use std::{
    ptr,
    sync::{
        Weak,
        atomic::{
            AtomicBool,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use tracing::{error, info};

use super::{
    ALL, Worker, faults,
    run::{NEW, Run},
};
use crate::process::Stat;

pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Counting the checks, and not the time, excuses a pause of the whole machine.
const STALLS_MAX: u32 = 10;
/// What a check counts if the thread has only waited for a CPU. An overloaded machine is slow, not hung.
const STARVED_CHECK: Duration = Duration::from_millis(100);

static HAS_BEGUN: AtomicBool = AtomicBool::new(false);
static HAS_ENDED: AtomicBool = AtomicBool::new(false);

pub(super) fn has_begun() -> bool {
    HAS_BEGUN.load(SeqCst)
}

pub(super) fn has_ended() -> bool {
    HAS_ENDED.load(SeqCst)
}

/// Workers may return once this is dropped, because the agent is then exiting.
#[derive(Debug)]
pub struct Supervision {
    runs: Vec<(Weak<Run>, Stalls)>,
}

/// For how long the checks have found a run at the same piece of work.
#[derive(Clone, Copy, Debug, Default)]
struct Stalls {
    progress: u32,
    time: Duration,
    /// The CPU time of its thread at the last check, if that was runnable.
    cpu_time: Option<Duration>,
}

impl Stalls {
    /// `runnable` returns the CPU time of a thread that is running or waiting for a CPU.
    fn observe(&mut self, run: &Run, runnable: impl FnOnce(i32) -> Option<Duration>) {
        let progress = run.progress.load(Relaxed);
        let is_working = run.is_busy.load(Relaxed) || run.step.is_some();
        if !is_working || progress != self.progress {
            *self = Self { progress, ..Self::default() };
            return;
        }
        let cpu_time = runnable(run.thread.load(Relaxed));
        self.time += match cpu_time.zip(self.cpu_time) {
            Some((now, before)) => now.saturating_sub(before).clamp(STARVED_CHECK, CHECK_INTERVAL),
            None => CHECK_INTERVAL,
        };
        self.cpu_time = cpu_time;
    }

    fn is_hang(self, run: &Run) -> bool {
        let allowance = if faults::is_injected(run.worker) { 0 } else { run.step.unwrap_or(run.worker.allowance) };
        self.time >= STALLS_MAX.saturating_add(allowance) * CHECK_INTERVAL
    }
}

/// Returns the CPU time of one of the agent's threads, unless it sleeps.
fn cpu_time_if_runnable(thread: i32) -> Option<Duration> {
    let stat = Stat::read(format!("/proc/self/task/{thread}/stat")).ok()?;
    (stat.state == b'R').then(|| stat.cpu_time())
}

impl Supervision {
    pub fn begin() -> Self {
        HAS_BEGUN.store(true, SeqCst);
        Self { runs: Vec::new() }
    }

    /// Updates [`Worker::is_hung`]. Call this once per [`CHECK_INTERVAL`].
    pub fn check(&mut self) {
        if let Ok(mut new) = NEW.try_lock() {
            self.runs.extend(new.drain(..).map(|run| (run, Stalls::default())));
        }
        self.runs.retain(|(run, _)| run.strong_count() > 0);
        faults::read_order();
        let mut hung: Vec<&Worker> = Vec::new();
        for (run, stalls) in &mut self.runs {
            let Some(run) = run.upgrade() else { continue };
            stalls.observe(&run, cpu_time_if_runnable);
            // A runtime that is never idle proves its progress in this way.
            if (!stalls.time.is_zero() && run.is_busy.load(Relaxed)) || faults::is_injected(run.worker) {
                run.waker.wake();
            }
            if stalls.is_hang(&run) {
                hung.push(run.worker);
            }
        }
        for &worker in ALL {
            let is_hung = hung.iter().any(|other| ptr::eq(*other, worker));
            match (worker.is_hung.swap(is_hung, Relaxed), is_hung) {
                (false, true) => error!(worker = worker.name, "worker is hung"),
                (true, false) => info!(worker = worker.name, "worker has resumed"),
                _ => {}
            }
        }
    }
}

impl Drop for Supervision {
    fn drop(&mut self) {
        HAS_ENDED.store(true, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::workers::{ALERTS, DRAINS, NOTIFY, step};

    fn checks_until_hung(worker: &'static Worker, before_each: impl Fn(&Run)) -> Option<u32> {
        let run = Run::register(worker, Default::default());
        let mut stalls = Stalls::default();
        (1..1_000).find(|_| {
            before_each(&run);
            stalls.observe(&run, |_| None);
            stalls.is_hang(&run)
        })
    }

    #[test]
    fn only_work_without_progress_is_a_hang() {
        assert_eq!(checks_until_hung(&NOTIFY, Run::rest), None);
        assert_eq!(checks_until_hung(&NOTIFY, Run::begin_work), None);
        assert_eq!(checks_until_hung(&NOTIFY, |run| run.is_busy.store(true, Relaxed)), Some(10));
        assert_eq!(checks_until_hung(&DRAINS, |run| run.is_busy.store(true, Relaxed)), Some(70));
    }

    #[test]
    fn waiting_for_a_cpu_counts_a_tenth_and_an_endless_loop_counts_fully() {
        for (cpu_ms_per_check, expected) in [(1_000, 10), (500, 19), (0, 91)] {
            let (run, mut stalls) = (Run::register(&NOTIFY, Default::default()), Stalls::default());
            run.is_busy.store(true, Relaxed);
            let checks = (1..1_000).find(|check| {
                stalls.observe(&run, |_| Some(Duration::from_millis(check * cpu_ms_per_check)));
                stalls.is_hang(&run)
            });
            assert_eq!(checks, Some(expected));
        }
        assert!(cpu_time_if_runnable(rustix::thread::gettid().as_raw_nonzero().get()).is_some());
    }

    #[test]
    fn a_step_that_never_ends_is_a_hang_although_its_task_is_polled() {
        // Dropping it would end the supervision of other tests' workers.
        let mut supervision = std::mem::ManuallyDrop::new(Supervision { runs: Vec::new() });
        let mut task = Box::pin(ALERTS.run(async || step(Duration::from_secs(5), std::future::pending()).await));
        let checks = (1..100).find(|_| {
            assert_eq!(task.as_mut().now_or_never(), None);
            supervision.check();
            ALERTS.is_hung()
        });
        assert!(checks >= Some(15), "{checks:?}");
        drop(task);
        supervision.check();
        assert!(!ALERTS.is_hung());
    }
}
