//! One run of the agent on a simulated machine: the real event loop, with the Raft model and a
//! queue of inputs.
//!
//! The loop can be preempted between any two of its turns, for up to a few leases, while the
//! kernel, Raft and the other machines continue. The gates therefore lag behind the log, and views
//! grow old.

mod executor;
mod freshness;
mod platform;
mod raft_io;
pub mod reachability;

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    sync::mpsc,
};

use baton_cluster::{
    core::{RequestRefused, Settings},
    entry::Entry,
    ids::{CommandId, Index, Nanos, VoterId},
    message::AdminRequest,
    storage_requests::{StorageRequest, StorageRequestRefused},
};
use baton_node::{Exit, Input, Node, Reply, Turn, Wait};

use crate::{
    clock::Instant,
    kernel::PeerSummary,
    machine::Running,
    mutation::Mutation,
    raft::{Raft, RaftMessage},
    storage::PendingQuery,
    world::{Event, World},
};

/// The most turns without waiting. A loop that needs more never settles.
const TURNS_MAX: u32 = 10_000;
/// The most consecutive waits whose deadline is already in the past.
const SPINS_MAX: u32 = 2_000;
/// The shortest wait.
const WAIT_MIN_NS: u64 = 20_000;

pub struct Agent {
    pub node: Node,
    pub process: Process,
}

/// The parts of the agent that surround the event loop.
pub struct Process {
    pub raft: Raft,
    pub inbox: VecDeque<Input>,
    reachability: reachability::Component,
    /// The state of each group in the executor, by slot.
    pub running: BTreeMap<usize, Running>,
    /// The sequence number of the last heartbeat.
    pub heartbeat: u64,
    /// The schedule, and the number of peers for which it was made.
    pub schedule: Option<(baton_cluster::schedule::Schedule, usize)>,
    /// The contents of the last heartbeats, without their counters and their time.
    pub last_contents: Option<crate::kernel::Heartbeat>,
    /// When the next heartbeat is due, on the local clock.
    pub heartbeat_due: Nanos,
    /// The same in true time.
    pub heartbeat_at: Instant,
    /// For how much longer than an interval the heartbeat thread sleeps.
    pub rested: Nanos,
    /// What the heartbeat thread saw when it last ran.
    pub summary: PeerSummary,
    /// Whether no hold or lease can expire before the heartbeat thread runs again.
    pub steady: bool,
    /// The heartbeat thread's measurement of delays, if the lease adapts.
    pub meter: Option<baton_cluster::adaptation::Meter>,
    /// The proposals with an unknown outcome, and their local deadlines.
    proposals: Vec<(Entry, Nanos)>,
    /// Raft's leader, term and last index in the loop's last view.
    raft_seen: (Option<VoterId>, u64, Index),
    responses: (mpsc::Sender<Response>, mpsc::Receiver<Response>),
    /// When the loop runs next, in true time.
    scheduled: Option<Instant>,
    /// The loop's current wait; `None` while it is preempted.
    wait: Option<Wait>,
    spins: u32,
    pub observer: crate::service::Observer,
}

/// Something that an operator or another process on the machine asks of the agent.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a stimulus is already boxed in its event")]
pub enum Stimulus {
    Input(Input),
    Request(AdminRequest),
    /// A command that its client sends again, because it has lost the reply.
    Resent(CommandId, AdminRequest),
    /// Appends an entry to the log without asking the core.
    Propose(Entry),
    StorageRequest(StorageRequest, PendingQuery),
}

/// A reply of the event loop, with what it refers to.
enum Response {
    Request(CommandId, Result<(), RequestRefused>),
    Storage(PendingQuery, Result<(), StorageRequestRefused>),
    /// A release that another member has forwarded, after the core has added a successor.
    Forwarded(VoterId, Entry),
}

impl Agent {
    pub fn new(settings: Settings, adopting: bool, mutation: Option<Mutation>, now: Nanos, process: Process) -> Self {
        let mut node = Node::new(settings, adopting, now);
        if mutation == Some(Mutation::StaleView) {
            node.accept_stale_view();
        }
        Self { node, process }
    }
}

impl Process {
    pub fn new(raft: Raft, running: BTreeMap<usize, Running>, heartbeat_due: Nanos) -> Self {
        Self {
            raft,
            inbox: VecDeque::new(),
            reachability: reachability::Component::default(),
            running,
            heartbeat: 0,
            schedule: None,
            last_contents: None,
            heartbeat_due,
            heartbeat_at: 0,
            rested: 0,
            summary: PeerSummary::default(),
            steady: false,
            meter: None,
            proposals: Vec::new(),
            raft_seen: (None, 0, 0),
            responses: mpsc::channel(),
            scheduled: None,
            wait: Some(Wait { deadline: 0, inputs_from: 0 }),
            spins: 0,
            observer: Default::default(),
        }
    }

    /// Queues a request of the storage in slot 0.
    pub fn request_storage(&mut self, world: &World, request: StorageRequest, query: PendingQuery) {
        let reply = self.reply(move |answer| Response::Storage(query, answer));
        self.inbox.push_back(Input::StorageRequest(world.group_ids[0].clone(), request, reply));
    }

    fn submit(&mut self, id: CommandId, request: AdminRequest) {
        let input = Input::Request(id.clone(), request, self.reply(move |result| Response::Request(id, result)));
        self.inbox.push_back(input);
    }

    fn reply<T>(&self, response: impl FnOnce(T) -> Response + Send + 'static) -> Reply<T> {
        let responses = self.responses.0.clone();
        Reply::new(move |value| drop(responses.send(response(value))))
    }

    fn has_work(&self) -> bool {
        !self.inbox.is_empty() || self.raft_seen != self.raft.status()
    }
}

/// Wakes a machine's event loop, unless it is preempted.
pub fn wake(world: &mut World, position: usize) {
    if world.machines[position].agent.as_ref().is_some_and(|agent| agent.process.wait.is_some()) {
        schedule(world, position, world.now);
    }
}

/// Runs the event loop at an instant, unless it runs earlier anyway.
fn schedule(world: &mut World, position: usize, at: Instant) {
    let machine = &mut world.machines[position];
    let Some(agent) = machine.agent.as_mut() else { return };
    if agent.process.scheduled.is_none_or(|scheduled| at < scheduled) {
        agent.process.scheduled = Some(at);
        world.queue.push(at, Event::Run(position, machine.generation, at));
    }
}

/// Delivers an event to Raft or to the queue of inputs.
pub fn deliver(world: &mut World, position: usize, event: Event) {
    let Some(mut agent) = world.machines[position].agent.take() else { return };
    let process = &mut agent.process;
    match event {
        Event::Channel(_, from, payload) => raft_io::receive(world, position, process, from, *payload),
        Event::Written(_, generation, number) => match world.machines[position].disk.complete(world.now, number) {
            Ok(last) => process.raft.written(number, last),
            Err(again) => world.queue.push(again, Event::Written(position, generation, number)),
        },
        Event::RaftTick(_, generation) => {
            raft_io::tick(process, world.machines[position].local(world.now));
            world.queue.push(world.now + world.timing.interval_ns, Event::RaftTick(position, generation));
        }
        Event::Executed(_, _, slot, number, outcome) => {
            executor::finish(world, position, process, slot, number, outcome)
        }
        Event::Reachability(_, _, task) => reachability::run(world, position, &mut agent, *task),
        Event::Storage(_, _, step) => world.continue_storage_step(position, process, step),
        Event::Pair(_, _, result) => process.inbox.push_back(Input::Pair(world.pair_event(position, result))),
        Event::Deliver(_, stimulus) => match *stimulus {
            // The agent refuses a reload while it is adopting the gates.
            Stimulus::Input(Input::Restart) if agent.node.lifecycle().is_adopting() => {}
            Stimulus::Input(input) => process.inbox.push_back(input),
            Stimulus::Request(request) => {
                let (id, is_resent) = world.checker.commands.issue();
                if is_resent && !world.faults_ended {
                    let (again, other) =
                        (Stimulus::Resent(id.clone(), request.clone()), (position + 1) % world.machines.len());
                    world.queue.push(world.now + world.timing.hold_ns(), Event::Deliver(other, Box::new(again)));
                }
                process.submit(id, request);
            }
            Stimulus::Resent(id, request) => process.submit(id, request),
            Stimulus::Propose(entry) => raft_io::propose(world, position, process, entry),
            Stimulus::StorageRequest(request, query) => process.request_storage(world, request, query),
        },
        _ => {}
    }
    raft_io::flush(world, position, &mut agent.process);
    suspend(world, position, agent, None);
}

/// Runs the event loop until it waits, exits or is preempted.
pub fn run(world: &mut World, position: usize, at: Instant) {
    let Some(mut agent) = world.machines[position].agent.take_if(|agent| agent.process.scheduled == Some(at)) else {
        return;
    };
    let (me, Agent { node, process }) = (world.machines[position].id, &mut *agent);
    let was_preempted = process.wait.take().is_none();
    process.scheduled = None;
    for _ in 0..TURNS_MAX {
        let turn = node.turn(&mut platform::io(&RefCell::new(platform::Host { world, position, process })));
        while let Ok(response) = process.responses.1.try_recv() {
            // A preempted loop inevitably acts on an old view.
            if !was_preempted {
                freshness::check(world, position, node, &response);
            }
            respond(world, position, process, response);
        }
        raft_io::flush(world, position, process);
        match turn {
            Turn::Continue if world.random.per_mille(world.machines[position].preempted) => {
                let resumes = world.now + world.random.spread(5_000, 3 * world.timing.lease_ns);
                return suspend(world, position, agent, Some(resumes));
            }
            Turn::Continue => {}
            Turn::Wait(wait) => {
                let machine = &world.machines[position];
                process.spins = if wait.deadline <= machine.local(world.now) { process.spins + 1 } else { 0 };
                process.wait = Some(wait);
                let due = machine.clock.instant(wait.deadline).max(world.now + WAIT_MIN_NS);
                if process.spins > SPINS_MAX {
                    world.checker.record_stall(world.now, format!("the deadline of {me} stays in the past"));
                }
                // An idle core publishes a snapshot for the components.
                reachability::run(world, position, &mut agent, reachability::Task::Update);
                suspend(world, position, agent, Some(due));
                return world.observe_services(position);
            }
            Turn::Exit(exit) => {
                world.machines[position].agent = Some(agent);
                return exit_agent(world, position, exit);
            }
        }
    }
    world.checker.record_stall(world.now, format!("the event loop of {me} never settles"));
}

/// Puts the agent back on its machine, and schedules its loop for `due` and for any queued work.
fn suspend(world: &mut World, position: usize, agent: Box<Agent>, due: Option<Instant>) {
    let machine = &mut world.machines[position];
    let wait = agent.process.wait.filter(|_| agent.process.has_work());
    let work = wait.map(|wait| machine.clock.instant(wait.inputs_from).max(world.now));
    machine.agent = Some(agent);
    if let Some(at) = due.into_iter().chain(work).min() {
        schedule(world, position, at);
    }
}

fn exit_agent(world: &mut World, position: usize, exit: Exit) {
    match exit {
        Exit::Restarting => world.exit_for_restart(position),
        Exit::Stopped => {
            world.trace_line(Some(position), || "! agent has stopped".to_owned());
            world.crash_agent(position);
            world.queue.push(world.now + world.timing.hold_ns(), Event::Start(position));
        }
        Exit::Rejoin => {
            world.trace_line(Some(position), || "! agent restarts to take its partner's log".to_owned());
            world.crash_agent(position);
            // As in the agent, nothing is left that the next start could adopt.
            world.machines[position].restart_helper = None;
            world.machines[position].adoptable.clear();
            world.machines[position].is_defeated = true;
            world.queue.push(world.now + world.timing.hold_ns(), Event::Start(position));
        }
        Exit::Failed(reason) => {
            world.checker.record_stall(world.now, format!("the agent of voter {} fails: {reason}", position + 1));
        }
    }
}

fn respond(world: &mut World, position: usize, process: &mut Process, response: Response) {
    match response {
        Response::Request(id, result) => {
            if let Err(description) = world.checker.commands.check_outcome(id, &result) {
                world.checker.record_violation(world.now, description);
            }
            let Err(refused) = result else { return };
            world.trace_line(Some(position), || format!("  request refused: {refused}"));
        }
        Response::Storage(query, answer) => world.storage_answered(position, query, answer),
        Response::Forwarded(from, entry) => {
            process.raft.message(world.machines[position].local(world.now), from, RaftMessage::Forward(entry));
        }
    }
}
