//! Tests of the executor with a resource that fails on demand, and helpers for the other test
//! modules.

mod migration;
mod random_failures;
mod readiness;
mod reconfiguration;
mod scripted;

use std::{
    sync::{
        atomic::{AtomicU32, Ordering::SeqCst},
        mpsc,
    },
    time::Duration,
};

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::{inbox::EVENTS_MAX, *};
use baton_cluster::ids::{Epoch, Index, VoterId};
use baton_netlink::{link::Link, watch::Event as Change};
use baton_resources::{
    Capabilities, Context, Health, NetworkAware, Operation, Resource, ResourceError, Timeouts, Work,
};
use baton_telemetry::{
    event::Event,
    history::History,
    notice::{Notice, NoticeKind},
    run::{GroupRun, RunState},
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A resource whose first stops fail, and that counts its resync events.
struct Stubborn {
    /// Whether every start fails.
    broken: bool,
    stops_to_fail: u32,
    /// Signals that a start has begun, and then blocks the executor's thread until the sender is
    /// dropped.
    hold: Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>,
    resyncs: Arc<AtomicU32>,
}

impl Resource for Stubborn {
    fn name(&self) -> &str {
        "stubborn"
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(TIMEOUT)
    }

    fn monitor_interval(&self) -> Option<std::time::Duration> {
        Some(std::time::Duration::from_secs(10))
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Stopped)
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        if let Some((begun, hold)) = self.hold.take() {
            begun.send(()).unwrap();
            assert!(hold.recv().is_err());
        }
        if self.broken { Work::Done(Err(refusal(Operation::Start))) } else { Work::ok(()) }
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        if self.stops_to_fail == 0 {
            return Work::ok(());
        }
        self.stops_to_fail -= 1;
        Work::Done(Err(refusal(Operation::Stop)))
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Running)
    }
}

impl Capabilities for Stubborn {
    fn network_aware(&mut self) -> Option<&mut dyn NetworkAware> {
        Some(self)
    }
}

impl NetworkAware for Stubborn {
    fn on_network(&mut self, event: &Change) -> Work<'_, ()> {
        if matches!(event, Change::Resynced) {
            self.resyncs.fetch_add(1, SeqCst);
        }
        Work::ok(())
    }
}

pub(super) fn refusal(operation: Operation) -> ResourceError {
    ResourceError::Failed {
        resource: "stubborn".to_owned(),
        operation,
        object: "itself".to_owned(),
        cause: "it will not".to_owned(),
        errno: None,
        remedy: "wait".to_owned(),
    }
}

pub(super) fn group() -> GroupId {
    GroupId::new("web")
}

fn executor(resource: Stubborn) -> (Executor, UnboundedReceiver<Report>) {
    start(Stack { slots: vec![Slot::plain("stubborn", "test", Box::new(resource))], ..Stack::default() })
}

/// Starts an executor with one group.
pub(super) fn start(stack: Stack) -> (Executor, UnboundedReceiver<Report>) {
    start_all(BTreeMap::from([(group(), stack)]), 4)
}

/// Starts an executor that receives handover messages from `handovers`.
pub(super) fn start_with(stack: Stack, handovers: Arc<HandoverInbox>) -> (Executor, UnboundedReceiver<Report>) {
    start_recorded(BTreeMap::from([(group(), stack)]), 4, History::in_memory(), handovers)
}

fn start_all(stacks: BTreeMap<GroupId, Stack>, starts_at_once: usize) -> (Executor, UnboundedReceiver<Report>) {
    start_recorded(stacks, starts_at_once, History::in_memory(), Arc::default())
}

fn start_recorded(
    stacks: BTreeMap<GroupId, Stack>,
    starts_at_once: usize,
    history: History,
    handovers: Arc<HandoverInbox>,
) -> (Executor, UnboundedReceiver<Report>) {
    let (executor_context, reports) = executor_context(history);
    (
        Executor::start(
            stacks,
            ExecutorContext { handovers, max_concurrent_starts: starts_at_once, ..executor_context },
        )
        .unwrap(),
        reports,
    )
}

/// Returns the context of an executor that has no peers.
pub(super) fn executor_context(history: History) -> (ExecutorContext, UnboundedReceiver<Report>) {
    let recorder = Recorder::start(VoterId(1), BTreeMap::new(), history, false).unwrap();
    let (sender, reports) = unbounded_channel();
    let executor_context = ExecutorContext {
        reports: Arc::new(move |report| drop(sender.send(report))),
        recorder,
        handovers: Arc::default(),
        drains: None,
        flows: Arc::new(|_| Ok(Vec::new())),
        holds_lease: Box::new(|| true),
        closed_gate: Box::new(|_| None),
        may_return_groups: Arc::new(|| false),
        adopted: BTreeSet::new(),
        max_concurrent_starts: 4,
        realtime: false,
    };
    (executor_context, reports)
}

/// Assigns a group to this node and requests its start, as the core would.
pub(super) fn request_start(executor: &Executor, group: &GroupId, epoch: Epoch, by_move: Option<Index>) {
    executor.publish(group, |desired| {
        (desired.owned, desired.owned_elsewhere) = (Some(epoch), false);
        desired.set_stage(Stage::Running { epoch, by_move })
    });
}

/// Requests a stop of the group, as the core would.
pub(super) fn request_stop(executor: &Executor, epoch: Epoch) {
    executor.publish(&group(), |desired| desired.request_stop(epoch));
}

/// Returns the next report of any type.
pub(super) fn report(reports: &mut UnboundedReceiver<Report>) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let input = runtime.block_on(async { tokio::time::timeout(TIMEOUT, reports.recv()).await });
    input.expect("a report within the limit").expect("the executor is running")
}

/// Returns the next report other than [`Report::Run`] and [`Report::Services`].
pub(super) fn next(reports: &mut UnboundedReceiver<Report>) -> Report {
    loop {
        match report(reports) {
            Report::Run(..) | Report::Services(..) => {}
            other => return other,
        }
    }
}

/// Waits until the group's stop is blocked, and returns the reason.
fn blocked(reports: &mut UnboundedReceiver<Report>) -> String {
    loop {
        match report(reports) {
            Report::Run(id, GroupRun { blocked: Some(why), resources, .. }) => {
                assert_eq!((id, resources[0].state), (group(), RunState::Blocked));
                return why;
            }
            Report::Run(..) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn failed_stop_is_retried_until_it_succeeds() {
    let (executor, mut reports) =
        executor(Stubborn { broken: false, stops_to_fail: 2, hold: None, resyncs: Arc::default() });
    request_stop(&executor, 4);
    assert!(blocked(&mut reports).contains("it will not"));
    assert!(matches!(next(&mut reports), Report::Stopped(id, 4) if id == group()));
    request_start(&executor, &group(), 5, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 5)));
}

/// Returns the recorded notices once there are `count` of them, or after the timeout.
fn notices(history: &History, count: usize) -> Vec<Notice> {
    let deadline = std::time::Instant::now() + TIMEOUT;
    loop {
        let events = history.since(0);
        let notices = events.iter().filter_map(|event| match &**event {
            Event::Notice(notice) => Some(notice.clone()),
            Event::Failover(_) => None,
        });
        let notices: Vec<Notice> = notices.collect();
        if notices.len() >= count || std::time::Instant::now() > deadline {
            return notices;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn failures_restarts_and_blocked_stops_are_recorded() {
    let history = History::in_memory();
    let resource = Stubborn { broken: false, stops_to_fail: 0, hold: None, resyncs: Arc::default() };
    let slot = Slot { policy: Policy::Restart, ..Slot::plain("data", "test", Box::new(resource)) };
    let stuck = Stubborn { broken: false, stops_to_fail: 2, hold: None, resyncs: Arc::default() };
    let stuck = Slot::plain("log", "test", Box::new(stuck));
    let stack = Stack { slots: vec![slot, stuck], threshold: 3, failure_timeout: u64::MAX, ..Stack::default() };
    let (executor, mut reports) =
        start_recorded(BTreeMap::from([(group(), stack)]), 4, history.clone(), Arc::default());
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    executor.send(Job::Died(group(), "data".into(), "killed".into()));
    // Wait for the restart, because a stop would cancel it.
    assert_eq!(notices(&history, 1).len(), 1);
    request_stop(&executor, 1);
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    let expected = [
        (NoticeKind::ResourceRestarted, Some("data"), None, "failure 1 of 3 before failover"),
        (NoticeKind::ResourceFailed, Some("log"), Some("stop"), "it will not; wait"),
        (NoticeKind::GroupBlocked, None, None, "run `baton group cleanup web` to retry now"),
        (NoticeKind::GroupUnblocked, None, None, "the group has stopped"),
    ];
    let notices = notices(&history, expected.len());
    assert_eq!(notices.len(), expected.len(), "{notices:#?}");
    for (notice, (what, resource, action, words)) in notices.iter().zip(expected) {
        assert_eq!((notice.kind, notice.resource.as_deref(), notice.action.as_deref()), (what, resource, action));
        assert!(notice.group.as_deref() == Some("web") && notice.text.contains(words), "{notice:?}");
    }
}

#[test]
fn network_event_flood_loses_no_request_and_triggers_a_resync() {
    let ((begins, begun), (release, hold)) = (mpsc::channel(), mpsc::channel());
    let resyncs = Arc::new(AtomicU32::new(0));
    let (executor, mut reports) = executor(Stubborn {
        broken: false,
        stops_to_fail: 0,
        hold: Some((begins, hold)),
        resyncs: Arc::clone(&resyncs),
    });
    request_start(&executor, &group(), 1, None);
    begun.recv_timeout(TIMEOUT).unwrap();
    let front = Link {
        index: 1,
        name: "front".to_owned(),
        mtu: 1500,
        up: true,
        carrier: true,
        running: true,
        ..Link::default()
    };
    for _ in 0..2 * EVENTS_MAX {
        executor.send(Job::Network(Arc::new(Change::LinkRemoved(front.clone()))));
    }
    request_stop(&executor, 1);
    drop(release);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    let deadline = std::time::Instant::now() + TIMEOUT;
    while executor.groups[&group()].waiting() > 0 {
        assert!(std::time::Instant::now() < deadline, "the queued events were not handled");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(resyncs.load(SeqCst), 1);
}

#[test]
fn ignored_failure_does_not_block_dependents() {
    let resource = |broken| {
        Box::new(Stubborn { broken, stops_to_fail: 0, hold: None, resyncs: Arc::default() }) as Box<dyn Resource>
    };
    let ignored = Slot { policy: Policy::Ignore, ..Slot::plain("extra", "test", resource(true)) };
    let above = Slot { requires: vec![0], ..Slot::plain("vip", "test", resource(false)) };
    let (executor, mut reports) = start(Stack { slots: vec![ignored, above], ..Stack::default() });
    request_start(&executor, &group(), 1, None);
    let mut states = Vec::new();
    loop {
        match report(&mut reports) {
            Report::Run(_, run) => states = run.resources.iter().map(|r| r.state).collect(),
            Report::Started(_, 1) => break,
            other => panic!("{other:?}"),
        }
    }
    executor.send(Job::CheckReadiness);
    while states != [RunState::Failed, RunState::Running] {
        match report(&mut reports) {
            Report::Run(_, run) => states = run.resources.iter().map(|r| r.state).collect(),
            other => panic!("{other:?} with {states:?}"),
        }
    }
}

#[test]
fn group_in_backoff_does_not_block_other_starts() {
    let stack = |broken| {
        let resource = Stubborn { broken, stops_to_fail: 0, hold: None, resyncs: Arc::default() };
        let slot = Slot { policy: Policy::Restart, ..Slot::plain("stubborn", "test", Box::new(resource)) };
        Stack { slots: vec![slot], stops_first: true, threshold: 3, failure_timeout: u64::MAX, ..Stack::default() }
    };
    let (bad, good) = (GroupId::new("bad"), GroupId::new("good"));
    let stacks = BTreeMap::from([(bad.clone(), stack(true)), (good.clone(), stack(false))]);
    let (executor, mut reports) = start_all(stacks, 1);
    for group in [&bad, &good] {
        request_start(&executor, group, 1, None);
    }
    assert!(matches!(next(&mut reports), Report::Started(id, 1) if id == good));
    assert!(matches!(next(&mut reports), Report::StartFailed(id, 1, _) if id == bad));
}

/// Returns an operator's request to restart a resource.
fn restart(resource: &str) -> Job {
    let ticket = Ticket { requester: baton_cluster::ids::VoterId(1), number: 1 };
    Job::Operate { group: group(), resource: resource.to_owned(), action: Action::Restart, ticket }
}
