//! Packet sockets (packet(7)) that send many complete frames in one system call.

use std::{
    ffi::c_int,
    mem,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
};

use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt},
};

use crate::{
    error::{NetlinkError, errno_of, setup_error},
    frame::Frame,
};

/// The number of frames per sendmmsg(2) call. Their headers are on the stack and take about 80
/// bytes each.
pub const SEND_MAX: usize = 128;
/// Enough for a thousand announcements queued on a slow interface. The kernel accounts about 1 KiB
/// for each.
const SEND_QUEUE_BYTES: usize = 2 << 20;

/// A send-only packet socket on one interface.
///
/// PACKET_QDISC_BYPASS is not set, so frames pass through the qdisc and the tc egress hook,
/// including the gate.
#[derive(Debug)]
pub struct PacketSocket {
    socket: OwnedFd,
}

impl PacketSocket {
    /// Opens a socket on the interface `index`. Requires CAP_NET_RAW.
    pub fn open(index: u32) -> Result<Self, NetlinkError> {
        let socket = open_raw().map_err(setup_error("the packet socket"))?;
        if sockopt::set_socket_send_buffer_size_force(&socket, SEND_QUEUE_BYTES).is_err() {
            sockopt::set_socket_send_buffer_size(&socket, SEND_QUEUE_BYTES)
                .map_err(setup_error("the packet socket's send queue"))?;
        }
        bind(&socket, index, 0).map_err(setup_error("the packet socket's interface"))?;
        Ok(Self { socket })
    }

    /// Sends one frame of any size, without blocking.
    pub fn send_bytes(&self, frame: &[u8]) -> Result<(), Errno> {
        rustix::io::write(&self.socket, frame).map(drop)
    }

    /// Makes the socket send through another interface.
    pub fn rebind(&self, index: u32) -> Result<(), Errno> {
        bind(&self.socket, index, 0)
    }

    /// Sends frames in order, without blocking or allocating. Returns the number sent and, if that
    /// is not all, the error.
    pub fn send(&self, frames: &[Frame]) -> (usize, Option<Errno>) {
        let mut sent = 0;
        for chunk in frames.chunks(SEND_MAX) {
            let mut done = 0;
            // Each iteration either sends at least one frame or returns.
            while done < chunk.len() {
                match send_many(&self.socket, &chunk[done..]) {
                    Ok(0) => return (sent + done, Some(Errno::AGAIN)),
                    Ok(n) => done += n,
                    Err(Errno::INTR) => {}
                    Err(errno) => return (sent + done, Some(errno)),
                }
            }
            sent += chunk.len();
        }
        (sent, None)
    }
}

impl AsFd for PacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

pub(super) fn last_errno() -> Errno {
    errno_of(&std::io::Error::last_os_error())
}

/// Opens a non-blocking packet socket that receives nothing until it is bound to a protocol.
pub(super) fn open_raw() -> Result<OwnedFd, Errno> {
    socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)
}

/// Binds a packet socket to an interface and a protocol (ETH_P_*). With protocol 0, it receives
/// nothing.
pub(super) fn bind(socket: &OwnedFd, index: u32, protocol: u16) -> Result<(), Errno> {
    let index = c_int::try_from(index).map_err(|_| Errno::NODEV)?;
    let family = u16::try_from(libc::AF_PACKET).map_err(|_| Errno::INVAL)?;
    let address = libc::sockaddr_ll {
        sll_family: family,
        sll_protocol: protocol.to_be(),
        sll_ifindex: index,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let length = libc::socklen_t::try_from(mem::size_of_val(&address)).map_err(|_| Errno::INVAL)?;
    // SAFETY: The pointer and length describe a live `sockaddr_ll`.
    let result = unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) };
    if result < 0 { Err(last_errno()) } else { Ok(()) }
}

/// Returns the index of a packet socket's interface, which is negative if that has been removed.
pub(super) fn bound_interface(socket: &OwnedFd) -> Result<c_int, Errno> {
    // SAFETY: All-zero bytes are a valid `sockaddr_ll`.
    let mut address = unsafe { mem::zeroed::<libc::sockaddr_ll>() };
    let mut length = libc::socklen_t::try_from(mem::size_of_val(&address)).map_err(|_| Errno::INVAL)?;
    // SAFETY: The pointer and length describe a live `sockaddr_ll`, beyond which the kernel does not write.
    let result = unsafe { libc::getsockname(socket.as_raw_fd(), (&raw mut address).cast(), &raw mut length) };
    if result < 0 { Err(last_errno()) } else { Ok(address.sll_ifindex) }
}

/// Sends at most [`SEND_MAX`] frames with sendmmsg(2).
fn send_many(socket: &OwnedFd, frames: &[Frame]) -> Result<usize, Errno> {
    // SAFETY: All-zero bytes are a valid `iovec` and a valid `mmsghdr`.
    let (mut parts, mut headers) =
        unsafe { (mem::zeroed::<[libc::iovec; SEND_MAX]>(), mem::zeroed::<[libc::mmsghdr; SEND_MAX]>()) };
    let count = frames.len().min(SEND_MAX);
    for ((part, header), frame) in parts.iter_mut().zip(&mut headers).zip(frames) {
        let bytes = frame.as_bytes();
        part.iov_base = bytes.as_ptr().cast_mut().cast();
        part.iov_len = bytes.len();
        header.msg_hdr.msg_iov = part;
        header.msg_hdr.msg_iovlen = 1;
    }
    let count = libc::c_uint::try_from(count).map_err(|_| Errno::INVAL)?;
    // SAFETY: The first `count` headers point to `parts`, which point to the frames, and all of
    // them outlive the call. The kernel writes only `msg_len`.
    let sent = unsafe { libc::sendmmsg(socket.as_raw_fd(), headers.as_mut_ptr(), count, libc::MSG_DONTWAIT) };
    usize::try_from(sent).map_err(|_| last_errno())
}
