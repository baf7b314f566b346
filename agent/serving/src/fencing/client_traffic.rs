//! Detects any traffic on the client interfaces. If no machine answers for a VIP, this node may be
//! the one that is disconnected.

use std::{
    fs, io,
    net::{Ipv6Addr, SocketAddrV6},
};

use socket2::{Domain, Protocol, Socket, Type};
use tracing::debug;

/// The interface statistics of this thread's network namespace; see proc_net(5).
const COUNTERS: &str = "/proc/thread-self/net/dev";
/// The all-nodes multicast address (RFC 4291, 2.7.1). Nearly all hosts reply to it.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// An echo request (RFC 4443, 4.1). The kernel fills in the checksum.
const ECHO: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 1];

/// The number of packets that each interface had received at the start of a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrafficCounters(Vec<(String, u64)>);

impl TrafficCounters {
    /// Reads the counters, and pings all hosts on these interfaces to provoke traffic.
    pub fn start(interfaces: &[(String, u32)]) -> Self {
        let before = interfaces.iter().filter_map(|(name, _)| Some((name.clone(), received(name)?))).collect();
        for (name, index) in interfaces {
            if let Err(error) = ping_all_nodes(name, *index) {
                // Without IPv6, unsolicited traffic still counts.
                debug!(interface = name, %error, "cannot ping all hosts on the interface");
            }
        }
        Self(before)
    }

    /// Returns whether any interface has received a packet since the start.
    pub fn any_received(&self) -> bool {
        self.0.iter().any(|(name, before)| received(name).is_some_and(|now| now > *before))
    }
}

fn ping_all_nodes(name: &str, index: u32) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.set_nonblocking(true)?;
    socket.bind_device(Some(name.as_bytes()))?;
    socket.send_to(&ECHO, &SocketAddrV6::new(ALL_NODES, 0, 0, index).into()).map(drop)
}

fn received(name: &str) -> Option<u64> {
    parse_received(&fs::read_to_string(COUNTERS).ok()?, name)
}

fn parse_received(table: &str, name: &str) -> Option<u64> {
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix(name)?.strip_prefix(':'))?;
    // The first column counts bytes.
    row.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packet_count_of_an_interface_is_parsed() {
        let table = "Inter-|   Receive\n face |bytes    packets errs\n    lo: 100 3 0 0\n eth0.5: 7 8 0\n  eth0:12345 678 0 0 0\n";
        assert_eq!(parse_received(table, "eth0"), Some(678));
        assert_eq!(parse_received(table, "eth0.5"), Some(8));
        assert_eq!(parse_received(table, "eth"), None);
        assert!(received("lo").is_some());
    }
}
