//! Carries Ethernet frames between the own addresses of two nodes.
//!
//! The datagrams have the addresses and ports of the heartbeats, so they pass the same filters. A frame is
//! signed and then split into parts that fit any path, because many firewalls drop IP fragments. Each part
//! has the header of [`Kind::Tunnel`], its index and the number of parts.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    os::fd::{AsFd, BorrowedFd},
};

use baton_netlink::{side::Kind, tap::FRAME_BYTES_MAX, vrf};
use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};

use crate::signature::{Signer, TAG_BYTES};

/// With its headers, a part fits the smallest MTU of IPv6.
const PART_BYTES: usize = 1_200;
const DATAGRAM_BYTES: usize = Kind::Tunnel.header().len() + 2 + PART_BYTES;
const RECEIVE_QUEUE_BYTES: usize = 4 << 20;
/// The most datagrams that one call reads.
const BURST_MAX: usize = 64;

const _: () = assert!((FRAME_BYTES_MAX + TAG_BYTES).div_ceil(PART_BYTES) <= u8::MAX as usize);

/// The end of the tunnel to one peer on one link.
#[derive(Debug)]
pub struct TunnelSocket {
    socket: UdpSocket,
    incoming: Reassembly,
}

impl TunnelSocket {
    /// The kernel prefers this connected socket to the heartbeat sockets, so the BPF programs must be
    /// handling the heartbeats.
    pub fn connect(local: SocketAddr, peer: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(local), Type::DGRAM.nonblocking(), Some(Protocol::UDP))?;
        socket.set_reuse_port(true)?;
        // A smaller queue only loses packets sooner.
        sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_QUEUE_BYTES).ok();
        vrf::enter(&socket, local.ip())?;
        socket.bind(&local.into())?;
        socket.connect(&peer.into())?;
        Ok(Self { socket: socket.into(), incoming: Reassembly::default() })
    }

    /// Sends a frame without blocking.
    pub fn send(&self, signer: &Signer, frame: &[u8]) -> io::Result<()> {
        split(&signer.sign(frame)).try_for_each(|datagram| self.socket.send(&datagram).map(drop))
    }

    /// Calls `deliver` for each complete and authentic frame that has arrived.
    pub fn receive(&mut self, signer: &Signer, mut deliver: impl FnMut(&[u8])) {
        let mut datagram = [0; DATAGRAM_BYTES];
        for _ in 0..BURST_MAX {
            // An error is either `EAGAIN` or an ICMP error for an earlier datagram, which the read clears.
            let Ok(length) = self.socket.recv(&mut datagram) else { return };
            if let Some(frame) = self.incoming.add(&datagram[..length]).and_then(|signed| signer.verify(signed)) {
                deliver(frame);
            }
        }
    }
}

impl AsFd for TunnelSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn split(message: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let parts = message.chunks(PART_BYTES);
    let count = parts.len() as u8;
    (0..count).zip(parts).map(move |(index, part)| [&Kind::Tunnel.header()[..], &[index, count], part].concat())
}

/// Joins consecutive parts. If they belong to different frames, the signature fails.
#[derive(Debug, Default)]
struct Reassembly {
    message: Vec<u8>,
    next_index: u8,
}

impl Reassembly {
    /// Returns the message that a datagram completes.
    fn add(&mut self, datagram: &[u8]) -> Option<&[u8]> {
        let ([index, count], part) = datagram.strip_prefix(&Kind::Tunnel.header())?.split_first_chunk()?;
        if index >= count || (*index != 0 && *index != self.next_index) {
            return None;
        }
        if *index == 0 {
            self.message.clear();
        }
        self.message.extend_from_slice(part);
        self.next_index = index + 1;
        (self.next_index == *count).then_some(&self.message)
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn a_frame_arrives_unchanged_unless_one_of_its_own_parts_is_lost() {
        let signer = Signer::new(Kind::Tunnel, [[1; 32]]);
        let mut random = StdRng::seed_from_u64(63);
        let mut incoming = Reassembly::default();
        for length in [14, 1_184, 1_185, 1_514, 1_514, 9_014, FRAME_BYTES_MAX].repeat(30) {
            let frame: Vec<u8> = (0..length).map(|_| random.random()).collect();
            let mut parts: Vec<_> = split(&signer.sign(&frame)).collect();
            let loses_part = random.random_bool(0.5);
            if loses_part {
                parts.remove(random.random_range(0..parts.len()));
            }
            let receive = |part: &Vec<u8>| Some(signer.verify(incoming.add(part)?)?.to_vec());
            let arrived: Vec<_> = parts.iter().filter_map(receive).collect();
            assert_eq!(arrived, if loses_part { Vec::new() } else { vec![frame] });
        }
    }

    #[test]
    fn forged_parts_use_bounded_memory() {
        let mut incoming = Reassembly::default();
        for index in (1..=u8::MAX).cycle().take(2_000).chain(0..=u8::MAX).chain(1..=u8::MAX) {
            incoming.add(&[&Kind::Tunnel.header()[..], &[index, u8::MAX], &[0; PART_BYTES]].concat());
            assert!(incoming.message.len() <= usize::from(u8::MAX) * PART_BYTES);
        }
    }
}
