//! Recognizes the TCP segments that only end a connection. A closed gate lets them out, so that clients do not hang.

use super::vip::{ACK, SYN};

const FIN: u8 = 0x01;
const RST: u8 = 0x04;

/// The first bytes of a TCP header, up to and including the flags.
pub type TcpStart = [u8; 14];

/// Whether a segment of `length` bytes is the FIN or RST of a socket, and carries no data.
///
/// The RST with which the kernel refuses a segment that has no socket is not one of these: it has no ACK flag, or
/// the sequence number 0. Such a segment may belong to a connection of the owner.
#[inline(always)]
pub fn is_bare_fin_or_rst(tcp: &TcpStart, length: u32) -> bool {
    let (header, flags) = (u32::from(tcp[12] >> 4) * 4, tcp[13]);
    length == header
        && flags & (SYN | ACK) == ACK
        && flags & (FIN | RST) != 0
        && (tcp[4] | tcp[5] | tcp[6] | tcp[7]) != 0
}
