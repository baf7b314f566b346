//! How long the executor itself takes: it starts and stops a stack of resources that have nothing to do. For `cargo xtask bench stack`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{Executor, ExecutorContext, Policy, Report, Slot, Stack, Stage};
use crate::inputs::Input;
use baton_cluster::ids::{GroupId, Nanos, VoterId};
use baton_host::clock;
use baton_resources::{Context, Health, Resource, Timeouts, Work};
use baton_telemetry::{history::History, recorder::Recorder};

/// No operation here waits for anything.
const TIMEOUT: Duration = Duration::from_secs(10);

/// One round, in nanoseconds from the order to the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StackTiming {
    /// For the start of the stack.
    pub start: Nanos,
    /// For its stop.
    pub stop: Nanos,
}

/// A resource whose operations are futures that are done when they are first asked.
struct Idle(String);

impl Resource for Idle {
    fn name(&self) -> &str {
        &self.0
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(TIMEOUT)
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Stopped)
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(async { Ok(()) })
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(async { Ok(()) })
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Running)
    }

    fn monitor_interval(&self) -> Option<Duration> {
        None
    }
}

/// Starts and stops a stack of so many resources, each of which requires the one before it, so many times.
///
/// # Errors
/// Threads that cannot be started, or an executor that reports something else than what it was asked.
pub fn measure_stack(resources: usize, rounds: u64, realtime: bool) -> anyhow::Result<Vec<StackTiming>> {
    let slots = (0..resources).map(|at| {
        let name = format!("r{at}");
        let requires = at.checked_sub(1).into_iter().collect();
        Slot { requires, policy: Policy::Restart, ..Slot::plain(&name, "idle", Box::new(Idle(name.clone()))) }
    });
    let group = GroupId::new("idle");
    let stack = Stack { slots: slots.collect(), stops_first: true, threshold: 1, ..Stack::default() };
    let (sender, mut reports) = unbounded_channel();
    let executor_context = ExecutorContext {
        reports: sender,
        recorder: Recorder::start(VoterId(1), BTreeMap::new(), History::in_memory())?,
        handovers: std::sync::Arc::default(),
        flows: Arc::new(|_| Ok(Vec::new())),
        holds_lease: Box::new(|| true),
        addresses: Box::new(|_, _| Err("no addresses are configured".to_owned())),
        adopted: BTreeSet::new(),
        max_concurrent_starts: 1,
        realtime,
    };
    let executor = Executor::start(BTreeMap::from([(group.clone(), stack)]), executor_context)?;
    let mut round = |epoch| -> anyhow::Result<StackTiming> {
        let began = clock::now();
        executor.publish(&group, |wanted| wanted.set_stage(Stage::Running { epoch, by_move: None }));
        let start = wait(&mut reports, |report| matches!(report, Report::Started(..)))? - began;
        let began = clock::now();
        executor.publish(&group, |wanted| wanted.request_stop(epoch));
        let stop = wait(&mut reports, |report| matches!(report, Report::Stopped(..)))? - began;
        Ok(StackTiming { start, stop })
    };
    (1..=rounds).map(&mut round).collect()
}

/// When a report arrived; those of how the resources run are passed over.
fn wait(reports: &mut UnboundedReceiver<Input>, expected: impl Fn(&Report) -> bool) -> anyhow::Result<Nanos> {
    loop {
        match reports.blocking_recv().context("the executor has exited")? {
            Input::Executor(report) if expected(&report) => return Ok(clock::now()),
            Input::Executor(Report::Run(..) | Report::Readiness(..)) => {}
            other => bail!("unexpected executor report: {other:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_round_is_measured() {
        let rounds = measure_stack(6, 3, false).unwrap();
        assert!(rounds.len() == 3 && rounds.iter().all(|round| round.start > 0 && round.stop > 0), "{rounds:?}");
    }
}
