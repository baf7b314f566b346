//! Checks that full-size packets cross the backplane. A tunnel such as VXLAN can have a larger MTU
//! than the network below it allows.

use std::{net::IpAddr, time::Duration};

use tokio::time::timeout;

use super::Finding;
use baton_config::Config;
use baton_resources::check::ping::{ping, ping_unfragmented};

const TIMEOUT: Duration = Duration::from_millis(300);
const ATTEMPTS: usize = 2;

/// Sends a packet of `bytes` to each other node on one link. A node that ignores pings is skipped.
pub(super) fn findings(config: &Config, link: usize, interface: &str, bytes: u32) -> Vec<Finding> {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return Vec::new() };
    let nodes = config.peers().filter(|peer| !peer.interfaces.is_empty());
    let check = |(name, address): (&str, IpAddr)| {
        let responds = async |size: Option<u32>| {
            let attempt = async || match size {
                None => ping(address, Some(interface)).await,
                Some(bytes) => ping_unfragmented(address, interface, bytes as usize).await,
            };
            for _ in 0..ATTEMPTS {
                if matches!(timeout(TIMEOUT, attempt()).await, Ok(Ok(()))) {
                    return true;
                }
            }
            false
        };
        let subject = format!("path MTU to {name} on {interface}");
        runtime.block_on(responds(None)).then(|| {
            // A tunnel may fragment the first packet, and only then lower the MTU of the path.
            if (0..2).all(|_| runtime.block_on(responds(Some(bytes)))) {
                return Finding::good(subject, format!("packets of {bytes} bytes arrive"));
            }
            Finding::doubtful(
                subject,
                format!("packets of {bytes} bytes do not arrive, so switchovers break connections"),
                format!(
                    "raise the MTU along the path; below VXLAN it must be at least {} (IPv6: {})",
                    bytes + 50,
                    bytes + 70
                ),
            )
        })
    };
    nodes.filter_map(|peer| Some((&*peer.name, peer.links.get(link)?.address))).filter_map(check).collect()
}
