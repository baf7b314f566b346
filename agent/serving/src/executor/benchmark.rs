//! Measures the executor's own overhead by starting and stopping resources that do nothing.
//! `cargo xtask bench stack` uses this.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{Executor, ExecutorContext, Policy, Report, Slot, Stack, Stage};
use baton_cluster::ids::{GroupId, Nanos, VoterId};
use baton_host::clock;
use baton_resources::{Capabilities, Context, Health, Resource, Timeouts, Work};
use baton_telemetry::{history::History, recorder::Recorder};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The durations of one round, in nanoseconds from the request to the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StackTiming {
    pub start: Nanos,
    pub stop: Nanos,
}

/// A resource whose operations are futures that complete on their first poll.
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

impl Capabilities for Idle {}

/// Starts and stops a chain of `resources` resources, `rounds` times.
///
/// # Errors
/// Fails if a thread cannot be started, or if the executor sends an unexpected report.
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
        reports: Arc::new(move |report| drop(sender.send(report))),
        recorder: Recorder::start(VoterId(1), BTreeMap::new(), History::in_memory(), false)?,
        handovers: Arc::default(),
        drains: None,
        flows: Arc::new(|_| Ok(Vec::new())),
        holds_lease: Box::new(|| true),
        closed_gate: Box::new(|_| None),
        may_return_groups: Arc::new(|| false),
        adopted: BTreeSet::new(),
        max_concurrent_starts: 1,
        realtime,
    };
    let executor = Executor::start(BTreeMap::from([(group.clone(), stack)]), executor_context)?;
    let mut round = |epoch| -> anyhow::Result<StackTiming> {
        let began = clock::now();
        executor.publish(&group, |desired| desired.set_stage(Stage::Running { epoch, by_move: None }));
        let start = wait(&mut reports, |report| matches!(report, Report::Started(..)))? - began;
        let began = clock::now();
        executor.publish(&group, |desired| desired.request_stop(epoch));
        let stop = wait(&mut reports, |report| matches!(report, Report::Stopped(..)))? - began;
        Ok(StackTiming { start, stop })
    };
    (1..=rounds).map(&mut round).collect()
}

/// Waits for the expected report and returns its arrival time. Status reports are skipped.
fn wait(reports: &mut UnboundedReceiver<Report>, expected: impl Fn(&Report) -> bool) -> anyhow::Result<Nanos> {
    loop {
        match reports.blocking_recv().context("the executor has exited")? {
            report if expected(&report) => return Ok(clock::now()),
            Report::Run(..) | Report::Readiness(..) => {}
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
