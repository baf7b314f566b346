//! The client network: one Ethernet segment with the nodes, a client, a neighbor and usually a gateway.
//!
//! Each node's link, the gateway and the neighbor fail independently, and firewalls may drop heartbeats
//! or pings. The model only decides who answers a packet. The agents draw their own conclusions.

mod trials;

use std::net::{IpAddr, Ipv4Addr};

use baton_cluster::{
    command::GateRole,
    ids::{MILLISECOND, Role, VoterId},
    reachability::host::MacAddress,
};

use self::trials::Trials;
use crate::{
    Options, agent,
    machine::Running,
    random::Random,
    world::{Event, World},
};

pub const GATEWAY: IpAddr = address(254);
pub const NEIGHBOR: IpAddr = address(200);

const fn address(host: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, host))
}

pub const fn address_of(node: VoterId) -> IpAddr {
    address(node.0)
}

pub const fn vip(slot: usize) -> IpAddr {
    address(100 + slot as u8)
}

pub const fn mac_of(node: VoterId) -> MacAddress {
    [2, 0, 0, 0, 0, node.0]
}

/// A fault that misleads the nodes, but does not affect the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distraction {
    GatewayDown,
    NeighborDown,
    HeartbeatsFiltered,
    PingsFiltered,
}

impl Distraction {
    pub const ALL: [Self; 4] = [Self::GatewayDown, Self::NeighborDown, Self::HeartbeatsFiltered, Self::PingsFiltered];
}

pub struct ClientNetwork {
    pub has_gateway: bool,
    /// Whether the nodes send heartbeats on this network too.
    pub carries_heartbeats: bool,
    pub distractions: Vec<Distraction>,
    /// The node that answers ARP, but to which the network delivers no packets for the VIPs.
    pub black_hole: Option<VoterId>,
    random: Random,
    trials: Trials,
}

impl ClientNetwork {
    /// Returns a network with a gateway and heartbeats, and without faults of its own.
    pub fn scripted(seed: u64) -> Self {
        Self {
            has_gateway: true,
            carries_heartbeats: true,
            distractions: Vec::new(),
            black_hole: None,
            random: Random::new(seed, 40),
            trials: Trials::default(),
        }
    }

    pub fn of(seed: u64, options: &Options, needs_gateway: bool) -> Self {
        let mut network = Self::scripted(seed);
        network.has_gateway = network.random.per_mille(700) || needs_gateway;
        network.carries_heartbeats = network.random.per_mille(800);
        network.trials = Trials::of(options);
        network
    }

    pub fn has(&self, distraction: Distraction) -> bool {
        self.distractions.contains(&distraction)
    }

    pub fn passes_heartbeats(&self) -> bool {
        self.carries_heartbeats && !self.has(Distraction::HeartbeatsFiltered)
    }

    fn choose_distractions(&mut self) {
        self.distractions.clear();
        for distraction in Distraction::ALL {
            if self.random.per_mille(250) {
                self.distractions.push(distraction);
            }
        }
    }
}

impl World {
    /// Whether the network passes packets between the client and a machine's VIPs now.
    pub fn client_reaches(&self, position: usize) -> bool {
        self.is_attached(position) && self.client_network.black_hole != Some(self.machines[position].id)
    }

    /// Returns the machine that serves a group to the client now.
    pub fn client_server(&self, slot: usize) -> Option<usize> {
        (0..self.machines.len()).find(|at| self.has_vip(*at, slot) && self.client_reaches(*at))
    }

    /// Whether a machine exchanges frames with the rest of the segment. Arbiters are not on it.
    pub fn is_attached(&self, position: usize) -> bool {
        let machine = &self.machines[position];
        machine.role == Role::Node && machine.powered && machine.is_on_client_network()
    }

    /// Whether a group's VIP is up on a machine, behind an open gate.
    fn has_vip(&self, position: usize, slot: usize) -> bool {
        let machine = &self.machines[position];
        // A node's services keep running while its agent is replaced.
        let runs = machine.agent.is_none() || matches!(self.running(position, slot), Some(Running::Started(_)));
        runs && matches!(machine.role(slot, self.now), GateRole::Owner { .. })
    }

    /// Returns the reply to an ARP request that a machine sends now.
    pub fn arp(&self, from: usize, asked: IpAddr) -> Option<MacAddress> {
        if !self.is_attached(from) {
            return None;
        }
        if asked == GATEWAY && !self.client_network.has(Distraction::GatewayDown) {
            return Some([2, 0, 0, 0, 1, 1]);
        }
        if asked == NEIGHBOR && !self.client_network.has(Distraction::NeighborDown) {
            return Some([2, 0, 0, 0, 1, 2]);
        }
        for (at, machine) in self.machines.iter().enumerate() {
            let is_its_vip = (0..self.groups.len()).any(|slot| asked == vip(slot) && self.has_vip(at, slot));
            let can_reply = at != from && self.is_attached(at) && !machine.stalled;
            if can_reply && (is_its_vip || asked == address_of(machine.id)) {
                return Some(mac_of(machine.id));
            }
        }
        None
    }

    /// Returns the machine that answers if another pings a group's VIP now.
    pub fn ping(&self, from: usize, slot: usize) -> Option<usize> {
        if !self.is_attached(from) || self.client_network.has(Distraction::PingsFiltered) {
            return None;
        }
        self.client_server(slot)
    }

    /// Replaces the faults of the client network, while the other random faults are injected.
    pub fn disturb_client_network(&mut self) {
        if self.faults_ended {
            return;
        }
        if self.network_pair.is_some() {
            return self.disturb_network_pair();
        }
        self.client_network.choose_distractions();
        for machine in &mut self.machines {
            machine.is_silent = self.client_network.random.per_mille(100);
        }
        self.trace_client_network();
        let next = self.now + self.client_network.random.spread(100 * MILLISECOND, 3_000 * MILLISECOND);
        self.queue.push(next, Event::ClientFault);
    }

    pub fn repair_client_network(&mut self) {
        self.client_network.distractions.clear();
        self.client_network.black_hole = None;
        for at in 0..self.machines.len() {
            self.machines[at].is_silent = false;
            self.set_carrier(at, true);
        }
    }

    fn set_carrier(&mut self, position: usize, has_carrier: bool) {
        if self.machines[position].client_link_up != has_carrier {
            self.machines[position].client_link_up = has_carrier;
            agent::wake(self, position);
        }
    }

    fn trace_client_network(&mut self) {
        if self.trace.on() {
            let description = self.describe_client_network();
            self.trace_line(None, || format!("! client network: {description}"));
        }
    }

    fn describe_client_network(&self) -> String {
        let ClientNetwork { has_gateway, carries_heartbeats, distractions, .. } = &self.client_network;
        let nodes = self.machines.iter().filter(|machine| machine.role == Role::Node);
        let links = nodes.map(|machine| match (machine.client_link_up, machine.is_silent) {
            (false, _) => "down",
            (true, true) => "silent",
            (true, false) => "up",
        });
        let links = links.collect::<Vec<_>>().join(" ");
        format!("links {links}, gateway {has_gateway}, heartbeats {carries_heartbeats}, {distractions:?}")
    }
}
