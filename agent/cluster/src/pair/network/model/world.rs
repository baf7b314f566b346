//! Two real state machines, with a model of their kernels, their logs and the network.

use super::super::*;
use crate::{
    ids::{MILLISECOND, Nanos, VoterId},
    time::nanos,
};

pub const TICK: Nanos = 10 * MILLISECOND;
pub const SECOND: Nanos = 100 * TICK;
const LEASE: Duration = Duration::from_millis(50);
const HOLD: Nanos = 66 * MILLISECOND;
/// The channel is closed when the heartbeats stop, and takes this long to connect again.
const RECONNECT_TIME: Nanos = 20 * TICK;

/// A part of the rule that a run leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omission {
    LeaseLimit,
    Floor,
    Beacons,
    WaitAfterLapse,
    LongWait,
    Probation,
}

/// Each fault is also its own repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The node reaches neither its partner nor the gateway, but still has clients.
    Isolation(usize),
    /// Both isolations at the same instant, so that an isolated node changes places with its partner.
    Swap,
    Freeze(usize),
    Power(usize),
    Gateway,
    /// These do not pass between the nodes.
    Heartbeats,
    Raft,
    Arp,
    /// The node's disk hangs, and its service dies.
    Disk(usize),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Site {
    pub gateway_delay: Nanos,
    /// The least time between the gateway's answers to one node.
    pub gateway_pause: Nanos,
    pub drops_beacons: bool,
    /// Whether something else always answers for the VIP.
    pub has_cache: bool,
}

#[derive(Clone, Default)]
struct Node {
    machine: NetworkTieBreaker,
    /// These three survive a reboot.
    owns: bool,
    is_alone: bool,
    record: PartnerRecord,
    is_started: bool,
    limit: Option<LeaseLimit>,
    lease_end: Nanos,
    acknowledged: Nanos,
    seen: Nanos,
    heard: Option<LeaseLimit>,
    withholds: bool,
    asked: Instant,
    answers: Vec<Nanos>,
    answered_at: Nanos,
}

#[derive(Clone, Default)]
pub struct World {
    pub now: Nanos,
    site: Site,
    nodes: [Node; 2],
    faults: Vec<Fault>,
    omission: Option<Omission>,
    channel_from: Nanos,
    /// When the logs could last agree, and when the nodes could last hear each other.
    shared_at: Nanos,
    contact_at: Nanos,
    /// The node that last reached the gateway without the other, and how often that has changed since.
    last_connected: Option<usize>,
    swaps: u32,
    connected_at: [Nanos; 2],
    takes_turns: bool,
    /// Until when the named risks explain two owners.
    excused_until: Nanos,
    pub two_owners: Nanos,
    pub is_unexplained: bool,
    pub outage: Nanos,
}

impl World {
    pub fn new(site: Site, omission: Option<Omission>) -> Self {
        let mut world = Self { now: 300 * SECOND, site, omission, ..Self::default() };
        world.nodes[0].owns = true;
        world.run(700);
        assert!(world.serves(0) && !world.nodes[0].is_alone);
        Self { outage: 0, ..world }
    }

    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    pub fn toggle(&mut self, fault: Fault) {
        if fault == Fault::Swap {
            return (0..2).for_each(|node| self.toggle(Fault::Isolation(node)));
        }
        if self.faults.extract_if(.., |active| *active == fault).count() == 0 {
            self.faults.push(fault);
        }
        self.channel_from = self.now + RECONNECT_TIME;
        if let Fault::Power(at) = fault {
            let Node { owns, is_alone, record, .. } = self.nodes[at];
            let machine = NetworkTieBreaker::restore(Records { partner: record, ..Records::default() });
            self.nodes[at] = Node { machine, owns, is_alone, record, withholds: true, ..Node::default() };
        }
    }

    pub fn confirm(&mut self, at: usize) {
        self.nodes[at].machine.confirm();
    }

    fn is_attached(&self, at: usize) -> bool {
        !self.has(Fault::Isolation(at)) && !self.has(Fault::Power(at))
    }

    fn runs(&self, at: usize) -> bool {
        !self.has(Fault::Freeze(at)) && !self.has(Fault::Power(at))
    }

    fn passes(&self, traffic: Fault) -> bool {
        let is_connecting = traffic == Fault::Raft && self.now < self.channel_from;
        self.is_attached(0) && self.is_attached(1) && !self.has(traffic) && !is_connecting
    }

    pub fn serves(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        node.owns && node.is_started && self.now < node.lease_end && !self.has(Fault::Disk(at))
    }

    pub fn is_served(&self) -> bool {
        (0..2).any(|at| self.serves(at) && self.is_attached(at))
    }

    /// Whether a node runs, and reaches the gateway.
    pub fn could_serve(&self, at: usize) -> bool {
        self.runs(at) && self.is_attached(at) && !self.has(Fault::Gateway) && !self.has(Fault::Disk(at))
    }

    pub fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += TICK;
            self.observe_named_risks();
            for at in 0..2 {
                if self.runs(at) {
                    self.step(at);
                    self.send_heartbeat(at);
                }
            }
            self.replicate();
            if self.serves(0) && self.serves(1) {
                self.two_owners += TICK;
                self.is_unexplained |= self.now > self.excused_until;
            }
            self.outage += if self.is_served() { 0 } else { TICK };
        }
    }

    /// These are the risks that the manual names. They depend only on the network.
    fn observe_named_risks(&mut self) {
        let is_connected = [0, 1].map(|at| self.is_attached(at) && self.runs(at) && !self.has(Fault::Gateway));
        let mut is_at_risk = false;
        if self.runs(0) && self.runs(1) && (self.passes(Fault::Heartbeats) || self.passes(Fault::Arp)) {
            (self.contact_at, self.last_connected, self.swaps, self.takes_turns) = (self.now, None, 0, false);
        } else if is_connected == [true; 2] {
            is_at_risk = true;
        } else if let Some(at) = is_connected.iter().position(|it| *it) {
            if self.last_connected.replace(at) == Some(1 - at) {
                self.swaps += 1;
                self.takes_turns |= self.swaps >= 2 && self.now <= self.connected_at[at] + nanos(ANSWER_GAP_MAX);
                is_at_risk = self.now <= self.contact_at + 22 * TICK || self.takes_turns;
            }
            self.connected_at[at] = self.now;
        }
        if is_at_risk {
            self.excused_until = self.now + nanos(LONG_EXTENSION) + TICK;
        }
    }

    /// The log takes a while to reach the node that returns.
    fn replicate(&mut self) {
        if !(self.passes(Fault::Raft) && self.passes(Fault::Heartbeats) && self.runs(0) && self.runs(1)) {
            return;
        }
        self.shared_at = self.now;
        if !self.now.is_multiple_of(25 * TICK) || self.has(Fault::Disk(0)) || self.has(Fault::Disk(1)) {
            return;
        }
        let leader = (0..2).filter(|at| self.nodes[*at].is_alone).max_by_key(|at| self.serves(*at));
        for (at, node) in self.nodes.iter_mut().enumerate() {
            node.owns = leader.map_or(node.owns, |leader| leader == at);
            node.is_alone &= leader == Some(at) && node.acknowledged < self.now;
            node.is_started = true;
        }
    }

    fn send_heartbeat(&mut self, from: usize) {
        if !self.passes(Fault::Heartbeats) {
            return;
        }
        let [sender, receiver] = self.nodes.get_disjoint_mut([from, 1 - from]).unwrap();
        (receiver.seen, receiver.heard) = (self.now, sender.limit);
        if !receiver.withholds || self.omission == Some(Omission::Floor) {
            sender.acknowledged = self.now;
        }
    }

    fn situation(&self, at: usize) -> Situation {
        let (node, now) = (&self.nodes[at], self.now);
        let declaration = node.heard.map(|limit| limit.declaration);
        let is_silent = now > node.seen + HOLD;
        let is_gone = is_silent || declaration.is_some_and(|it| it.stance == Stance::Withdrawn);
        let partner_is_alone = node.heard.is_some_and(|limit| limit.is_alone);
        Situation {
            now: Instant::from_nanos(now),
            boot_time: now,
            clock_gain: Duration::ZERO,
            lease: LEASE,
            longest_lease: LEASE,
            me: VoterId(1 + at as u8),
            other: VoterId(2 - at as u8),
            partner: match is_gone {
                true if node.withholds => {
                    Partner::Gone { is_silent, assurance: declaration.and_then(|it| it.assurance(LEASE)) }
                }
                true => Partner::Missing,
                false if self.nodes[1 - at].is_started || partner_is_alone => Partner::Present,
                false => Partner::Starting,
            },
            last_seen: node.seen,
            declaration: declaration.filter(|_| !is_silent),
            acknowledged: node.acknowledged,
            partner_is_alone,
            partner_is_old: false,
            partner_lacks_target: false,
            is_alone: node.is_alone,
            owns_groups: node.owns,
            is_unfit: self.has(Fault::Disk(at)),
            log: if self.has(Fault::Disk(at)) {
                LogAccess::DiskHangs
            } else if is_silent || now > self.shared_at + 2 * SECOND {
                LogAccess::Separate
            } else {
                LogAccess::Shared
            },
            is_leaving: false,
            has_inherited_lease: self.omission == Some(Omission::WaitAfterLapse),
        }
    }

    fn step(&mut self, at: usize) {
        let (now, situation, is_attached) = (self.now, self.situation(at), self.is_attached(at));
        let node = &mut self.nodes[at];
        if node.answers.extract_if(.., |due| *due <= now).count() > 0 && is_attached {
            node.machine.on_event(NetworkEvent::TargetAnswered { sent: node.asked, by_ping: false });
        }
        if self.omission == Some(Omission::LongWait) {
            node.machine.watch.on_exclusive_lease(situation.now);
        }
        let decision = node.machine.step(&situation);
        let was_alone = node.is_alone;
        if decision.may_take_over {
            (node.owns, node.is_alone) = (true, true);
        }
        node.is_started |= node.is_alone;
        node.withholds = node.is_alone || !node.is_started || !situation.partner.is_present();
        node.limit = Some(decision.limit);
        let limit = decision.limit.until(node.acknowledged, situation.partner_is_alone);
        let limit = match self.omission {
            Some(Omission::LeaseLimit) => Nanos::MAX,
            Some(Omission::Probation) if node.is_alone && !node.machine.lease.is_established(&situation) => {
                limit + nanos(LONG_EXTENSION - SHORT_EXTENSION)
            }
            _ => limit,
        };
        node.lease_end = node.lease_end.max(limit.min(now + nanos(LEASE)));
        let steps_again = node.is_alone != was_alone || situation.partner == Partner::Missing;
        decision.commands.into_iter().for_each(|command| self.execute(at, command));
        if steps_again {
            self.step(at);
        }
    }

    fn execute(&mut self, at: usize, command: NetworkCommand) {
        match command {
            NetworkCommand::AskTargets { at: asked, by_arp } => {
                let arrives = by_arp && self.is_attached(at) && !self.has(Fault::Gateway);
                let node = &mut self.nodes[at];
                node.asked = asked;
                if arrives && self.now >= node.answered_at + self.site.gateway_pause {
                    node.answered_at = self.now;
                    node.answers.push(self.now + self.site.gateway_delay);
                }
            }
            NetworkCommand::AskVips { .. } => {
                if self.site.has_cache || (self.passes(Fault::Arp) && self.serves(1 - at)) {
                    let responder = Responder { address: [192, 0, 2, 10].into(), mac: None, has_other_key: false };
                    self.nodes[at].machine.on_event(NetworkEvent::VipAnswered(responder));
                }
            }
            NetworkCommand::Beacon(beacon) if beacon.stance.is_some() && self.omission == Some(Omission::Beacons) => {}
            NetworkCommand::Beacon(beacon) => {
                let by_arp = self.passes(Fault::Arp) && !self.site.drops_beacons;
                if by_arp || (beacon.stance.is_some() && self.passes(Fault::Raft)) {
                    self.nodes[1 - at].machine.on_event(NetworkEvent::Beacon { beacon, covers_all_networks: by_arp });
                }
            }
            NetworkCommand::Store(records) => self.nodes[at].record = records.partner,
        }
    }
}
