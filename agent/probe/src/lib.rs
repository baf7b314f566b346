//! Probes a VIP as a client would, for `baton cutover` and `baton drill`.

#![forbid(unsafe_code)]

mod meter;
mod neighbors;
mod silence;

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{net::TcpStream, time::timeout};

pub use self::{
    meter::{BREAK_NOTICED_AFTER, Meter},
    neighbors::NeighborProbe,
};
use baton_config::Config;
use baton_netlink::{NetlinkError, sock_diag::TcpSockets};
use baton_resources::check::ping::ping;
use baton_rollout::drill::Target;

/// This is shorter than the time after which Linux repeats a SYN, so each probe is one packet.
const TIMEOUT: Duration = Duration::from_millis(900);
/// SSH and MySQL servers may ban a host whose connections send nothing. The port mapper and LLMNR run on
/// most machines, and say nothing about a group.
const UNSUITABLE_PORTS: [u16; 4] = [22, 3306, 111, 5355];
const WEB_PORTS: [u16; 2] = [80, 443];
const LISTENERS_MAX: usize = 256;
/// The most TCP ports that are probed on one address.
const PORTS_MAX: usize = 8;

/// Sends one probe, and returns whether it was answered.
pub async fn responds(target: Target) -> bool {
    let result = match target.port {
        Some(port) => timeout(TIMEOUT, async { TcpStream::connect((target.address, port)).await.map(drop) }).await,
        None => timeout(TIMEOUT, ping(target.address, None)).await,
    };
    matches!(result, Ok(Ok(())))
}

/// Returns the TCP sockets on this machine through which a service may accept clients.
pub fn listeners(config: &Config) -> Result<Vec<SocketAddr>, NetlinkError> {
    let is_own = |port| port == config.shared.port || config.this.metrics.is_some_and(|own| own.port() == port);
    let mut found = Vec::from_iter(TcpSockets::open()?.listeners()?);
    found.retain(|it| !it.ip().is_loopback() && !is_own(it.port()) && !UNSUITABLE_PORTS.contains(&it.port()));
    found.truncate(LISTENERS_MAX);
    Ok(found)
}

/// Returns the ways to probe an address whose owner has these listeners, the most significant first.
pub fn targets(address: IpAddr, listeners: &[SocketAddr]) -> Vec<Target> {
    let mut matching: Vec<_> = listeners.iter().filter(|it| it.ip() == address || it.ip().is_unspecified()).collect();
    matching.sort_by_key(|it| (!WEB_PORTS.contains(&it.port()), it.ip() != address, it.port()));
    let mut ports: Vec<Option<u16>> = matching.iter().map(|it| Some(it.port())).collect();
    ports.dedup();
    ports.truncate(PORTS_MAX);
    // A port that is translated to a container or to a real server has no listener.
    for port in WEB_PORTS.map(Some).into_iter().chain([None]) {
        if !ports.contains(&port) {
            ports.push(port);
        }
    }
    ports.into_iter().map(|port| Target { address, port }).collect()
}
