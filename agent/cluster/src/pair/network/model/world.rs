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
    /// The extension continues although the node can no longer object.
    Responsiveness,
}

/// Each fault is also its own repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The node reaches neither its partner nor the gateway, but still has clients.
    Isolation(usize),
    /// Both isolations at the same instant, so that an isolated node changes places with its partner.
    Swap,
    Freeze(usize),
    /// The core hangs, while the node keeps its heartbeats and its lease.
    Hang(usize),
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
    /// Whether each node has a gateway of its own, which answers while the node is isolated.
    pub is_distributed: bool,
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
    asked: HardwareInstant,
    answers: Vec<Nanos>,
    answered_at: Nanos,
    stepped_at: Nanos,
    last_delivery: Nanos,
}

#[derive(Clone, Default)]
pub struct World {
    pub now: Nanos,
    site: Site,
    nodes: [Node; 2],
    faults: Vec<Fault>,
    omission: Option<Omission>,
    channel_from: Nanos,
    /// When the logs could last agree.
    shared_at: Nanos,
    /// When each node last reached the gateway while it got no acknowledgments.
    could_extend_at: [Nanos; 2],
    pub has_clients: bool,
    /// The node to which they send their packets.
    reached: usize,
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
        let is_well = !self.has(Fault::Disk(at)) && !self.has(Fault::Hang(at));
        self.runs(at) && self.is_attached(at) && !self.has(Fault::Gateway) && is_well
    }

    fn reaches_gateway(&self, at: usize) -> bool {
        (self.is_attached(at) || self.site.is_distributed) && !self.has(Fault::Gateway)
    }

    pub fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += TICK;
            self.observe_named_risks();
            for at in 0..2 {
                if self.runs(at) && !self.has(Fault::Hang(at)) {
                    self.step(at);
                }
                if self.runs(at) {
                    self.renew(at);
                    self.send_heartbeat(at);
                }
            }
            let serving =
                [self.reached, 1 - self.reached].into_iter().find(|at| self.serves(*at) && self.is_attached(*at));
            if let Some(at) = serving.filter(|_| self.has_clients) {
                self.reached = at;
                self.nodes[at].last_delivery = self.now;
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
        let is_connected = [0, 1].map(|at| self.reaches_gateway(at));
        let is_split = is_connected == [true; 2] && !self.passes(Fault::Heartbeats) && !self.passes(Fault::Arp);
        let mut is_at_risk = is_split;
        for (at, is_connected) in is_connected.into_iter().enumerate() {
            if is_connected && self.runs(at) && self.now > self.nodes[at].acknowledged + 2 * TICK {
                self.could_extend_at[at] = self.now;
            }
            let is_cut_off = !is_connected && !self.passes(Fault::Arp);
            is_at_risk |= is_cut_off && self.now <= self.could_extend_at[at] + nanos(EXTENSION);
        }
        if is_at_risk {
            self.excused_until = self.now + SECOND;
        }
    }

    /// The log takes a while to reach the node that returns.
    fn replicate(&mut self) {
        let is_working = |at| self.runs(at) && !self.has(Fault::Hang(at));
        if !(self.passes(Fault::Raft) && self.passes(Fault::Heartbeats) && is_working(0) && is_working(1)) {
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
        let is_hung = now > self.nodes[1 - at].stepped_at + 40 * TICK;
        let is_gone = is_silent || is_hung || declaration.is_some_and(|it| it.stance == Stance::Withdrawn);
        let partner_is_alone = node.heard.is_some_and(|limit| limit.is_alone);
        Situation {
            now: HardwareInstant::from_nanos(now),
            boot_time: now,
            clock_gain: Duration::ZERO,
            lease: LEASE,
            longest_lease: LEASE,
            me: VoterId(1 + at as u8),
            other: VoterId(2 - at as u8),
            partner: match is_gone {
                true if node.withholds => {
                    let assurance = declaration.map_or(Assurance::UNKNOWN, |it| it.assurance(LEASE, partner_is_alone));
                    Partner::Gone { is_silent, assurance }
                }
                true => Partner::Missing,
                false if self.nodes[1 - at].is_started || partner_is_alone => Partner::Present,
                false => Partner::Starting,
            },
            last_seen: node.seen,
            rest: 0,
            declaration: declaration.filter(|_| !is_silent && !is_hung),
            acknowledged: node.acknowledged,
            partner_is_alone,
            partner_is_old: false,
            partner_lacks_target: false,
            is_alone: node.is_alone,
            owns_groups: node.owns,
            last_delivery: node.last_delivery,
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
        let (now, situation, is_connected) = (self.now, self.situation(at), self.reaches_gateway(at));
        let node = &mut self.nodes[at];
        node.stepped_at = now;
        if node.answers.extract_if(.., |due| *due <= now).count() > 0 && is_connected {
            node.machine.on_event(NetworkEvent::TargetAnswered { sent: node.asked, by_ping: false });
        }
        let decision = node.machine.step(&situation);
        let was_alone = node.is_alone;
        node.is_alone |= decision.may_take_over;
        node.owns |= was_alone;
        node.is_started |= node.is_alone;
        node.withholds = node.is_alone || !node.is_started || !situation.partner.is_present();
        node.limit = Some(decision.limit);
        let has_asked_vips = decision.commands.iter().any(|it| matches!(it, NetworkCommand::AskVips { .. }));
        let steps_again = node.is_alone != was_alone || situation.partner == Partner::Missing || has_asked_vips;
        decision.commands.into_iter().for_each(|command| self.execute(at, command));
        if steps_again {
            self.step(at);
        }
    }

    /// Does what the heartbeat thread does.
    fn renew(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(limit) = node.limit else { return };
        let until = limit.until(node.acknowledged, node.heard.is_some_and(|limit| limit.is_alone));
        let until = match self.omission {
            Some(Omission::LeaseLimit) => Nanos::MAX,
            Some(Omission::Responsiveness) if until > node.stepped_at + 20 * TICK => node.stepped_at + 3 * SECOND,
            _ => until,
        };
        node.lease_end = node.lease_end.max(until.min(self.now + nanos(LEASE)));
    }

    fn execute(&mut self, at: usize, command: NetworkCommand) {
        if matches!(command, NetworkCommand::Beacon(beacon) if beacon.stance.is_some()) {
            self.nodes[at].machine.on_event(NetworkEvent::BeaconSent);
        }
        match command {
            NetworkCommand::AskTargets { at: asked, by_arp } => {
                let arrives = by_arp && self.reaches_gateway(at);
                let node = &mut self.nodes[at];
                node.asked = asked;
                if arrives && self.now >= node.answered_at + self.site.gateway_pause {
                    node.answered_at = self.now;
                    node.answers.push(self.now + self.site.gateway_delay);
                }
            }
            NetworkCommand::AskVips { .. } => {
                self.nodes[at].machine.on_event(NetworkEvent::VipsAsked);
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
