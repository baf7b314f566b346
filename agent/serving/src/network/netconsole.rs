//! Listens for the last words of the other nodes' kernels. After a panic, no program runs that could
//! report it, but netconsole still sends the kernel's log.
//!
//! These datagrams are not authenticated. The core therefore believes one only if the heartbeats of its
//! sender stop at the same moment (docs/internals/safety.md, rule 17).

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use tokio::net::UdpSocket;
use tracing::error;

use crate::node::NodeHandle;
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_config::Config;
use baton_host::clock;

const PANIC: &[u8] = b"Kernel panic - not syncing";
/// A flood of datagrams reaches the core at most this often.
const REPORT_INTERVAL: Nanos = 10 * MILLISECOND;

/// Runs until the agent exits.
pub async fn listen(config: Arc<Config>, node: NodeHandle) {
    if let Some(port) = config.this.netconsole_port
        && let Err(error) = receive(port, &config, &node).await
    {
        error!(port, %error, "cannot receive reports of kernel panics; choose another `netconsole_port`");
    }
    std::future::pending().await
}

async fn receive(port: u16, config: &Config, node: &NodeHandle) -> io::Result<()> {
    let uses_ipv6 = config.peers().flat_map(|peer| &peer.links).any(|link| link.address.is_ipv6());
    let any = if uses_ipv6 { IpAddr::from(Ipv6Addr::UNSPECIFIED) } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, port)).await?;
    let mut buffer = [0; 1024];
    let mut reported_at = 0;
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        let is_panic = buffer[..length].windows(PANIC.len()).any(|text| text == PANIC);
        if !is_panic || clock::now() < reported_at + REPORT_INTERVAL {
            continue;
        }
        let source = from.ip().to_canonical();
        if let Some(peer) = config.peers().find(|peer| peer.current_addresses().any(|address| address == source)) {
            reported_at = clock::now();
            node.report_panic(peer.id, reported_at);
        }
    }
}
