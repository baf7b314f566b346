//! Whether anybody at all is heard on the fronts: where nobody answers for a VIP, it may be this machine that is cut off.

use std::{
    fs, io,
    net::{Ipv6Addr, SocketAddrV6},
};

use socket2::{Domain, Protocol, Socket, Type};
use tracing::debug;

/// Frames received so far, by this thread's network (proc_net(5)).
const COUNTERS: &str = "/proc/thread-self/net/dev";
/// All hosts on a link (RFC 4291, 2.7.1); nearly all answer there.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// An echo request (RFC 4443, 4.1); the kernel puts the checksum in.
const ECHO: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 1];

/// What the fronts had received when somebody began to listen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrafficCounters(Vec<(String, u64)>);

impl TrafficCounters {
    /// Asks everybody on these devices for a word, and begins to listen.
    pub fn start(devices: &[(String, u32)]) -> Self {
        let before = devices.iter().filter_map(|(name, _)| Some((name.clone(), received(name)?))).collect();
        for (name, index) in devices {
            if let Err(error) = ping_all_nodes(name, *index) {
                // Without IPv6 there is still what others say by themselves.
                debug!(device = name, %error, "nobody can be asked on a front");
            }
        }
        Self(before)
    }

    /// Whether any of the interfaces has received a frame since.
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

/// Frames that a device has received.
fn received(name: &str) -> Option<u64> {
    received_by(&fs::read_to_string(COUNTERS).ok()?, name)
}

fn received_by(table: &str, name: &str) -> Option<u64> {
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix(name)?.strip_prefix(':'))?;
    // Bytes come first.
    row.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packet_count_of_an_interface_is_parsed() {
        let table = "Inter-|   Receive\n face |bytes    packets errs\n    lo: 100 3 0 0\n eth0.5: 7 8 0\n  eth0:12345 678 0 0 0\n";
        assert_eq!(received_by(table, "eth0"), Some(678));
        assert_eq!(received_by(table, "eth0.5"), Some(8));
        assert_eq!(received_by(table, "eth"), None);
        assert!(received("lo").is_some());
    }
}
