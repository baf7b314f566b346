//! The faults of a seed: what, to whom, when, for how long.
//!
//! Most hit whoever matters at the moment (an owner, the leader, the target of a move), and some answer to what a core has
//! just done ([`Moment`]), since the races that a missing rule loses are short. The unit of time is the hold.

use baton_cluster::{
    ids::{Role, VoterId},
    message::AdminRequest,
};
use baton_node::Input;

use super::{
    agent::{self, Stimulus},
    clock::Instant,
    network::Conditions,
    random::Random,
    reconfiguration,
    world::{Event, World},
};

mod paths;

/// One way of one pair on one link.
pub type Path = (u8, u8, usize);

/// The end of a fault.
#[derive(Clone, Debug)]
pub enum FaultEnd {
    /// The paths pass again.
    Cut(Vec<Path>),
    /// A flapping path: it is cut again for a while, so many times more.
    Flap(Vec<Path>, u8),
    /// The weather is as it was.
    Conditions(Conditions),
    /// User space goes on.
    Pause(usize),
    /// The machine goes on.
    Stall(usize),
    /// The async part goes on.
    Hang(usize),
    /// The disk is fast again.
    Disk(usize),
    /// The front link is up again.
    ClientLink(usize),
    /// Resources start again.
    Starts(usize),
    /// The driver is preempted as seldom as before.
    Preempted(usize, u64),
    /// An orderly stop took too long: the agent is killed.
    Stop(usize, u64),
    /// Something that a moment provoked.
    TargetedFault(usize, TargetedFault),
    /// Programs and pulses are preempted as seldom as before.
    Race(u64),
}

/// What a core has just done, and about whom.
#[derive(Clone, Copy, Debug)]
pub enum Trigger {
    /// It asked for a promise; the second is who was asked.
    Asking(VoterId, VoterId),
    /// It raised its floor.
    FloorRaised(VoterId),
    /// It promised.
    Promised(VoterId),
    /// It proposed a conclusion.
    Concluding(VoterId),
    /// It proposed to give a group up.
    Releasing,
    /// It proposed a move to a node.
    Preparing(VoterId),
    /// It proposed that a replica counts as up to date.
    CaughtUp,
    /// It proposed a change of voters or lease, or that one is settled.
    ChangingMembership,
    /// One of two machines takes the third seat, or says who is alone.
    TakingTieBreaker,
}

/// Faults that can follow a moment.
#[derive(Clone, Copy, Debug)]
pub enum TargetedFault {
    /// The agent crashes and comes back soon.
    Agent,
    /// The machine crashes and comes back soon.
    Machine,
    /// User space stands still.
    Pause,
    /// The machine is cut off.
    Isolate,
    /// It hears nobody.
    DropIncoming,
    /// Its disk hangs.
    Disk,
    /// It is heard again by everybody.
    Reconnect,
    /// Its driver is preempted at nearly every point.
    Lag,
    /// Programs and pulses everywhere are preempted in their middle.
    Race,
    /// What it promises arrives late.
    Withhold,
    /// Its async part stands still for longer than the bound.
    Hang,
}

/// What a seed leans to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultProfile {
    /// Everything alike.
    Everything,
    /// Paths that come and go around the length of a hold.
    Flapping,
    /// Crashes and quick restarts.
    Restarts,
    /// Orders, releases.
    Requests,
    /// Agents that live and do not act.
    Hangs,
}

/// The plan.
pub struct FaultPlan {
    /// Chance for faults alone.
    pub random: Random,
    /// What the seed leans to.
    pub focus: FaultProfile,
    /// When the faults stop.
    pub until: Instant,
    /// In a thousand: how often a moment provokes a strike.
    pub trigger_rate: u64,
    /// The weather between storms.
    pub conditions: Conditions,
    /// How often the driver is preempted without a fault.
    pub preempted: u64,
    /// How often programs and pulses are preempted without a fault.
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
    /// One fault begins, and the next is planned.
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
            b'S' => {
                self.trace_line(Some(target), || "! machine stalls".to_owned());
                if let Some(machine) = self.machines.get_mut(target).filter(|machine| machine.powered) {
                    machine.stalled = true;
                }
                self.schedule_end(duration, FaultEnd::Stall(target));
            }
            b'W' => {
                let duration = self.plan.random.spread(hold, 2 * self.timing.wedge_ns + 6 * hold);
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
                self.trace_line(Some(target), || "! front link down".to_owned());
                if let Some(machine) = self.machines.get_mut(target) {
                    machine.client_link_up = false;
                }
                self.schedule_end(duration, FaultEnd::ClientLink(target));
                agent::wake(self, target);
            }
            b'R' => {
                self.trace_line(Some(target), || "! resources do not start".to_owned());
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
                self.trace_line(Some(target), || "! agent is told to stop".to_owned());
                self.queue.push(self.now, Event::Deliver(target, Box::new(Stimulus::Input(Input::Stop(8 * hold)))));
                let life = self.machines.get(target).map_or(0, |machine| machine.generation);
                self.schedule_end(8 * hold + soon, FaultEnd::Stop(target, life));
            }
            b'n' => self.storm(duration),
            _ => {
                let before = self.machines.get(target).map_or(0, |machine| machine.preempted);
                self.trace_line(Some(target), || "! driver lags".to_owned());
                if let Some(machine) = self.machines.get_mut(target) {
                    machine.preempted = 400;
                }
                self.schedule_end(duration, FaultEnd::Preempted(target, before.min(self.plan.preempted)));
            }
        }
    }

    /// A fault ends (or, for some, goes into its next round).
    pub fn end_fault(&mut self, ends: FaultEnd) {
        let hold = self.timing.hold_ns();
        self.trace_line(None, || format!("~ {}", describe(&ends)));
        match ends {
            FaultEnd::Cut(paths) => self.uncut(&paths),
            FaultEnd::Flap(paths, times) => {
                if times > 0 && !self.faults_ended {
                    let cut = hold / 10 * self.plan.random.range(6, 16);
                    let whole = self.plan.random.spread(self.timing.interval_ns / 4, 3 * self.timing.interval_ns);
                    self.cut(paths.clone(), cut);
                    self.schedule_end(cut + whole, FaultEnd::Flap(paths, times - 1));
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
            FaultEnd::Stop(at, life) => {
                let same = self.machines.get(at).is_some_and(|machine| machine.generation == life);
                if same {
                    self.crash_agent(at);
                }
                self.queue.push(self.now + hold / 4, Event::Start(at));
            }
            FaultEnd::TargetedFault(at, strike) => self.inject_targeted(at, strike),
            FaultEnd::Race(usual) => self.racy = if self.faults_ended { 0 } else { usual },
        }
    }

    /// Everything is mended, and every machine runs.
    pub fn end_all_faults(&mut self) {
        self.trace_line(None, || "~ the faults stop".to_owned());
        self.faults_ended = true;
        self.network.heal();
        self.network.conditions = Conditions::HEALTHY;
        self.network.channel_both_ways = false;
        self.racy = 0;
        for at in 0..self.machines.len() {
            if let Some(machine) = self.machines.get_mut(at) {
                machine.stalled = false;
                machine.paused = false;
                machine.hung = false;
                machine.client_link_up = true;
                machine.starts_fail = false;
                machine.preempted = 0;
                machine.off = false;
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

    pub(super) fn hang(&mut self, at: usize, duration: u64) {
        self.trace_line(Some(at), || "! async part wedged".to_owned());
        if let Some(machine) = self.machines.get_mut(at) {
            machine.hung = true;
        }
        self.schedule_end(duration, FaultEnd::Hang(at));
    }

    pub(super) fn crash_and_restart_agent(&mut self, at: usize, back: u64) {
        self.trace_line(Some(at), || "! agent crashes".to_owned());
        self.crash_agent(at);
        self.queue.push(self.now + back, Event::Start(at));
    }

    pub(super) fn crash_and_reboot(&mut self, at: usize, back: u64) {
        self.trace_line(Some(at), || "! machine crashes".to_owned());
        self.crash_machine(at);
        self.queue.push(self.now + back, Event::Boot(at));
    }

    pub(super) fn pause(&mut self, at: usize, duration: u64) {
        self.trace_line(Some(at), || "! user space is paused".to_owned());
        if let Some(machine) = self.machines.get_mut(at) {
            machine.paused = true;
        }
        self.schedule_end(duration, FaultEnd::Pause(at));
    }

    pub(super) fn hang_disk(&mut self, at: usize, duration: u64) {
        self.trace_line(Some(at), || "! disk hangs".to_owned());
        let until = self.now + duration;
        if let Some(machine) = self.machines.get_mut(at) {
            machine.disk.hangs_until = until;
        }
    }

    fn request_move(&mut self) {
        let nodes: Vec<VoterId> =
            self.voters.iter().filter(|(_, role)| *role == Role::Node).map(|(voter, _)| *voter).collect();
        let to = nodes[self.plan.random.index(nodes.len())];
        let group = self.group_ids[self.plan.random.index(self.group_ids.len())].clone();
        self.submit_request(AdminRequest::Move { group, to, force: false });
    }

    /// An operator gives an order somewhere.
    pub fn submit_request(&mut self, order: AdminRequest) {
        let at = self.plan.random.index(self.machines.len());
        self.trace_line(Some(at), || format!("! operator: {order:?}"));
        self.queue.push(self.now, Event::Deliver(at, Box::new(Stimulus::Request(order))));
    }

    pub(super) fn schedule_end(&mut self, after: u64, ends: FaultEnd) {
        self.queue.push(self.now + after, Event::EndFault(ends));
    }

    fn other(&mut self, at: usize) -> usize {
        let count = self.machines.len();
        (at + 1 + self.plan.random.index(count - 1)) % count
    }

    /// Whom a fault hits: mostly somebody who matters.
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

fn describe(ends: &FaultEnd) -> String {
    match ends {
        FaultEnd::Flap(_, left) => format!("a path flaps, {left} times left"),
        FaultEnd::TargetedFault(at, strike) => format!("strike on {}: {strike:?}", at + 1),
        FaultEnd::Pause(at) => format!("{} goes on (user space)", at + 1),
        FaultEnd::Stall(at) => format!("{} goes on (machine)", at + 1),
        FaultEnd::Hang(at) => format!("{} goes on (async part)", at + 1),
        FaultEnd::ClientLink(at) => format!("{} has its front link back", at + 1),
        FaultEnd::Cut(_) => "a cut ends".to_owned(),
        other => format!("{other:?}"),
    }
}
