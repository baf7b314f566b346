//! The calls on packet sockets (packet(7)) that `socket2` has no safe interface for.

use std::{io, os::fd::AsRawFd};

use libc::{c_int, sockaddr_ll, socklen_t};
use socket2::{SockFilter, Socket};

use crate::sweep::Hop;

const ADDRESS_BYTES: socklen_t = size_of::<sockaddr_ll>() as socklen_t;

/// Returns a classic BPF instruction. The jumps count the instructions that they skip.
pub fn instruction(code: u32, if_true: u8, if_false: u8, value: u32) -> SockFilter {
    SockFilter::new(code as u16, if_true, if_false, value)
}

/// Enables an option of the level `SOL_PACKET`.
pub fn enable(socket: &Socket, option: c_int) -> io::Result<()> {
    let (on, length): (c_int, _) = (1, size_of::<c_int>() as socklen_t);
    // SAFETY: the kernel only reads the value, which has the given length.
    check(unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_PACKET, option, (&raw const on).cast(), length) })
        .map(drop)
}

/// Makes a socket receive a protocol from all interfaces.
pub fn bind(socket: &Socket, ethertype: u16) -> io::Result<()> {
    let address = link_address(ethertype, Hop::default());
    // SAFETY: the kernel only reads the address, which has the given length.
    check(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), ADDRESS_BYTES) }).map(drop)
}

pub fn send(socket: &Socket, bytes: &[u8], ethertype: u16, hop: Hop) -> io::Result<()> {
    let (fd, to) = (socket.as_raw_fd(), link_address(ethertype, hop));
    // SAFETY: the kernel only reads the bytes and the address, which have the given lengths.
    check(unsafe { libc::sendto(fd, bytes.as_ptr().cast(), bytes.len(), 0, (&raw const to).cast(), ADDRESS_BYTES) })
        .map(drop)
}

/// Returns the next packet and its sender.
pub fn receive<'a>(socket: &Socket, buffer: &'a mut [u8]) -> io::Result<(&'a [u8], sockaddr_ll)> {
    let (mut from, mut length) = (link_address(0, Hop::default()), ADDRESS_BYTES);
    let (fd, to) = (socket.as_raw_fd(), buffer.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most the given lengths to the buffer and the address.
    let received = check(unsafe { libc::recvfrom(fd, to, buffer.len(), 0, (&raw mut from).cast(), &mut length) })?;
    Ok((&buffer[..received], from))
}

fn check(result: impl TryInto<usize>) -> io::Result<usize> {
    result.try_into().map_err(|_| io::Error::last_os_error())
}

fn link_address(ethertype: u16, hop: Hop) -> sockaddr_ll {
    let [a, b, c, d, e, f] = hop.mac;
    sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: hop.ifindex as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [a, b, c, d, e, f, 0, 0],
    }
}
