//! The executor on resources that do as a test says, and write down what is asked of them.

use std::{
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::sync::mpsc::UnboundedReceiver;

use super::*;
use crate::peer_message::PeerMessage;
use baton_cluster::ids::{Index, VoterId};
use baton_resources::{Context, Health, Operation, Replica, Resource, Timeouts, Work};
use baton_telemetry::{
    history::History,
    run::{GroupRun, RunState},
};

/// The machine on which they run.
#[derive(Default)]
struct Machine {
    running: BTreeSet<&'static str>,
    /// What was asked: "start db".
    asked: Vec<String>,
    /// What the storage says of its replicas, if it has some.
    replica: Option<Replica>,
    /// What operators have in hand.
    alone: BTreeSet<&'static str>,
}

type Shared = Arc<Mutex<Machine>>;

fn lock(machine: &Shared) -> MutexGuard<'_, Machine> {
    machine.lock().unwrap()
}

struct Scripted {
    name: &'static str,
    machine: Shared,
    /// So many starts fail.
    broken: u32,
    /// A start and a migration wait for a permit of it.
    hold: Option<Arc<Semaphore>>,
    migrates: bool,
    /// It runs on every node, and refuses to receive.
    strict: bool,
}

impl Scripted {
    fn new(name: &'static str, machine: &Shared) -> Self {
        Self { name, machine: Arc::clone(machine), broken: 0, hold: None, migrates: false, strict: false }
    }

    /// What requires the slots of these numbers, and is started again where it fails.
    fn on(self, requires: &[usize]) -> Slot {
        let requires = requires.to_vec();
        Slot { requires, policy: Policy::Restart, ..Slot::plain(self.name, "test", Box::new(self)) }
    }

    fn note(&self, what: &str) {
        lock(&self.machine).asked.push(format!("{what} {}", self.name));
    }

    fn ends(&self) {
        lock(&self.machine).running.remove(self.name);
    }

    fn waits(&self) -> Work<'_, ()> {
        let hold = self.hold.clone();
        Work::pending(async move {
            if let Some(hold) = hold {
                hold.acquire().await.unwrap().forget();
            }
            Ok(())
        })
    }
}

impl Resource for Scripted {
    fn name(&self) -> &str {
        self.name
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(Duration::from_secs(60))
    }

    fn probe(&mut self) -> Work<'_, Health> {
        self.monitor()
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        self.note("start");
        if self.broken > 0 {
            self.broken -= 1;
            return Work::Done(Err(refusal(Operation::Start)));
        }
        lock(&self.machine).running.insert(self.name);
        self.waits()
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        self.note("stop");
        self.ends();
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let runs = lock(&self.machine).running.contains(self.name);
        Work::ok(if runs { Health::Running } else { Health::Stopped })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(5))
    }

    fn replica(&mut self, _node: VoterId) -> Work<'_, Replica> {
        Work::ok(lock(&self.machine).replica.unwrap_or(Replica::None))
    }

    fn leave_alone(&mut self, on: bool) {
        let alone = &mut lock(&self.machine).alone;
        if on {
            alone.insert(self.name)
        } else {
            alone.remove(self.name)
        };
    }

    fn migrates(&self) -> bool {
        self.migrates
    }

    fn migrate(&mut self, _to: VoterId) -> Work<'_, ()> {
        self.note("send");
        self.ends();
        self.waits()
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        self.note("drain");
        self.waits()
    }

    fn runs_everywhere(&self) -> bool {
        self.strict
    }

    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        if self.strict { Work::Done(Err(refusal(Operation::Receive))) } else { Work::ok(()) }
    }
}

fn stack(slots: Vec<Slot>) -> Stack {
    let knowledge = slots.iter().any(|slot| slot.resource.migrates());
    Stack { slots, knowledge, stops_first: true, threshold: 3, failure_timeout: u64::MAX, ..Stack::default() }
}

/// The executor of an agent that goes on with what the one before it has left.
fn adopting(slots: Vec<Slot>) -> (Executor, UnboundedReceiver<Input>) {
    let (executor_context, reports) = executor_context(History::in_memory());
    let executor_context = ExecutorContext { adopted: BTreeSet::from([group()]), ..executor_context };
    (Executor::start(BTreeMap::from([(group(), stack(slots))]), executor_context).unwrap(), reports)
}

/// Operators have switched this.
fn switch(executor: &Executor, maintenance: bool, unmanaged: &[&str]) {
    let unmanaged = unmanaged.iter().map(|name| (*name).to_owned()).collect();
    executor.publish(&group(), |wanted| {
        wanted.mode = Some(Mode { maintenance, unmanaged });
        true
    });
}

/// A planned move away from here goes on.
fn leave(executor: &Executor, group: &str, movement: Index) {
    executor.publish(&GroupId::new(group), |wanted| {
        wanted.leaving = Some((movement, VoterId(2)));
        true
    });
}

/// Waits until the group runs like this.
fn runs(reports: &mut UnboundedReceiver<Input>, so: impl Fn(&GroupRun) -> bool) {
    loop {
        match report(reports) {
            Report::Run(_, run) if so(&run) => return,
            Report::Run(..) => {}
            other => panic!("{other:?}"),
        }
    }
}

fn all_run(reports: &mut UnboundedReceiver<Input>) {
    runs(reports, |run| run.resources.iter().all(|r| r.state == RunState::Running));
}

#[test]
fn a_restart_in_maintenance_leaves_alone_what_was_stopped_by_hand() {
    let machine = Shared::default();
    lock(&machine).running.extend(["data", "db"]);
    let [data, db, guest] = ["data", "db", "guest"].map(|name| Scripted::new(name, &machine));
    // One that runs may fail its start: it is not touched for that.
    let db = Scripted { broken: 1, ..db };
    let (executor, mut reports) = adopting(vec![data.on(&[]), db.on(&[0]), guest.on(&[])]);
    switch(&executor, true, &[]);
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert_eq!(lock(&machine).asked, ["start data", "start db"]);
    assert_eq!(lock(&machine).alone, BTreeSet::from(["data", "db", "guest"]));
    switch(&executor, false, &[]);
    all_run(&mut reports);
    assert!(lock(&machine).alone.is_empty());
    assert!(lock(&machine).running.contains("guest"), "it is started when the maintenance is over");
}

/// The executor of a node whose lease comes and goes.
fn leased(slots: Vec<Slot>, held: &Arc<AtomicBool>) -> (Executor, UnboundedReceiver<Input>) {
    let ((executor_context, reports), held) = (executor_context(History::in_memory()), Arc::clone(held));
    let executor_context = ExecutorContext { leased: Box::new(move || held.load(SeqCst)), ..executor_context };
    (Executor::start(BTreeMap::from([(group(), stack(slots))]), executor_context).unwrap(), reports)
}

#[test]
fn what_fails_without_a_lease_is_left_until_there_is_one() {
    let (machine, held) = (Shared::default(), Arc::new(AtomicBool::new(true)));
    let (executor, mut reports) = leased(vec![Scripted::new("disk", &machine).on(&[])], &held);
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    held.store(false, SeqCst);
    lock(&machine).running.clear();
    runs(&mut reports, |run| run.resources[0].state == RunState::Failed);
    assert_eq!(lock(&machine).asked, ["start disk"]);
    held.store(true, SeqCst);
    all_run(&mut reports);
    assert_eq!(lock(&machine).asked, ["start disk", "stop disk", "start disk"]);
}

#[test]
fn a_start_that_fails_without_a_lease_does_not_count() {
    let (machine, held) = (Shared::default(), Arc::new(AtomicBool::new(false)));
    // As many failures as are too many.
    let disk = Scripted { broken: 3, ..Scripted::new("disk", &machine) };
    let (executor, mut reports) = leased(vec![disk.on(&[])], &held);
    begin(&executor, &group(), 1, None);
    asked(&machine, "stop disk");
    held.store(true, SeqCst);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
}

#[test]
fn storage_is_not_taken_from_under_what_runs_on_it() {
    let machine = Shared::default();
    lock(&machine).running.extend(["data", "db"]);
    let data = Scripted { broken: 1, ..Scripted::new("data", &machine) };
    let (executor, mut reports) = adopting(vec![data.on(&[]), Scripted::new("db", &machine).on(&[0])]);
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert_eq!(lock(&machine).asked, ["start data", "stop db", "stop data", "start data", "start db"]);
}

#[test]
fn what_is_unmanaged_is_left_alone_and_started_when_it_is_managed_again() {
    let machine = Shared::default();
    let [guest, page] = ["guest", "page"].map(|name| Scripted::new(name, &machine));
    let (executor, mut reports) = start(stack(vec![guest.on(&[]), page.on(&[0])]));
    switch(&executor, false, &["guest"]);
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert_eq!(lock(&machine).asked, ["start page"]);
    assert_eq!(lock(&machine).alone, BTreeSet::from(["guest"]));
    switch(&executor, false, &[]);
    all_run(&mut reports);
    assert_eq!(lock(&machine).asked, ["start page", "start guest"]);
    // It is taken out again, and ended by hand: what requires it is not restarted for that.
    switch(&executor, false, &["guest"]);
    runs(&mut reports, |run| run.resources[0].state == RunState::Unmanaged);
    lock(&machine).running.remove("guest");
    executor.send(Job::Died(group(), "guest".into(), "shut down".into()));
    runs(&mut reports, |run| run.resources[0].last_error.is_some());
    assert_eq!(lock(&machine).asked, ["start page", "start guest"]);
    switch(&executor, false, &[]);
    all_run(&mut reports);
    assert!(lock(&machine).running.contains("guest"));
}

/// "data", "db" on it, and "page" on that.
fn site(machine: &Shared) -> Stack {
    let [data, db, page] = ["data", "db", "page"].map(|name| Scripted::new(name, machine));
    stack(vec![data.on(&[]), db.on(&[0]), page.on(&[1])])
}

/// It runs, and then "db" is unmanaged.
fn with_a_database_of_the_operators(machine: &Shared, site: Stack) -> (Executor, UnboundedReceiver<Input>) {
    let (executor, mut reports) = start(site);
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    switch(&executor, false, &["db"]);
    runs(&mut reports, |run| run.resources[1].state == RunState::Unmanaged);
    lock(machine).asked.clear();
    (executor, reports)
}

#[test]
fn a_stop_leaves_what_is_unmanaged_its_storage() {
    let machine = Shared::default();
    let (executor, mut reports) = with_a_database_of_the_operators(&machine, site(&machine));
    end(&executor, 1);
    runs(&mut reports, |run| {
        run.blocked.as_ref().is_some_and(|why| why.contains("db is unmanaged and may still be running"))
    });
    assert_eq!(lock(&machine).asked, ["stop page"]);
    lock(&machine).running.remove("db");
    executor.send(Job::Cleanup(group(), None));
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    switch(&executor, false, &[]);
    runs(&mut reports, |run| run.resources.iter().all(|r| r.state == RunState::Stopped));
    assert!(lock(&machine).running.is_empty());
}

#[test]
fn what_another_node_has_by_now_is_taken_also_from_under_what_is_unmanaged() {
    for blocked_before in [false, true] {
        let machine = Shared::default();
        let (executor, mut reports) = with_a_database_of_the_operators(&machine, site(&machine));
        if blocked_before {
            end(&executor, 1);
            runs(&mut reports, |run| run.blocked.is_some());
        }
        executor.publish(&group(), |wanted| {
            wanted.elsewhere = true;
            true
        });
        end(&executor, 1);
        runs(&mut reports, |run| run.resources[0].state == RunState::Stopped);
        assert_eq!(lock(&machine).asked[0], "stop page");
        assert_eq!(lock(&machine).running, BTreeSet::from(["db"]));
    }
}

#[test]
fn a_restart_leaves_what_is_unmanaged_its_storage() {
    let machine = Shared::default();
    let (executor, mut reports) = with_a_database_of_the_operators(&machine, site(&machine));
    executor.send(Job::Died(group(), "data".into(), "killed".into()));
    runs(&mut reports, |run| run.resources[0].failures == 1 && run.resources[2].state == RunState::Running);
    assert_eq!(lock(&machine).asked, ["stop page", "start data", "start page"]);
    // To start it again is no restart.
    executor.send(super::restart("data"));
    assert!(matches!(next(&mut reports), Report::Answer(_, Err(why)) if why.contains("was not restarted")));
    executor.send(Job::Cleanup(group(), None));
    runs(&mut reports, |run| run.resources[0].failures == 0);
    end(&executor, 1);
    runs(&mut reports, |run| run.blocked.is_some());
    assert_eq!(lock(&machine).asked[3..], ["stop page"]);
}

#[test]
fn the_next_agent_leaves_alone_what_is_unmanaged_until_the_log_says_otherwise() {
    let (machine, dir) = (Shared::default(), tempfile::tempdir().unwrap());
    let file = dir.path().join("web.unmanaged");
    let site = || Stack { unmanaged: Some(file.clone()), ..site(&machine) };
    drop(with_a_database_of_the_operators(&machine, site()));
    let (executor, mut reports) = start(site());
    switch(&executor, false, &["db"]);
    end(&executor, 0);
    runs(&mut reports, |run| run.blocked.is_some());
    assert_eq!(lock(&machine).running, BTreeSet::from(["data", "db"]));
    drop(executor);
    // It is managed again while no agent runs.
    let (executor, mut reports) = start(site());
    switch(&executor, false, &[]);
    end(&executor, 0);
    assert!(matches!(next(&mut reports), Report::Stopped(_, 0)));
    assert!(lock(&machine).running.is_empty());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "[]");
}

#[test]
fn a_replica_that_stays_behind_is_told_of_until_the_log_knows_and_it_has_caught_up() {
    let machine = Shared::default();
    lock(&machine).replica = Some(Replica::Behind);
    let disk = Scripted::new("disk", &machine).on(&[]);
    let (executor, mut reports) = start(Stack { replicas: vec![VoterId(2)], ..stack(vec![disk]) });
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert!(matches!(next(&mut reports), Report::Behind(_, VoterId(2))));
    executor.publish(&group(), |wanted| {
        wanted.outdated = [(VoterId(2), 7)].into();
        true
    });
    lock(&machine).replica = Some(Replica::UpToDate);
    loop {
        match next(&mut reports) {
            Report::CaughtUp(_, VoterId(2), 7) => break,
            // It was on its way.
            Report::Behind(..) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn services_drain_after_the_addresses_and_not_at_all_where_the_group_is_back_by_then() {
    let (machine, hold) = (Shared::default(), Arc::new(Semaphore::new(0)));
    let vip = Scripted { hold: Some(Arc::clone(&hold)), ..Scripted::new("vip", &machine) };
    let (executor, mut reports) = start(stack(vec![Scripted::new("proxy", &machine).on(&[]), vip.on(&[0])]));
    let asked = |last: &str| {
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while lock(&machine).asked.last().is_none_or(|asked| asked != last) {
            assert!(std::time::Instant::now() < deadline, "no `{last}` in {:?}", lock(&machine).asked);
            std::thread::yield_now();
        }
        std::mem::take(&mut lock(&machine).asked)
    };
    executor.publish(&group(), |wanted| wanted.order(Stage::Draining(1)));
    assert_eq!(asked("drain vip"), ["drain vip"]);
    executor.publish(&group(), |wanted| wanted.order(Stage::Running { epoch: 3, by_move: None }));
    hold.add_permits(3);
    assert!(matches!(next(&mut reports), Report::Started(_, 3)));
    assert_eq!(asked("start vip"), ["start proxy", "start vip"]);
    executor.publish(&group(), |wanted| wanted.order(Stage::Draining(3)));
    assert_eq!(asked("drain proxy"), ["drain vip", "drain proxy"]);
}

#[test]
fn who_cannot_receive_says_so_before_anything_is_sent() {
    let machine = Shared::default();
    let guest = Scripted { migrates: true, ..Scripted::new("guest", &machine) };
    let proxy = Scripted { strict: true, ..Scripted::new("proxy", &machine) };
    let (executor, mut reports) = start(stack(vec![guest.on(&[]), proxy.on(&[])]));
    executor.publish(&group(), |wanted| wanted.order(Stage::Receiving(7)));
    // Nothing has come of the owner.
    assert!(matches!(next(&mut reports), Report::ReceiveFailed(_, 7, why) if why.contains("it will not")));
}

#[test]
fn what_has_come_as_it_runs_does_not_wait_for_others_to_start() {
    let (machine, handovers, slow) = (Shared::default(), Arc::<HandoverInbox>::default(), GroupId::new("slow"));
    let hold = Arc::new(Semaphore::new(0));
    let waits = Scripted { hold: Some(Arc::clone(&hold)), ..Scripted::new("slow", &machine) };
    let guest = Scripted { migrates: true, ..Scripted::new("guest", &machine) };
    let stacks = BTreeMap::from([(slow.clone(), stack(vec![waits.on(&[])])), (group(), stack(vec![guest.on(&[])]))]);
    let (executor_context, mut reports) = executor_context(History::in_memory());
    let executor_context = ExecutorContext { handovers: Arc::clone(&handovers), starts_at_once: 1, ..executor_context };
    let executor = Executor::start(stacks, executor_context).unwrap();
    begin(&executor, &slow, 1, None);
    asked(&machine, "start slow");
    handovers.put(group(), 7, Ok(BTreeMap::from([("guest".to_owned(), "sent".to_owned())])));
    executor.publish(&group(), |wanted| wanted.order(Stage::Receiving(7)));
    assert!(matches!(next(&mut reports), Report::Received(_, 7)));
    begin(&executor, &group(), 2, Some(7));
    assert!(matches!(next(&mut reports), Report::Started(id, 2) if id == group()));
    hold.add_permits(1);
    assert!(matches!(next(&mut reports), Report::Started(id, 1) if id == slow));
}

#[test]
fn only_a_few_are_sent_at_once() {
    let machine = Shared::default();
    let hold = Arc::new(Semaphore::new(0));
    let names = ["a", "b", "c"];
    let stacks = names.map(|name| {
        let guest = Scripted { migrates: true, hold: Some(Arc::clone(&hold)), ..Scripted::new(name, &machine) };
        (GroupId::new(name), stack(vec![guest.on(&[])]))
    });
    let (executor_context, mut reports) = executor_context(History::in_memory());
    let executor = Executor::start(BTreeMap::from(stacks), executor_context).unwrap();
    hold.add_permits(names.len());
    for name in names {
        begin(&executor, &GroupId::new(name), 1, None);
        assert!(matches!(next(&mut reports), Report::Started(..)));
    }
    for name in ["a", "b"] {
        leave(&executor, name, 1);
        asked(&machine, &format!("send {name}"));
    }
    let mut answer = |name: &str, movement: Index| loop {
        if let Report::Message(_, PeerMessage::Handover { group, movement: of, refused, .. }) = next(&mut reports)
            && (group, of) == (GroupId::new(name), movement)
        {
            return refused;
        }
    };
    leave(&executor, "c", 1);
    assert_eq!(answer("c", 1).as_deref(), Some("waiting for other live migrations to finish"));
    assert!(lock(&machine).running.contains("c"), "it has not been touched");
    hold.add_permits(names.len());
    assert_eq!((answer("a", 1), answer("b", 1)), (None, None));
    // It is its turn, and need not wait longer as one that could not be sent.
    leave(&executor, "c", 2);
    assert_eq!(answer("c", 2), None);
}

/// Waits until this was asked.
fn asked(machine: &Shared, what: &str) {
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while !lock(machine).asked.iter().any(|asked| asked == what) {
        assert!(std::time::Instant::now() < deadline, "nobody asked to {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_group_that_was_lost_and_regained_unseen_is_stopped_before_it_starts() {
    let machine = Shared::default();
    let guest = Scripted { migrates: true, ..Scripted::new("guest", &machine) };
    let (executor, mut reports) = start(stack(vec![guest.on(&[])]));
    begin(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    leave(&executor, "web", 7);
    assert!(matches!(next(&mut reports), Report::Message(..)));
    // By epoch 3 another node has had it, and the task sees that alone.
    executor.publish(&group(), |wanted| {
        (wanted.owned, wanted.leaving) = (Some(3), None);
        wanted.order_stop(1);
        wanted.order(Stage::Running { epoch: 3, by_move: None })
    });
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    assert!(matches!(next(&mut reports), Report::Started(_, 3)));
    assert_eq!(lock(&machine).asked, ["start guest", "send guest", "stop guest", "start guest"]);
}
