//! Runs the executor on random stacks whose resources fail, hang and are slow, and checks the
//! ordering invariants.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;
use baton_cluster::ids::Epoch;
use baton_resources::{
    Capabilities, Context, Health, Operation, Promotable, Resource, ResourceError, Standby, StandbyMode, Timeouts, Work,
};

const SEEDS: u64 = 200;
/// The timeout, which is far longer than any operation that does not hang.
const LIMIT: Duration = Duration::from_millis(60);
const RESOURCES_MAX: usize = 7;

/// The state of a resource in the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    /// An operation is in progress.
    Busy(Operation),
    /// The resource is started but not promoted.
    Passive,
    /// The resource is running, and promoted if it has roles.
    Up,
    /// An operation failed or was canceled, so the resource may be partly running, even in the
    /// promoted role.
    Unknown,
}

#[derive(Clone, Debug)]
struct ModelResource {
    state: State,
    requires: Vec<usize>,
    roles: bool,
    /// Whether a stop leaves the resource passive, like a replica.
    replica: bool,
    /// The epoch of the last start.
    epoch: Epoch,
}

/// The model of one stack, and the violations of its rules.
struct World {
    parts: Vec<ModelResource>,
    violations: Vec<String>,
    random: SmallRng,
    /// Whether failures are disabled, so that every operation must complete.
    calm: bool,
    /// The number of failures per operation. The test requires each operation to fail at least
    /// once.
    failed: BTreeMap<Operation, u32>,
}

impl World {
    fn begin(&mut self, at: usize, operation: Operation) {
        let ModelResource { state, requires, roles, .. } = &self.parts[at];
        let busy = matches!(state, State::Busy(_));
        let upwards = matches!(operation, Operation::Start | Operation::Promote);
        let bad = if upwards {
            requires.iter().find(|r| self.parts[**r].state != State::Up).copied()
        } else {
            let mut on_it = (0..self.parts.len()).filter(|other| self.parts[*other].requires.contains(&at));
            on_it.find(|other| !self.is_down(*other))
        };
        // A resource must be started before it is promoted, and demoted before it is stopped.
        let skipped = match operation {
            Operation::Promote => !matches!(state, State::Passive | State::Up),
            Operation::Stop => *roles && !matches!(state, State::Passive | State::Down),
            _ => false,
        };
        if busy || skipped || bad.is_some() {
            self.violations.push(format!("{operation} of {at} in {:?}; {bad:?} violates the order", self.states()));
        }
        self.parts[at].state = State::Busy(operation);
    }

    /// Returns the state after a successful operation.
    fn after(&self, at: usize, operation: Operation, before: State) -> State {
        let ModelResource { roles, replica, .. } = self.parts[at];
        match operation {
            Operation::Start if roles && before != State::Up => State::Passive,
            Operation::Demote if before == State::Down => State::Down,
            Operation::Demote => State::Passive,
            Operation::Stop if replica => before,
            Operation::Stop => State::Down,
            _ => State::Up,
        }
    }

    fn states(&self) -> Vec<State> {
        self.parts.iter().map(|part| part.state).collect()
    }

    fn is_down(&self, at: usize) -> bool {
        let ModelResource { state, replica, .. } = self.parts[at];
        state == State::Down || replica && state == State::Passive
    }

    /// Draws the duration of an operation and whether it succeeds.
    fn draw_outcome(&mut self, operation: Operation) -> (Duration, bool) {
        let hangs = !self.calm && self.random.random_ratio(1, 40);
        let took =
            if hangs { Duration::from_secs(60) } else { Duration::from_micros(self.random.random_range(0..2_000)) };
        let succeeds = self.calm || !self.random.random_ratio(1, 10);
        if hangs || !succeeds {
            *self.failed.entry(operation).or_default() += 1;
        }
        (took, succeeds)
    }
}

type SharedWorld = Arc<Mutex<World>>;

fn lock(world: &SharedWorld) -> MutexGuard<'_, World> {
    world.lock().unwrap()
}

struct FakeResource {
    at: usize,
    name: String,
    world: SharedWorld,
}

/// Sets a resource's state to unknown if its operation is dropped before it completes.
struct OperationGuard(usize, SharedWorld);

impl OperationGuard {
    fn ends(self, state: State) {
        lock(&self.1).parts[self.0].state = state;
        std::mem::forget(self);
    }
}

impl Drop for OperationGuard {
    fn drop(&mut self) {
        lock(&self.1).parts[self.0].state = State::Unknown;
    }
}

impl FakeResource {
    fn change(&mut self, operation: Operation) -> Work<'_, ()> {
        let (at, world) = (self.at, Arc::clone(&self.world));
        Work::pending(async move {
            let (took, succeeds, to) = {
                let mut world = lock(&world);
                let before = world.parts[at].state;
                world.begin(at, operation);
                let (took, succeeds) = world.draw_outcome(operation);
                (took, succeeds, world.after(at, operation, before))
            };
            let under_way = OperationGuard(at, world);
            tokio::time::sleep(took).await;
            if succeeds {
                under_way.ends(to);
                return Ok(());
            }
            drop(under_way);
            Err(refusal(&self.name, operation))
        })
    }
}

fn refusal(name: &str, operation: Operation) -> ResourceError {
    ResourceError::Failed {
        resource: name.to_owned(),
        operation,
        object: "itself".to_owned(),
        cause: "a random failure".to_owned(),
        errno: None,
        remedy: "try again".to_owned(),
    }
}

impl Resource for FakeResource {
    fn name(&self) -> &str {
        &self.name
    }

    fn timeouts(&self) -> Timeouts {
        // Once nothing hangs, a busy CPU must not cause a timeout.
        Timeouts::all(if lock(&self.world).calm { super::TIMEOUT } else { LIMIT })
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Stopped)
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        let mut world = lock(&self.world);
        let before = std::mem::replace(&mut world.parts[self.at].epoch, context.epoch);
        if before != context.epoch && !world.is_down(self.at) {
            let what = format!("{} continued from epoch {before} to {} without a stop", self.name, context.epoch);
            world.violations.push(what);
        }
        drop(world);
        self.change(Operation::Start)
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        self.change(Operation::Stop)
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let (took, succeeds) = lock(&self.world).draw_outcome(Operation::Monitor);
        Work::pending(async move {
            tokio::time::sleep(took).await;
            Ok(if succeeds { Health::Running } else { Health::Failed("a random failure".to_owned()) })
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(5))
    }
}

impl Capabilities for FakeResource {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }

    fn promotable(&mut self) -> Option<&mut dyn Promotable> {
        if lock(&self.world).parts[self.at].roles { Some(self) } else { None }
    }
}

impl Standby for FakeResource {
    fn standby_mode(&self) -> StandbyMode {
        if lock(&self.world).parts[self.at].replica { StandbyMode::Replica } else { StandbyMode::Idle }
    }

    fn start_standby(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }
}

impl Promotable for FakeResource {
    fn promote(&mut self, _context: &Context) -> Work<'_, ()> {
        self.change(Operation::Promote)
    }

    fn demote(&mut self, _context: &Context) -> Work<'_, ()> {
        self.change(Operation::Demote)
    }
}

fn stack(random: &mut SmallRng) -> (Stack, SharedWorld) {
    let count = random.random_range(1..=RESOURCES_MAX);
    let parts: Vec<ModelResource> = (0..count)
        .map(|at| {
            let roles = random.random_ratio(1, 3);
            let requires = (0..at).filter(|_| random.random_ratio(1, 2)).collect();
            ModelResource { state: State::Down, requires, roles, replica: roles && random.random_ratio(1, 2), epoch: 0 }
        })
        .collect();
    let requires: Vec<Vec<usize>> = parts.iter().map(|part| part.requires.clone()).collect();
    let (violations, failed) = (Vec::new(), BTreeMap::new());
    let world = World { parts, violations, random: SmallRng::seed_from_u64(random.random()), calm: false, failed };
    let world = Arc::new(Mutex::new(world));
    let slots = requires.into_iter().enumerate().map(|(at, requires)| {
        let resource = FakeResource { at, name: format!("r{at}"), world: Arc::clone(&world) };
        let policy = if random.random_ratio(1, 4) { Policy::Move } else { Policy::Restart };
        Slot { requires, policy, ..Slot::plain(&format!("r{at}"), "test", Box::new(resource)) }
    });
    let slots = slots.collect();
    let (threshold, failure_timeout) = (random.random_range(1..=2), 600_000_000_000);
    (Stack { slots, stops_first: true, threshold, failure_timeout, ..Stack::default() }, world)
}

/// Acts as the core: starts the group, and stops it at random moments and after failures. Returns
/// the number of failures per operation.
fn run(seed: u64) -> BTreeMap<Operation, u32> {
    let mut random = SmallRng::seed_from_u64(seed);
    let (stack, world) = stack(&mut random);
    let (executor, mut reports) = start(stack);
    let check = |at: &str| {
        let world = lock(&world);
        assert!(world.violations.is_empty(), "seed {seed}, {at}: {:#?}", world.violations);
    };
    let stop = |reports: &mut _, epoch: Epoch| {
        request_stop(&executor, epoch);
        loop {
            match next(reports) {
                Report::Stopped(_, e) if e == epoch => break,
                // These come from a start that was in progress, or from a stop that the test did
                // not wait for.
                Report::Started(..) | Report::StartFailed(..) | Report::Failed(..) | Report::Stopped(..) => {}
                other => panic!("seed {seed}: {other:?}"),
            }
        }
        let world = lock(&world);
        assert!((0..world.parts.len()).all(|at| world.is_down(at)), "seed {seed}: stopped with {:?}", world.parts);
    };
    for epoch in 1..=random.random_range(1..=4) {
        request_start(&executor, &group(), epoch, None);
        if random.random_ratio(1, 2) {
            std::thread::sleep(Duration::from_micros(random.random_range(0..20_000)));
        } else {
            let of_it = |report| match report {
                Report::Started(_, e) | Report::StartFailed(_, e, _) | Report::Failed(_, e, _) => e == epoch,
                _ => false,
            };
            while !of_it(next(&mut reports)) {}
        }
        check("before the stop");
        if random.random_ratio(1, 3) {
            // Request the next start immediately, so that the reconciler may see it together with
            // the stop.
            request_stop(&executor, epoch);
            continue;
        }
        stop(&mut reports, epoch);
        check("after the stop");
    }
    stop(&mut reports, 8);
    lock(&world).calm = true;
    request_start(&executor, &group(), 9, None);
    let report = next(&mut reports);
    assert!(matches!(report, Report::Started(_, 9)), "seed {seed}: nothing fails any more, but {report:?}");
    let states = lock(&world).states();
    assert!(states.iter().all(|s| *s == State::Up), "seed {seed}: started with {states:?}");
    stop(&mut reports, 9);
    check("at the end");
    lock(&world).failed.clone()
}

#[test]
fn dependency_order_holds_under_random_failures() {
    let next = std::sync::atomic::AtomicU64::new(0);
    let failed = Mutex::new(BTreeMap::<Operation, u32>::new());
    std::thread::scope(|scope| {
        for _ in 0..40 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    if seed >= SEEDS {
                        return;
                    }
                    for (operation, times) in run(seed) {
                        *failed.lock().unwrap().entry(operation).or_default() += times;
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap();
    for operation in [Operation::Start, Operation::Promote, Operation::Monitor, Operation::Demote, Operation::Stop] {
        assert!(failed.contains_key(&operation), "{operation} never failed: {failed:?}");
    }
}
