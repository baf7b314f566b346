//! The executor on a resource that resists.

mod migration;
mod random_failures;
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
use baton_resources::{Context, Health, Operation, Resource, ResourceError, Timeouts, Work};
use baton_telemetry::{
    event::Event,
    history::History,
    notice::{Happened, Notice},
    run::{GroupRun, RunState},
};

const LIMIT: Duration = Duration::from_secs(30);

/// A resource whose first stops fail, and that counts how often it is told to look at everything.
struct Stubborn {
    /// Every start fails.
    broken: bool,
    stops_to_fail: u32,
    /// Says that a start has begun, and holds the executor's thread in it until the sender is gone.
    hold: Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>,
    looks: Arc<AtomicU32>,
}

impl Resource for Stubborn {
    fn name(&self) -> &str {
        "stubborn"
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(LIMIT)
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

    fn on_network(&mut self, event: &Change) -> Work<'_, ()> {
        if matches!(event, Change::Resynced) {
            self.looks.fetch_add(1, SeqCst);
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

fn executor(resource: Stubborn) -> (Executor, UnboundedReceiver<Input>) {
    start(Stack { slots: vec![Slot::plain("stubborn", "test", Box::new(resource))], ..Stack::default() })
}

/// An executor of one group.
pub(super) fn start(stack: Stack) -> (Executor, UnboundedReceiver<Input>) {
    start_all(BTreeMap::from([(group(), stack)]), 4)
}

/// One that finds here what other agents tell.
pub(super) fn start_with(stack: Stack, handovers: Arc<HandoverInbox>) -> (Executor, UnboundedReceiver<Input>) {
    start_recorded(BTreeMap::from([(group(), stack)]), 4, History::in_memory(), handovers)
}

fn start_all(stacks: BTreeMap<GroupId, Stack>, starts_at_once: usize) -> (Executor, UnboundedReceiver<Input>) {
    start_recorded(stacks, starts_at_once, History::in_memory(), Arc::default())
}

fn start_recorded(
    stacks: BTreeMap<GroupId, Stack>,
    starts_at_once: usize,
    history: History,
    handovers: Arc<HandoverInbox>,
) -> (Executor, UnboundedReceiver<Input>) {
    let (executor_context, reports) = executor_context(history);
    (Executor::start(stacks, ExecutorContext { handovers, starts_at_once, ..executor_context }).unwrap(), reports)
}

/// Those of an executor that is alone.
pub(super) fn executor_context(history: History) -> (ExecutorContext, UnboundedReceiver<Input>) {
    let recorder = Recorder::start(VoterId(1), BTreeMap::new(), history).unwrap();
    let (sender, reports) = unbounded_channel();
    let executor_context = ExecutorContext {
        reports: sender,
        recorder,
        handovers: Arc::default(),
        flows: Arc::new(|_| Ok(Vec::new())),
        leased: Box::new(|| true),
        addresses: Box::new(|_, _| Err("there are none".to_owned())),
        adopted: BTreeSet::new(),
        starts_at_once: 4,
        realtime: false,
    };
    (executor_context, reports)
}

/// The log gives a group to this node, and the core orders its start.
pub(super) fn begin(executor: &Executor, group: &GroupId, epoch: Epoch, by_move: Option<Index>) {
    executor.publish(group, |wanted| {
        (wanted.owned, wanted.elsewhere) = (Some(epoch), false);
        wanted.order(Stage::Running { epoch, by_move })
    });
}

/// The core orders a stop of the group.
pub(super) fn end(executor: &Executor, epoch: Epoch) {
    executor.publish(&group(), |wanted| wanted.order_stop(epoch));
}

/// The next report, whatever it is.
pub(super) fn report(reports: &mut UnboundedReceiver<Input>) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let input = runtime.block_on(async { tokio::time::timeout(LIMIT, reports.recv()).await });
    match input.expect("a report within the limit") {
        Some(Input::Executor(report)) => report,
        other => panic!("{other:?}"),
    }
}

/// The next report but for those of how resources run.
pub(super) fn next(reports: &mut UnboundedReceiver<Input>) -> Report {
    loop {
        match report(reports) {
            Report::Run(..) => {}
            other => return other,
        }
    }
}

/// Waits until the group is blocked, and says why.
fn blocked(reports: &mut UnboundedReceiver<Input>) -> String {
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
fn a_stop_that_fails_is_tried_until_it_can_be_reported() {
    let (executor, mut reports) =
        executor(Stubborn { broken: false, stops_to_fail: 2, hold: None, looks: Arc::default() });
    end(&executor, 4);
    assert!(blocked(&mut reports).contains("it will not"));
    assert!(matches!(next(&mut reports), Report::Stopped(id, 4) if id == group()));
    begin(&executor, &group(), 5, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 5)));
}

/// What is on record once there are so many notices, or none more came.
fn notices(history: &History, count: usize) -> Vec<Notice> {
    let deadline = std::time::Instant::now() + LIMIT;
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
fn failures_restarts_and_a_blocked_stop_are_on_record() {
    let history = History::in_memory();
    let resource = Stubborn { broken: false, stops_to_fail: 0, hold: None, looks: Arc::default() };
    let slot = Slot { policy: Policy::Restart, ..Slot::plain("data", "test", Box::new(resource)) };
    let stuck = Stubborn { broken: false, stops_to_fail: 2, hold: None, looks: Arc::default() };
    let stuck = Slot::plain("log", "test", Box::new(stuck));
    let stack = Stack { slots: vec![slot, stuck], threshold: 3, failure_timeout: u64::MAX, ..Stack::default() };
    let (executor, mut reports) =
        start_recorded(BTreeMap::from([(group(), stack)]), 4, history.clone(), Arc::default());
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    executor.send(Job::Died(group(), "data".into(), "killed".into()));
    // A stop would end the restart.
    assert_eq!(notices(&history, 1).len(), 1);
    end(&executor, 1);
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    let expected = [
        (Happened::ResourceRestarted, Some("data"), None, "failure 1 of 3 before failover"),
        (Happened::ResourceFailed, Some("log"), Some("stop"), "it will not; wait"),
        (Happened::GroupBlocked, None, None, "run `baton group cleanup web` to retry now"),
        (Happened::GroupUnblocked, None, None, "the group has stopped"),
    ];
    let notices = notices(&history, expected.len());
    assert_eq!(notices.len(), expected.len(), "{notices:#?}");
    for (notice, (what, resource, action, words)) in notices.iter().zip(expected) {
        assert_eq!((notice.what, notice.resource.as_deref(), notice.action.as_deref()), (what, resource, action));
        assert!(notice.group.as_deref() == Some("web") && notice.text.contains(words), "{notice:?}");
    }
}

#[test]
fn a_flood_of_network_events_costs_no_order_and_ends_in_a_look_at_everything() {
    let ((begins, begun), (release, hold)) = (mpsc::channel(), mpsc::channel());
    let looks = Arc::new(AtomicU32::new(0));
    let (executor, mut reports) =
        executor(Stubborn { broken: false, stops_to_fail: 0, hold: Some((begins, hold)), looks: Arc::clone(&looks) });
    begin(&executor, &group(), 1, None);
    begun.recv_timeout(LIMIT).unwrap();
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
        executor.send(Job::Network(Arc::new(Change::LinkGone(front.clone()))));
    }
    end(&executor, 1);
    drop(release);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    let deadline = std::time::Instant::now() + LIMIT;
    while executor.groups[&group()].waiting() > 0 {
        assert!(std::time::Instant::now() < deadline, "the events that waited are not looked at");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(looks.load(SeqCst), 1);
}

#[test]
fn a_failure_that_is_ignored_holds_nothing_back() {
    let resource = |broken| {
        Box::new(Stubborn { broken, stops_to_fail: 0, hold: None, looks: Arc::default() }) as Box<dyn Resource>
    };
    let ignored = Slot { policy: Policy::Ignore, ..Slot::plain("extra", "test", resource(true)) };
    let above = Slot { requires: vec![0], ..Slot::plain("vip", "test", resource(false)) };
    let (executor, mut reports) = start(Stack { slots: vec![ignored, above], ..Stack::default() });
    begin(&executor, &group(), 1, None);
    let mut states = Vec::new();
    loop {
        match report(&mut reports) {
            Report::Run(_, run) => states = run.resources.iter().map(|r| r.state).collect(),
            Report::Started(_, 1) => break,
            other => panic!("{other:?}"),
        }
    }
    executor.send(Job::Look);
    while states != [RunState::Failed, RunState::Running] {
        match report(&mut reports) {
            Report::Run(_, run) => states = run.resources.iter().map(|r| r.state).collect(),
            other => panic!("{other:?} with {states:?}"),
        }
    }
}

#[test]
fn a_group_that_waits_before_its_next_attempt_keeps_no_other_from_starting() {
    let stack = |broken| {
        let resource = Stubborn { broken, stops_to_fail: 0, hold: None, looks: Arc::default() };
        let slot = Slot { policy: Policy::Restart, ..Slot::plain("stubborn", "test", Box::new(resource)) };
        Stack { slots: vec![slot], stops_first: true, threshold: 3, failure_timeout: u64::MAX, ..Stack::default() }
    };
    let (bad, good) = (GroupId::new("bad"), GroupId::new("good"));
    let stacks = BTreeMap::from([(bad.clone(), stack(true)), (good.clone(), stack(false))]);
    let (executor, mut reports) = start_all(stacks, 1);
    for group in [&bad, &good] {
        begin(&executor, group, 1, None);
    }
    assert!(matches!(next(&mut reports), Report::Started(id, 1) if id == good));
    assert!(matches!(next(&mut reports), Report::StartFailed(id, 1, _) if id == bad));
}

/// An operator's order to restart a resource.
fn restart(resource: &str) -> Job {
    let ticket = Ticket { asker: baton_cluster::ids::VoterId(1), number: 1 };
    Job::Operate { group: group(), resource: resource.to_owned(), action: Action::Restart, ticket }
}
