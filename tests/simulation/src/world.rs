//! The discrete-event world: machines, network, events, and what an event does to the machine that it reaches.

use baton_node::Input;
use std::collections::BTreeMap;

use baton_cluster::{
    command::{Electorate, GateRole},
    core::{GroupSettings, Settings},
    ids::{Epoch, GroupId, Index, Nanos, Role, VoterId},
    message::Message,
    timing::Timing,
};

use super::{
    agent::{self, Agent, Process, Stimulus},
    checker::Checker,
    clock::{Clock, Instant},
    faults::{FaultEnd, FaultPlan},
    growth::ThirdMember,
    kernel::{Acknowledgement, Heartbeat, InFlight, Kernel},
    machine::{Machine, Running},
    mutation::Mutation,
    network::Network,
    pair::{Pair, PairResult},
    raft::{Raft, RaftMessage, members::THIRD},
    random::Random,
    reconfiguration,
    storage::{Storage, StorageStep},
    trace::Trace,
};

mod heartbeats;

/// What travels on the channel between two agents.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would allocate for each simulated report")]
pub enum Payload {
    /// Between the cores.
    Core(Message),
    /// Between the rafts.
    Raft(RaftMessage),
}

/// What the executor reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Started.
    Started,
    /// Stopped.
    Stopped,
    /// Could not start.
    StartFailed,
    /// Can receive.
    Received,
    /// Cannot receive.
    ReceiveFailed,
    /// The flows have ended.
    Drained,
}

/// An event. The first field of most is the position of the machine, `life` the boot or the run of the agent it belongs to.
#[derive(Debug)]
pub enum Event {
    /// The pulse's timer.
    HeartbeatTimer(usize, u64),
    /// A beat that the pulse has written is stamped and leaves.
    Egress(usize, u64, usize, VoterId, Heartbeat),
    /// A beat arrives on a link.
    Heartbeat(usize, usize, Heartbeat),
    /// The program goes on with a beat.
    FinishHeartbeat(usize, u64, usize, InFlight),
    /// An acknowledgement arrives.
    Acknowledged(usize, Acknowledgement),
    /// A message arrives on the channel.
    Channel(usize, VoterId, Box<Payload>),
    /// A write of raft is done.
    Written(usize, u64, u64),
    /// Raft's heartbeat timer.
    RaftTick(usize, u64),
    /// The driver goes on.
    Run(usize, u64, Instant),
    /// The executor has done something.
    Executed(usize, u64, usize, Epoch, Outcome),
    /// An operator gives an order to this machine's agent, or the service manager stops it.
    Deliver(usize, Box<Stimulus>),
    /// The machine boots.
    Boot(usize),
    /// The agent starts.
    Start(usize),
    /// The keeper's timer.
    RestartHelperTimer(usize, u64),
    /// What an agent wants of a storage goes on.
    Storage(usize, u64, StorageStep),
    /// Whoever has a storage open writes.
    Write,
    /// The machines' watchdogs.
    Watchdogs,
    /// A device cuts a machine's power.
    PowerCut(usize),
    /// A two-node command completes.
    Pair(usize, u64, PairResult),
    /// The next reload that adds or removes a group.
    Reload,
    /// The next tick of the lasting faults.
    Lasting,
    /// The next planned restart.
    Upgrade,
    /// An operator flips a switch.
    AdminFlag,
    /// Voters or lease change.
    MembershipChange,
    /// A third machine comes to two.
    ThirdMember,
    /// The next fault.
    Fault,
    /// A fault ends.
    EndFault(FaultEnd),
    /// The faults stop.
    EndAllFaults,
    /// After the faults: has everything recovered?
    CheckRecovery,
}

impl Event {
    /// Whether a full queue may drop it.
    pub const fn is_packet(&self) -> bool {
        matches!(self, Self::Heartbeat(..) | Self::Acknowledged(..) | Self::Channel(..))
    }
}

/// The whole of it.
pub struct World {
    /// True time.
    pub now: Instant,
    /// What comes.
    pub queue: super::queue::Queue<Event>,
    /// The machines, voter 1 first.
    pub machines: Vec<Machine>,
    /// The backplane.
    pub network: Network,
    /// The time constants that all share.
    pub timing: Timing,
    /// The groups, by slot.
    pub groups: Vec<GroupSettings>,
    /// Their names, by slot.
    pub group_ids: Vec<GroupId>,
    /// The voters and their roles.
    pub voters: Vec<(VoterId, Role)>,
    /// Chance.
    pub random: Random,
    /// The observer.
    pub checker: Checker,
    /// The trace.
    pub trace: Trace,
    /// The plan of the faults.
    pub plan: FaultPlan,
    /// The rule left out.
    pub mutation: Option<Mutation>,
    /// Whether the faults are over.
    pub faults_ended: bool,
    /// The state of the lasting faults, in a run that has them.
    pub lasting: Option<crate::lasting::LastingFaults>,
    /// Raft's leader lease, and the time between its heartbeats.
    pub raft_lease_ns: Nanos,
    /// Log entries that are kept before they become a snapshot.
    pub log_max: usize,
    /// In a thousand: how often a program or the pulse is preempted in its middle.
    pub racy: u64,
    /// Whether all is over.
    pub done: bool,
    /// Since when every group has been served after the faults.
    pub served_since: Option<Instant>,
    /// Since when all has been well after the faults, and the newest entry then.
    pub healthy_since: Option<(Instant, Index)>,
    /// Chance for planned restarts, where the world has them.
    pub upgrades: Option<Random>,
    /// The random stream of reloads that add or remove a group, if this seed has them.
    pub reloads: Option<Random>,
    /// The source of chance of the operators' switches, in worlds that have them.
    pub admin_flags: Option<Random>,
    /// The source of chance of changes of voters and lease, in worlds that have them.
    pub membership_changes: Option<Random>,
    /// The storage of a group, in worlds that have one.
    pub storage: Option<Storage>,
    /// In worlds of two machines.
    pub pair: Option<Pair>,
    /// A third machine for two.
    pub third_member: Option<ThirdMember>,
}

impl World {
    /// The position of a voter among the machines.
    pub fn position(voter: VoterId) -> usize {
        usize::from(voter.0).saturating_sub(1)
    }

    /// Returns the gate slot of a group.
    pub fn slot(&self, group: &GroupId) -> Option<usize> {
        self.group_ids.iter().position(|id| id == group)
    }

    /// Sends a message on the channel between two agents.
    pub fn send(&mut self, from: VoterId, to: VoterId, payload: Payload) {
        for arrival in self.network.message(self.now, from.0, to.0).into_iter().flatten() {
            self.queue.push(arrival, Event::Channel(Self::position(to), from, Box::new(payload.clone())));
        }
    }

    /// Completes an operation of a reconciler after `delay` and a random time.
    pub fn finish_later(&mut self, position: usize, slot: usize, epoch: Epoch, outcome: Outcome, delay: u64) {
        let longest = if self.faults_ended { 10_000_000 } else { 4 * self.timing.hold_ns() };
        let at = self.now + delay + self.random.spread(100_000, longest);
        self.queue.push(at, Event::Executed(position, self.machines[position].generation, slot, epoch, outcome));
    }

    /// Writes a line into the trace.
    pub fn trace_line(&mut self, machine: Option<usize>, text: impl FnOnce() -> String) {
        if self.trace.on() {
            let who = machine.and_then(|position| self.machines.get(position)).map(|machine| machine.id.0);
            self.trace.line(self.now, &self.machines, who, &text());
        }
    }

    /// Asks the checker whether two machines serve one group.
    pub fn check_serving(&mut self) {
        self.checker.check_single_owner(&self.machines, &self.group_ids, self.now);
    }

    /// A machine boots: a new clock, new maps.
    pub fn boot(&mut self, position: usize) {
        let voters: Vec<VoterId> = self.voters.iter().map(|(voter, _)| *voter).collect();
        let at_boot = self.random.range(1_000_000_000, 100_000_000_000);
        let (groups, mutation, now) = (self.groups.len(), self.mutation, self.now);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        if machine.powered || machine.off {
            return;
        }
        machine.powered = true;
        machine.boot += 1;
        machine.clock = Clock::new(machine.rate_ppm, now, at_boot);
        machine.kernel = Some(Kernel::new(machine.id, &voters, groups, mutation));
        self.trace_line(Some(position), || "~ boots".to_owned());
        self.start_agent(position);
    }

    /// The agent starts: it counts its incarnation, closes what gates an earlier run left open, and begins.
    pub fn start_agent(&mut self, position: usize) {
        let (timing, mutation, named) = (self.timing, self.mutation, self.configured_voters());
        let voters: Vec<VoterId> = named.iter().map(|(voter, _)| *voter).collect();
        let jitter = self.random.below(timing.interval_ns);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        if machine.kernel.is_none() || machine.agent.is_some() {
            return;
        }
        let adopted = self.adopt(position);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let now = machine.local(self.now);
        let Some(kernel) = machine.kernel.as_mut() else {
            return;
        };
        machine.disk.incarnation += 1;
        machine.generation += 1;
        kernel.control.applied = 0;
        let adopting = adopted.is_some();
        if !adopting {
            kernel.control.incarnation = machine.disk.incarnation;
            kernel.set_electorate(Electorate::default());
            for gate in &mut kernel.gates {
                gate.1 = GateRole::Closed;
            }
        }
        let (adopted, running) = adopted.unwrap_or_default();
        let settings = Settings {
            keys: Vec::new(),
            me: machine.id,
            role: machine.role,
            voters: named.clone(),
            groups: reconfiguration::groups_of(machine, &self.groups),
            capacities: BTreeMap::new(),
            timing,
            incarnation: machine.disk.incarnation,
            adopted,
            pair: self.pair.as_ref().filter(|_| machine.id != THIRD).map(|pair| pair.settings(machine.id)),
            pairs_with: if self.pair.is_some() { crate::pair::other(machine.id).bit() } else { 0 },
            mutations: mutation.map(Mutation::core_mutations).unwrap_or_default(),
        };
        let raft = Raft::new(machine.id, &voters, self.raft_lease_ns, &machine.disk.durable);
        let raft = if self.pair.is_some() { raft.of_pair(mutation) } else { raft };
        let agent = Agent::new(settings, adopting, mutation, now, Process::new(raft, running, now + jitter));
        machine.agent = Some(Box::new(agent));
        let (generation, incarnation) = (machine.generation, machine.disk.incarnation);
        machine.paused = false;
        machine.hung = false;
        machine.agent_gone = false;
        let how = if adopting { ", adopts the gates" } else { "" };
        self.trace_line(Some(position), || format!("~ agent starts, incarnation {incarnation}{how}"));

        self.queue.push(self.now + jitter, Event::HeartbeatTimer(position, generation));
        self.queue.push(self.now + self.random.below(timing.interval_ns), Event::RaftTick(position, generation));
        agent::deliver(self, position, Event::Deliver(position, Box::new(Stimulus::Input(Input::Wake))));
    }

    /// The agent is gone, from one instant to the next; the kernel side stays.
    pub fn crash_agent(&mut self, position: usize) {
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        if machine.agent.take().is_some() {
            machine.generation += 1;
            machine.disk.crash(&mut self.random);
            machine.raft_role = ' ';
        }
        machine.agent_gone = true;
    }

    /// The machine is gone: maps, clock and all; the disk stays.
    pub fn crash_machine(&mut self, position: usize) {
        self.crash_agent(position);
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        machine.powered = false;
        machine.stalled = false;
        machine.kernel = None;
        machine.restart_helper = None;
        machine.adoptable.clear();
        machine.permitted &= self.mutation == Some(Mutation::PermissionStays);
        machine.backlog.clear();
        self.close_storage(position);
    }

    /// What was kept while the machine or its agent stood still happens now, in any order.
    pub fn resume(&mut self, position: usize) {
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        for event in std::mem::take(&mut machine.backlog) {
            self.queue.push(self.now + self.random.below(50_000), event);
        }
    }

    /// One event.
    pub fn dispatch(&mut self, event: Event) {
        match event {
            Event::Egress(to, ..)
            | Event::Heartbeat(to, ..)
            | Event::FinishHeartbeat(to, ..)
            | Event::Acknowledged(to, _) => {
                let Some(machine) = self.machines.get_mut(to) else {
                    return;
                };
                if machine.stalled {
                    machine.defer(event);
                } else {
                    self.kernel_event(event);
                }
            }
            Event::HeartbeatTimer(to, generation)
            | Event::Written(to, generation, _)
            | Event::RaftTick(to, generation)
            | Event::Run(to, generation, _)
            | Event::Storage(to, generation, _)
            | Event::Pair(to, generation, _)
            | Event::Executed(to, generation, ..) => {
                let Some(machine) = self.machines.get_mut(to) else {
                    return;
                };
                if machine.generation == generation {
                    self.agent_event(to, event);
                }
            }
            Event::Channel(to, ..) | Event::Deliver(to, _) => self.agent_event(to, event),
            Event::Boot(to) => self.boot(to),
            Event::Start(to) => self.start_agent(to),
            Event::RestartHelperTimer(to, generation) => match self.machines.get_mut(to) {
                Some(machine) if machine.stalled || machine.paused => machine.defer(event),
                _ => self.restart_helper_tick(to, generation),
            },
            Event::PowerCut(at) => self.cut_power(at),
            Event::Lasting => self.lasting_tick(),
            Event::Reload => reconfiguration::reload_one(self),
            Event::Upgrade => self.upgrade(),
            Event::AdminFlag => self.change_admin_flag(),
            Event::MembershipChange => self.change_membership(),
            Event::ThirdMember => self.advance_third_member(),
            Event::Write => self.write(),
            Event::Watchdogs => self.check_watchdogs(),
            Event::Fault => self.fault(),
            Event::EndFault(ends) => self.end_fault(ends),
            Event::EndAllFaults => self.end_all_faults(),
            Event::CheckRecovery => self.check_recovery(),
        }
    }

    fn agent_event(&mut self, to: usize, event: Event) {
        let Some(machine) = self.machines.get_mut(to) else {
            return;
        };
        if machine.agent.is_none() {
            return;
        }
        let pulse = matches!(event, Event::HeartbeatTimer(..));
        if machine.stalled || machine.paused || (machine.hung && !pulse) {
            machine.defer(event);
            return;
        }
        match event {
            Event::HeartbeatTimer(..) => self.heartbeat_tick(to),
            Event::Run(_, _, at) => agent::run(self, to, at),
            other => agent::deliver(self, to, other),
        }
    }

    /// What a machine's executor has running, for the checks.
    pub fn running(&self, position: usize, slot: usize) -> Option<Running> {
        self.machines.get(position)?.agent.as_ref()?.process.running.get(&slot).copied()
    }
}
