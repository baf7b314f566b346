//! The event loop's clock, datapath, log, transport and components on a simulated machine.

use std::{cell::RefCell, fmt::Debug, rc::Rc};

use baton_cluster::{
    adaptation::{Delays, Meter},
    command::{Command, Electorate, GateRole},
    core::Core,
    entry::{Entry, StorageEntry},
    ids::{Epoch, GroupId, Incarnation, Index, Nanos, VoterId},
    message::Message,
    pair::{PairSettings, ThirdVote, TieBreakerView},
    schedule::rest_time,
    stalls::Stalls,
    time::WallTime,
    view::{LogProgress, RaftView, View},
};
use baton_node::{
    Input, PairEvent,
    io::{Clock, Components, Datapath, Io, Log, LogView, Platform, Transport},
};

use super::{Process, executor, raft_io};
use crate::{
    faults::Trigger,
    kernel::{Control, Kernel},
    machine::Machine,
    mutation::Mutation,
    pair,
    world::{Event, Payload, World},
};

/// The world as one running agent sees it.
pub struct Host<'a> {
    pub world: &'a mut World,
    pub position: usize,
    pub process: &'a mut Process,
}

impl Host<'_> {
    fn machine(&self) -> &Machine {
        &self.world.machines[self.position]
    }

    /// Calls a function with the kernel, which is missing only if the machine has just lost power.
    fn kernel<T: Default>(&mut self, function: impl FnOnce(&mut Kernel) -> T) -> T {
        self.world.machines[self.position].kernel.as_mut().map(function).unwrap_or_default()
    }

    fn trace(&mut self, mark: &str, subject: impl Debug) {
        self.world.trace_line(Some(self.position), || format!("{mark} {subject:?}"));
    }

    fn publish_incarnation(&mut self) {
        let incarnation = self.machine().disk.incarnation;
        self.kernel(|kernel| kernel.control.incarnation = incarnation);
    }
}

/// A shared handle to the host, which implements all five interfaces.
#[derive(Clone, Copy)]
pub struct Simulated<'a, 'h>(&'a RefCell<Host<'h>>);

pub fn io<'a, 'h>(host: &'a RefCell<Host<'h>>) -> Io<Simulated<'a, 'h>> {
    let handle = Simulated(host);
    Io { clock: handle, datapath: handle, log: handle, transport: handle, components: handle }
}

impl Platform for Simulated<'_, '_> {
    type Clock = Self;
    type Datapath = Self;
    type Log = Self;
    type Transport = Self;
    type Components = Self;
}

impl Clock for Simulated<'_, '_> {
    fn now(&self) -> Nanos {
        let host = self.0.borrow();
        host.machine().local(host.world.now)
    }
}

impl Datapath for Simulated<'_, '_> {
    fn refresh(&mut self, _: &Core) -> Result<(), String> {
        Ok(())
    }

    fn view(&mut self, core: &Core) -> View {
        let host = self.0.borrow();
        let (machine, now) = (host.machine(), host.world.now);
        let Some(kernel) = &machine.kernel else { return View::default() };
        let due = host.process.heartbeat_due;
        let is_stalled = machine.heartbeats_hang && machine.local(now) > due + host.world.timing.interval_ns / 2;
        View {
            now: machine.local(now),
            clock_gain: machine.clock.gained(now, core.hold_ns()),
            clock_lead: machine.clock.lead(now),
            peers: kernel.view(machine.local(now)),
            lease_end: kernel.reported_lease_end(),
            rest: kernel.control.rest,
            stalls: Stalls { current_since: is_stalled.then_some(due), ..kernel.control.stalls },
            delays: Delays {
                known: None,
                measured: host.process.meter.as_ref().map(Meter::result).unwrap_or_default(),
            },
            // This claim is false, so safety is shown not to depend on the evidence of a crash.
            separate_links: if host.world.timing.is_adaptive && machine.id == VoterId(2) { u8::MAX } else { 0 },
            last_delivery: if host.world.client_reaches(host.position) { machine.served_at(now) } else { 0 },
            interfaces_up: machine.client_link_up,
            steers: machine.steers,
            wall_clock: WallTime::from_unix_seconds(now / 1_000_000_000),
            ..View::default()
        }
    }

    fn advertise(&mut self, core: &Core, raft: RaftView) {
        let host = &mut *self.0.borrow_mut();
        let may_rest = core.may_rest() && host.world.network.alternates;
        let rest = if may_rest { rest_time(host.world.timing.interval_ns) } else { 0 };
        let news = |it: &Control| {
            (it.limit.map(|limit| limit.declaration), it.unreachable, it.leader, it.term, it.log_index, it.rest)
        };
        let has_news = host.kernel(|Kernel { control, .. }| {
            let before = news(control);
            control.rest = rest;
            control.limit = core.lease_limit();
            control.may_alternate = core.may_alternate_paths();
            control.unreachable = core.unreachable_mask();
            control.leader = raft.leader.map_or(0, |leader| leader.0);
            (control.term, control.log_index) = (raft.term, raft.log_index);
            control.applied = core.state().applied;
            news(control) != before
        });
        if has_news {
            host.world.rouse(host.position, host.process);
        }
    }

    fn show_progress(&mut self) {
        self.0.borrow_mut().kernel(|kernel| kernel.control.token += 1);
    }

    /// A simulated node does not extend its waits.
    fn show_progress_until(&mut self, _: Nanos) {}

    /// Simulated heartbeats carry no digest, so safety is shown not to depend on it.
    fn set_digest(&mut self, _: u32) {}

    fn wakes_before_expiry(&self) -> bool {
        self.0.borrow().process.steady
    }

    fn set_floor(&mut self, peer: VoterId, floor: Index) {
        let host = &mut *self.0.borrow_mut();
        host.trace(">", Command::SetFloor { peer, floor });
        host.kernel(|kernel| kernel.set_floor(peer, floor));
        if floor == Index::MAX {
            host.world.trigger(host.position, Trigger::FloorRaised(peer));
        }
    }

    fn set_gate(&mut self, group: &GroupId, epoch: Epoch, role: GateRole) -> Result<(), String> {
        let mut host = self.0.borrow_mut();
        let slot = host.world.slot(group).ok_or_else(|| format!("group {group} has no gate"))?;
        host.trace(">", format_args!("SetGate {group} {epoch} {role:?}"));
        host.kernel(|kernel| kernel.gates[slot] = (epoch, role));
        host.world.check_serving();
        Ok(())
    }

    fn set_electorate(&mut self, electorate: Electorate) {
        let mut host = self.0.borrow_mut();
        host.trace(">", electorate);
        if host.kernel(|kernel| kernel.set_electorate(electorate)) {
            host.world.check_serving();
        }
    }

    fn set_gate_index(&mut self, index: Index) {
        let host = &mut *self.0.borrow_mut();
        host.trace(">", Command::SetGateIndex(index));
        host.kernel(|kernel| kernel.control.gate_index = index);
        host.world.rouse(host.position, host.process);
    }

    fn complete_adoption(&mut self) {
        let mut host = self.0.borrow_mut();
        host.trace(" ", format_args!("adoption complete"));
        host.publish_incarnation();
    }

    fn abandon_adoption(&mut self, _helper_exited: bool) {
        let mut host = self.0.borrow_mut();
        host.trace(" ", format_args!("adoption abandoned"));
        if host.world.mutation != Some(Mutation::OrphanKeepsGates) {
            host.kernel(|kernel| {
                kernel.clear_lease();
                kernel.gates.iter_mut().for_each(|gate| gate.1 = GateRole::Closed);
            });
        }
        host.publish_incarnation();
    }

    /// The simulated helper may time out at any moment, which covers every extension.
    fn extend_adoption(&mut self) {}
}

impl Log for Simulated<'_, '_> {
    fn view(&mut self, core: &Core) -> LogView {
        let host = &mut *self.0.borrow_mut();
        let (disk, now) = (&host.machine().disk, host.machine().local(host.world.now));
        let awaited_votes = host.process.raft.awaited_votes(now);
        let progress = LogProgress { write_ns: disk.reported_write_ns, is_writing: disk.is_writing(), awaited_votes };
        let process = &mut host.process;
        process.raft_seen = process.raft.status();
        let (leader, term, log_index) = process.raft_seen;
        let mut tie_breaker = TieBreakerView { third: process.raft.third(), ..TieBreakerView::default() };
        if let Some(record) = process.raft.record().filter(|_| tie_breaker.third != ThirdVote::Machine) {
            tie_breaker.mine = process.raft.has_tie_breaker();
            tie_breaker.alone = record.alone();
            tie_breaker.is_contradicted = process.raft.is_contradicted();
            tie_breaker.other_incarnation = record.incarnation(pair::other(core.settings().me));
        }
        LogView { raft: RaftView { leader, term, log_index }, disk_hangs: false, progress, tie_breaker }
    }

    fn partner(&self) -> Option<VoterId> {
        let host = self.0.borrow();
        host.process.raft.record().filter(|_| !host.process.raft.is_joining()).map(|_| pair::other(host.machine().id))
    }

    fn propose(&mut self, entry: Entry) {
        let host = &mut *self.0.borrow_mut();
        host.trace("> Propose", &entry);
        raft_io::propose(host.world, host.position, host.process, entry);
    }

    fn elect(&mut self, core: &Core) {
        let (now, mut host) = (self.now(), self.0.borrow_mut());
        host.trace(">", Command::Elect);
        // The model's membership is fixed, but a real replacement has no vote before its barrier.
        let me = host.world.machines[host.position].id;
        if !host.world.checker.newest().is_some_and(|state| state.is_vacant(me)) {
            host.process.raft.elect(now, core.pre_vote_timeout());
        }
    }

    fn step_aside(&mut self, _: VoterId) {
        self.0.borrow_mut().process.raft.step_aside();
    }

    fn resume_leadership(&mut self) {
        self.0.borrow_mut().process.raft.resume();
    }

    fn take_tie_breaker(&mut self, number: u64, other: VoterId, incarnation: Incarnation, forced: bool) {
        let host = &mut *self.0.borrow_mut();
        host.trace("> TakeTieBreaker", incarnation);
        host.world.trigger(host.position, Trigger::TakingTieBreaker);
        if !host.process.raft.take_tie_breaker(other, incarnation, forced) {
            let refused = PairEvent::TieBreakerRefused(number, "the other node has restarted".to_owned());
            host.process.inbox.push_back(Input::Pair(refused));
        }
    }

    fn reconcile_members(&mut self, core: &Core) {
        let mut host = self.0.borrow_mut();
        if host.world.third_member.is_some() {
            host.process.raft.reconcile_members(core.raft_members().1);
        }
    }
}

impl Transport for Simulated<'_, '_> {
    fn refresh(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn send(&mut self, to: VoterId, message: Message) {
        let host = &mut *self.0.borrow_mut();
        if !matches!(message, Message::Report(_)) {
            host.trace("> Send", (to, &message));
        }
        let trigger = match &message {
            Message::RequestPromise { node, .. } => Some(Trigger::Asking(*node, to)),
            Message::Promise { node, .. } => Some(Trigger::Promised(*node)),
            _ => None,
        };
        let (me, (sent_before, late_until)) = (host.machine().id, host.machine().promises_late);
        let world = &mut *host.world;
        if world.now < sent_before && matches!(trigger, Some(Trigger::Promised(_))) {
            let at = late_until + world.random.below(3 * world.timing.hold_ns());
            world.queue.push(at, Event::Channel(World::position(to), me, Box::new(Payload::Core(message))));
        } else {
            world.send(me, to, Payload::Core(message));
        }
        if let Some(trigger) = trigger {
            world.trigger(host.position, trigger);
        }
    }

    /// The simulated channel also delivers messages of earlier incarnations, which is the harder
    /// case.
    fn record_incarnation(&mut self, _: VoterId, _: Incarnation) {}
}

impl Components for Simulated<'_, '_> {
    fn next_input(&mut self, _: &Core) -> Option<Input> {
        let mut host = self.0.borrow_mut();
        let input = host.process.inbox.pop_front()?;
        match &input {
            Input::Message(_, Message::Report(_)) => {}
            Input::Applied(index, entry) => host.trace("#", format_args!("{index} {entry:?}")),
            other => host.trace("<", other),
        }
        Some(input)
    }

    fn complete_view(&self, view: &mut View) {
        view.tie_breaker.may_fence = self.0.borrow().machine().permitted;
    }

    fn execute(&mut self, _: &Core, command: Command) {
        let host = &mut *self.0.borrow_mut();
        match command {
            Command::SetGate { .. } => {}
            Command::Record(event) => {
                host.trace("=", &event);
                host.process.observer.record(event);
            }
            Command::Pair(command) => {
                host.trace(">", command);
                host.world.execute_pair_command(host.position, command);
            }
            command => {
                host.trace(">", &command);
                executor::begin(host.world, host.position, host.process, command);
            }
        }
    }

    fn set_partner(&mut self, partner: Option<VoterId>) -> Result<Option<PairSettings>, String> {
        let host = self.0.borrow();
        Ok(partner.and(host.world.pair_settings(host.position)))
    }

    fn applied(&mut self, core: &Core, index: Index, entry: Option<&Entry>) {
        let host = &mut *self.0.borrow_mut();
        if let Some(entry) = entry {
            raft_io::settle_proposal(host.process, entry);
        }
        if let Some(Entry::Storage { what: StorageEntry::Disown(by), .. }) = entry {
            host.world.disowned(*by);
        }
        if let Some(branch) = host.process.raft.branch(index) {
            host.world.checker.check_applied(host.world.now, core.settings().me, branch, entry, core.state());
        }
        if host.process.raft.entries() > host.world.log_max && core.state().applied == index {
            host.process.raft.compact(&Rc::new(core.state().clone()));
        }
    }

    fn stepped(&mut self, _: &Core) {}

    fn settled(&mut self, _: &Core) {}
}
