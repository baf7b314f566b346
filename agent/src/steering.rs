//! Which peers packets can be steered to, and by which backplane link: the paths that the programs read.
//!
//! A path needs a link on which the peer's beats arrive (they tell its Ethernet address), on which the peer is a direct neighbour,
//! and whose MTU takes whole packets of the front. Of several the first one counts that loses nothing and is not slow.

use std::{collections::BTreeMap, net::IpAddr};

use tracing::info;

use super::link_quality::Quality;
use baton_backplane::pulse::PulseShared;
use baton_cluster::ids::VoterId;
use baton_config::Config;
use baton_kernel::interfaces::Interfaces;
use baton_kernel::{Path, Tables};
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, share_network},
    link::{self, Link},
    watch::Event,
};

/// A backplane link of this machine.
#[derive(Clone, Debug)]
struct Way {
    ifindex: u32,
    mac: Option<[u8; 6]>,
    mtu: u32,
    /// The link's own address and prefix length.
    address: IpAddr,
    prefix: u8,
}

/// What keeps packets from being steered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// In words.
    pub why: &'static str,
    /// Whether it stays until somebody changes the machines or their configuration.
    pub lasts: bool,
}

/// The paths to the peers.
#[derive(Debug)]
pub struct Steering {
    ways: Vec<Way>,
    /// The largest MTU of the fronts; none without one, and then nothing is steered.
    front_mtu: Option<u32>,
    fronts: Vec<u32>,
    /// The other nodes with their address on each link.
    peers: Vec<(VoterId, Vec<IpAddr>)>,
    paths: BTreeMap<VoterId, Path>,
}

impl Steering {
    /// Looks at the links as they are now.
    ///
    /// # Errors
    /// A device that is gone.
    pub fn find(config: &Config, interfaces: &Interfaces) -> Result<Self, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        let mut ways = Vec::new();
        let mine = config.me().map(|me| me.links.clone()).unwrap_or_default();
        for (device, own) in interfaces.links.iter().zip(&mine) {
            let found = link::by_name(&mut socket, &device.name)?;
            let present = address::list(&mut socket, device.ifindex)?;
            let prefix = present.iter().find(|p| p.ip == own.address).map_or(0, |p| p.prefix);
            ways.push(Way {
                ifindex: device.ifindex,
                mac: found.mac.map(|mac| mac.0),
                mtu: found.mtu,
                address: own.address,
                prefix,
            });
        }
        let mut front_mtu = None;
        for front in &interfaces.fronts {
            front_mtu = front_mtu.max(Some(link::by_name(&mut socket, &front.name)?.mtu));
        }
        let nodes = config.shared.voters.values().filter(|v| v.id != config.this.id && !v.front.is_empty());
        Ok(Self {
            ways,
            front_mtu,
            fronts: interfaces.fronts.iter().map(|d| d.ifindex).collect(),
            peers: nodes.map(|v| (v.id, v.links.iter().map(|l| l.address).collect())).collect(),
            paths: BTreeMap::new(),
        })
    }

    /// Switches a backplane link to another interface, on which its address has this prefix length.
    pub fn move_link(&mut self, number: usize, link: &Link, prefix: u8) {
        if let Some(way) = self.ways.get_mut(number) {
            *way = Way { ifindex: link.index, mac: link.mac.map(|mac| mac.0), mtu: link.mtu, prefix, ..*way };
        }
    }

    /// Takes note of a change of a device.
    pub fn note(&mut self, event: &Event) {
        let Event::Link { now, .. } = event else { return };
        let Link { index, mtu, .. } = *now;
        for way in self.ways.iter_mut().filter(|way| way.ifindex == index) {
            way.mtu = mtu;
            way.mac = now.mac.map(|mac| mac.0);
        }
        if self.fronts.contains(&index) {
            // With several fronts the largest of what was seen counts: it only makes this machine more careful.
            self.front_mtu = self.front_mtu.max(Some(mtu));
        }
    }

    /// Tells the programs the paths as they are now: the best link that there is. Returns the peers that have one, as bits
    /// ([`VoterId::bit`]).
    pub fn follow(&mut self, tables: &Tables, pulse: &PulseShared, quality: &Quality) -> u16 {
        if !tables.in_kernel() {
            return 0;
        }
        let mut mask = 0;
        for (peer, addresses) in &self.peers {
            let path = |number: usize, way: &Way| {
                let near = addresses.get(number).is_some_and(|there| share_network(way.address, *there, way.prefix));
                let wide = self.front_mtu.is_some_and(|front| way.mtu >= front);
                let heard = pulse.hears(*peer, number);
                let (own_mac, peer_mac) = (way.mac?, tables.peer_mac(*peer, number)?);
                (near && wide && heard).then_some(Path { ifindex: way.ifindex, peer_mac, own_mac })
            };
            let usable: Vec<(usize, Path)> =
                self.ways.iter().enumerate().filter_map(|(number, way)| Some((number, path(number, way)?))).collect();
            let used = self.paths.get(peer).and_then(|path| usable.iter().find(|(_, now)| now.ifindex == path.ifindex));
            let best = usable.iter().fold(used.or(usable.first()), |best, one| {
                best.filter(|best| !quality.is_better(*peer, one.0, best.0)).or(Some(one))
            });
            let path = best.map(|(_, path)| *path);
            if path.is_some() {
                mask |= peer.bit();
            }
            if self.paths.get(peer).copied() != path {
                match path.and_then(|path| self.ways.iter().find(|way| way.ifindex == path.ifindex)) {
                    Some(way) => {
                        info!(node = %peer.name(), source = %way.address, "connection forwarding available")
                    }
                    None => {
                        info!(
                            node = %peer.name(),
                            "connection forwarding unavailable; a move to this node would break open connections"
                        )
                    }
                }
                tables.set_path(*peer, path);
                match path {
                    Some(path) => self.paths.insert(*peer, path),
                    None => self.paths.remove(peer),
                };
            }
        }
        mask
    }

    /// What keeps packets from being steered to a peer; `None` if nothing does.
    pub fn obstacle(&self, peer: VoterId, answers: bool) -> Option<Obstacle> {
        let lasts = |why| Some(Obstacle { why, lasts: true });
        if !answers {
            return lasts(
                "heartbeats are not handled in BPF on this machine, so open connections cannot be \
                         forwarded and will break during a move",
            );
        }
        if self.paths.contains_key(&peer) {
            return None;
        }
        let addresses = self.peers.iter().find(|(known, _)| *known == peer).map(|(_, addresses)| addresses)?;
        let narrow = self.ways.iter().all(|way| self.front_mtu.is_none_or(|front| way.mtu < front));
        let far = self.ways.iter().zip(addresses).all(|(way, there)| !share_network(way.address, *there, way.prefix));
        if narrow {
            lasts(
                "the backplane MTU is smaller than the VIP interface's; raise it, or open connections will \
                     break during a move",
            )
        } else if far {
            lasts("the peer is not directly connected on any backplane link (its address is in another subnet)")
        } else {
            Some(Obstacle { why: "no heartbeats are received from the peer on any backplane link", lasts: false })
        }
    }
}
