//! The executor on random stacks whose resources fail, hang and take their time, against what must hold whatever happens.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};

use super::*;
use baton_cluster::ids::Epoch;
use baton_resources::{Context, Health, Operation, Resource, ResourceError, Timeouts, Work};

const SEEDS: u64 = 200;
/// Far above what an operation here takes, unless it hangs.
const LIMIT: Duration = Duration::from_millis(60);
const RESOURCES_MAX: usize = 7;

/// What a resource of the model does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    /// Something is being done to it.
    Busy(Operation),
    /// It was started, and has yet to be promoted.
    Passive,
    /// It runs, in the active role if it has roles.
    Up,
    /// A start, a stop or a change of role failed or was dropped: something of it may be there, also in the active role.
    Unsure,
}

/// One resource of the model.
#[derive(Clone, Debug)]
struct Part {
    state: State,
    requires: Vec<usize>,
    roles: bool,
    /// It stays passive when it is stopped, as a replica does.
    replica: bool,
    /// The epoch in which it was started last.
    epoch: Epoch,
}

/// The model of one stack, and what was done against its rules.
struct World {
    parts: Vec<Part>,
    violations: Vec<String>,
    random: SmallRng,
    /// Nothing fails any more: everything must come to an end.
    calm: bool,
    /// How often each kind of action failed: all of them must have.
    failed: BTreeMap<Operation, u32>,
}

impl World {
    fn begin(&mut self, at: usize, operation: Operation) {
        let Part { state, requires, roles, .. } = &self.parts[at];
        let busy = matches!(state, State::Busy(_));
        let upwards = matches!(operation, Operation::Start | Operation::Promote);
        let bad = if upwards {
            requires.iter().find(|r| self.parts[**r].state != State::Up).copied()
        } else {
            let mut on_it = (0..self.parts.len()).filter(|other| self.parts[*other].requires.contains(&at));
            on_it.find(|other| !self.is_down(*other))
        };
        // Nothing is promoted that was not started, and nothing is stopped that may have the active role.
        let skipped = match operation {
            Operation::Promote => !matches!(state, State::Passive | State::Up),
            Operation::Stop => *roles && !matches!(state, State::Passive | State::Down),
            _ => false,
        };
        if busy || skipped || bad.is_some() {
            self.violations.push(format!("{operation} of {at} in {:?}; {bad:?} is against it", self.states()));
        }
        self.parts[at].state = State::Busy(operation);
    }

    /// What an operation that went well leaves.
    fn after(&self, at: usize, operation: Operation, before: State) -> State {
        let Part { roles, replica, .. } = self.parts[at];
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
        let Part { state, replica, .. } = self.parts[at];
        state == State::Down || replica && state == State::Passive
    }

    /// How long an operation takes, and whether it goes well.
    fn fate(&mut self, operation: Operation) -> (Duration, bool) {
        let hangs = !self.calm && self.random.random_ratio(1, 40);
        let took =
            if hangs { Duration::from_secs(60) } else { Duration::from_micros(self.random.random_range(0..2_000)) };
        let well = self.calm || !self.random.random_ratio(1, 10);
        if hangs || !well {
            *self.failed.entry(operation).or_default() += 1;
        }
        (took, well)
    }
}

type Shared = Arc<Mutex<World>>;

fn lock(world: &Shared) -> MutexGuard<'_, World> {
    world.lock().unwrap()
}

struct Modelled {
    at: usize,
    name: String,
    world: Shared,
}

/// An operation under way: what it leaves when it is dropped before its end.
struct UnderWay(usize, Shared);

impl UnderWay {
    fn ends(self, state: State) {
        lock(&self.1).parts[self.0].state = state;
        std::mem::forget(self);
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        lock(&self.1).parts[self.0].state = State::Unsure;
    }
}

impl Modelled {
    fn change(&mut self, operation: Operation) -> Work<'_, ()> {
        let (at, world) = (self.at, Arc::clone(&self.world));
        Work::pending(async move {
            let (took, well, to) = {
                let mut world = lock(&world);
                let before = world.parts[at].state;
                world.begin(at, operation);
                let (took, well) = world.fate(operation);
                (took, well, world.after(at, operation, before))
            };
            let under_way = UnderWay(at, world);
            tokio::time::sleep(took).await;
            if well {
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
        cause: "the dice".to_owned(),
        errno: None,
        remedy: "throw again".to_owned(),
    }
}

impl Resource for Modelled {
    fn name(&self) -> &str {
        &self.name
    }

    fn timeouts(&self) -> Timeouts {
        // Where nothing hangs any more, a busy processor must not look like that.
        Timeouts::all(if lock(&self.world).calm { super::LIMIT } else { LIMIT })
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::ok(Health::Stopped)
    }

    fn start(&mut self, context: &Context) -> Work<'_, ()> {
        let mut world = lock(&self.world);
        let before = std::mem::replace(&mut world.parts[self.at].epoch, context.epoch);
        if before != context.epoch && !world.is_down(self.at) {
            let what = format!("{} goes on from epoch {before} to {} without a stop", self.name, context.epoch);
            world.violations.push(what);
        }
        drop(world);
        self.change(Operation::Start)
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        self.change(Operation::Stop)
    }

    fn has_roles(&self) -> bool {
        lock(&self.world).parts[self.at].roles
    }

    fn replicates(&self) -> bool {
        lock(&self.world).parts[self.at].replica
    }

    fn promote(&mut self, _context: &Context) -> Work<'_, ()> {
        self.change(Operation::Promote)
    }

    fn demote(&mut self, _context: &Context) -> Work<'_, ()> {
        self.change(Operation::Demote)
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let (took, well) = lock(&self.world).fate(Operation::Monitor);
        Work::pending(async move {
            tokio::time::sleep(took).await;
            Ok(if well { Health::Running } else { Health::Failed("the dice".to_owned()) })
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(5))
    }
}

fn stack(random: &mut SmallRng) -> (Stack, Shared) {
    let count = random.random_range(1..=RESOURCES_MAX);
    let parts: Vec<Part> = (0..count)
        .map(|at| {
            let roles = random.random_ratio(1, 3);
            let requires = (0..at).filter(|_| random.random_ratio(1, 2)).collect();
            Part { state: State::Down, requires, roles, replica: roles && random.random_ratio(1, 2), epoch: 0 }
        })
        .collect();
    let requires: Vec<Vec<usize>> = parts.iter().map(|part| part.requires.clone()).collect();
    let (violations, failed) = (Vec::new(), BTreeMap::new());
    let world = World { parts, violations, random: SmallRng::seed_from_u64(random.random()), calm: false, failed };
    let world = Arc::new(Mutex::new(world));
    let slots = requires.into_iter().enumerate().map(|(at, requires)| {
        let resource = Modelled { at, name: format!("r{at}"), world: Arc::clone(&world) };
        let policy = if random.random_ratio(1, 4) { Policy::Move } else { Policy::Restart };
        Slot { requires, policy, ..Slot::plain(&format!("r{at}"), "test", Box::new(resource)) }
    });
    let slots = slots.collect();
    let (threshold, failure_timeout) = (random.random_range(1..=2), 600_000_000_000);
    (Stack { slots, stops_first: true, threshold, failure_timeout, ..Stack::default() }, world)
}

/// Plays the core: starts, stops at random moments, and stops what has failed. Returns which kinds of action failed, how often.
fn run(seed: u64) -> BTreeMap<Operation, u32> {
    let mut random = SmallRng::seed_from_u64(seed);
    let (stack, world) = stack(&mut random);
    let (executor, mut reports) = start(stack);
    let check = |at: &str| {
        let world = lock(&world);
        assert!(world.violations.is_empty(), "seed {seed}, {at}: {:#?}", world.violations);
    };
    let stop = |reports: &mut _, epoch: Epoch| {
        end(&executor, epoch);
        loop {
            match next(reports) {
                Report::Stopped(_, e) if e == epoch => break,
                // Of a start that was under way, or of a stop that nobody has waited for.
                Report::Started(..) | Report::StartFailed(..) | Report::Failed(..) | Report::Stopped(..) => {}
                other => panic!("seed {seed}: {other:?}"),
            }
        }
        let world = lock(&world);
        assert!((0..world.parts.len()).all(|at| world.is_down(at)), "seed {seed}: stopped with {:?}", world.parts);
    };
    for epoch in 1..=random.random_range(1..=4) {
        begin(&executor, &group(), epoch, None);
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
            // The next start is ordered at once: the task may see it without the orders before it.
            end(&executor, epoch);
            continue;
        }
        stop(&mut reports, epoch);
        check("after the stop");
    }
    stop(&mut reports, 8);
    lock(&world).calm = true;
    begin(&executor, &group(), 9, None);
    let report = next(&mut reports);
    assert!(matches!(report, Report::Started(_, 9)), "seed {seed}: nothing fails any more, but {report:?}");
    let states = lock(&world).states();
    assert!(states.iter().all(|s| *s == State::Up), "seed {seed}: started with {states:?}");
    stop(&mut reports, 9);
    check("at the end");
    lock(&world).failed.clone()
}

#[test]
fn order_holds_whatever_fails() {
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
