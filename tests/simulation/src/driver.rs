//! The core's driver as the agent has it: inputs, a view, a step, the commands in order, a fresh view, until nothing is left.
//!
//! It can be preempted between the view and the step and between any two commands, for as long as a few leases; the kernel
//! side, raft and everybody else go on meanwhile. So the gate lags behind the log, and views grow old.

use std::collections::VecDeque;

use baton_cluster::{
    command::Command,
    core::Core,
    entry::{DrainSummary, Entry, StorageEntry},
    ids::{GroupId, Nanos, VoterId},
    view::{RaftView, View},
};

use super::{
    clock::Instant,
    machine::{Agent, Item, Machine, Running, Stage},
    pair::tie_breaker_view,
    raft::{Output, RaftMessage},
    world::{Event, Outcome, Payload, World},
};

/// Most turns of the driver at one call; more means that the core never comes to rest.
const TURNS_MAX: u32 = 10_000;
/// Most wake-ups in a row by a deadline that stays in the past.
const IDLE_WAKES_MAX: u32 = 2_000;
/// The least time between two calls by deadline.
const CALL_MIN_NS: u64 = 20_000;

impl World {
    /// Calls the driver at an instant, unless it is called earlier anyway.
    pub fn call(&mut self, position: usize, at: Instant) {
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let generation = machine.generation;
        let Some(agent) = machine.agent.as_mut() else {
            return;
        };
        if agent.called.is_none_or(|called| at < called) {
            agent.called = Some(at);
            self.queue.push(at, Event::Drive(position, generation, at));
        }
    }

    /// Something for raft or for the inbox.
    pub fn input(&mut self, position: usize, event: Event) {
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let now = machine.local(self.now);
        let Some(mut agent) = machine.agent.take() else {
            return;
        };
        match event {
            Event::Channel(_, from, payload) => match *payload {
                Payload::Core(message) => agent.inbox.push_back(Item::Message(from, message)),
                Payload::Raft(RaftMessage::NotLeader(entry)) => {
                    if let Some(place) = agent.proposals.iter().position(|(open, _)| entry.results_from(open)) {
                        let (entry, _) = agent.proposals.remove(place);
                        agent.inbox.push_back(Item::ProposalFailed(entry));
                    }
                }
                Payload::Raft(RaftMessage::Forward(entry)) => {
                    let entry = agent.core.add_successor(now, entry);
                    agent.raft.message(now, from, RaftMessage::Forward(entry));
                }
                Payload::Raft(message) => agent.raft.message(now, from, message),
            },
            Event::Written(_, life, number) => match machine.disk.complete(self.now, number) {
                Ok(last) => agent.raft.written(number, last),
                Err(again) => self.queue.push(again, Event::Written(position, life, number)),
            },
            Event::RaftTick(_, life) => {
                agent.raft.tick();
                let interval = self.timing.interval_ns;
                self.queue.push(self.now + interval, Event::RaftTick(position, life));
            }
            Event::Executed(_, _, slot, epoch, outcome) => {
                let told = executed(&mut agent, slot, epoch, outcome);
                if told && outcome == Outcome::Stopped && self.has_storage(slot) {
                    self.close_storage(position);
                }
            }
            Event::Storage(_, _, step) => self.continue_storage_step(position, &mut agent, step),
            Event::ProbeDone(_, _, number) => {
                agent.inbox.push_back(Item::Front(number, self.probe_client_network(position)))
            }
            Event::PowerState(_, _, number) => {
                agent.inbox.push_back(Item::PowerState(number, self.other_is_off(position)))
            }
            Event::Deliver(_, item) => agent.inbox.push_back(*item),
            Event::Device(_, _, number, done) => agent.inbox.push_back(Item::PowerOff(number, done)),
            _ => {}
        }
        self.raft_outputs(position, &mut agent);
        let work = !agent.inbox.is_empty() || agent.raft_seen != agent.raft.status();
        if let Some(machine) = self.machines.get_mut(position) {
            machine.agent = Some(agent);
        }
        if work {
            self.call(position, self.now);
        }
    }

    /// Carries out what raft wants.
    pub fn raft_outputs(&mut self, position: usize, agent: &mut Agent) {
        let outputs = agent.raft.take_outputs();
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let (me, generation) = (machine.id, machine.generation);
        for output in outputs {
            match output {
                Output::Send(to, message) => self.send(me, to, Payload::Raft(message)),
                Output::Write(number, write) => {
                    let Some(machine) = self.machines.get_mut(position) else {
                        return;
                    };
                    let at = machine.disk.submit(self.now, number, write, &mut self.random);
                    self.queue.push(at, Event::Written(position, generation, number));
                }
                Output::Restore(state) => agent.inbox.push_back(Item::Restore(state)),
                Output::Apply(index, entry) => agent.inbox.push_back(Item::Applied(index, entry)),
            }
        }
        let (_, term, _) = agent.raft.status();
        let letter = match agent.raft.leading() {
            Some(true) => 'q',
            Some(false) => 'L',
            None if agent.raft.is_candidate() => 'C',
            None => 'F',
        };
        if agent.raft.leading().is_some() {
            self.checker.check_single_leader(self.now, term, me);
        }
        let changed = self
            .machines
            .get_mut(position)
            .is_some_and(|machine| std::mem::replace(&mut machine.raft_role, letter) != letter);
        if changed {
            self.trace_line(Some(position), || format!("  raft is {letter} in term {term}"));
        }
    }

    /// Sends on the channel.
    pub fn send(&mut self, from: VoterId, to: VoterId, payload: Payload) {
        for arrival in self.network.message(self.now, from.0, to.0).into_iter().flatten() {
            self.queue.push(arrival, Event::Channel(Self::position(to), from, Box::new(payload.clone())));
        }
    }

    /// The driver runs until it is preempted or has nothing left to do.
    pub fn drive(&mut self, position: usize, at: Instant) {
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        if machine.agent.as_ref().is_none_or(|agent| agent.called != Some(at)) {
            return;
        }
        let Some(mut agent) = machine.agent.take() else {
            return;
        };
        agent.called = None;
        let mut turns = 0;
        let preempted = loop {
            turns += 1;
            if turns > TURNS_MAX {
                let id = VoterId(u8::try_from(position + 1).unwrap_or(0));
                self.checker.record_stall(self.now, format!("the core of {id} never comes to rest"));
                break false;
            }
            match self.turn(position, &mut agent) {
                Turn::Again => {}
                Turn::Preempted => break true,
                Turn::Rest => break false,
            }
        };
        self.raft_outputs(position, &mut agent);
        let preemption = self.preemption();
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let now = machine.local(self.now);
        let next = if preempted {
            Some(self.now + preemption)
        } else if agent.stopping && agent.core.is_drained() {
            machine.agent = Some(agent);
            self.trace_line(Some(position), || "! agent has stopped in an orderly way".to_owned());
            self.crash_agent(position);
            let back = self.timing.hold_ns();
            self.queue.push(self.now + back, Event::Start(position));
            return;
        } else if agent.restarting && !agent.stopping && agent.core.may_restart() {
            machine.agent = Some(agent);
            self.exit_for_restart(position);
            return;
        } else {
            self.rest(position, &mut agent, now)
        };
        if let Some(machine) = self.machines.get_mut(position) {
            machine.agent = Some(agent);
        }
        if let Some(next) = next {
            self.call(position, next);
        }
    }

    /// Nothing left: when to come back. In time for the token of progress at the latest.
    fn rest(&mut self, position: usize, agent: &mut Agent, now: Nanos) -> Option<Instant> {
        let machine = self.machines.get(position)?;
        if agent.raft_seen != agent.raft.status() {
            return Some(self.now);
        }
        let waited = agent.proposals.iter().map(|(_, until)| *until).min();
        let deadline = agent.core.next_deadline();
        if deadline.is_some_and(|deadline| deadline <= now) {
            agent.idle_wakes += 1;
            if agent.idle_wakes > IDLE_WAKES_MAX {
                let what = format!("the core of {} spins: its deadline stays in the past", machine.id);
                self.checker.record_stall(self.now, what);
            }
        } else {
            agent.idle_wakes = 0;
        }
        let token = now + self.timing.wedge_ns / 4;
        let local = [waited, deadline].into_iter().flatten().fold(token, Nanos::min);
        Some(machine.clock.instant(local).max(self.now + CALL_MIN_NS))
    }

    fn preemption(&mut self) -> u64 {
        self.random.spread(5_000, 3 * self.timing.lease_ns)
    }

    fn preempts(&mut self, position: usize) -> bool {
        let per_mille = self.machines.get(position).map_or(0, |machine| machine.preempted);
        self.random.per_mille(per_mille)
    }

    fn turn(&mut self, position: usize, agent: &mut Agent) -> Turn {
        match std::mem::replace(&mut agent.stage, Stage::Idle) {
            Stage::Idle => {
                let Some(machine) = self.machines.get_mut(position) else {
                    return Turn::Rest;
                };
                let now = machine.local(self.now);
                let mut index = 0;
                while index < agent.proposals.len() {
                    if agent.proposals[index].1 <= now {
                        let (entry, _) = agent.proposals.remove(index);
                        agent.inbox.push_back(Item::ProposalFailed(entry));
                    } else {
                        index += 1;
                    }
                }
                while let Some(item) = agent.inbox.pop_front() {
                    self.hand_over(position, agent, now, item);
                }
                self.view(position, agent)
            }
            Stage::Due => self.view(position, agent),
            Stage::Viewed(at, view) => {
                let Some(machine) = self.machines.get(position) else {
                    return Turn::Rest;
                };
                // `at` 0: the clock is read after the view, and maybe long after it.
                let at = if at == 0 { machine.local(self.now) } else { at };
                let commands: VecDeque<Command> = agent.core.step(at, &view).into();
                if self.third_member.is_some() && agent.core.is_started() {
                    agent.raft.reconcile_members(agent.core.raft_members().1);
                }
                if commands.is_empty() {
                    return if agent.inbox.is_empty() { Turn::Rest } else { Turn::Again };
                }
                agent.idle_wakes = 0;
                agent.stage = Stage::Carrying(commands);
                if self.preempts(position) { Turn::Preempted } else { Turn::Again }
            }
            Stage::Carrying(mut commands) => {
                let Some(command) = commands.pop_front() else {
                    agent.stage = if agent.inbox.is_empty() { Stage::Due } else { Stage::Idle };
                    return Turn::Again;
                };
                self.carry_out(position, agent, command);
                agent.stage = Stage::Carrying(commands);
                if self.preempts(position) { Turn::Preempted } else { Turn::Again }
            }
        }
    }

    fn view(&mut self, position: usize, agent: &mut Agent) -> Turn {
        let view_first = self.random.per_mille(300);
        let Some(machine) = self.machines.get_mut(position) else {
            return Turn::Rest;
        };
        let now = machine.local(self.now);
        let Some(view) = view_of(machine, agent, self.now) else {
            return Turn::Rest;
        };
        agent.stage = Stage::Viewed(if view_first { 0 } else { now }, Box::new(view));
        if self.preempts(position) { Turn::Preempted } else { Turn::Again }
    }

    fn hand_over(&mut self, position: usize, agent: &mut Agent, now: Nanos, item: Item) {
        if !matches!(item, Item::Message(_, baton_cluster::message::Message::Report(_))) {
            self.trace_line(Some(position), || input_line(&item));
        }
        match item {
            Item::Applied(index, entry) => {
                if let Some(entry) = &entry
                    && let Some(place) = agent.proposals.iter().position(|(open, _)| entry.results_from(open))
                {
                    agent.proposals.remove(place);
                }
                agent.core.on_applied(now, index, entry.as_ref());
                if let Some(Entry::Storage { what: StorageEntry::Disown(by), .. }) = &entry {
                    self.disowned(*by);
                }
                self.applied(position, agent, index, entry.as_ref());
            }
            Item::Restore(state) => agent.core.restore(now, (*state).clone()),
            Item::Message(from, message) => agent.core.on_message(now, from, message),
            Item::Order(order) => {
                if let Err(refused) = agent.core.on_request(now, order) {
                    self.trace_line(Some(position), || format!("  order refused: {refused}"));
                }
            }
            Item::Propose(entry) => {
                if let Some(me) = self.machines.get(position).map(|machine| machine.id) {
                    self.propose(position, agent, me, now, entry);
                }
            }
            Item::ProposalFailed(entry) => agent.core.on_proposal_failed(now, &entry),
            Item::Executed(slot, number, outcome) => {
                if let Some(group) = self.group_ids.get(slot) {
                    report(&mut agent.core, now, group, number, outcome);
                }
            }
            Item::Restart => {
                if !agent.adopting && !agent.stopping {
                    agent.restarting = true;
                    agent.core.begin_restart(now);
                }
            }
            Item::RestartHelperGone => self.restart_helper_gone(position, agent),
            Item::Ask(ask, question) => {
                let number = agent.core.on_storage_request(now, self.group_ids[0].clone(), ask);
                agent.questions.insert(number, question);
            }
            Item::Fenced(writer, works) => {
                let outcome = if works { Ok("test".to_owned()) } else { Err("it failed".to_owned()) };
                agent.core.on_fenced(now, &self.group_ids[0], writer, outcome);
            }
            Item::PowerOff(number, done) => {
                let outcome = if done { Ok(()) } else { Err("no answer".to_owned()) };
                agent.core.on_power_off(now, number, outcome);
            }
            Item::Front(number, probe) => agent.core.on_client_probe(now, number, probe),
            Item::PowerState(number, off) => agent.core.on_power_state(now, number, off),
            Item::SeatRefused(number) => agent.core.on_tie_breaker_refused(now, number, "it runs again".to_owned()),
            Item::CaughtUp(node, since) => agent.core.on_caught_up(now, &self.group_ids[0], node, since),
            Item::Shutdown => {
                agent.stopping = true;
                agent.core.begin_shutdown(now);
            }
        }
    }

    fn applied(&mut self, position: usize, agent: &mut Agent, index: u64, entry: Option<&Entry>) {
        let Some(machine) = self.machines.get(position) else {
            return;
        };
        self.checker.check_applied(self.now, machine.id, index, entry, agent.core.state());
        if agent.raft.entries() > self.log_max && agent.core.state().applied == index {
            agent.raft.compact(&std::rc::Rc::new(agent.core.state().clone()));
        }
    }
}

/// How a turn of the driver ended.
enum Turn {
    Again,
    Preempted,
    Rest,
}

/// What the core sees: also where the agent tells the pulse what to say.
fn view_of(machine: &mut Machine, agent: &mut Agent, now: Instant) -> Option<View> {
    let seat = tie_breaker_view(machine, agent);
    let kernel = machine.kernel.as_mut()?;
    kernel.control.silent = agent.core.unreachable_mask();
    agent.raft_seen = agent.raft.status();
    let (leader, term, log_index) = agent.raft_seen;
    kernel.control.token += 1;
    kernel.control.leader = leader.map_or(0, |leader| leader.0);
    kernel.control.term = term;
    kernel.control.log_index = log_index;
    kernel.control.applied = agent.core.state().applied;
    Some(View {
        routers: Vec::new(),
        now: machine.clock.local(now),
        clock_gain: machine.clock.gained(now, agent.core.hold_ns()),
        peers: kernel.view(),
        lease_end: kernel.control.lease_end,
        stalls: kernel.control.stalls,
        interfaces_up: machine.client_link_up,
        unaffected_groups: Vec::new(),
        steers: machine.steers,
        // The core only tells it on.
        disk_hangs: false,
        wall_clock: now / 1_000_000_000,
        configuration_differs: false,
        withholds_disputed_vips: false,
        cannot_fence: 0,
        kept_off: 0,
        raft: RaftView { leader, term, log_index },
        tie_breaker: seat,
    })
}

/// The executor is done with something: it tells the core, unless it has been told otherwise meanwhile. Returns whether it does.
fn executed(agent: &mut Agent, slot: usize, number: u64, outcome: Outcome) -> bool {
    match (agent.running.get(&slot), outcome) {
        (Some(Running::Starting(at)), Outcome::Started) if *at == number => {
            agent.running.insert(slot, Running::Started(number));
        }
        (Some(Running::Starting(at)), Outcome::StartFailed) | (Some(Running::Stopping(at)), Outcome::Stopped)
            if *at == number =>
        {
            agent.running.remove(&slot);
        }
        (Some(Running::Receiving(at)), Outcome::Received | Outcome::ReceiveFailed) if *at == number => {}
        (Some(Running::Draining(at)), Outcome::Drained) if *at == number => {}
        (None, Outcome::Stopped) => {}
        _ => return false,
    }
    agent.inbox.push_back(Item::Executed(slot, number, outcome));
    true
}

/// Tells the core what the executor has done.
fn report(core: &mut Core, now: Nanos, group: &GroupId, number: u64, outcome: Outcome) {
    match outcome {
        Outcome::Started => core.on_started(now, group, number),
        Outcome::Stopped => core.on_stopped(now, group, number),
        Outcome::StartFailed => core.on_start_failed(now, group, number),
        Outcome::Received => core.on_received(now, group, number),
        Outcome::ReceiveFailed => core.on_receive_failed(now, group, number, String::new()),
        Outcome::Drained => core.on_drained(now, group, number, DrainSummary::default()),
    }
}

fn input_line(item: &Item) -> String {
    match item {
        Item::Applied(index, entry) => match entry {
            Some(entry) => format!("# {index} {entry:?}"),
            None => format!("# {index} blank"),
        },
        other => format!("< {other:?}"),
    }
}
