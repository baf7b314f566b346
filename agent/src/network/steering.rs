//! Selects the backplane link over which the BPF programs steer packets to each peer.
//!
//! A link qualifies if the peer's heartbeats arrive on it (they reveal its MAC address), the peer
//! is directly connected, and its MTU fits the packets of the client interfaces. The first such
//! link that is neither lossy nor slow is used.

use std::{collections::BTreeMap, net::IpAddr};

use tracing::info;

use super::link_quality::LinkQuality;
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::ids::VoterId;
use baton_config::Config;
use baton_kernel::interfaces::Interfaces;
use baton_kernel::{PeerPath, Tables};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, share_network},
    link::{self, Link},
    watch::Event,
};

/// A backplane link of this machine.
#[derive(Clone, Debug)]
struct BackplaneLink {
    ifindex: u32,
    mac: Option<[u8; 6]>,
    mtu: u32,
    /// The link's own address and prefix length.
    address: IpAddr,
    prefix: u8,
}

/// Why packets cannot be steered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub why: &'static str,
    /// Whether the obstacle lasts until an operator changes the machines or their configuration.
    pub permanent: bool,
}

/// The paths to the peers.
#[derive(Debug)]
pub struct Steering {
    links: Vec<BackplaneLink>,
    /// The largest MTU of the client interfaces. Without such an interface, nothing is steered.
    client_mtu: Option<u32>,
    client_interfaces: Vec<u32>,
    /// The other nodes with their address on each link.
    peers: Vec<(VoterId, Vec<IpAddr>)>,
    paths: BTreeMap<VoterId, PeerPath>,
}

impl Steering {
    /// Reads the current state of the links. Fails if an interface is missing.
    pub fn find(config: &Config, interfaces: &Interfaces) -> Result<Self, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        let mut links = Vec::new();
        let own_links = config.me().map(|me| me.links.clone()).unwrap_or_default();
        for (interface, own) in interfaces.links.iter().zip(&own_links) {
            if interface.is_missing() {
                links.push(BackplaneLink { ifindex: 0, mac: None, mtu: 0, address: own.address, prefix: 0 });
                continue;
            }
            let found = link::by_name(&mut socket, &interface.name)?;
            let present = address::list(&mut socket, interface.ifindex)?;
            let prefix = present.iter().find(|p| p.ip == own.address).map_or(0, |p| p.prefix);
            links.push(BackplaneLink {
                ifindex: interface.ifindex,
                mac: found.mac.map(|mac| mac.0),
                mtu: found.mtu,
                address: own.address,
                prefix,
            });
        }
        let mut client_mtu = None;
        for interface in &interfaces.client_interfaces {
            client_mtu = client_mtu.max(Some(link::by_name(&mut socket, &interface.name)?.mtu));
        }
        let nodes = config.shared.voters.values().filter(|v| v.id != config.this.id && !v.interfaces.is_empty());
        Ok(Self {
            links,
            client_mtu,
            client_interfaces: interfaces.client_interfaces.iter().map(|d| d.ifindex).collect(),
            peers: nodes.map(|v| (v.id, v.links.iter().map(|l| l.address).collect())).collect(),
            paths: BTreeMap::new(),
        })
    }

    /// Switches a backplane link to another interface, on which its address has this prefix length.
    pub fn move_link(&mut self, number: usize, link: &Link, prefix: u8) {
        if let Some(own_link) = self.links.get_mut(number) {
            *own_link = BackplaneLink {
                ifindex: link.index,
                mac: link.mac.map(|mac| mac.0),
                mtu: link.mtu,
                prefix,
                ..*own_link
            };
        }
    }

    /// Applies a change of an interface's MTU or MAC address.
    pub fn apply(&mut self, event: &Event) {
        let Event::Link { now, .. } = event else { return };
        let Link { index, mtu, .. } = *now;
        for own_link in self.links.iter_mut().filter(|own_link| own_link.ifindex == index) {
            own_link.mtu = mtu;
            own_link.mac = now.mac.map(|mac| mac.0);
        }
        if self.client_interfaces.contains(&index) {
            // Keeping the largest MTU ever seen is conservative, and covers all client interfaces.
            self.client_mtu = self.client_mtu.max(Some(mtu));
        }
    }

    /// Writes the best path to each peer to the BPF map. Returns the peers that have a path, as
    /// [`VoterId::bit`]s.
    pub fn update(&mut self, tables: &Tables, heartbeats: &HeartbeatState, quality: &LinkQuality) -> u16 {
        if !tables.in_kernel() {
            return 0;
        }
        let mut mask = 0;
        for (peer, addresses) in &self.peers {
            let path = |number: usize, own_link: &BackplaneLink| {
                let is_adjacent = addresses
                    .get(number)
                    .is_some_and(|peer_address| share_network(own_link.address, *peer_address, own_link.prefix));
                let mtu_fits = self.client_mtu.is_some_and(|mtu| link::fits_client_packets(own_link.mtu, mtu));
                let is_up = heartbeats.is_link_up(*peer, number);
                let (own_mac, peer_mac) = (own_link.mac?, tables.steering().peer_mac(*peer, number)?);
                (is_adjacent && mtu_fits && is_up).then_some(PeerPath { ifindex: own_link.ifindex, peer_mac, own_mac })
            };
            let usable: Vec<(usize, PeerPath)> = self
                .links
                .iter()
                .enumerate()
                .filter_map(|(number, own_link)| Some((number, path(number, own_link)?)))
                .collect();
            let used = self.paths.get(peer).and_then(|path| usable.iter().find(|(_, now)| now.ifindex == path.ifindex));
            let best = usable.iter().fold(used.or(usable.first()), |best, one| {
                best.filter(|best| !quality.is_better(*peer, one.0, best.0)).or(Some(one))
            });
            let path = best.map(|(_, path)| *path);
            if path.is_some() {
                mask |= peer.bit();
            }
            if self.paths.get(peer).copied() != path {
                match path.and_then(|path| self.links.iter().find(|own_link| own_link.ifindex == path.ifindex)) {
                    Some(own_link) => {
                        info!(node = %peer.name(), source = %own_link.address, "connection forwarding available")
                    }
                    None => {
                        info!(
                            node = %peer.name(),
                            "connection forwarding unavailable; a move to this node would break open connections"
                        )
                    }
                }
                tables.steering().set_path(*peer, path);
                match path {
                    Some(path) => self.paths.insert(*peer, path),
                    None => self.paths.remove(peer),
                };
            }
        }
        mask
    }

    /// Returns why packets cannot be steered to a peer, if they cannot.
    pub fn obstacle(&self, peer: VoterId, acknowledges_heartbeats: bool) -> Option<Obstacle> {
        let permanent = |why| Some(Obstacle { why, permanent: true });
        if !acknowledges_heartbeats {
            return permanent(
                "heartbeats are not handled in BPF on this machine, so open connections cannot be \
                         forwarded and will break during a move",
            );
        }
        if self.paths.contains_key(&peer) {
            return None;
        }
        let addresses = self.peers.iter().find(|(known, _)| *known == peer).map(|(_, addresses)| addresses)?;
        let mtu_too_small = self
            .links
            .iter()
            .all(|own_link| self.client_mtu.is_none_or(|mtu| !link::fits_client_packets(own_link.mtu, mtu)));
        let is_routed = self
            .links
            .iter()
            .zip(addresses)
            .all(|(own_link, peer_address)| !share_network(own_link.address, *peer_address, own_link.prefix));
        if self.links.iter().all(|own_link| own_link.mac.is_none() && own_link.ifindex != 0) {
            permanent(
                "packets cannot be forwarded over a tunnel without an Ethernet header; add an Ethernet link to `backplane`",
            )
        } else if mtu_too_small {
            permanent(
                "the backplane MTU is smaller than the VIP interface's; raise it, or open connections will \
                     break during a move",
            )
        } else if is_routed {
            permanent("the peer is not directly connected on any backplane link (its address is in another subnet)")
        } else {
            Some(Obstacle { why: "no heartbeats are received from the peer on any backplane link", permanent: false })
        }
    }
}
