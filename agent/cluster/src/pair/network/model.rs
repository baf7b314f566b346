//! A timed model of rule 15. Two real state machines run through every schedule of up to three faults
//! and repairs, with delays on both sides of each timeout.

use super::{watch::Wait, *};
use crate::{ids::MILLISECOND, pair::ClientSide};

const TICK: Nanos = 10 * MILLISECOND;
const LEASE: Nanos = 50 * MILLISECOND;
const HOLD: Nanos = 66 * MILLISECOND;
/// In ticks.
const DELAYS: [u32; 6] = [0, 10, 24, 48, 250, 550];

/// A part of the rule that a run leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Omission {
    LeaseLimit,
    Floor,
    FinalLapse,
    LongWait,
}

/// Each fault is also its own repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Isolation(usize),
    Freeze(usize),
    Power(usize),
    Gateway,
    /// No packet passes between the nodes, although both reach the gateway.
    Split,
    /// Heartbeats are dropped, but ARP passes.
    Firewall,
}

const FAULTS: [Fault; 9] = {
    use Fault::*;
    [Isolation(0), Isolation(1), Freeze(0), Freeze(1), Power(0), Power(1), Gateway, Split, Firewall]
};

#[derive(Clone, Default)]
struct Node {
    machine: NetworkTieBreaker,
    /// These two are in the node's log, and survive a reboot.
    owns: bool,
    is_alone: bool,
    lease_end: Nanos,
    acknowledged: Nanos,
    released: Nanos,
    seen: Nanos,
    is_heard: bool,
    partner_is_alone: bool,
    withholds: bool,
    probe: Option<(u64, Nanos, ClientProbe)>,
}

#[derive(Clone, Default)]
struct World {
    now: Nanos,
    nodes: [Node; 2],
    faults: Vec<Fault>,
    omission: Option<Omission>,
    /// When the gateway last answered each node, since a packet last passed between them.
    answered: [Option<Nanos>; 2],
    /// Whether the named risk has occurred.
    was_split: bool,
    two_owners: bool,
    outage: Nanos,
}

impl World {
    fn new(omission: Option<Omission>) -> Self {
        let mut world = Self { now: 100 * nanos(EXTENSION), omission, ..Self::default() };
        world.nodes[0].owns = true;
        world.run(50);
        Self { outage: 0, ..world }
    }

    fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    fn toggle(&mut self, fault: Fault) {
        if self.faults.extract_if(.., |active| *active == fault).count() == 0 {
            self.faults.push(fault);
        }
        if let Fault::Power(at) = fault {
            let Node { owns, is_alone, .. } = self.nodes[at];
            self.nodes[at] = Node { owns, is_alone, withholds: true, ..Node::default() };
        }
    }

    fn is_attached(&self, at: usize) -> bool {
        !self.has(Fault::Isolation(at)) && !self.has(Fault::Power(at))
    }

    fn runs(&self, at: usize) -> bool {
        !self.has(Fault::Freeze(at)) && !self.has(Fault::Power(at))
    }

    fn serves(&self, at: usize) -> bool {
        self.nodes[at].owns && self.now < self.nodes[at].lease_end
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += TICK;
            let passes_arp = self.is_attached(0) && self.is_attached(1) && !self.has(Fault::Split);
            let passes_heartbeats = passes_arp && !self.has(Fault::Firewall);
            for at in 0..2 {
                if self.runs(at) {
                    self.step(at, passes_arp);
                }
                if self.runs(at) && passes_heartbeats {
                    self.send_heartbeat(at);
                }
                self.two_owners |= self.serves(0) && self.serves(1);
            }
            // The log takes a while to reach the node that returns.
            if passes_heartbeats && self.runs(0) && self.runs(1) && self.now.is_multiple_of(25 * TICK) {
                let leader = (0..2).filter(|at| self.nodes[*at].is_alone).max_by_key(|at| self.serves(*at));
                for (at, node) in self.nodes.iter_mut().enumerate().filter(|_| leader.is_some()) {
                    (node.owns, node.is_alone) = (leader == Some(at), false);
                }
            }
            self.outage += if (0..2).any(|at| self.serves(at) && self.is_attached(at)) { 0 } else { TICK };
        }
    }

    fn send_heartbeat(&mut self, from: usize) {
        let ([sender, receiver], now) = (self.nodes.get_disjoint_mut([from, 1 - from]).unwrap(), self.now);
        (receiver.seen, receiver.is_heard, receiver.partner_is_alone) =
            (now, now <= sender.seen + HOLD, sender.is_alone);
        if !receiver.withholds || self.omission == Some(Omission::Floor) {
            (receiver.released, sender.acknowledged) = (now, now);
        }
        self.answered = [None; 2];
    }

    fn step(&mut self, at: usize, passes_arp: bool) {
        let (now, vip_answered) = (self.now, passes_arp && self.serves(1 - at));
        let has_target = self.is_attached(at) && !self.has(Fault::Gateway);
        let node = &mut self.nodes[at];
        if let Some((number, _, result)) = node.probe.take_if(|(_, done, _)| now >= *done) {
            node.machine.on_probe(number, result);
        }
        let is_paired = node.is_heard && node.released == node.seen && !node.is_alone && !node.partner_is_alone;
        let released = if self.omission == Some(Omission::LongWait) {
            node.released.max(now - now % (50 * TICK))
        } else {
            node.released
        };
        let partner = match now > node.seen + HOLD {
            true => Partner::Gone { released: node.withholds.then_some(Instant::from_nanos(released)) },
            false if is_paired => Partner::Paired,
            false => Partner::Heard,
        };
        if self.omission == Some(Omission::LongWait) {
            match &mut node.machine.partner {
                PartnerWatch::Gone { wait, .. } => *wait = Wait::Short,
                present => *present = PartnerWatch::Paired { since: Instant::BOOT },
            }
        }
        let situation = Situation {
            now: Instant::from_nanos(now),
            lease: Duration::from_nanos(LEASE),
            hold: Duration::from_nanos(HOLD),
            other: VoterId(1),
            partner,
            acknowledged: Instant::from_nanos(node.acknowledged),
            partner_is_alone: node.partner_is_alone,
            is_alone: node.is_alone,
            has_inherited_lease: self.omission == Some(Omission::FinalLapse)
                || (self.omission == Some(Omission::LongWait) && !node.owns),
        };
        let decision = node.machine.step(&situation);
        if matches!(decision.takeover, Takeover::Allowed { .. }) {
            node.owns = true;
            node.is_alone = true;
        }
        node.withholds = node.is_alone || now > node.seen + HOLD;
        if now < node.machine.limit(&situation).until(node.acknowledged, node.partner_is_alone)
            || self.omission == Some(Omission::LeaseLimit)
        {
            node.lease_end = now + LEASE;
        }
        let Some(number) = decision.probe else { return };
        let client_side = if has_target { ClientSide::Proven } else { ClientSide::Unreachable };
        node.probe = Some((number, now + 6 * TICK, ClientProbe { vip_answered: Some(vip_answered), client_side }));
        if has_target {
            self.answered[at] = Some(now);
            self.was_split |= self.answered[1 - at].is_some_and(|other| now <= other + nanos(INTERVAL));
        }
    }

    /// Returns a schedule that leads to two owners without the named risk.
    fn explore(&self, depth: usize) -> Option<Vec<(Fault, u32)>> {
        FAULTS.into_iter().find_map(|fault| {
            let (mut world, mut elapsed) = (self.clone(), 0);
            world.toggle(fault);
            DELAYS.into_iter().find_map(|delay| {
                world.run(delay - std::mem::replace(&mut elapsed, delay));
                let rest = if world.two_owners && !world.was_split {
                    Vec::new()
                } else {
                    (depth > 1 && !world.was_split).then(|| world.explore(depth - 1))??
                };
                Some([vec![(fault, delay)], rest].concat())
            })
        })
    }
}

#[test]
fn only_the_named_risk_leads_to_two_owners() {
    assert_eq!(World::new(None).explore(3), None);
}

#[test]
fn each_part_of_the_rule_is_needed() {
    for omission in [Omission::LeaseLimit, Omission::Floor, Omission::FinalLapse, Omission::LongWait] {
        assert!(World::new(Some(omission)).explore(3).is_some(), "{omission:?}");
    }
}

#[test]
fn a_single_fault_costs_at_most_half_a_second_and_only_on_the_owner() {
    for (fault, length) in
        FAULTS.into_iter().flat_map(|fault| (1..60).chain([1_000]).map(move |length| (fault, length)))
    {
        let mut world = World::new(None);
        for ticks in [length, 600] {
            world.toggle(fault);
            world.run(ticks);
        }
        let limit =
            if matches!(fault, Fault::Isolation(0) | Fault::Freeze(0) | Fault::Power(0)) { 50 * TICK } else { 0 };
        assert!(world.outage <= limit, "{fault:?} for {length} ticks: {} ticks of outage", world.outage / TICK);
        assert!(fault == Fault::Split || !world.two_owners, "{fault:?} for {length} ticks");
        assert!(fault != Fault::Split || length < 1_000 || (world.two_owners && world.was_split));
    }
}

#[test]
fn a_survivor_serves_again_after_a_reboot() {
    let mut world = World::new(None);
    for fault in [Fault::Power(0), Fault::Power(1), Fault::Power(1)] {
        world.toggle(fault);
        world.run(600);
    }
    assert!(world.serves(1));
}
