//! A pair with the network as its tie-breaker (docs/internals/safety.md, rule 15): the probe target, the
//! beacons, and the restart after which a node takes its partner's log.

mod faults;
mod risks;

use baton_cluster::{
    ids::{MILLISECOND, Nanos},
    pair::{NetworkCommand, NetworkEvent, Responder},
};

pub use self::faults::SiteFault;
use self::risks::Risks;
use crate::{
    client_network::Distraction,
    log::Durable,
    pair::PairResult,
    random::Random,
    world::{Event, World},
};

/// The time in which both nodes join the new cluster.
pub const FORMATION_NS: Nanos = 1_000 * MILLISECOND;
/// The faults go on for several of the longest extensions.
pub const FAULTS_NS: Nanos = 14_000 * MILLISECOND;

pub struct NetworkPair {
    random: Random,
    /// The longest time that the target needs to answer.
    pub(crate) target_delay: Nanos,
    /// Whether the network drops the beacons, because it floods no ARP request and filters the others.
    pub(crate) drops_beacons: bool,
    /// Whether each node has a gateway of its own, which answers while the node's link is silent.
    is_distributed: bool,
    /// Whether the nodes cannot exchange ARP, although both may reach the target.
    isolates_ports: bool,
    /// The longest time between two of the short faults that every layout has.
    calm_ns: Nanos,
    risks: Risks,
}

/// The process that runs the tie-breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    Agent,
    RestartHelper,
}

impl NetworkPair {
    /// Returns an ordinary network.
    pub fn scripted(seed: u64) -> Self {
        Self {
            random: Random::new(seed, 15),
            target_delay: MILLISECOND,
            drops_beacons: false,
            is_distributed: false,
            isolates_ports: false,
            calm_ns: 0,
            risks: Risks::default(),
        }
    }

    pub fn of(seed: u64) -> Self {
        let mut pair = Self::scripted(seed);
        pair.target_delay = [1, 1, 1, 4, 60][pair.random.index(5)] * MILLISECOND;
        pair.drops_beacons = pair.random.per_mille(100);
        pair.is_distributed = pair.random.per_mille(150);
        pair.calm_ns = [65, 400, 2_000][pair.random.index(3)] * MILLISECOND;
        pair
    }

    /// Returns what the target's answers add to a takeover, or `None` if the status promises no time.
    pub fn time_for_probes(&self) -> Option<Nanos> {
        (!self.drops_beacons).then_some(3 * self.target_delay)
    }

    /// Returns the factor by which the short faults are rarer, so that the long waits can also end.
    pub fn calm(&self, hold: Nanos) -> u64 {
        (self.calm_ns / hold).max(1)
    }
}

impl World {
    fn reaches_target(&self, position: usize) -> bool {
        let machine = &self.machines[position];
        let is_distributed = self.network_pair.as_ref().is_some_and(|pair| pair.is_distributed);
        let has_own_gateway = is_distributed && machine.powered && machine.client_link_up;
        (has_own_gateway || self.is_attached(position)) && !self.client_network.has(Distraction::GatewayDown)
    }

    fn passes_arp(&self) -> bool {
        let isolates_ports = self.network_pair.as_ref().is_some_and(|pair| pair.isolates_ports);
        self.is_attached(0) && self.is_attached(1) && !isolates_ports
    }

    pub fn execute_network_command(&mut self, position: usize, asker: Asker, command: NetworkCommand) {
        let (reaches_target, passes_arp) = (self.reaches_target(position), self.passes_arp());
        let is_vip_answered = passes_arp && self.probe_client_network(position).vip_answered == Some(true);
        if matches!(command, NetworkCommand::Beacon(beacon) if beacon.stance.is_some()) {
            self.tell(position, asker, self.now, NetworkEvent::BeaconSent);
        }
        let Some(pair) = &mut self.network_pair else { return };
        let soon = self.now + pair.random.spread(MILLISECOND / 20, MILLISECOND / 2);
        match command {
            NetworkCommand::AskTargets { at, .. } if reaches_target => {
                let arrival = self.now + pair.random.range(pair.target_delay / 2, pair.target_delay);
                self.tell(position, asker, arrival, NetworkEvent::TargetAnswered { sent: at, by_ping: true });
            }
            NetworkCommand::AskVips { .. } => {
                self.tell(position, asker, self.now, NetworkEvent::VipsAsked);
                if is_vip_answered {
                    let responder = Responder { address: [192, 0, 2, 10].into(), mac: None, has_other_key: false };
                    self.tell(position, asker, soon, NetworkEvent::VipAnswered(responder));
                }
            }
            NetworkCommand::Beacon(beacon) if passes_arp && !pair.drops_beacons => {
                for listener in [Asker::Agent, Asker::RestartHelper] {
                    self.tell(1 - position, listener, soon, NetworkEvent::Beacon { beacon, covers_all_networks: true });
                }
            }
            NetworkCommand::Store(records) => {
                self.machines[position].records = records;
                self.tell(position, asker, soon, NetworkEvent::Stored(records.partner));
            }
            NetworkCommand::AskTargets { .. } | NetworkCommand::Beacon(_) => {}
        }
    }

    fn tell(&mut self, position: usize, receiver: Asker, arrival: Nanos, event: NetworkEvent) {
        let machine = &self.machines[position];
        match receiver {
            Asker::Agent => {
                self.queue.push(arrival, Event::Pair(position, machine.generation, PairResult::Network(event)));
            }
            Asker::RestartHelper if machine.restart_helper.is_some() => {
                self.queue.push(arrival, Event::Caretaker(position, event));
            }
            Asker::RestartHelper => {}
        }
    }

    /// Sets the log of a defeated node aside, if its partner confirms that it is still alone.
    pub fn settle_defeat(&mut self, position: usize) {
        let machine = &self.machines[position];
        if self.network_pair.is_some() {
            self.checker.forget_lost_entries(machine.id, &machine.disk.durable.log);
        }
        if !std::mem::take(&mut self.machines[position].is_defeated) {
            return;
        }
        let (me, partner) = (self.machines[position].id, &self.machines[1 - position]);
        let is_connected = self.network.connects(me.0, partner.id.0) && self.network.connects(partner.id.0, me.0);
        let Some(agent) = partner.agent.as_ref().filter(|_| is_connected && !partner.stalled && !partner.paused) else {
            return;
        };
        if agent.process.raft.record().and_then(|record| record.alone()) != Some(partner.id) {
            return;
        }
        self.checker.forget_log(me, partner.id, agent.node.core().state().applied);
        // The partner has heard the next incarnation, so its channel refuses what was sent from the previous log.
        self.queue.cancel(|event| matches!(event, Event::Channel(_, from, _) if *from == me));
        self.machines[position].disk.durable = Durable { is_joining: true, ..Durable::default() };
        self.trace_line(Some(position), || "~ the log is set aside".to_owned());
    }
}
