//! The probe that proves that one node can forward packets to another.
//!
//! It is shaped like a forwarded packet: a full-size TCP segment from a foreign address to a VIP. The
//! receiver's kernel returns it with the MAC addresses swapped, so one probe tests both directions.

use crate::wire::LINKS_MAX;

/// No router has forwarded a packet that arrives with this hop limit (RFC 5082).
pub const HOP_LIMIT: u8 = 255;
/// The number of the tunnel among the paths to a peer. The others are the backplane links.
pub const TUNNEL: usize = LINKS_MAX;
/// The length of the TCP header, which the [`Payload`] follows.
pub const TCP_HEADER_BYTES: u32 = 20;

/// The start of a probe's data.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Payload {
    /// The cluster ID, in little-endian order.
    pub cluster: [u8; 4],
    /// The MAC address from which the probe was sent. A proxy on the path would replace it in the frame.
    pub sender_mac: [u8; 6],
    pub sender: u8,
    pub receiver: u8,
    /// A link number, or [`TUNNEL`].
    pub path: u8,
}

impl Payload {
    pub const fn to_bytes(self) -> [u8; size_of::<Self>()] {
        let [a, b, c, d] = self.cluster;
        let [e, f, g, h, i, j] = self.sender_mac;
        [a, b, c, d, e, f, g, h, i, j, self.sender, self.receiver, self.path]
    }
}

/// Returns what a returned probe adds to the counter of its path. Each family has one half of the word.
#[inline(always)]
pub const fn echo_increment(is_ipv6: bool) -> u64 {
    if is_ipv6 { 1 << 32 } else { 1 }
}

/// Returns the number of returned probes of one family.
pub const fn echoes(counter: u64, is_ipv6: bool) -> u32 {
    (counter / echo_increment(is_ipv6)) as u32
}
