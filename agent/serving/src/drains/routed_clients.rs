//! Keeps the connections that this node routes to a VIP on another node, such as those of its containers.
//!
//! Once this node has the VIP too, its kernel would deliver their packets locally, and reset them. The gate
//! cannot steer them, because it would see them before their source is translated. They therefore keep their
//! route, and reach the old owner like those of any neighbor with an old ARP entry.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use tracing::warn;

use baton_kernel::interfaces::LOOPBACK;
use baton_netlink::{
    NetlinkError, RequestSocket, bypass,
    link::{self, Mac},
    neighbor_table::{self, Neighbor},
    route,
};

/// Each connection has a routing rule, and the kernel searches them one after another.
const CONNECTIONS_MAX: usize = 1_024;

/// The client and the server of a connection.
pub(super) type Ends = (SocketAddr, SocketAddr);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RoutedClients {
    connections: BTreeSet<Ends>,
    /// The interface index, the VIP and the old owner's MAC address.
    neighbors: BTreeSet<(u32, IpAddr, [u8; 6])>,
}

impl RoutedClients {
    /// Finds the connections while another node has these VIPs. The gate handles those that arrive on
    /// `client_interfaces`.
    pub fn find(tracked: &[Ends], vips: &BTreeSet<IpAddr>, client_interfaces: &[String]) -> Result<Self, NetlinkError> {
        if !tracked.iter().any(|(_, server)| vips.contains(&server.ip())) {
            return Ok(Self::default());
        }
        let mut socket = RequestSocket::open()?;
        let gated = client_interfaces.iter().filter_map(|name| Some(link::by_name(&mut socket, name).ok()?.index));
        let gated: Vec<u32> = gated.chain([LOOPBACK]).collect();
        let mut owners = neighbor_table::list(&mut socket)?;
        owners.retain(|neighbor| vips.contains(&neighbor.ip));
        let mut found = Self::default();
        for &(client, server) in tracked {
            let Some(owner) = owners.iter().find(|neighbor| neighbor.ip == server.ip()) else { continue };
            if route::next_hop(&mut socket, client.ip(), None).is_none_or(|hop| gated.contains(&hop.index)) {
                continue;
            }
            if found.connections.len() == CONNECTIONS_MAX {
                warn!(
                    limit = CONNECTIONS_MAX,
                    "too many connections from containers or guests to a VIP; the rest will break"
                );
                break;
            }
            found.connections.insert((client, server));
            found.neighbors.insert((owner.index, owner.ip, owner.mac.0));
        }
        Ok(found)
    }

    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    pub fn extend(&mut self, other: &Self) {
        self.connections.extend(&other.connections);
        self.neighbors.extend(&other.neighbors);
    }

    /// Forgets the connections that have ended, so that their ports can be used for the new owner.
    pub fn retain(&mut self, open: &[Ends]) {
        self.connections = open.iter().copied().filter(|ends| self.connections.contains(ends)).collect();
    }

    /// Makes all changes from `before` to this state in the kernel, and returns the first error.
    pub fn replace(&self, before: &Self) -> Result<(), NetlinkError> {
        let mut socket = RequestSocket::open()?;
        let mut result = Ok(());
        for &(client, server) in before.connections.difference(&self.connections) {
            result = result.and(bypass::delete(&mut socket, client, server));
        }
        for &(index, ip, mac) in before.neighbors.difference(&self.neighbors) {
            result = result.and(Neighbor { index, ip, mac: Mac(mac) }.unfreeze(&mut socket));
        }
        // The old owner stops answering ARP for the VIP.
        for &(index, ip, mac) in self.neighbors.difference(&before.neighbors) {
            result = result.and(Neighbor { index, ip, mac: Mac(mac) }.freeze(&mut socket));
        }
        let mut families = BTreeSet::new();
        for &(client, server) in self.connections.difference(&before.connections) {
            result = result.and(bypass::add(&mut socket, client, server));
            families.insert(server.is_ipv6());
        }
        for is_ipv6 in families {
            result = result.and(bypass::put_first(&mut socket, is_ipv6));
        }
        result
    }
}
