//! The discrete-event simulation: the machines, the network, and the dispatch of events to them.

use baton_cluster::{
    core::GroupSettings,
    ids::{Epoch, GroupId, Index, Nanos, Role, VoterId},
    message::Message,
    pair::NetworkEvent,
    timing::Timing,
};

use super::{
    agent::{
        self, Stimulus,
        reachability::{ProbeMessage, Task},
    },
    checker::Checker,
    client_network::ClientNetwork,
    clock::Instant,
    faults::{FaultEnd, FaultPlan},
    gate_failure::GateFailure,
    growth::ThirdMember,
    kernel::{Acknowledgement, Heartbeat, InFlight},
    machine::{Machine, Running},
    mutation::Mutation,
    network::Network,
    network_pair::NetworkPair,
    pair::{Pair, PairResult},
    raft::RaftMessage,
    random::Random,
    reconfiguration,
    replacements::Replacements,
    slowness::SlowTrial,
    storage::{Storage, StorageStep},
    trace::Trace,
};

mod heartbeats;
mod lifecycle;

/// The most events in one run. More indicate a bug in the simulation.
const EVENTS_MAX: u64 = 20_000_000;

/// A message on the channel between two agents.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a payload is already boxed in its event")]
pub enum Payload {
    Core(Message),
    Probe(ProbeMessage),
    Raft(RaftMessage),
}

/// The result of an executor operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Started,
    Stopped,
    StartFailed,
    Received,
    ReceiveFailed,
    Drained,
}

/// A scheduled event. The first field is usually the machine's position. A following `u64` is the
/// boot or the agent generation to which the event belongs.
#[derive(Debug)]
pub enum Event {
    HeartbeatTimer(usize, u64),
    /// A heartbeat gets its departure time and leaves the machine.
    Egress(usize, u64, usize, VoterId, Heartbeat),
    /// A heartbeat arrives on a link.
    Heartbeat(usize, usize, Heartbeat),
    /// A preempted BPF program resumes handling a heartbeat.
    FinishHeartbeat(usize, u64, usize, InFlight),
    /// An acknowledgment arrives.
    Acknowledged(usize, Acknowledgement),
    /// A message arrives on the channel.
    Channel(usize, VoterId, Box<Payload>),
    /// A Raft write completes.
    Written(usize, u64, u64),
    RaftTick(usize, u64),
    /// The event loop runs.
    Run(usize, u64, Instant),
    /// An executor operation completes.
    Executed(usize, u64, usize, Epoch, Outcome),
    /// An operator, the service manager or another process sends something to the agent.
    Deliver(usize, Box<Stimulus>),
    Boot(usize),
    /// The agent starts.
    Start(usize),
    RestartHelperTimer(usize, u64),
    /// The next step of a storage operation.
    Storage(usize, u64, StorageStep),
    /// Every writer attempts a write to the storage.
    Write,
    /// The next check of the watchdogs.
    Watchdogs,
    /// A fence device powers a machine off.
    PowerCut(usize),
    /// A two-node command completes.
    Pair(usize, u64, PairResult),
    /// A packet arrives for the tie-breaker in the restart helper.
    Caretaker(usize, NetworkEvent),
    /// The next reload that adds or removes a group.
    Reload,
    /// The next tick of the lasting faults.
    Lasting,
    /// The next planned restart.
    Upgrade,
    /// The next change of an admin flag or a directive.
    AdminFlag,
    /// The next change of the voters or of the lease duration.
    MembershipChange,
    /// The next step in adding or removing a pair's third member.
    ThirdMember,
    /// The next step in replacing a machine.
    Replacement,
    /// The reachability component continues.
    Reachability(usize, u64, Box<Task>),
    /// The faults of the client network change.
    ClientFault,
    /// The next check of what the client sees during a trial.
    CheckClient,
    /// The next step of the trial with slow disks and links.
    SlowTrial,
    /// The next fault.
    Fault,
    EndFault(FaultEnd),
    EndAllFaults,
    CheckRecovery,
}

impl Event {
    /// Returns whether a full backlog may drop the event.
    pub const fn is_packet(&self) -> bool {
        matches!(self, Self::Heartbeat(..) | Self::Acknowledged(..) | Self::Channel(..))
    }
}

pub struct World {
    /// True time.
    pub now: Instant,
    pub queue: super::queue::Queue<Event>,
    /// The machines, voter 1 first.
    pub machines: Vec<Machine>,
    pub network: Network,
    pub client_network: ClientNetwork,
    pub timing: Timing,
    /// The groups, by slot.
    pub groups: Vec<GroupSettings>,
    /// The IDs of the groups, by slot.
    pub group_ids: Vec<GroupId>,
    pub voters: Vec<(VoterId, Role)>,
    pub random: Random,
    pub checker: Checker,
    pub services: crate::service::Services,
    pub trace: Trace,
    pub plan: FaultPlan,
    pub mutation: Option<Mutation>,
    pub faults_ended: bool,
    /// The state of the lasting faults, in a run that has them.
    pub lasting: Option<crate::lasting::LastingFaults>,
    /// Raft's leader lease.
    pub raft_lease_ns: Nanos,
    /// The number of log entries after which a snapshot is taken.
    pub log_max: usize,
    /// The probability, in permille, that a BPF program or a heartbeat thread is preempted midway.
    pub racy: u64,
    pub done: bool,
    /// Since when every group has been served after the faults.
    pub served_since: Option<Instant>,
    /// Since when the cluster has been healthy after the faults, and the newest index at that time.
    pub healthy_since: Option<(Instant, Index)>,
    /// The random stream of planned restarts, if this seed has them.
    pub upgrades: Option<Random>,
    /// The random stream of reloads that add or remove a group, if this seed has them.
    pub reloads: Option<Random>,
    /// The random stream of admin flag changes, if this seed has them.
    pub admin_flags: Option<Random>,
    /// The random stream of membership and lease changes, if this seed has them.
    pub membership_changes: Option<Random>,
    pub storage: Option<Storage>,
    pub pair: Option<Pair>,
    pub network_pair: Option<NetworkPair>,
    pub third_member: Option<ThirdMember>,
    pub replacements: Option<Replacements>,
    pub slow_trial: Option<SlowTrial>,
    pub gate_failure: Option<GateFailure>,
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

    pub fn trace_line(&mut self, machine: Option<usize>, text: impl FnOnce() -> String) {
        if self.trace.on() {
            let who = machine.and_then(|position| self.machines.get(position)).map(|machine| machine.id.0);
            self.trace.line(self.now, &self.machines, who, &text());
        }
    }

    /// Checks that no two machines serve the same group.
    pub fn check_serving(&mut self) {
        let is_excused = self.is_at_named_risk();
        self.checker.check_single_owner(&self.machines, &self.group_ids, self.now, is_excused);
    }

    /// Moves the time forward to an event, and handles it.
    pub fn advance(&mut self, at: Instant, event: Event) {
        self.now = at;
        self.checker.statistics.events += 1;
        self.dispatch(event);
        self.observe_named_risks();
        self.observe_gate_failure();
        self.step_services();
        if self.checker.statistics.events > EVENTS_MAX {
            self.checker.record_stall(at, "the simulation does not terminate".to_owned());
        }
    }

    fn dispatch(&mut self, event: Event) {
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
            | Event::Reachability(to, generation, _)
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
            Event::Caretaker(to, event) => self.tell_caretaker(to, event),
            Event::PowerCut(at) => self.cut_power(at),
            Event::Lasting => self.lasting_tick(),
            Event::Reload => reconfiguration::reload_one(self),
            Event::Upgrade => self.upgrade(),
            Event::AdminFlag => self.change_admin_flag(),
            Event::MembershipChange => self.change_membership(),
            Event::ThirdMember => self.advance_third_member(),
            Event::Replacement => self.advance_replacement(),
            Event::Write => self.write(),
            Event::Watchdogs => self.check_watchdogs(),
            Event::ClientFault => self.disturb_client_network(),
            Event::CheckClient => self.check_client(),
            Event::SlowTrial => self.advance_slow_trial(),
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
        let hangs = if matches!(event, Event::HeartbeatTimer(..)) { machine.heartbeats_hang } else { machine.hung };
        if machine.stalled || machine.paused || hangs {
            machine.defer(event);
            return;
        }
        match event {
            Event::HeartbeatTimer(..) => self.heartbeat_tick(to),
            Event::Run(_, _, at) => agent::run(self, to, at),
            other => agent::deliver(self, to, other),
        }
    }

    /// Returns the state of a group in a machine's executor.
    pub fn running(&self, position: usize, slot: usize) -> Option<Running> {
        self.machines.get(position)?.agent.as_ref()?.process.running.get(&slot).copied()
    }
}
