//! The addresses and ports that identify a TCP connection of a VIP.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// A TCP connection as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    pub vip: IpAddr,
    pub key: Key,
}

/// Identifies a connection among those of one VIP. Tables hold up to a million keys, so the address
/// has no tag: IPv4 is stored as ::ffff:a.b.c.d.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Key {
    pub client: Ipv6Addr,
    pub client_port: u16,
    pub vip_port: u16,
}

impl Connection {
    pub fn new(vip: SocketAddr, client: SocketAddr) -> Self {
        let address = match client.ip() {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        Self {
            vip: vip.ip().to_canonical(),
            key: Key { client: address, client_port: client.port(), vip_port: vip.port() },
        }
    }

    pub fn server(&self) -> SocketAddr {
        SocketAddr::new(self.vip, self.key.vip_port)
    }

    pub fn client(&self) -> SocketAddr {
        SocketAddr::new(self.key.client.to_canonical(), self.key.client_port)
    }
}

/// Where a connection ends on the node that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    Socket,
    /// NAT forwards the connection to a container, a guest, another machine or another port.
    Translated,
}

/// A change to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Opened(Endpoint),
    Closed,
}
