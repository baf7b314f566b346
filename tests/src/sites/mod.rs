//! Sites: networks and machines that differ from the ideal one in a few traits (docs/internals/sites.md).

pub mod exercise;
mod gateway;
pub mod guests;
pub mod hosts;
mod machines;
pub mod service;
mod switch;

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use baton_netlink::link::Mac;
use rand::{RngExt, seq::IndexedRandom as _};

use self::{
    Trait::*,
    gateway::Gateway,
    service::{Connection, Server},
};
use crate::{
    netns::NetNs,
    scene::{Builder, Scene},
    topology::{Lab, Spec, VIP4, VIP6},
};

/// A way in which a site differs from one with a dedicated backplane, plain cards and a plain switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trait {
    OneInterface,
    /// The backplane cards are plugged into the clients' switch.
    CardsOnOneSwitch,
    /// The second card has an address in the clients' subnet, and is not given to Baton.
    CardsInOneSubnet,
    Ipv6Only,
    BridgeWithGuests,
    /// The nodes and their guests have macvlans on a card without an address.
    Macvlan,
    /// The service runs in a container with a published port, and another container is a client.
    Docker,
    /// The members drop what the manual does not tell the operator to allow.
    HostFirewall,
    /// The switch lets a member send only from its own MAC and IP addresses and the VIPs, also in ARP.
    SourceFilter,
    /// The switch checks the senders of ARP packets, and disables a port that exceeds 15 per second.
    ArpInspection,
    /// The switch answers ARP from its cache.
    ArpSuppression,
    /// The switch floods no ARP request for an address that it does not know.
    NoFlooding,
    /// The gateway also answers a machine that is cut off, as with OVN or an anycast gateway.
    DistributedGateway,
    /// The active router fails together with the owner, and its twin takes over as with VRRP.
    RouterPair,
    /// The gateway answers ARP after 60 ms.
    SlowGateway,
    /// The gateway answers each machine once per second.
    RateLimitedGateway,
    /// Every machine takes an ARP probe for its address as a conflict, as it would while it boots.
    ConflictDetection,
    /// The nodes' addresses are leased, and a node gets another one when it reboots.
    Dhcp,
    /// The agents are root of a user namespace.
    UnprivilegedLxc,
    /// The agents have Docker's default capabilities and NET_ADMIN, and cannot write to /proc/sys.
    DockerCapabilities,
    /// The kernel calls itself 5.14 and has TCX, where a program like Cilium's accepts every packet.
    BackportedTcx,
    NoTcx,
    /// The kernel refuses BPF programs with compare-and-exchange, as on arm64 before Linux 5.18.
    NoAtomicExchange,
    NoPidfd,
    NoRealtime,
    /// The nodes' client interfaces have an `ingress` qdisc.
    IngressQdisc,
    /// Each node has 400 further interfaces.
    ManyInterfaces,
    /// A backplane VLAN on the port of the untagged client network. This and the rest need guests.
    Vlan,
    /// An active-backup bond with `miimon=100`, which loses its active port.
    Bond,
    BridgeOnVlanOnBond,
    Vrf,
    OpenVswitch,
    E1000e,
    Vmxnet3,
}

/// The traits that namespaces can have. A random site has at most one of each row.
const DIMENSIONS: [&[Trait]; 13] = [
    &[OneInterface, CardsOnOneSwitch, CardsInOneSubnet, Ipv6Only],
    &[BridgeWithGuests, Macvlan],
    &[Docker],
    &[HostFirewall],
    &[SourceFilter],
    &[ArpInspection],
    &[ArpSuppression, NoFlooding],
    &[SlowGateway, RateLimitedGateway, DistributedGateway, RouterPair],
    &[ConflictDetection],
    &[Dhcp],
    &[UnprivilegedLxc, DockerCapabilities, BackportedTcx, NoTcx, NoAtomicExchange, NoPidfd, NoRealtime],
    &[IngressQdisc],
    &[ManyInterfaces],
];

/// Draws a combination of the traits that need no guests.
fn random_traits(random: &mut impl RngExt) -> Vec<Trait> {
    let mut traits = Vec::new();
    for alternatives in DIMENSIONS {
        if random.random_ratio(alternatives.len() as u32, alternatives.len() as u32 + 2) {
            traits.extend(alternatives.choose(random));
        }
    }
    if traits.contains(&Ipv6Only) {
        traits.retain(|it| ![Docker, Dhcp].contains(it));
    }
    traits
}

/// What keeps the VIP available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    WithArbiter,
    NetworkPair,
    /// The control, which shows that the site itself works.
    Keepalived,
}

/// A machine that uses the service.
#[derive(Clone, Debug)]
pub struct Client {
    pub name: String,
    pub ns: NetNs,
    /// The node whose power it shares.
    pub host: Option<usize>,
}

/// The parts of a site that its [`Lab`] does not have.
pub struct Site {
    pub vip: IpAddr,
    pub clients: Vec<Client>,
    _gateway: Gateway,
    _servers: Vec<Server>,
}

impl Site {
    /// Creates a site on which only the service runs.
    pub fn build(traits: &[Trait], product: Product) -> Result<(Self, Builder)> {
        let has_any = |some: &[Trait]| some.iter().any(|it| traits.contains(it));
        let guests = traits.iter().any(|it| !DIMENSIONS.concat().contains(it));
        let spec = Spec {
            traits: traits.to_vec(),
            arbiter: product == Product::WithArbiter,
            arbiter_probes: true,
            backplanes: u8::from(!guests && !has_any(&[OneInterface, Ipv6Only])),
            // The second one is the gateway.
            clients: 2,
            guests,
            ..Spec::standard("site")
        };
        let mut builder = Scene::builder(spec)?.without_probe();
        let lab = &mut builder.lab;
        if lab.spec.backplanes == 0 || lab.has(CardsInOneSubnet) {
            for member in lab.nodes.iter_mut().chain(&mut lab.arbiter) {
                member.backplane = vec![member.client_addresses.context("a member is not on the client network")?.0];
            }
        }
        guests::add_vlan_links(lab);
        let gateway = Gateway::start(lab)?;
        let mut clients = vec![
            Client { name: "the neighbor".into(), ns: lab.client()?.ns.clone(), host: None },
            Client { name: "the remote client".into(), ns: gateway.remote.clone(), host: None },
        ];
        let mut servers = Vec::new();
        for member in lab.voters().filter(|member| !lab.is_guest(member)) {
            let service = machines::set_up(lab, member, &mut clients)?;
            if let Some(node) = lab.node(&member.name) {
                hosts::set_up(lab, member)?;
                servers.push(Server::start(&service, node as u8)?);
            }
        }
        switch::set_up(lab)?;
        let vip = if lab.has(Ipv6Only) { VIP6.into() } else { VIP4.into() };
        Ok((Self { vip, clients, _gateway: gateway, _servers: servers }, builder))
    }

    /// Checks that a node accepts no connection from a neighbor that sends the VIP's packets to it.
    pub fn ensure_silent(&self, lab: &Lab, node: usize) -> Result<()> {
        let neighbor = &self.clients[0];
        let mac = Mac(lab.nodes[node].client_mac);
        neighbor.ns.ip(&format!("neighbour replace {} lladdr {mac} dev front0 nud permanent", self.vip))?;
        let is_served = Connection::open(neighbor, self.vip).is_ok_and(|connection| connection.node == node);
        crate::ensure_safe!(!is_served, "{} serves the VIP although it has lost it", lab.nodes[node].name);
        neighbor.ns.ip(&format!("neighbour del {} dev front0", self.vip))
    }
}

impl Lab {
    pub fn has(&self, wanted: Trait) -> bool {
        self.spec.traits.contains(&wanted)
    }

    /// Creates a machine whose `eth0` is connected to the interface `port` of another.
    pub fn machine_behind(&self, host: &NetNs, port: &str, name: &str) -> Result<NetNs> {
        let ns = NetNs::new(self.dir().path().join(format!("{name}.net")))?;
        ns.sysctl("net/ipv6/conf/default/accept_dad", "0")?;
        host.ip(&format!(
            "link add {port} type veth peer name eth0 netns {}\nlink set {port} up",
            ns.path().display()
        ))?;
        ns.ip("link set eth0 up")?;
        Ok(ns)
    }
}

/// Loads nftables rules.
pub fn nft(ns: &NetNs, rules: &str) -> Result<()> {
    ns.run_with_input("nft", &["-f", "-"], rules)
}
