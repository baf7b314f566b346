//! Live-migrates a guest between two executors while moves are aborted and nodes fail at random.
//! The guest must never run twice, and never resume with memory that is older than its disk.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::sync::mpsc::UnboundedReceiver;

use super::*;
use crate::peer_message::PeerMessage;
use baton_cluster::ids::{Epoch, Index, VoterId};
use baton_resources::{Capabilities, Context, Health, Migratable, Operation, Resource, Timeouts, Work};

const SEEDS: u64 = 1_000;
const MOVES: u64 = 6;
const LIMIT: Duration = Duration::from_secs(30);
const GUEST: &str = "guest";

/// The state of the guest on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GuestState {
    Absent,
    Running,
    /// The guest arrived from the other node, and its memory matches this version of the disk.
    Paused(u64),
}

struct World {
    copies: [GuestState; 2],
    /// The disk's version, which increases with each write.
    disk: u64,
    /// The node whose guest is migrating to the other node. This stays set if the future is
    /// dropped.
    in_flight: Option<usize>,
    violations: Vec<String>,
    random: SmallRng,
    /// How often the guest resumed after a move, and how often it booted.
    resumed: u32,
    booted: u32,
}

type SharedWorld = Arc<Mutex<World>>;

fn lock(world: &SharedWorld) -> MutexGuard<'_, World> {
    world.lock().unwrap()
}

impl World {
    fn runs(&mut self, at: usize) {
        if self.copies[1 - at] == GuestState::Running {
            self.violations.push(format!("the guest runs on both nodes: {:?}", self.copies));
        }
        self.copies[at] = GuestState::Running;
        self.disk += 1;
    }

    /// Ends a migration, successfully or not.
    fn arrive(&mut self, from: usize, succeeded: bool) {
        // Even a failed migration can leave a paused guest on the target.
        if self.copies[1 - from] != GuestState::Running && (succeeded || self.random.random_ratio(1, 2)) {
            self.copies[1 - from] = GuestState::Paused(self.disk);
        }
        if succeeded {
            self.copies[from] = GuestState::Absent;
        } else {
            self.disk += 1;
        }
    }

    /// Aborts a migration whose future was dropped. The migration may have completed already.
    fn abort_in_flight(&mut self, at: usize) {
        if self.in_flight.take_if(|from| *from == at).is_some() && self.copies[at] == GuestState::Running {
            let succeeded = self.random.random_ratio(1, 2);
            self.arrive(at, succeeded);
        }
    }
}

/// The guest's resource on one node.
struct FakeGuest {
    at: usize,
    world: SharedWorld,
}

impl Resource for FakeGuest {
    fn name(&self) -> &str {
        GUEST
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(LIMIT)
    }

    fn probe(&mut self) -> Work<'_, Health> {
        self.monitor()
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        let (at, mut world) = (self.at, lock(&self.world));
        world.abort_in_flight(at);
        match world.copies[at] {
            GuestState::Running => {}
            GuestState::Paused(memory) if context.migrated => {
                if memory != world.disk {
                    let disk = world.disk;
                    world.violations.push(format!("the guest resumed with memory version {memory} and disk {disk}"));
                }
                world.resumed += 1;
                world.runs(at);
            }
            GuestState::Paused(_) | GuestState::Absent => {
                world.booted += 1;
                world.runs(at);
            }
        }
        Work::ok(())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        let mut world = lock(&self.world);
        world.abort_in_flight(self.at);
        if world.copies[self.at] == GuestState::Running {
            world.disk += 1;
        }
        world.copies[self.at] = GuestState::Absent;
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let mut world = lock(&self.world);
        let dies = world.random.random_ratio(1, 40);
        if world.copies[self.at] == GuestState::Running && !dies {
            world.disk += 1;
            return Work::ok(Health::Running);
        }
        if dies && world.copies[self.at] == GuestState::Running {
            world.copies[self.at] = GuestState::Absent;
        }
        Work::ok(Health::Stopped)
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(1))
    }
}

impl Capabilities for FakeGuest {
    fn migratable(&mut self) -> Option<&mut dyn Migratable> {
        Some(self)
    }
}

impl Migratable for FakeGuest {
    fn migrate(&mut self, _to: VoterId) -> Work<'_, ()> {
        let (at, world) = (self.at, Arc::clone(&self.world));
        Work::pending(async move {
            let takes = {
                let mut world = lock(&world);
                world.in_flight = Some(at);
                Duration::from_micros(world.random.random_range(0..3_000))
            };
            tokio::time::sleep(takes).await;
            let mut world = lock(&world);
            world.in_flight = None;
            let succeeded = world.copies[at] == GuestState::Running && world.random.random_ratio(4, 5);
            world.arrive(at, succeeded);
            if succeeded { Ok(()) } else { Err(refusal(Operation::Migrate)) }
        })
    }

    fn abort_migration(&mut self) -> Work<'_, Health> {
        let mut world = lock(&self.world);
        world.abort_in_flight(self.at);
        Work::ok(if world.copies[self.at] == GuestState::Running { Health::Running } else { Health::Stopped })
    }
}

/// Two executors, driven as their cores would drive them.
struct Pair {
    executors: [(Executor, UnboundedReceiver<Report>); 2],
    inboxes: [Arc<HandoverInbox>; 2],
    reports: [Vec<Report>; 2],
}

impl Pair {
    fn new(world: &SharedWorld) -> Self {
        let boards = [Arc::<HandoverInbox>::default(), Arc::default()];
        let executors = [0, 1].map(|at| {
            let resource = Box::new(FakeGuest { at, world: Arc::clone(world) });
            let slot = Slot { policy: Policy::Restart, ..Slot::plain(GUEST, "test", resource) };
            let (threshold, failure_timeout) = (u32::MAX, 1);
            let stack = Stack {
                slots: vec![slot],
                transfers_state: true,
                stops_first: true,
                threshold,
                failure_timeout,
                ..Stack::default()
            };
            start_with(stack, Arc::clone(&boards[at]))
        });
        Self { executors, inboxes: boards, reports: [Vec::new(), Vec::new()] }
    }

    fn send(&self, node: usize, job: Job) {
        self.executors[node].0.send(job);
    }

    fn publish(&self, node: usize, change: impl FnOnce(&mut DesiredState)) {
        self.executors[node].0.publish(&group(), |desired| {
            change(desired);
            true
        });
    }

    /// Aborts the planned move away from a node.
    fn abort_move(&self, node: usize) {
        self.publish(node, |desired| desired.leaving = None);
    }

    /// Assigns the group to the other node.
    fn lose(&self, node: usize) {
        self.publish(node, |desired| (desired.owned, desired.owned_elsewhere, desired.leaving) = (None, true, None));
    }

    fn start(&mut self, node: usize, epoch: Epoch, by_move: Option<Index>) {
        request_start(&self.executors[node].0, &group(), epoch, by_move);
        self.until(node, |report| matches!(report, Report::Started(_, e) if *e == epoch));
    }

    fn stop(&mut self, node: usize, epoch: Epoch) {
        request_stop(&self.executors[node].0, epoch);
        self.until(node, |report| matches!(report, Report::Stopped(_, e) if *e == epoch));
    }

    /// Delivers the handover messages, and keeps all other reports.
    fn pump(&mut self) {
        for from in [0, 1] {
            while let Ok(input) = self.executors[from].1.try_recv() {
                match input {
                    Report::Message(_, PeerMessage::Handover { group, movement, resources, skipped, refused }) => {
                        let known = refused.map_or(Ok(crate::peer_message::HandedOver { resources, skipped }), Err);
                        self.inboxes[1 - from].put(group, movement, known);
                    }
                    report => self.reports[from].push(report),
                }
            }
        }
    }

    /// Waits for a matching report from a node, and discards the reports before it.
    fn until(&mut self, node: usize, desired: impl Fn(&Report) -> bool) -> Report {
        let deadline = Instant::now() + LIMIT;
        loop {
            self.pump();
            if let Some(at) = self.reports[node].iter().position(&desired) {
                return self.reports[node].drain(..=at).next_back().unwrap();
            }
            assert!(Instant::now() < deadline, "node {node} reported {:?}", self.reports[node]);
            std::thread::sleep(Duration::from_micros(100));
        }
    }
}

/// Moves the guest back and forth in ways that the Raft log allows. Returns how often it resumed
/// and how often it booted.
fn run(seed: u64) -> (u32, u32) {
    let mut random = SmallRng::seed_from_u64(seed);
    let world = Arc::new(Mutex::new(World {
        copies: [GuestState::Absent; 2],
        disk: 0,
        in_flight: None,
        violations: Vec::new(),
        random: SmallRng::seed_from_u64(random.random()),
        resumed: 0,
        booted: 0,
    }));
    let mut pair = Pair::new(&world);
    let (mut owner, mut epoch) = (0, 1);
    pair.start(owner, epoch, None);
    for movement in 1..=MOVES {
        let target = 1 - owner;
        pair.publish(owner, |desired| desired.leaving = Some((movement, VoterId(1))));
        pair.executors[target].0.publish(&group(), |desired| desired.set_stage(Stage::Receiving(movement)));
        // Neither of these may restart the guest while it could be on the target.
        if random.random_ratio(1, 2) {
            std::thread::sleep(Duration::from_micros(random.random_range(0..4_000)));
            pair.send(owner, super::restart(GUEST));
            pair.send(owner, Job::Died(group(), GUEST.to_owned(), "it has ended".to_owned()));
        }
        // A conclusion assigns the group to the target, which is still waiting for the handover.
        if random.random_ratio(1, 8) {
            pair.lose(owner);
            pair.stop(owner, epoch);
            epoch += 1;
            pair.start(target, epoch, None);
            owner = target;
            continue;
        }
        let patient = random.random_ratio(3, 4);
        let received = patient && {
            let answer = pair.until(target, |r| matches!(r, Report::Received(..) | Report::ReceiveFailed(..)));
            matches!(answer, Report::Received(..))
        };
        match random.random_range(0..10) {
            // The target gets the group through this move, or through an earlier conclusion.
            outcome @ 0..=5 if received => {
                pair.stop(owner, epoch);
                pair.lose(owner);
                epoch += 1;
                pair.start(target, epoch, (outcome > 0).then_some(movement));
                owner = target;
            }
            // The move is aborted after the owner has stopped.
            6 if received => {
                pair.stop(owner, epoch);
                pair.abort_move(owner);
                pair.start(owner, epoch, None);
                pair.stop(target, 0);
            }
            // The move is aborted and the guest continues. The target then gets the group through a
            // conclusion, before it learns of the abort.
            7..=8 if received => {
                pair.abort_move(owner);
                std::thread::sleep(Duration::from_micros(random.random_range(0..4_000)));
                pair.lose(owner);
                pair.stop(owner, epoch);
                epoch += 1;
                pair.start(target, epoch, None);
                owner = target;
            }
            // The owner loses the group and regains it, and sees only the final state.
            9 => {
                pair.publish(owner, |desired| {
                    (desired.owned, desired.leaving) = (Some(epoch + 2), None);
                    desired.request_stop(epoch);
                });
                epoch += 2;
                pair.start(owner, epoch, None);
                pair.stop(target, 0);
            }
            // The move is aborted before the owner has stopped.
            _ => {
                pair.abort_move(owner);
                pair.stop(target, 0);
            }
        }
        let world = lock(&world);
        assert!(world.violations.is_empty(), "seed {seed}, move {movement}: {:#?}", world.violations);
    }
    pair.stop(owner, epoch);
    let world = lock(&world);
    assert!(world.violations.is_empty(), "seed {seed}: {:#?}", world.violations);
    assert_ne!(world.copies[owner], GuestState::Running);
    (world.resumed, world.booted)
}

#[test]
fn migrated_guest_never_runs_twice_or_resumes_with_stale_memory() {
    let next = std::sync::atomic::AtomicU64::new(0);
    let sum = Mutex::new((0, 0));
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    if seed >= SEEDS {
                        return;
                    }
                    let (resumed, booted) = run(seed);
                    let mut sum = sum.lock().unwrap();
                    *sum = (sum.0 + resumed, sum.1 + booted);
                }
            });
        }
    });
    let (resumed, booted) = sum.into_inner().unwrap();
    assert!(resumed > 1_000 && booted > 1_000, "resumed {resumed} times, booted {booted} times");
}
