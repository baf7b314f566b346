//! Presents a simulated machine to the assessor.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use baton_cluster::{
    core::{Core, Settings},
    ids::{Epoch, GroupId, Role, VoterId},
    reachability::host::{
        Announcement, Confirmation, GroupLayout, HeartbeatPath, Heartbeats, Host, Layout, MacAddress, Peer,
        RoutingFault, Run, Traffic,
    },
    time::Instant,
};

use crate::{
    client_network::{address_of, mac_of, vip},
    kernel::Kernel,
    machine::{Machine, Running},
    world::World,
};

pub const INTERFACE: &str = "eth0";

/// Returns the configuration of a member. Each group has one VIP on the only client interface.
pub fn layout(world: &World, settings: &Settings) -> Layout {
    let mut layout = Layout::default();
    if settings.role != Role::Node {
        return layout;
    }
    layout.interfaces.insert(INTERFACE.to_owned());
    let others = settings.voters.iter().filter(|(id, role)| *id != settings.me && *role == Role::Node);
    let other_nodes: Vec<VoterId> = others.map(|(id, _)| *id).collect();
    for group in &settings.groups {
        let group = GroupLayout {
            id: group.id.clone(),
            vips: world.slot(&group.id).map(vip).into_iter().collect(),
            vip_interfaces: layout.interfaces.clone(),
            route_interfaces: BTreeSet::new(),
            required_interfaces: layout.interfaces.clone(),
            announcement: Announcement::Arp,
            provider_interval: None,
            other_nodes: other_nodes.clone(),
            probers: other_nodes.clone(),
        };
        layout.groups.insert(group.id.clone(), group);
    }
    layout
}

/// What the kernel counts on the client interface. An event for each packet would be too slow, so the
/// counters advance whenever the agent reads them.
#[derive(Default)]
pub struct Counters {
    /// The acknowledgments from each node, by position. They follow those on the backplane for as long
    /// as the client network passes heartbeats between the two nodes.
    acknowledgments: Vec<u64>,
    /// The gate's records, by slot. The client sends continuously.
    traffic: Vec<(Epoch, Traffic)>,
}

impl Counters {
    pub fn advance(&mut self, world: &World, position: usize, now: Instant) {
        let Some(kernel) = &world.machines[position].kernel else { return };
        self.acknowledgments.resize(world.machines.len(), 0);
        if world.client_network.passes_heartbeats() && world.is_attached(position) {
            for at in (0..world.machines.len()).filter(|at| world.is_attached(*at)) {
                self.acknowledgments[at] = kernel.newest_acknowledged(world.machines[at].id);
            }
        }
        self.traffic.resize(kernel.gates.len(), Default::default());
        for ((epoch, traffic), (gate_epoch, _)) in self.traffic.iter_mut().zip(&kernel.gates) {
            if epoch != gate_epoch {
                *epoch = *gate_epoch;
                *traffic = Traffic::default();
            }
            if world.client_reaches(position) {
                traffic.client_at = Some(now);
                traffic.is_answered = true;
            }
        }
    }

    pub fn record_echo(&mut self, slot: usize, now: Instant) {
        if let Some((_, traffic)) = self.traffic.get_mut(slot) {
            traffic.echo_at = Some(now);
        }
    }
}

pub struct Readings<'a> {
    pub world: &'a World,
    pub machine: &'a Machine,
    pub kernel: &'a Kernel,
    pub core: &'a Core,
    pub running: &'a BTreeMap<usize, Running>,
    pub counters: &'a Counters,
    pub now: Instant,
}

impl Host for Readings<'_> {
    fn core(&self) -> &Core {
        self.core
    }

    fn name(&self, member: VoterId) -> String {
        member.to_string()
    }

    fn holds_lease(&self) -> bool {
        self.now.as_nanos() < self.kernel.reported_lease_end()
    }

    fn peer(&self, member: VoterId) -> Peer {
        let peer = self.kernel.view(self.now.as_nanos()).remove(&member).unwrap_or_default();
        Peer {
            sends_heartbeats: self.now.as_nanos() <= peer.last_seen + self.core.hold_ns(),
            holds_lease: peer.holds_lease,
            gate_index: peer.gate_index,
            last_seen: Instant::from_nanos(peer.last_seen),
        }
    }

    fn heartbeats(&self) -> Heartbeats<'_> {
        let mut paths = Vec::with_capacity(2 * self.world.voters.len());
        for &(member, role) in self.core.settings().voters.iter().filter(|(id, _)| *id != self.machine.id) {
            let acknowledgments = self.kernel.newest_acknowledged(member);
            paths.push(HeartbeatPath { member, role, link: 0, acknowledgments, interface: None, neighbor: None });
            if role == Role::Node && self.world.client_network.carries_heartbeats {
                paths.push(HeartbeatPath {
                    member,
                    role,
                    link: 1,
                    acknowledgments: self.counters.acknowledgments[World::position(member)],
                    interface: Some(INTERFACE),
                    neighbor: Some(address_of(member)),
                });
            }
        }
        Heartbeats { read_at: self.now, interval: Duration::from_nanos(self.world.timing.interval_ns), paths }
    }

    fn is_up(&self, _: &str) -> bool {
        self.machine.client_link_up
    }

    fn routers(&self, _: &str) -> Vec<Option<IpAddr>> {
        Vec::new()
    }

    fn routing_fault(&self, _: &GroupId) -> Option<RoutingFault> {
        None
    }

    fn run(&self, group: &GroupId) -> Run {
        match self.world.slot(group).and_then(|slot| self.running.get(&slot)) {
            Some(Running::Started(epoch)) => Run::Running(*epoch, Confirmation::Confirmed),
            _ => Run::VipsDown,
        }
    }

    fn traffic(&self, group: &GroupId, epoch: Epoch) -> Option<Traffic> {
        let (recorded_epoch, traffic) = self.counters.traffic[self.world.slot(group)?];
        Some(if recorded_epoch == epoch { traffic } else { Traffic::default() })
    }

    fn is_withheld(&self, _: IpAddr) -> bool {
        false
    }

    fn own_macs(&self, _: &GroupId, _: IpAddr) -> Option<Vec<MacAddress>> {
        Some(vec![mac_of(self.machine.id)])
    }
}
