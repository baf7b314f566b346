//! Two executors and a guest that planned moves take along as it runs, while moves are given up and nodes fail at any moment: it never runs
//! twice, and never goes on with a memory that is older than its disk.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};
use tokio::sync::mpsc::UnboundedReceiver;

use super::*;
use crate::peer_message::PeerMessage;
use baton_cluster::ids::{Epoch, Index, VoterId};
use baton_resources::{Context, Health, Operation, Resource, Timeouts, Work};

const SEEDS: u64 = 1_000;
const MOVES: u64 = 6;
const LIMIT: Duration = Duration::from_secs(30);
const GUEST: &str = "guest";

/// What is of the guest on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copy {
    Nothing,
    Runs,
    /// It came from the other node, and knows the disk as it was in this state.
    Still(u64),
}

struct World {
    copies: [Copy; 2],
    /// Grows with each write.
    disk: u64,
    /// The node whose guest is on its way to the other one, without anybody who waits for that.
    adrift: Option<usize>,
    violations: Vec<String>,
    random: SmallRng,
    /// How often a guest went on after a move, and how often it began anew.
    went_on: u32,
    booted: u32,
}

type Shared = Arc<Mutex<World>>;

fn lock(world: &Shared) -> MutexGuard<'_, World> {
    world.lock().unwrap()
}

impl World {
    fn runs(&mut self, at: usize) {
        if self.copies[1 - at] == Copy::Runs {
            self.violations.push(format!("it runs on both nodes: {:?}", self.copies));
        }
        self.copies[at] = Copy::Runs;
        self.disk += 1;
    }

    /// The way to the other node ends well, or not.
    fn arrive(&mut self, from: usize, well: bool) {
        // Also one that failed may have left something there.
        if self.copies[1 - from] != Copy::Runs && (well || self.random.random_ratio(1, 2)) {
            self.copies[1 - from] = Copy::Still(self.disk);
        }
        if well {
            self.copies[from] = Copy::Nothing;
        } else {
            self.disk += 1;
        }
    }

    /// A migration that nobody waits for is called off: it may have been over already.
    fn call_off(&mut self, at: usize) {
        if self.adrift.take_if(|from| *from == at).is_some() && self.copies[at] == Copy::Runs {
            let well = self.random.random_ratio(1, 2);
            self.arrive(at, well);
        }
    }
}

/// The guest as one of the nodes has it.
struct Here {
    at: usize,
    world: Shared,
}

impl Resource for Here {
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
        world.call_off(at);
        match world.copies[at] {
            Copy::Runs => {}
            Copy::Still(memory) if context.arrived => {
                if memory != world.disk {
                    let disk = world.disk;
                    world.violations.push(format!("it goes on with the memory of {memory}, and the disk is at {disk}"));
                }
                world.went_on += 1;
                world.runs(at);
            }
            Copy::Still(_) | Copy::Nothing => {
                world.booted += 1;
                world.runs(at);
            }
        }
        Work::ok(())
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        let mut world = lock(&self.world);
        world.call_off(self.at);
        if world.copies[self.at] == Copy::Runs {
            world.disk += 1;
        }
        world.copies[self.at] = Copy::Nothing;
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let mut world = lock(&self.world);
        let dies = world.random.random_ratio(1, 40);
        if world.copies[self.at] == Copy::Runs && !dies {
            world.disk += 1;
            return Work::ok(Health::Running);
        }
        if dies && world.copies[self.at] == Copy::Runs {
            world.copies[self.at] = Copy::Nothing;
        }
        Work::ok(Health::Stopped)
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(1))
    }

    fn migrates(&self) -> bool {
        true
    }

    fn migrate(&mut self, _to: VoterId) -> Work<'_, ()> {
        let (at, world) = (self.at, Arc::clone(&self.world));
        Work::pending(async move {
            let takes = {
                let mut world = lock(&world);
                world.adrift = Some(at);
                Duration::from_micros(world.random.random_range(0..3_000))
            };
            tokio::time::sleep(takes).await;
            let mut world = lock(&world);
            world.adrift = None;
            let well = world.copies[at] == Copy::Runs && world.random.random_ratio(4, 5);
            world.arrive(at, well);
            if well { Ok(()) } else { Err(refusal(Operation::Migrate)) }
        })
    }

    fn stay(&mut self) -> Work<'_, Health> {
        let mut world = lock(&self.world);
        world.call_off(self.at);
        Work::ok(if world.copies[self.at] == Copy::Runs { Health::Running } else { Health::Stopped })
    }
}

/// Both nodes, and what the core of each does.
struct Pair {
    executors: [(Executor, UnboundedReceiver<Input>); 2],
    boards: [Arc<HandoverInbox>; 2],
    reports: [Vec<Report>; 2],
}

impl Pair {
    fn new(world: &Shared) -> Self {
        let boards = [Arc::<HandoverInbox>::default(), Arc::default()];
        let executors = [0, 1].map(|at| {
            let resource = Box::new(Here { at, world: Arc::clone(world) });
            let slot = Slot { policy: Policy::Restart, ..Slot::plain(GUEST, "test", resource) };
            let (threshold, failure_timeout) = (u32::MAX, 1);
            let stack = Stack {
                slots: vec![slot],
                knowledge: true,
                stops_first: true,
                threshold,
                failure_timeout,
                ..Stack::default()
            };
            start_with(stack, Arc::clone(&boards[at]))
        });
        Self { executors, boards, reports: [Vec::new(), Vec::new()] }
    }

    fn send(&self, node: usize, job: Job) {
        self.executors[node].0.send(job);
    }

    fn publish(&self, node: usize, change: impl FnOnce(&mut Wanted)) {
        self.executors[node].0.publish(&group(), |wanted| {
            change(wanted);
            true
        });
    }

    /// A planned move away from a node is given up.
    fn stay(&self, node: usize) {
        self.publish(node, |wanted| wanted.leaving = None);
    }

    /// The log gives the group to the other node.
    fn lose(&self, node: usize) {
        self.publish(node, |wanted| (wanted.owned, wanted.elsewhere, wanted.leaving) = (None, true, None));
    }

    fn start(&mut self, node: usize, epoch: Epoch, by_move: Option<Index>) {
        begin(&self.executors[node].0, &group(), epoch, by_move);
        self.until(node, |report| matches!(report, Report::Started(_, e) if *e == epoch));
    }

    fn stop(&mut self, node: usize, epoch: Epoch) {
        end(&self.executors[node].0, epoch);
        self.until(node, |report| matches!(report, Report::Stopped(_, e) if *e == epoch));
    }

    /// Delivers letters, and keeps all else.
    fn pump(&mut self) {
        for from in [0, 1] {
            while let Ok(input) = self.executors[from].1.try_recv() {
                match input {
                    Input::Executor(Report::Message(
                        _,
                        PeerMessage::Handover { group, movement, resources, refused },
                    )) => {
                        let known = refused.map_or(Ok(resources), Err);
                        self.boards[1 - from].put(group, movement, known);
                    }
                    Input::Executor(report) => self.reports[from].push(report),
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    /// Waits for a report of a node; what came before it is forgotten.
    fn until(&mut self, node: usize, wanted: impl Fn(&Report) -> bool) -> Report {
        let deadline = Instant::now() + LIMIT;
        loop {
            self.pump();
            if let Some(at) = self.reports[node].iter().position(&wanted) {
                return self.reports[node].drain(..=at).next_back().unwrap();
            }
            assert!(Instant::now() < deadline, "node {node} told {:?}", self.reports[node]);
            std::thread::sleep(Duration::from_micros(100));
        }
    }
}

/// Moves the guest to and fro, as the log would allow it. Returns how often it went on, and how often it began anew.
fn run(seed: u64) -> (u32, u32) {
    let mut random = SmallRng::seed_from_u64(seed);
    let world = Arc::new(Mutex::new(World {
        copies: [Copy::Nothing; 2],
        disk: 0,
        adrift: None,
        violations: Vec::new(),
        random: SmallRng::seed_from_u64(random.random()),
        went_on: 0,
        booted: 0,
    }));
    let mut pair = Pair::new(&world);
    let (mut owner, mut epoch) = (0, 1);
    pair.start(owner, epoch, None);
    for movement in 1..=MOVES {
        let target = 1 - owner;
        pair.publish(owner, |wanted| wanted.leaving = Some((movement, VoterId(1))));
        pair.executors[target].0.publish(&group(), |wanted| wanted.order(Stage::Receiving(movement)));
        // What must not bring it back while it may be there.
        if random.random_ratio(1, 2) {
            std::thread::sleep(Duration::from_micros(random.random_range(0..4_000)));
            pair.send(owner, super::restart(GUEST));
            pair.send(owner, Job::Died(group(), GUEST.to_owned(), "it has ended".to_owned()));
        }
        // A conclusion gives it to the target, which waits for the owner's word still.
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
            // The log gives it to the target by this very move, or by a conclusion that came first.
            fate @ 0..=5 if received => {
                pair.stop(owner, epoch);
                pair.lose(owner);
                epoch += 1;
                pair.start(target, epoch, (fate > 0).then_some(movement));
                owner = target;
            }
            // The move is given up when the owner has stopped.
            6 if received => {
                pair.stop(owner, epoch);
                pair.stay(owner);
                pair.start(owner, epoch, None);
                pair.stop(target, 0);
            }
            // It is given up, the guest goes on, and then the target gets it otherwise, before it has heard of the first.
            7..=8 if received => {
                pair.stay(owner);
                std::thread::sleep(Duration::from_micros(random.random_range(0..4_000)));
                pair.lose(owner);
                pair.stop(owner, epoch);
                epoch += 1;
                pair.start(target, epoch, None);
                owner = target;
            }
            // The owner has lost it and has it again, and sees the last of that alone.
            9 => {
                pair.publish(owner, |wanted| {
                    (wanted.owned, wanted.leaving) = (Some(epoch + 2), None);
                    wanted.order_stop(epoch);
                });
                epoch += 2;
                pair.start(owner, epoch, None);
                pair.stop(target, 0);
            }
            // It is given up before the owner has stopped.
            _ => {
                pair.stay(owner);
                pair.stop(target, 0);
            }
        }
        let world = lock(&world);
        assert!(world.violations.is_empty(), "seed {seed}, move {movement}: {:#?}", world.violations);
    }
    pair.stop(owner, epoch);
    let world = lock(&world);
    assert!(world.violations.is_empty(), "seed {seed}: {:#?}", world.violations);
    assert_ne!(world.copies[owner], Copy::Runs);
    (world.went_on, world.booted)
}

#[test]
fn what_goes_along_never_runs_twice_nor_with_an_old_memory() {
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
                    let (went_on, booted) = run(seed);
                    let mut sum = sum.lock().unwrap();
                    *sum = (sum.0 + went_on, sum.1 + booted);
                }
            });
        }
    });
    let (went_on, booted) = sum.into_inner().unwrap();
    assert!(went_on > 1_000 && booted > 1_000, "went on {went_on} times, began anew {booted} times");
}
