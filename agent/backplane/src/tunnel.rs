//! Carries Ethernet frames between the own addresses of two nodes.
//!
//! The datagrams have the addresses and ports of the heartbeats, so they pass the same filters. A frame is
//! [protected](codec) and then split into parts that fit any path, because many firewalls drop IP fragments. Each part
//! has the header of its [`Kind`], its index and the number of parts.

mod codec;
mod offloads;

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    os::fd::{AsFd, BorrowedFd},
    time::{Duration, Instant},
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
/// One call stops reading after this many datagrams.
const BURST_MAX: usize = 512;
/// The most datagrams that the kernel cuts from one call, which is limited to 64 KiB.
const SEGMENTS_MAX: usize = 54;
/// A frame of this size has been joined from several packets, as in an upload.
const BULK_BYTES: usize = 16 << 10;
/// The kernel joins datagrams for at least this long after such a frame.
const BULK_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// When the last frame of an upload arrived, while the kernel joins the datagrams.
    bulk_at: Option<Instant>,
}

impl TunnelSocket {
    /// The kernel prefers this connected socket to the heartbeat sockets, so the BPF programs must be
    /// handling the heartbeats.
    pub fn connect(local: SocketAddr, peer: SocketAddr) -> io::Result<Self> {
        let socket = connect_shared(local, peer)?;
        // Smaller queues only lose packets sooner.
        sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_QUEUE_BYTES).ok();
        sockopt::set_socket_send_buffer_size_force(&socket, SEND_QUEUE_BYTES).ok();
        let segments = if offloads::set_segment_size(&socket, DATAGRAM_BYTES).is_ok() { SEGMENTS_MAX } else { 1 };
        Ok(Self { socket, incoming: Reassembly::default(), outgoing: Vec::new(), segments, bulk_at: None })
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
            offloads::set_segment_size(&self.socket, 0)?;
        }
        sent
    }

    /// Calls `deliver` for each complete and authentic frame that has arrived. `buffer` must have room for the
    /// largest frame.
    pub fn receive(&mut self, codec: &Codec, buffer: &mut [u8], mut deliver: impl FnMut(&[u8])) {
        let (mut count, mut is_bulk) = (0, false);
        // An error is either `EAGAIN` or an ICMP error for an earlier datagram, which the read clears.
        while count < BURST_MAX
            && let Ok(datagrams) = offloads::receive(&self.socket, buffer)
        {
            count += datagrams.len().max(1);
            for datagram in datagrams {
                if let Some(frame) = self.incoming.add(codec, datagram) {
                    is_bulk |= frame.len() >= BULK_BYTES;
                    deliver(frame);
                }
            }
        }
        if is_bulk && self.bulk_at.replace(Instant::now()).is_none() {
            // Without it, the upload is only slower.
            offloads::set_joining(&self.socket, true).ok();
        }
    }

    /// Stops joining datagrams if no upload is in progress.
    pub fn expire_bulk(&mut self) {
        if self.bulk_at.take_if(|at| at.elapsed() >= BULK_TIMEOUT).is_some() {
            offloads::set_joining(&self.socket, false).ok();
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
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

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
    fn frames_arrive_whole_while_the_kernel_joins_their_parts_and_afterward() {
        let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let [one, two] = [73, 74].map(|host| SocketAddr::from(([127, 0, 0, host], port)));
        let (mut sender, mut receiver) =
            (TunnelSocket::connect(one, two).unwrap(), TunnelSocket::connect(two, one).unwrap());
        let mut codec = Codec::new(&[[1; 32]]).unwrap();
        let mut buffer = vec![0; FRAME_BYTES_MAX];
        let mut pass = |receiver: &mut TunnelSocket, length: usize| {
            let frame: Vec<u8> = (1..=u8::MAX).cycle().take(length).collect();
            sender.send(&mut codec, &mut frame.clone()).unwrap();
            let (began, mut arrived) = (Instant::now(), Vec::new());
            while arrived.is_empty() && began.elapsed() < Duration::from_secs(30) {
                receiver.receive(&codec, &mut buffer, |it| arrived.push(it.to_vec()));
            }
            assert!(arrived == [frame], "a frame of {length} bytes did not arrive");
            receiver.bulk_at.is_some()
        };
        assert!(!pass(&mut receiver, 9_014));
        assert!([FRAME_BYTES_MAX, FRAME_BYTES_MAX, 24, 2_372, 40_000].into_iter().all(|it| pass(&mut receiver, it)));
        receiver.bulk_at = Instant::now().checked_sub(BULK_TIMEOUT);
        receiver.expire_bulk();
        assert!(!pass(&mut receiver, 9_014));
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
