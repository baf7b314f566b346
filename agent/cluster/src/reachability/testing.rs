//! A node for unit tests, whose readings the test sets.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use super::{
    Evidence, Finding, LinkAnswers, Reachability,
    host::*,
    prober::{Packet, Probe, Prober, Subject},
};
use crate::{
    core::Core,
    ids::{Epoch, GroupId, Role, VoterId},
    test_bench::{A, B, Bench, web},
    time::Instant,
};

pub const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
pub const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
pub const NEIGHBOR: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 3));
pub const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10));
pub const OWN_MAC: MacAddress = [2, 0, 0, 0, 0, 1];
pub const OTHER_MAC: MacAddress = [2, 0, 0, 0, 0, 9];

pub const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Returns the instant this many milliseconds after the test began.
pub fn at(milliseconds: u64) -> Instant {
    Instant::BOOT + ms(100_000 + milliseconds)
}

pub fn arp_group() -> GroupLayout {
    GroupLayout {
        id: web(),
        vips: vec![VIP],
        vip_interfaces: ["eth0".to_owned()].into(),
        route_interfaces: BTreeSet::new(),
        required_interfaces: ["eth0".to_owned(), "eth1".to_owned()].into(),
        announcement: Announcement::Arp,
        provider_interval: None,
        other_nodes: vec![B],
        probers: vec![B],
    }
}

pub fn bgp_group() -> GroupLayout {
    let announcement = Announcement::Bgp { confirm_time: ms(2_000), settle_time: ms(5_000) };
    GroupLayout { announcement, ..arp_group() }
}

pub fn cloud_group() -> GroupLayout {
    GroupLayout { provider_interval: Some(ms(10_000)), ..arp_group() }
}

pub fn layout(group: GroupLayout) -> Layout {
    Layout { interfaces: arp_group().required_interfaces, groups: [(web(), group)].into() }
}

pub fn reachability(finding: Finding, epoch: Option<Epoch>) -> Reachability {
    Reachability::new([(web(), Evidence { epoch, ..Evidence::new(finding, "a reason") })].into())
}

/// Returns the result of a test of the gateway, the other node and a neighbor.
pub fn answers_from(responders: &[IpAddr]) -> LinkAnswers {
    let mut prober = Prober::new(1, Probe::who_has(Subject::Neighbor, vec![GATEWAY, PEER, NEIGHBOR]));
    for address in responders {
        prober.observe(*address, Packet::NeighborReply(OTHER_MAC));
    }
    LinkAnswers { targets: vec![GATEWAY], all: prober.answers().clone() }
}

/// One of two nodes with heartbeats on `eth0` and `eth1`. A owns the group in epoch 1.
pub struct FakeHost {
    pub bench: Bench,
    pub now: Instant,
    pub holds_lease: bool,
    pub run: Run,
    pub routing: Option<RoutingFault>,
    pub traffic: Traffic,
    pub down: Option<&'static str>,
    pub silent: Option<&'static str>,
    pub peer_failed_at: Option<Instant>,
    /// The interfaces of the backplane links.
    pub links: [&'static str; 2],
}

impl FakeHost {
    pub fn new(me: VoterId) -> Self {
        Self {
            bench: Bench::new(me),
            now: at(0),
            holds_lease: true,
            run: if me == A { Run::Running(1, Confirmation::Confirmed) } else { Run::Stopped },
            routing: None,
            traffic: Traffic::default(),
            down: None,
            silent: None,
            links: ["eth0", "eth1"],
            peer_failed_at: None,
        }
    }

    pub fn receive_finding(&mut self, from: VoterId, finding: Finding, epoch: Option<Epoch>) {
        self.bench.report(from, |report| report.reachability = reachability(finding, epoch));
    }

    fn path(&self, link: usize, interface: &'static str) -> HeartbeatPath<'_> {
        let works = self.is_up(interface) && self.silent != Some(interface) && self.peer_failed_at.is_none();
        HeartbeatPath {
            member: if self.core().settings().me == A { B } else { A },
            role: Role::Node,
            link,
            acknowledgments: if works { self.now.as_nanos() } else { 0 },
            interface: Some(interface),
            neighbor: Some(PEER),
        }
    }
}

impl Host for FakeHost {
    fn core(&self) -> &Core {
        &self.bench.core
    }

    fn name(&self, member: VoterId) -> String {
        format!("node{}", member.0)
    }

    fn holds_lease(&self) -> bool {
        self.holds_lease
    }

    fn peer(&self, _: VoterId) -> Peer {
        let last_seen = self.peer_failed_at.unwrap_or(self.now);
        Peer { sends_heartbeats: self.peer_failed_at.is_none(), holds_lease: true, gate_index: 100, last_seen }
    }

    fn heartbeats(&self) -> Heartbeats<'_> {
        Heartbeats {
            read_at: self.now,
            interval: ms(10),
            paths: vec![self.path(0, self.links[0]), self.path(1, self.links[1])],
        }
    }

    fn is_up(&self, interface: &str) -> bool {
        self.down != Some(interface)
    }

    fn routers(&self, _: &str) -> Vec<Option<IpAddr>> {
        Vec::new()
    }

    fn routing_fault(&self, _: &GroupId) -> Option<RoutingFault> {
        self.routing.clone()
    }

    fn run(&self, _: &GroupId) -> Run {
        self.run.clone()
    }

    fn traffic(&self, _: &GroupId, _: Epoch) -> Option<Traffic> {
        Some(self.traffic)
    }

    fn is_withheld(&self, _: IpAddr) -> bool {
        false
    }

    fn own_macs(&self, _: &GroupId, _: IpAddr) -> Option<Vec<MacAddress>> {
        Some(vec![OWN_MAC])
    }
}
