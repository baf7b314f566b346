//! Carries Ethernet frames between the own addresses of two nodes.
//!
//! The datagrams have the addresses and ports of the heartbeats, so they pass the same filters. A frame is
//! [protected](codec) and then split into parts that fit any path, because many firewalls drop IP fragments. Each part
//! has the header of its [`Kind`], its index and the number of parts.

mod codec;

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    os::fd::{AsFd, AsRawFd as _, BorrowedFd},
};

use baton_netlink::{side::Kind, tap::FRAME_BYTES_MAX, vrf};
use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};

pub use self::codec::Codec;

/// With its headers, a part fits the smallest MTU of IPv6.
const PART_BYTES: usize = 1_200;
const DATAGRAM_BYTES: usize = Kind::Tunnel.header().len() + 2 + PART_BYTES;
const RECEIVE_QUEUE_BYTES: usize = 4 << 20;
const SEND_QUEUE_BYTES: usize = 512 << 10;
/// The most datagrams that one call reads.
const BURST_MAX: usize = 512;
/// The most datagrams that the kernel cuts from one call, which is limited to 64 KiB.
const SEGMENTS_MAX: usize = 54;
/// The option in linux/udp.h.
const UDP_SEGMENT: libc::c_int = 103;

// The protection adds less than one part.
const _: () = assert!(FRAME_BYTES_MAX.div_ceil(PART_BYTES) < u8::MAX as usize);

/// The end of the tunnel to one peer on one link.
#[derive(Debug)]
pub struct TunnelSocket {
    socket: UdpSocket,
    incoming: Reassembly,
    outgoing: Vec<u8>,
    /// How many datagrams one call may send.
    segments: usize,
}

impl TunnelSocket {
    /// The kernel prefers this connected socket to the heartbeat sockets, so the BPF programs must be
    /// handling the heartbeats.
    pub fn connect(local: SocketAddr, peer: SocketAddr) -> io::Result<Self> {
        let socket = connect_shared(local, peer)?;
        // Smaller queues only lose packets sooner.
        sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_QUEUE_BYTES).ok();
        sockopt::set_socket_send_buffer_size_force(&socket, SEND_QUEUE_BYTES).ok();
        let segments = if set_segment_size(&socket, DATAGRAM_BYTES).is_ok() { SEGMENTS_MAX } else { 1 };
        Ok(Self { socket, incoming: Reassembly::default(), outgoing: Vec::new(), segments })
    }

    /// Sends a frame without blocking, and leaves something else in its buffer.
    pub fn send(&mut self, codec: &mut Codec, frame: &mut Vec<u8>) -> io::Result<()> {
        let kind = codec.seal(frame).ok_or(io::ErrorKind::InvalidInput)?;
        split(kind, frame, &mut self.outgoing);
        let sent =
            self.outgoing.chunks(self.segments * DATAGRAM_BYTES).try_for_each(|it| self.socket.send(it).map(drop));
        if sent
            .as_ref()
            .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::EIO | libc::EINVAL | libc::EMSGSIZE)))
        {
            // The interface cannot compute checksums, or its MTU is too small.
            self.segments = 1;
            set_segment_size(&self.socket, 0)?;
        }
        sent
    }

    /// Calls `deliver` for each complete and authentic frame that has arrived.
    pub fn receive(&mut self, codec: &Codec, mut deliver: impl FnMut(&[u8])) {
        let mut datagram = [0; DATAGRAM_BYTES];
        for _ in 0..BURST_MAX {
            // An error is either `EAGAIN` or an ICMP error for an earlier datagram, which the read clears.
            let Ok(length) = self.socket.recv(&mut datagram) else { return };
            if let Some(frame) = self.incoming.add(codec, &datagram[..length]) {
                deliver(frame);
            }
        }
    }
}

/// Opens a non-blocking socket for one peer on a port that other sockets have too.
pub(crate) fn connect_shared(local: SocketAddr, peer: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(local), Type::DGRAM.nonblocking(), Some(Protocol::UDP))?;
    socket.set_reuse_port(true)?;
    vrf::enter(&socket, local.ip())?;
    socket.bind(&local.into())?;
    socket.connect(&peer.into())?;
    Ok(socket.into())
}

/// The receiver does not use the matching `UDP_GRO`, which would also merge heartbeats before BPF sees them.
fn set_segment_size(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    let value = bytes as libc::c_int;
    let (fd, length) = (socket.as_fd().as_raw_fd(), size_of_val(&value) as libc::socklen_t);
    // SAFETY: the kernel only reads the value, which has the given length.
    let result = unsafe { libc::setsockopt(fd, libc::IPPROTO_UDP, UDP_SEGMENT, (&raw const value).cast(), length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

impl AsFd for TunnelSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Writes the datagrams of a message one after the other. All but the last have [`DATAGRAM_BYTES`].
fn split(kind: Kind, message: &[u8], datagrams: &mut Vec<u8>) {
    let parts = message.chunks(PART_BYTES);
    let count = parts.len() as u8;
    datagrams.clear();
    for (index, part) in (0..count).zip(parts) {
        datagrams.extend_from_slice(&kind.header());
        datagrams.extend_from_slice(&[index, count]);
        datagrams.extend_from_slice(part);
    }
}

/// Joins consecutive parts. If they belong to different frames, the result is not authentic.
#[derive(Debug, Default)]
struct Reassembly {
    message: Vec<u8>,
    next_index: u8,
}

impl Reassembly {
    /// Returns the frame that a datagram completes.
    fn add(&mut self, codec: &Codec, datagram: &[u8]) -> Option<&[u8]> {
        let (header, rest) = datagram.split_first_chunk()?;
        let kind = [Kind::Tunnel, Kind::OffloadedTunnel].into_iter().find(|kind| kind.header() == *header)?;
        let ([index, count], part) = rest.split_first_chunk()?;
        if index >= count || (*index != 0 && *index != self.next_index) {
            return None;
        }
        if *index == 0 {
            self.message.clear();
        }
        self.message.extend_from_slice(part);
        self.next_index = index + 1;
        if self.next_index != *count {
            return None;
        }
        self.next_index = 0;
        codec.open(kind, &mut self.message).map(|()| &self.message[..])
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("tunnel_parts", |bytes| {
    let mut incoming = Reassembly::default();
    if let Ok(codec) = Codec::new(&[[1; 32]]) {
        bytes.split(|byte| *byte == b'\n').for_each(|datagram| _ = incoming.add(&codec, datagram));
    }
});

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn a_frame_arrives_unchanged_unless_one_of_its_own_parts_is_lost() {
        let mut codec = Codec::new(&[[1; 32]]).unwrap();
        let mut random = StdRng::seed_from_u64(63);
        let mut incoming = Reassembly::default();
        for length in [24, 1_172, 1_173, 1_194, 1_195, 1_514, 1_514, 9_014, FRAME_BYTES_MAX].repeat(30) {
            let mut frame: Vec<u8> = (0..length).map(|_| random.random()).collect();
            frame[..baton_netlink::tap::HEADER_BYTES].fill(random.random_range(0..2));
            let (mut message, mut datagrams) = (frame.clone(), Vec::new());
            split(codec.seal(&mut message).unwrap(), &message, &mut datagrams);
            let mut parts: Vec<_> = datagrams.chunks(DATAGRAM_BYTES).collect();
            let loses_part = random.random_bool(0.5);
            if loses_part {
                parts.remove(random.random_range(0..parts.len()));
            }
            let receive = |part: &&[u8]| Some(incoming.add(&codec, part)?.to_vec());
            let arrived: Vec<_> = parts.iter().filter_map(receive).collect();
            assert_eq!(arrived, if loses_part { Vec::new() } else { vec![frame] });
        }
    }

    #[test]
    fn forged_parts_use_bounded_memory() {
        let codec = Codec::new(&[[1; 32]]).unwrap();
        let mut incoming = Reassembly::default();
        for index in (1..=u8::MAX).cycle().take(2_000).chain(0..=u8::MAX).chain(1..=u8::MAX) {
            incoming.add(&codec, &[&Kind::Tunnel.header()[..], &[index, u8::MAX], &[0; PART_BYTES]].concat());
            assert!(incoming.message.len() <= usize::from(u8::MAX) * PART_BYTES);
        }
    }
}
