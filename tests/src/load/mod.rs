//! Load generators for a service behind a VIP. They use real sockets in the client's namespace and
//! account for every request.
//!
//! - [`http`] sends requests on persistent connections and opens new ones at a steady rate.
//! - [`bulk`] transfers and verifies large amounts of data.
//! - [`idle`] upgrades connections and leaves them idle.
//! - [`reconnect`] measures how long clients take to notice a failover and reconnect.
//! - [`udp`] sends requests over flows of one socket each.
//! - [`server`] responds with the index of its node, and [`proxy`] puts HAProxy in front of it.
//! - [`Servers`] runs these on every node of a [`crate::scene::Scene`].
//!
//! The HTTP client logs [`record::Record`]s, from which a [`report::Report`] is computed for any
//! time window.

pub mod bulk;
pub mod http;
pub mod idle;
mod message;
pub mod netstat;
pub mod pattern;
pub mod production;
pub mod proxy;
pub mod reconnect;
pub mod record;
pub mod report;
pub mod server;
pub mod session;
pub mod udp;

use std::net::SocketAddr;

use crate::topology::Lab;

/// Which component starts HAProxy on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxied {
    /// The lab starts HAProxy, independently of the system under test.
    ByLab,
    /// The system under test starts HAProxy, with the files that [`proxy::configuration`] writes.
    BySystem,
    /// There is no proxy, and clients connect to the servers directly.
    No,
}

/// The servers of all nodes, which run until they are dropped.
pub struct Servers {
    _proxies: Option<proxy::Proxies>,
    _tcp: Vec<server::Server>,
    _udp: Vec<udp::Server>,
}

impl Servers {
    pub(crate) fn start(lab: &Lab, proxied: Proxied) -> anyhow::Result<Self> {
        let (mut tcp, mut udp) = (Vec::new(), Vec::new());
        for (machine, node) in lab.nodes.iter().zip(0..) {
            proxy::prepare(machine)?;
            tcp.push(server::Server::start(&machine.ns, node)?);
            for vip in Lab::vips() {
                udp.push(udp::Server::start(&machine.ns, vip, node)?);
            }
        }
        let proxies = (proxied == Proxied::ByLab).then(|| proxy::Proxies::start(lab)).transpose()?;
        Ok(Self { _proxies: proxies, _tcp: tcp, _udp: udp })
    }
}

/// Returns the socket addresses for `port` on the IPv4 and IPv6 VIPs.
pub fn at_vips(port: u16) -> [SocketAddr; 2] {
    Lab::vips().map(|vip| SocketAddr::new(vip, port))
}

/// Reads from a stream and retries on EINTR, which the kernel may return for a read with a timeout.
fn receive(stream: &mut impl std::io::Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match stream.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}

/// Raises the soft limit on open files to the hard limit, because a load holds thousands of
/// sockets. Also enlarges the descriptor table, whose growth would stall the clients and servers.
pub fn raise_file_limit() -> std::io::Result<()> {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;
    baton_host::descriptors::reserve(16_384)
}
