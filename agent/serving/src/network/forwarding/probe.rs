//! Builds and sends the [path probes](baton_ebpf::path_probe).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::PacketBuilder;
use tracing::debug;

use super::Candidate;
use baton_cluster::ids::VoterId;
use baton_config::Config;
use baton_ebpf::path_probe::{HOP_LIMIT, Payload};
use baton_netlink::{NetlinkError, packet::PacketSocket};

/// The probes' sources stand for a client. They are reserved for tests of networks (RFC 2544, RFC 5180).
const CLIENT_IPV4: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 254);
const CLIENT_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0xba70);
const ETHERNET_BYTES: usize = 14;

pub struct ProbeSender {
    socket: PacketSocket,
    cluster: u32,
    me: VoterId,
    port: u16,
}

impl ProbeSender {
    pub fn open(config: &Config) -> Result<Self, NetlinkError> {
        let socket = PacketSocket::open(0)?;
        Ok(Self { socket, cluster: config.cluster_hash(), me: config.this.id, port: config.shared.port })
    }

    /// A probe that cannot be sent counts as lost, as a forwarded packet would be.
    pub fn send(&self, peer: VoterId, number: usize, candidate: Candidate, vip: IpAddr) {
        if let Err(error) = self.try_send(peer, number, candidate, vip) {
            debug!(node = %peer.name(), %error, "cannot send a path probe");
        }
    }

    fn try_send(&self, peer: VoterId, number: usize, candidate: Candidate, vip: IpAddr) -> anyhow::Result<()> {
        let Candidate { path, bytes } = candidate;
        let ethernet = PacketBuilder::ethernet2(path.own_mac, path.peer_mac);
        let ip = match vip {
            IpAddr::V4(vip) => ethernet.ipv4(CLIENT_IPV4.octets(), vip.octets(), HOP_LIMIT),
            IpAddr::V6(vip) => ethernet.ipv6(CLIENT_IPV6.octets(), vip.octets(), HOP_LIMIT),
        };
        // A stateful filter on the path sees forwarded segments without their handshake too.
        let headers = ip.tcp(self.port, self.port, 1, u16::MAX).ack(1);
        let payload = Payload {
            cluster: self.cluster.to_le_bytes(),
            sender_mac: path.own_mac,
            sender: self.me.0,
            receiver: peer.0,
            path: number as u8,
        };
        let mut data = payload.to_bytes().to_vec();
        data.resize(data.len().max((ETHERNET_BYTES + bytes as usize).saturating_sub(headers.size(0))), 0);
        let mut frame = Vec::new();
        headers.write(&mut frame, &data)?;
        self.socket.rebind(path.ifindex)?;
        Ok(self.socket.send_bytes(&frame)?)
    }
}
