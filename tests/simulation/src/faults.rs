//! Chooses the kind, target, time and duration of each fault.
//!
//! Most faults target an owner, the leader or the target of a move. Some react to what a core has
//! just done ([`Trigger`]), because the races that a missing rule exposes are short. Durations are
//! multiples of the hold.

use baton_cluster::{
    ids::{Role, VoterId},
    message::AdminRequest,
};
use baton_node::Input;

use super::{
    agent::{self, Stimulus},
    clock::Instant,
    network::Conditions,
    network_pair::SiteFault,
    random::Random,
    reconfiguration,
    world::{Event, World},
};

mod machines;
mod paths;

/// One direction of a link: the sender, the receiver and the link number.
pub type Path = (u8, u8, usize);

/// The scheduled end of a fault, or its next phase.
#[derive(Clone, Debug)]
pub enum FaultEnd {
    Cut(Vec<Path>),
    /// The paths are cut again, this many more times.
    Flap(Vec<Path>, u8),
    /// Restores these network conditions.
    Conditions(Conditions),
    /// User space resumes.
    Pause(usize),
    /// The machine resumes.
    Stall(usize),
    /// The core thread resumes.
    Hang(usize),
    /// The disk returns to its normal latency.
    Disk(usize),
    ClientLink(usize),
    /// Resources can start again.
    Starts(usize),
    /// Restores the event loop's preemption rate.
    Preempted(usize, u64),
    /// Kills the agent if its orderly stop has not finished.
    Stop(usize, u64),
    /// Injects a fault that a [`Trigger`] has scheduled.
    TargetedFault(usize, TargetedFault),
    /// Restores the preemption rate of the BPF programs and heartbeat threads.
    Race(u64),
    Site(SiteFault),
}

/// An action of a core that may provoke a targeted fault.
#[derive(Clone, Copy, Debug)]
pub enum Trigger {
    /// The core asked the second voter for a promise about the first.
    Asking(VoterId, VoterId),
    FloorRaised(VoterId),
    Promised(VoterId),
    /// The core proposed a conclusion about this node.
    Concluding(VoterId),
    /// The core proposed to release a group.
    Releasing,
    /// The core proposed a move to this node.
    Preparing(VoterId),
    /// The core proposed that a replica is up to date.
    CaughtUp,
    /// The core proposed a step of a membership or lease change.
    ChangingMembership,
    /// A node of a pair takes the tie-breaker, or proposes a tie-breaker entry.
    TakingTieBreaker,
}

/// A fault that can follow a [`Trigger`].
#[derive(Clone, Copy, Debug)]
pub enum TargetedFault {
    /// The agent crashes and restarts quickly.
    Agent,
    /// The machine crashes and reboots quickly.
    Machine,
    /// User space is paused.
    Pause,
    /// All traffic to and from the machine is dropped.
    Isolate,
    DropIncoming,
    /// The disk hangs.
    Disk,
    /// All paths to and from the machine are restored.
    Reconnect,
    /// The event loop is preempted after most turns.
    Lag,
    /// BPF programs and heartbeat threads are preempted midway, on all machines.
    Race,
    /// The machine's promises are delayed.
    Withhold,
    /// The core thread hangs for longer than the hang timeout.
    Hang,
}

/// The kinds of faults that a seed favors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultProfile {
    Everything,
    /// Paths that are repeatedly cut for about one hold.
    Flapping,
    /// Crashes and quick restarts.
    Restarts,
    /// Operator requests and releases.
    Requests,
    /// Agents that send heartbeats but make no progress.
    Hangs,
}

pub struct FaultPlan {
    /// The random stream of the faults.
    pub random: Random,
    pub focus: FaultProfile,
    /// When the faults stop.
    pub until: Instant,
    /// The probability, in permille, that a trigger provokes a fault.
    pub trigger_rate: u64,
    /// The network conditions when no fault degrades them.
    pub conditions: Conditions,
    /// The baseline preemption rate of the event loop, in permille.
    pub preempted: u64,
    /// The baseline preemption rate of the BPF programs and heartbeat threads, in permille.
    pub racy: u64,
    /// The longest pause between two faults, in eighths of a hold.
    pub pause_max: u64,
}

const EVERYTHING: &[u8] = b"icodpplwPPSWWAAMMDHFFRmmmsstnXzy";
const FLAPPING: &[u8] = b"ffffffiodpcwPDHzz";
const RESTARTS: &[u8] = b"AAAAMMMMAMidoPHDpWWcRzzzz";
const REQUESTS: &[u8] = b"mmmmmssFFFFRRtAAMPDHipnX";
const HANGS: &[u8] = b"WWWPPPSiodpAMDHczzyyy";

impl World {
    /// Injects a fault, and schedules the next.
    pub fn fault(&mut self) {
        if self.faults_ended {
            return;
        }
        self.checker.statistics.faults += 1;
        let kinds = match self.plan.focus {
            FaultProfile::Everything => EVERYTHING,
            FaultProfile::Flapping => FLAPPING,
            FaultProfile::Restarts => RESTARTS,
            FaultProfile::Requests => REQUESTS,
            FaultProfile::Hangs => HANGS,
        };
        let kind = kinds[self.plan.random.index(kinds.len())];
        let target = self.target();
        self.inject(kind, target);
        let hold = self.timing.hold_ns();
        let next = self.now + self.plan.random.spread(hold / 8, hold / 8 * self.plan.pause_max);
        if next < self.plan.until {
            self.queue.push(next, Event::Fault);
        }
    }

    fn inject(&mut self, kind: u8, target: usize) {
        let hold = self.timing.hold_ns();
        let duration = self.plan.random.spread(hold / 8, 6 * hold);
        let soon = self.plan.random.spread(hold / 20, 3 * hold);
        match kind {
            b'i' => self.cut(self.around(target, true, true), duration),
            b'c' => self.cut(self.around(target, true, false), duration),
            b'o' => self.cut(self.around(target, false, true), duration),
            b'd' => {
                let other = self.other(target);
                self.cut(self.between(target, other, false), duration);
            }
            b'p' => {
                let other = self.other(target);
                self.cut(self.between(target, other, true), duration);
            }
            b'l' => {
                let link = self.plan.random.index(self.network.links());
                let paths = self.all_paths().into_iter().filter(|path| path.2 == link).collect();
                self.cut(paths, duration);
            }
            b'w' => {
                let side = self.plan.random.draw();
                let paths = self.all_paths().into_iter().filter(|(a, b, _)| (side >> a) & 1 != (side >> b) & 1);
                self.cut(paths.collect(), duration);
            }
            b'f' => {
                let paths = if self.plan.random.per_mille(500) {
                    let (into, out) = [(true, true), (true, false), (false, true)][self.plan.random.index(3)];
                    self.around(target, into, out)
                } else {
                    let (other, both) = (self.other(target), self.plan.random.per_mille(500));
                    self.between(target, other, both)
                };
                let times = u8::try_from(self.plan.random.range(2, 8)).unwrap_or(2);
                self.end_fault(FaultEnd::Flap(paths, times));
            }
            b'z' => self.reduce_to_minimal_quorum(target),
            b'y' => self.hang_twice(target),
            b'P' => self.pause(target, duration),
            b'S' => self.stall(target, duration),
            b'W' => {
                let duration = self.plan.random.spread(hold, 2 * self.timing.hang_timeout_ns + 6 * hold);
                self.hang(target, duration);
            }
            b'A' => self.crash_and_restart_agent(target, soon),
            b'M' => self.crash_and_reboot(target, soon),
            b'D' => {
                self.trace_line(Some(target), || "! disk is slow".to_owned());
                if let Some(machine) = self.machines.get_mut(target) {
                    machine.disk.latency = (500_000, hold / 2);
                }
                self.schedule_end(4 * duration, FaultEnd::Disk(target));
            }
            b'H' => self.hang_disk(target, duration),
            b'F' => {
                self.trace_line(Some(target), || "! client link down".to_owned());
                if let Some(machine) = self.machines.get_mut(target) {
                    machine.client_link_up = false;
                }
                self.schedule_end(duration, FaultEnd::ClientLink(target));
                agent::wake(self, target);
            }
            b'R' => {
                self.trace_line(Some(target), || "! resources fail to start".to_owned());
                if let Some(machine) = self.machines.get_mut(target) {
                    machine.starts_fail = true;
                }
                self.schedule_end(duration, FaultEnd::Starts(target));
            }
            b'm' => self.request_move(),
            b's' => {
                let node = VoterId(u8::try_from(target + 1).unwrap_or(1));
                let on = self.plan.random.per_mille(400);
                self.submit_request(AdminRequest::Standby { node, on });
            }
            b't' => {
                self.trace_line(Some(target), || "! agent stop requested".to_owned());
                self.queue.push(self.now, Event::Deliver(target, Box::new(Stimulus::Input(Input::Stop(8 * hold)))));
                let generation = self.machines.get(target).map_or(0, |machine| machine.generation);
                self.schedule_end(8 * hold + soon, FaultEnd::Stop(target, generation));
            }
            b'n' => self.storm(duration),
            _ => {
                let before = self.machines.get(target).map_or(0, |machine| machine.preempted);
                self.trace_line(Some(target), || "! event loop lags".to_owned());
                if let Some(machine) = self.machines.get_mut(target) {
                    machine.preempted = 400;
                }
                self.schedule_end(duration, FaultEnd::Preempted(target, before.min(self.plan.preempted)));
            }
        }
    }

    /// Ends a fault, or begins its next phase.
    pub fn end_fault(&mut self, end: FaultEnd) {
        let hold = self.timing.hold_ns();
        self.trace_line(None, || format!("~ {}", describe(&end)));
        match end {
            FaultEnd::Cut(paths) => self.uncut(&paths),
            FaultEnd::Flap(paths, times) => {
                if times > 0 && !self.faults_ended {
                    let cut = hold / 10 * self.plan.random.range(6, 16);
                    let up_time = self.plan.random.spread(self.timing.interval_ns / 4, 3 * self.timing.interval_ns);
                    self.cut(paths.clone(), cut);
                    self.schedule_end(cut + up_time, FaultEnd::Flap(paths, times - 1));
                }
            }
            FaultEnd::Conditions(conditions) => self.network.conditions = conditions,
            FaultEnd::Pause(at) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.paused = false;
                }
                self.resume(at);
            }
            FaultEnd::Stall(at) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.stalled = false;
                }
                self.resume(at);
            }
            FaultEnd::Hang(at) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.hung = false;
                }
                self.resume(at);
            }
            FaultEnd::Disk(at) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.disk.latency = (50_000, 250_000);
                }
            }
            FaultEnd::ClientLink(at) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.client_link_up = true;
                }
                agent::wake(self, at);
            }
            FaultEnd::Starts(at) => {
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.starts_fail = false;
                }
            }
            FaultEnd::Preempted(at, before) => {
                let before = if self.faults_ended { 0 } else { before };
                if let Some(machine) = self.machines.get_mut(at) {
                    machine.preempted = before;
                }
            }
            FaultEnd::Stop(at, generation) => {
                let same = self.machines.get(at).is_some_and(|machine| machine.generation == generation);
                if same {
                    self.crash_agent(at);
                }
                self.queue.push(self.now + hold / 4, Event::Start(at));
            }
            FaultEnd::TargetedFault(at, fault) => self.inject_targeted(at, fault),
            FaultEnd::Race(usual) => self.racy = if self.faults_ended { 0 } else { usual },
            FaultEnd::Site(fault) => self.set_site_fault(fault, false),
        }
    }

    /// Ends all faults, and starts every machine and agent.
    pub fn end_all_faults(&mut self) {
        self.trace_line(None, || "~ the faults stop".to_owned());
        self.faults_ended = true;
        self.network.heal();
        self.repair_client_network();
        self.repair_gate();
        self.network.conditions = Conditions::HEALTHY;
        self.network.channel_both_ways = false;
        self.racy = 0;
        for at in 0..self.machines.len() {
            if let Some(machine) = self.machines.get_mut(at) {
                machine.stalled = false;
                machine.paused = false;
                machine.hung = false;
                machine.heartbeats_hang = false;
                machine.starts_fail = false;
                machine.preempted = 0;
                machine.promises_late = (0, 0);
                // A machine that is being replaced stays off.
                machine.off &= self.replacements.is_some();
                machine.disk.latency = (50_000, 250_000);
                machine.disk.hangs_until = 0;
            }
            self.resume(at);
            self.boot(at);
            self.start_agent(at);
            agent::wake(self, at);
        }
        reconfiguration::restore_all(self);
        self.queue.push(self.now, Event::CheckRecovery);
    }

    fn request_move(&mut self) {
        let nodes: Vec<VoterId> =
            self.voters.iter().filter(|(_, role)| *role == Role::Node).map(|(voter, _)| *voter).collect();
        let to = nodes[self.plan.random.index(nodes.len())];
        let group = self.group_ids[self.plan.random.index(self.group_ids.len())].clone();
        self.submit_request(AdminRequest::Move { group, to, force: false });
    }

    /// Submits an operator's request on a random machine.
    pub fn submit_request(&mut self, request: AdminRequest) {
        let at = self.plan.random.index(self.machines.len());
        self.trace_line(Some(at), || format!("! operator: {request:?}"));
        self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Request(request))));
    }

    pub(super) fn schedule_end(&mut self, after: u64, end: FaultEnd) {
        self.queue.push(self.now + after, Event::EndFault(end));
    }

    fn other(&mut self, at: usize) -> usize {
        let count = self.machines.len();
        (at + 1 + self.plan.random.index(count - 1)) % count
    }

    /// Chooses the target of a fault, preferring owners, the leader and the targets of moves.
    pub(super) fn target(&mut self) -> usize {
        let any = self.plan.random.index(self.machines.len());
        let slot = self.plan.random.index(self.group_ids.len());
        let group = self.checker.newest().and_then(|state| state.groups.get(&self.group_ids[slot]));
        let leader = self.machines.iter().position(|machine| machine.raft_role == 'L');
        let chosen = match self.plan.random.below(10) {
            0..=3 => group.and_then(|group| group.owner).map(Self::position),
            4..=5 => leader,
            6 => group.and_then(|group| group.movement).map(|movement| Self::position(movement.to)),
            _ => None,
        };
        chosen.unwrap_or(any)
    }
}

fn describe(end: &FaultEnd) -> String {
    match end {
        FaultEnd::Flap(_, left) => format!("a path flaps, {left} times left"),
        FaultEnd::TargetedFault(at, fault) => format!("targeted fault on {}: {fault:?}", at + 1),
        FaultEnd::Pause(at) => format!("{} resumes (user space)", at + 1),
        FaultEnd::Stall(at) => format!("{} resumes (machine)", at + 1),
        FaultEnd::Hang(at) => format!("{} resumes (core thread)", at + 1),
        FaultEnd::ClientLink(at) => format!("{} has its client link back", at + 1),
        FaultEnd::Cut(_) => "a cut ends".to_owned(),
        other => format!("{other:?}"),
    }
}
