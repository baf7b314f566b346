//! Passes many datagrams through the kernel as one packet.

use std::{io, net::UdpSocket, os::fd::AsRawFd as _, slice::Chunks};

use crate::heartbeat::set_option;

/// The options in linux/udp.h.
const UDP_SEGMENT: libc::c_int = 103;
const UDP_GRO: libc::c_int = 104;

/// The control message that comes with joined datagrams.
#[repr(C)]
struct SegmentSize {
    header: libc::cmsghdr,
    bytes: libc::c_int,
}

/// Makes the kernel cut what is sent into datagrams of this size. 0 turns that off.
pub(super) fn set_segment_size(socket: &UdpSocket, bytes: usize) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_UDP, UDP_SEGMENT, bytes as libc::c_int)
}

/// Lets the kernel join consecutive datagrams, which it does before BPF sees them.
///
/// It never joins heartbeats, because they have no checksum. A middlebox could add one, so the option
/// should be on only while it is useful.
pub(super) fn set_joining(socket: &UdpSocket, is_enabled: bool) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_UDP, UDP_GRO, is_enabled.into())
}

/// Reads one packet, and returns its datagrams.
pub(super) fn receive<'a>(socket: &UdpSocket, buffer: &'a mut [u8]) -> io::Result<Chunks<'a, u8>> {
    let mut data = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    // SAFETY: both consist of integers and raw pointers, for which zero is valid.
    let (mut message, mut size): (libc::msghdr, SegmentSize) = unsafe { std::mem::zeroed() };
    message.msg_iov = &raw mut data;
    message.msg_iovlen = 1;
    message.msg_control = (&raw mut size).cast();
    message.msg_controllen = size_of::<SegmentSize>() as _;
    // SAFETY: the kernel writes only to `message`, `buffer` and `size`, within the given lengths.
    let result = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, 0) };
    let length = usize::try_from(result).map_err(|_| io::Error::last_os_error())?;
    let is_joined = (size.header.cmsg_level, size.header.cmsg_type) == (libc::IPPROTO_UDP, UDP_GRO);
    let step = if is_joined { size.bytes as usize } else { length };
    Ok(buffer[..length].chunks(step.max(1)))
}
