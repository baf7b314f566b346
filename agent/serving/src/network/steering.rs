//! Selects the path over which the BPF programs steer packets to each peer.
//!
//! A link is a candidate if the peer's heartbeats arrive on it (they reveal its MAC address), the peer is
//! directly connected, and its MTU fits the packets of the client interfaces. The [`Forwarder`] finds out
//! which candidates work, and provides the tunnel if none does.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tracing::info;

use super::{
    forwarding::{
        Candidate, Findings, Forwarder, OTHER_VIPS_MAX, Plan,
        proof::{Verdict, choose},
        tunnel_path,
    },
    link_quality::LinkQuality,
    state::NetworkState,
};
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::{
    core::Core,
    ids::{Role, VoterId},
    protocol::Protocol,
};
use baton_config::{Config, Voter};
use baton_ebpf::path_probe::TUNNEL;
use baton_kernel::{PeerPath, PeerView, Tables};
use baton_netlink::{address::share_network, link};

/// Why packets cannot be steered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub why: &'static str,
    /// Whether the obstacle lasts until an operator changes the machines or their configuration.
    pub permanent: bool,
}

/// How this node forwards packets to a peer, or why it does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarding {
    Link(usize),
    Tunnel,
    /// The two nodes share no VIP.
    Unneeded,
    /// The path in use has not been proven yet.
    Testing,
    NoHeartbeats,
    Filtered,
    NoTunnelInterface,
    PeerHasNoTunnel,
    NoBpf,
    PeerHasNoBpf,
}

impl Forwarding {
    pub fn obstacle(self) -> Option<Obstacle> {
        let why = match self {
            Self::Link(_) | Self::Tunnel | Self::Unneeded => return None,
            Self::Testing => "the path between the nodes is still being tested",
            Self::NoHeartbeats => "no heartbeats are received from the peer on any backplane link",
            Self::Filtered => "forwarded packets pass neither a backplane link nor the tunnel between the nodes",
            Self::NoTunnelInterface => {
                "no backplane link carries forwarded packets, and the agent cannot create a tunnel with /dev/net/tun"
            }
            Self::PeerHasNoTunnel => {
                "the peer is not a neighbor on any Ethernet link with the MTU of the VIP interface, and its agent \
                 cannot use a tunnel"
            }
            Self::NoBpf => {
                "heartbeats are not handled in BPF on this machine, so open connections cannot be forwarded and will \
                 break during a move"
            }
            Self::PeerHasNoBpf => "the peer runs without BPF, so it cannot receive forwarded connections",
        };
        Some(Obstacle { why, permanent: !matches!(self, Self::Testing | Self::NoHeartbeats) })
    }

    /// The value in the status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Link(_) => "direct",
            Self::Tunnel => "tunnel",
            Self::Testing => "testing",
            _ => "none",
        }
    }
}

/// One backplane link to one peer.
#[derive(Debug)]
struct PeerLink {
    ends: (SocketAddr, SocketAddr),
    is_adjacent: bool,
    /// The link as a candidate, still without the peer's MAC address.
    direct: Option<Candidate>,
}

#[derive(Debug)]
struct Peer {
    id: VoterId,
    links: Vec<PeerLink>,
    /// See [`Plan::vips`].
    vips: [Option<IpAddr>; 2],
    other_vips: [Option<IpAddr>; OTHER_VIPS_MAX],
}

/// The paths to the peers.
#[derive(Debug)]
pub struct Steering {
    me: VoterId,
    /// `None` on a machine that cannot steer.
    forwarder: Option<Arc<Forwarder>>,
    /// The largest MTU of the client interfaces.
    client_mtu: u32,
    peers: Vec<Peer>,
    pub states: BTreeMap<VoterId, Forwarding>,
}

impl Steering {
    pub const fn new(me: VoterId, forwarder: Option<Arc<Forwarder>>) -> Self {
        Self { me, forwarder, client_mtu: 0, peers: Vec::new(), states: BTreeMap::new() }
    }

    /// Derives the candidates. `backplane` has the interface name of each link.
    pub fn configure(&mut self, config: &Config, network: &NetworkState, backplane: &[String]) {
        let Some(me) = config.me().filter(|me| me.role == Role::Node) else { return };
        self.client_mtu = me.interfaces.iter().filter_map(|name| Some(network.find(name)?.mtu)).max().unwrap_or(0);
        let describe = |peer: &Voter| {
            let ends = config.shared.endpoints(me).into_iter().zip(config.shared.endpoints(peer));
            let links = ends.zip(backplane).map(|(ends, name)| self.describe_link(network, name, ends)).collect();
            let groups = config.shared.groups.values();
            let shared = groups.filter(|group| group.nodes.contains(&me.id) && group.nodes.contains(&peer.id));
            let mut others: Vec<IpAddr> = shared.flat_map(|group| group.addresses()).collect();
            let vips = [false, true].map(|is_ipv6| others.extract_if(.., |vip| vip.is_ipv6() == is_ipv6).next());
            let step = others.len().div_ceil(OTHER_VIPS_MAX).max(1);
            Peer { id: peer.id, links, vips, other_vips: std::array::from_fn(|at| others.get(at * step).copied()) }
        };
        self.peers = config.peers().filter(|peer| peer.role == Role::Node).map(describe).collect();
    }

    fn describe_link(&self, network: &NetworkState, name: &str, ends: (SocketAddr, SocketAddr)) -> PeerLink {
        let (own, peer) = (ends.0.ip(), ends.1.ip());
        let is_adjacent = network.prefix_of(name, own).is_some_and(|prefix| share_network(own, peer, prefix));
        let mut direct = None;
        if is_adjacent
            && let Some(interface) = network.find(name)
            && let Some(mac) = interface.mac
            && link::fits_client_packets(interface.mtu, self.client_mtu)
        {
            let path = PeerPath { ifindex: interface.index, peer_mac: [0; 6], own_mac: mac.0 };
            direct = Some(Candidate { path, bytes: interface.mtu.min(self.client_mtu) });
        }
        PeerLink { ends, is_adjacent, direct }
    }

    /// Writes the best path to each peer to the BPF map. Returns the peers to which packets can be steered, as
    /// [`VoterId::bit`]s.
    pub fn update(&mut self, core: &Core, tables: &Tables, heartbeats: &HeartbeatState, quality: &LinkQuality) -> u16 {
        let Some(forwarder) = &self.forwarder else {
            self.states.extend(self.peers.iter().map(|peer| (peer.id, Forwarding::NoBpf)));
            return 0;
        };
        let findings = forwarder.findings.load();
        let mut mask = 0;
        for peer in &self.peers {
            let PeerView { returns_probes, digest, .. } = tables.peer_view(peer.id);
            for (number, link) in peer.links.iter().enumerate() {
                tables.steering().set_needs_proof(peer.id, number, returns_probes || !link.is_adjacent);
            }
            let links = self.rank_links(peer, heartbeats, quality);
            let is_earlier = core.report_of(peer.id).map(|report| report.protocol < Protocol::LATE_SYNS);
            let plan = Plan {
                takes_offloads: is_earlier == Some(false),
                has_other_configuration: digest != heartbeats.digest.load(Relaxed),
                ..self.plan(peer, &links, tables)
            };
            let is_probed = returns_probes && peer.vips != [None; 2];
            forwarder.set_plan(peer.id, if is_probed { plan } else { Plan::default() });
            let (state, path) =
                self.select(peer.id, &plan, &links, is_probed.then_some(&**findings), is_earlier == Some(true));
            tables.steering().set_path(peer.id, path);
            if state == Forwarding::Testing || state.obstacle().is_none() {
                mask |= peer.id.bit();
            }
            if self.states.insert(peer.id, state).unwrap_or(Forwarding::NoHeartbeats) != state {
                log_change(peer, state);
            }
        }
        mask
    }

    /// Returns the links on which heartbeats arrive, best first. The one in use stays first unless another is
    /// clearly better.
    fn rank_links(&self, peer: &Peer, heartbeats: &HeartbeatState, quality: &LinkQuality) -> Vec<usize> {
        let mut links: Vec<usize> =
            (0..peer.links.len()).filter(|link| heartbeats.is_link_up(peer.id, *link)).collect();
        links.sort_by_key(|link| self.states.get(&peer.id) != Some(&Forwarding::Link(*link)));
        for position in 1..links.len() {
            if quality.is_better(peer.id, links[position], links[0]) {
                links[..=position].rotate_right(1);
            }
        }
        links
    }

    fn plan(&self, peer: &Peer, links: &[usize], tables: &Tables) -> Plan {
        let tunnel_link = links.first().copied();
        let Peer { vips, other_vips, .. } = *peer;
        let mut plan = Plan { tunnel_link, client_mtu: self.client_mtu, vips, other_vips, ..Plan::default() };
        for &number in links {
            plan.ends[number] = Some(peer.links[number].ends);
            if let Some(mut candidate) = peer.links[number].direct
                && let Some(mac) = tables.steering().peer_mac(peer.id, number)
            {
                candidate.path.peer_mac = mac;
                plan.direct[number] = Some(candidate);
            }
        }
        plan
    }

    /// `findings` is `None` for a peer that is not probed. Unless its version `is_earlier`, such a peer has no BPF.
    fn select(
        &self,
        peer: VoterId,
        plan: &Plan,
        links: &[usize],
        findings: Option<&Findings>,
        is_earlier: bool,
    ) -> (Forwarding, Option<PeerPath>) {
        if links.is_empty() {
            return (Forwarding::NoHeartbeats, None);
        }
        if plan.vips == [None; 2] {
            return (Forwarding::Unneeded, None);
        }
        let mut direct = links.iter().copied().filter(|link| plan.direct[*link].is_some());
        let over_link = |link: usize| (Forwarding::Link(link), plan.direct[link].map(|candidate| candidate.path));
        let Some(findings) = findings else {
            if !is_earlier {
                return (Forwarding::PeerHasNoBpf, None);
            }
            // An agent of an earlier version returns no probes, so a link to it has to be trusted.
            return direct.next().map_or((Forwarding::PeerHasNoTunnel, None), over_link);
        };
        let verdicts = findings.verdicts.get(&peer).copied().unwrap_or_default();
        let Some(chosen) = choose(direct, &verdicts) else {
            return (
                if findings.tunnel.is_some() { Forwarding::Filtered } else { Forwarding::NoTunnelInterface },
                None,
            );
        };
        let (state, path) = match chosen {
            TUNNEL => (Forwarding::Tunnel, findings.tunnel.map(|index| tunnel_path(index, self.me, peer))),
            link => over_link(link),
        };
        (if verdicts[chosen] == Verdict::Works { state } else { Forwarding::Testing }, path)
    }
}

fn log_change(peer: &Peer, state: Forwarding) {
    let node = peer.id.name();
    match state {
        Forwarding::Link(link) => {
            info!(%node, source = %peer.links[link].ends.0.ip(), "connection forwarding available")
        }
        Forwarding::Tunnel => info!(%node, "connection forwarding available through the tunnel"),
        Forwarding::Unneeded | Forwarding::Testing => {}
        _ => info!(%node, "connection forwarding unavailable; a move to this node would break open connections"),
    }
}
