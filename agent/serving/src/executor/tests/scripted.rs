//! Tests of the executor with scripted resources that record their operations.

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
use baton_resources::{
    Capabilities, Context, Drainable, Health, Migratable, NodeService, Operation, Replica, Replicated, Resource,
    ServiceHealth, Standby, StandbyMode, Timeouts, Work,
};
use baton_telemetry::{
    history::History,
    run::{GroupRun, RunState},
};

/// The simulated machine on which the resources run.
#[derive(Default)]
pub(super) struct Machine {
    pub running: BTreeSet<&'static str>,
    /// The recorded operations, such as "start db".
    pub calls: Vec<String>,
    /// The replica state that the storage reports, if it has replicas.
    replica: Option<Replica>,
    /// The resources that were told that they are unmanaged.
    unmanaged: BTreeSet<&'static str>,
}

pub(super) type SharedMachine = Arc<Mutex<Machine>>;

pub(super) fn lock(machine: &SharedMachine) -> MutexGuard<'_, Machine> {
    machine.lock().unwrap()
}

pub(super) struct Scripted {
    pub name: &'static str,
    /// The resource's name, if it differs from the one in the recorded calls.
    pub label: Option<&'static str>,
    pub machine: SharedMachine,
    /// The number of starts that fail.
    pub broken: u32,
    /// A start, a migration and a drain each wait for a permit from this semaphore.
    pub hold: Option<Arc<Semaphore>>,
    pub migrates: bool,
    /// Whether the resource runs on every node and refuses planned moves.
    pub strict: bool,
}

impl Scripted {
    pub fn new(name: &'static str, machine: &SharedMachine) -> Self {
        Self { name, label: None, machine: Arc::clone(machine), broken: 0, hold: None, migrates: false, strict: false }
    }

    /// Returns a slot that requires the given slots and is restarted on failure.
    pub fn on(self, requires: &[usize]) -> Slot {
        let requires = requires.to_vec();
        Slot { requires, policy: Policy::Restart, ..Slot::plain(self.name, "test", Box::new(self)) }
    }

    fn note(&self, what: &str) {
        lock(&self.machine).calls.push(format!("{what} {}", self.name));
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
        self.label.unwrap_or(self.name)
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
        let wait_for_run = lock(&self.machine).running.contains(self.name);
        Work::ok(if wait_for_run { Health::Running } else { Health::Stopped })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(5))
    }
}

impl Capabilities for Scripted {
    fn node_service(&mut self) -> Option<&mut dyn NodeService> {
        if self.strict { Some(self) } else { None }
    }

    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }

    fn replicated(&mut self) -> Option<&mut dyn Replicated> {
        Some(self)
    }

    fn drainable(&mut self) -> Option<&mut dyn Drainable> {
        Some(self)
    }

    fn migratable(&mut self) -> Option<&mut dyn Migratable> {
        if self.migrates { Some(self) } else { None }
    }
}

impl Standby for Scripted {
    fn standby_mode(&self) -> StandbyMode {
        if self.strict { StandbyMode::Active } else { StandbyMode::Idle }
    }

    fn start_standby(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    fn stop_standby(&mut self) -> Work<'_, ()> {
        if self.strict {
            self.note("stop standby");
        }
        Work::ok(())
    }

    fn set_unmanaged(&mut self, on: bool) {
        let alone = &mut lock(&self.machine).unmanaged;
        if on {
            alone.insert(self.name)
        } else {
            alone.remove(self.name)
        };
    }
}

impl Replicated for Scripted {
    fn replica(&mut self, _node: VoterId) -> Work<'_, Replica> {
        Work::ok(lock(&self.machine).replica.unwrap_or(Replica::None))
    }
}

impl NodeService for Scripted {
    fn health(&self) -> ServiceHealth {
        ServiceHealth::Up(Arc::default())
    }

    fn examine(&mut self) -> Work<'_, ()> {
        if self.hold.is_some() { self.waits() } else { Work::Done(Err(refusal(Operation::Receive))) }
    }
}

impl Drainable for Scripted {
    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        if self.strict { Work::Done(Err(refusal(Operation::Receive))) } else { Work::ok(()) }
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        self.note("drain");
        self.waits()
    }
}

impl Migratable for Scripted {
    fn migrate(&mut self, _to: VoterId) -> Work<'_, ()> {
        self.note("send");
        self.ends();
        self.waits()
    }

    fn abort_migration(&mut self) -> Work<'_, Health> {
        self.monitor()
    }
}

pub(super) fn stack(slots: Vec<Slot>) -> Stack {
    let transfers_state = slots.iter().any(|slot| slot.migrates);
    Stack { slots, transfers_state, stops_first: true, threshold: 3, failure_timeout: u64::MAX, ..Stack::default() }
}

/// Starts an executor that adopts what the previous agent left running.
fn adopting(slots: Vec<Slot>) -> (Executor, UnboundedReceiver<Report>) {
    let (executor_context, reports) = executor_context(History::in_memory());
    let executor_context = ExecutorContext { adopted: BTreeSet::from([group()]), ..executor_context };
    (Executor::start(BTreeMap::from([(group(), stack(slots))]), executor_context).unwrap(), reports)
}

/// Sets the admin flags of the group.
pub(super) fn set_mode(executor: &Executor, maintenance: bool, unmanaged: &[&str]) {
    let unmanaged = unmanaged.iter().map(|name| (*name).to_owned()).collect();
    executor.publish(&group(), |desired| {
        desired.mode = Some(AdminMode { maintenance, unmanaged });
        true
    });
}

/// Begins a planned move away from this node.
fn leave(executor: &Executor, group: &str, movement: Index) {
    executor.publish(&GroupId::new(group), |desired| {
        desired.leaving = Some((movement, VoterId(2)));
        true
    });
}

/// Waits for a run report that satisfies the predicate.
pub(super) fn wait_for_run(reports: &mut UnboundedReceiver<Report>, so: impl Fn(&GroupRun) -> bool) {
    loop {
        match report(reports) {
            Report::Run(_, run) if so(&run) => return,
            Report::Run(..) => {}
            other => panic!("{other:?}"),
        }
    }
}

fn wait_until_all_run(reports: &mut UnboundedReceiver<Report>) {
    wait_for_run(reports, |run| run.resources.iter().all(|r| r.state == RunState::Running));
}

#[test]
fn agent_restart_in_maintenance_does_not_start_stopped_resources() {
    let machine = SharedMachine::default();
    lock(&machine).running.extend(["data", "db"]);
    let [data, db, guest] = ["data", "db", "guest"].map(|name| Scripted::new(name, &machine));
    // The start of a running resource can fail, which must not cause a restart.
    let db = Scripted { broken: 1, ..db };
    let (executor, mut reports) = adopting(vec![data.on(&[]), db.on(&[0]), guest.on(&[])]);
    set_mode(&executor, true, &[]);
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert_eq!(lock(&machine).calls, ["start data", "start db"]);
    assert_eq!(lock(&machine).unmanaged, BTreeSet::from(["data", "db", "guest"]));
    set_mode(&executor, false, &[]);
    wait_until_all_run(&mut reports);
    assert!(lock(&machine).unmanaged.is_empty());
    assert!(lock(&machine).running.contains("guest"), "it is started when the maintenance is over");
}

/// Starts an executor whose lease is controlled by `held`.
fn leased(slots: Vec<Slot>, held: &Arc<AtomicBool>) -> (Executor, UnboundedReceiver<Report>) {
    let ((executor_context, reports), held) = (executor_context(History::in_memory()), Arc::clone(held));
    let executor_context = ExecutorContext { holds_lease: Box::new(move || held.load(SeqCst)), ..executor_context };
    (Executor::start(BTreeMap::from([(group(), stack(slots))]), executor_context).unwrap(), reports)
}

#[test]
fn failure_without_a_lease_is_repaired_once_the_lease_returns() {
    let (machine, held) = (SharedMachine::default(), Arc::new(AtomicBool::new(true)));
    let (executor, mut reports) = leased(vec![Scripted::new("disk", &machine).on(&[])], &held);
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    held.store(false, SeqCst);
    lock(&machine).running.clear();
    wait_for_run(&mut reports, |run| run.resources[0].state == RunState::Failed);
    assert_eq!(lock(&machine).calls, ["start disk"]);
    held.store(true, SeqCst);
    wait_until_all_run(&mut reports);
    assert_eq!(lock(&machine).calls, ["start disk", "stop disk", "start disk"]);
}

#[test]
fn a_start_that_fails_without_a_lease_does_not_count() {
    let (machine, held) = (SharedMachine::default(), Arc::new(AtomicBool::new(false)));
    // This many failures would reach the threshold.
    let disk = Scripted { broken: 3, ..Scripted::new("disk", &machine) };
    let (executor, mut reports) = leased(vec![disk.on(&[])], &held);
    request_start(&executor, &group(), 1, None);
    wait_for_call(&machine, "stop disk");
    held.store(true, SeqCst);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
}

#[test]
fn dependents_are_stopped_before_their_storage() {
    let machine = SharedMachine::default();
    lock(&machine).running.extend(["data", "db"]);
    let data = Scripted { broken: 1, ..Scripted::new("data", &machine) };
    let (executor, mut reports) = adopting(vec![data.on(&[]), Scripted::new("db", &machine).on(&[0])]);
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert_eq!(lock(&machine).calls, ["start data", "stop db", "stop data", "start data", "start db"]);
}

#[test]
fn unmanaged_resource_is_untouched_until_managed_again() {
    let machine = SharedMachine::default();
    let [guest, page] = ["guest", "page"].map(|name| Scripted::new(name, &machine));
    let (executor, mut reports) = start(stack(vec![guest.on(&[]), page.on(&[0])]));
    set_mode(&executor, false, &["guest"]);
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert_eq!(lock(&machine).calls, ["start page"]);
    assert_eq!(lock(&machine).unmanaged, BTreeSet::from(["guest"]));
    set_mode(&executor, false, &[]);
    wait_until_all_run(&mut reports);
    assert_eq!(lock(&machine).calls, ["start page", "start guest"]);
    // The guest is unmanaged again and stopped manually. That must not restart its dependents.
    set_mode(&executor, false, &["guest"]);
    wait_for_run(&mut reports, |run| run.resources[0].state == RunState::Unmanaged);
    lock(&machine).running.remove("guest");
    executor.send(Job::Died(group(), "guest".into(), "shut down".into()));
    wait_for_run(&mut reports, |run| run.resources[0].last_error.is_some());
    assert_eq!(lock(&machine).calls, ["start page", "start guest"]);
    set_mode(&executor, false, &[]);
    wait_until_all_run(&mut reports);
    assert!(lock(&machine).running.contains("guest"));
}

/// Returns a stack in which "page" requires "db", which requires "data".
fn site(machine: &SharedMachine) -> Stack {
    let [data, db, page] = ["data", "db", "page"].map(|name| Scripted::new(name, machine));
    stack(vec![data.on(&[]), db.on(&[0]), page.on(&[1])])
}

/// Starts the stack, and then makes "db" unmanaged.
fn start_with_unmanaged_database(machine: &SharedMachine, site: Stack) -> (Executor, UnboundedReceiver<Report>) {
    let (executor, mut reports) = start(site);
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    set_mode(&executor, false, &["db"]);
    wait_for_run(&mut reports, |run| run.resources[1].state == RunState::Unmanaged);
    lock(machine).calls.clear();
    (executor, reports)
}

#[test]
fn stop_keeps_the_storage_of_an_unmanaged_resource() {
    let machine = SharedMachine::default();
    let (executor, mut reports) = start_with_unmanaged_database(&machine, site(&machine));
    request_stop(&executor, 1);
    wait_for_run(&mut reports, |run| {
        run.blocked.as_ref().is_some_and(|why| why.contains("db is unmanaged and may still be running"))
    });
    assert_eq!(lock(&machine).calls, ["stop page"]);
    lock(&machine).running.remove("db");
    executor.send(Job::Cleanup(group(), None));
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    set_mode(&executor, false, &[]);
    wait_for_run(&mut reports, |run| run.resources.iter().all(|r| r.state == RunState::Stopped));
    assert!(lock(&machine).running.is_empty());
}

#[test]
fn lost_group_releases_storage_even_under_an_unmanaged_resource() {
    for blocked_before in [false, true] {
        let machine = SharedMachine::default();
        let (executor, mut reports) = start_with_unmanaged_database(&machine, site(&machine));
        if blocked_before {
            request_stop(&executor, 1);
            wait_for_run(&mut reports, |run| run.blocked.is_some());
        }
        executor.publish(&group(), |desired| {
            desired.owned_elsewhere = true;
            true
        });
        request_stop(&executor, 1);
        wait_for_run(&mut reports, |run| run.resources[0].state == RunState::Stopped);
        assert_eq!(lock(&machine).calls[0], "stop page");
        assert_eq!(lock(&machine).running, BTreeSet::from(["db"]));
    }
}

#[test]
fn restart_keeps_the_storage_of_an_unmanaged_resource() {
    let machine = SharedMachine::default();
    let (executor, mut reports) = start_with_unmanaged_database(&machine, site(&machine));
    executor.send(Job::Died(group(), "data".into(), "killed".into()));
    wait_for_run(&mut reports, |run| run.resources[0].failures == 1 && run.resources[2].state == RunState::Running);
    assert_eq!(lock(&machine).calls, ["stop page", "start data", "start page"]);
    // Starting a running resource again would not be a restart, so the request is refused.
    executor.send(super::restart("data"));
    assert!(matches!(next(&mut reports), Report::Answer(_, Err(why)) if why.contains("was not restarted")));
    executor.send(Job::Cleanup(group(), None));
    wait_for_run(&mut reports, |run| run.resources[0].failures == 0);
    request_stop(&executor, 1);
    wait_for_run(&mut reports, |run| run.blocked.is_some());
    assert_eq!(lock(&machine).calls[3..], ["stop page"]);
}

#[test]
fn unmanaged_flag_survives_an_agent_restart() {
    let (machine, dir) = (SharedMachine::default(), tempfile::tempdir().unwrap());
    let file = dir.path().join("web.unmanaged");
    let site = || Stack { unmanaged: Some(file.clone()), ..site(&machine) };
    drop(start_with_unmanaged_database(&machine, site()));
    let (executor, mut reports) = start(site());
    set_mode(&executor, false, &["db"]);
    request_stop(&executor, 0);
    wait_for_run(&mut reports, |run| run.blocked.is_some());
    assert_eq!(lock(&machine).running, BTreeSet::from(["data", "db"]));
    drop(executor);
    // The resource becomes managed again while no agent is running.
    let (executor, mut reports) = start(site());
    set_mode(&executor, false, &[]);
    request_stop(&executor, 0);
    assert!(matches!(next(&mut reports), Report::Stopped(_, 0)));
    assert!(lock(&machine).running.is_empty());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "[]");
}

#[test]
fn lagging_replica_is_reported_behind_and_then_caught_up() {
    let machine = SharedMachine::default();
    lock(&machine).replica = Some(Replica::Behind);
    let disk = Scripted::new("disk", &machine).on(&[]);
    let (executor, mut reports) = start(Stack { replicas: vec![VoterId(2)], ..stack(vec![disk]) });
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert!(matches!(next(&mut reports), Report::Behind(_, VoterId(2))));
    executor.publish(&group(), |desired| {
        desired.outdated = [(VoterId(2), 7)].into();
        true
    });
    lock(&machine).replica = Some(Replica::UpToDate);
    loop {
        match next(&mut reports) {
            Report::CaughtUp(_, VoterId(2), 7) => break,
            // This report was sent before the update.
            Report::Behind(..) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn services_drain_after_the_vips_unless_the_group_returns() {
    let (machine, hold) = (SharedMachine::default(), Arc::new(Semaphore::new(0)));
    let vip = Scripted { hold: Some(Arc::clone(&hold)), ..Scripted::new("vip", &machine) };
    let (executor, mut reports) =
        start(stack(vec![Scripted::new("proxy", &machine).on(&[]), Slot { carries_addresses: true, ..vip.on(&[0]) }]));
    let asked = |last: &str| {
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while lock(&machine).calls.last().is_none_or(|asked| asked != last) {
            assert!(std::time::Instant::now() < deadline, "no `{last}` in {:?}", lock(&machine).calls);
            std::thread::yield_now();
        }
        std::mem::take(&mut lock(&machine).calls)
    };
    executor.publish(&group(), |desired| desired.set_stage(Stage::Draining(1)));
    assert_eq!(asked("drain vip"), ["drain vip"]);
    executor.publish(&group(), |desired| desired.set_stage(Stage::Running { epoch: 3, by_move: None }));
    hold.add_permits(3);
    assert!(matches!(next(&mut reports), Report::Started(_, 3)));
    assert_eq!(asked("start vip"), ["start proxy", "start vip"]);
    executor.publish(&group(), |desired| desired.set_stage(Stage::Draining(3)));
    assert_eq!(asked("drain proxy"), ["drain vip", "drain proxy"]);
}

#[test]
fn target_refuses_a_move_before_the_migration_starts() {
    let machine = SharedMachine::default();
    let guest = Scripted { migrates: true, ..Scripted::new("guest", &machine) };
    let proxy = Scripted { strict: true, ..Scripted::new("proxy", &machine) };
    let (executor, mut reports) = start(stack(vec![guest.on(&[]), proxy.on(&[])]));
    executor.publish(&group(), |desired| desired.set_stage(Stage::Receiving(7)));
    // The refusal comes before any handover message from the owner.
    assert!(matches!(next(&mut reports), Report::ReceiveFailed(_, 7, why) if why.to_string().contains("it will not")));
}

#[test]
fn a_forced_move_skips_and_names_preparations_that_hang_or_fail() {
    let machine = SharedMachine::default();
    let proxy = Scripted { strict: true, hold: Some(Arc::new(Semaphore::new(0))), ..Scripted::new("proxy", &machine) };
    let (executor, mut reports) = start(stack(vec![proxy.on(&[])]));
    executor.publish(&group(), |desired| {
        desired.is_move_forced = true;
        desired.set_stage(Stage::Receiving(7))
    });
    let mut skipped = String::new();
    loop {
        match report(&mut reports) {
            Report::Services(_, conditions) => skipped = conditions.iter().map(|it| it.cause.as_str()).collect(),
            Report::Received(_, 7) => break,
            report => assert!(!matches!(report, Report::ReceiveFailed(..)), "{report:?}"),
        }
    }
    assert!(skipped.contains("the check of proxy (no response in time); the preparation of proxy ("), "{skipped}");
}

#[test]
fn a_takeover_interrupts_a_drain_that_hangs() {
    let machine = SharedMachine::default();
    let hold = Arc::new(Semaphore::new(0));
    let proxy = Scripted { hold: Some(Arc::clone(&hold)), ..Scripted::new("proxy", &machine) };
    let (executor, _reports) = start(stack(vec![proxy.on(&[])]));
    executor.publish(&group(), |desired| desired.set_stage(Stage::Draining(1)));
    wait_for_call(&machine, "drain proxy");
    request_start(&executor, &group(), 3, None);
    wait_for_call(&machine, "start proxy");
}

#[test]
fn migrated_guest_bypasses_the_start_limit() {
    let (machine, handovers, slow) = (SharedMachine::default(), Arc::<HandoverInbox>::default(), GroupId::new("slow"));
    let hold = Arc::new(Semaphore::new(0));
    let waits = Scripted { hold: Some(Arc::clone(&hold)), ..Scripted::new("slow", &machine) };
    let guest = Scripted { migrates: true, ..Scripted::new("guest", &machine) };
    let stacks = BTreeMap::from([(slow.clone(), stack(vec![waits.on(&[])])), (group(), stack(vec![guest.on(&[])]))]);
    let (executor_context, mut reports) = executor_context(History::in_memory());
    let executor_context =
        ExecutorContext { handovers: Arc::clone(&handovers), max_concurrent_starts: 1, ..executor_context };
    let executor = Executor::start(stacks, executor_context).unwrap();
    request_start(&executor, &slow, 1, None);
    wait_for_call(&machine, "start slow");
    handovers.put(
        group(),
        7,
        Ok(crate::peer_message::HandedOver {
            resources: [("guest".to_owned(), "sent".to_owned())].into(),
            skipped: Vec::new(),
        }),
    );
    executor.publish(&group(), |desired| desired.set_stage(Stage::Receiving(7)));
    assert!(matches!(next(&mut reports), Report::Received(_, 7)));
    request_start(&executor, &group(), 2, Some(7));
    assert!(matches!(next(&mut reports), Report::Started(id, 2) if id == group()));
    hold.add_permits(1);
    assert!(matches!(next(&mut reports), Report::Started(id, 1) if id == slow));
}

#[test]
fn concurrent_migrations_are_limited() {
    let machine = SharedMachine::default();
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
        request_start(&executor, &GroupId::new(name), 1, None);
        assert!(matches!(next(&mut reports), Report::Started(..)));
    }
    for name in ["a", "b"] {
        leave(&executor, name, 1);
        wait_for_call(&machine, &format!("send {name}"));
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
    // A deferred migration gets no backoff, unlike a failed one.
    leave(&executor, "c", 2);
    assert_eq!(answer("c", 2), None);
}

/// Waits until the operation has been recorded.
pub(super) fn wait_for_call(machine: &SharedMachine, what: &str) {
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while !lock(machine).calls.iter().any(|asked| asked == what) {
        assert!(std::time::Instant::now() < deadline, "`{what}` was not called");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_group_that_was_lost_and_regained_unseen_is_stopped_before_it_starts() {
    let machine = SharedMachine::default();
    let guest = Scripted { migrates: true, ..Scripted::new("guest", &machine) };
    let (executor, mut reports) = start(stack(vec![guest.on(&[])]));
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    leave(&executor, "web", 7);
    assert!(matches!(next(&mut reports), Report::Message(..)));
    // Another node owned the group in epoch 2, but the reconciler sees only the final state.
    executor.publish(&group(), |desired| {
        (desired.owned, desired.leaving) = (Some(3), None);
        desired.request_stop(1);
        desired.set_stage(Stage::Running { epoch: 3, by_move: None })
    });
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    assert!(matches!(next(&mut reports), Report::Started(_, 3)));
    assert_eq!(lock(&machine).calls, ["start guest", "send guest", "stop guest", "start guest"]);
}
